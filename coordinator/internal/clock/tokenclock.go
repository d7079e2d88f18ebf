package clock

import (
	"slices"
	"sync"
	"time"

	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// This file computes the value to which members raise the token counter of a group.
//
// A group that loses acknowledged state also forgets which tokens it has issued. Members therefore
// raise its counter to the number of microseconds since 2026, with every batch. A group that issues
// fewer than a million tokens per second does not outrun the clock, so a later raise exceeds every
// lost token. The counters of different groups and clusters also stay near each other, which guards
// rely on when they prune fences.
//
// A raise never lowers the counter, so the order of tokens depends on the clock only after such a
// loss. A wrong clock can do two kinds of harm then. One that is behind leaves the counter below
// the lost tokens. One that was ahead at an earlier raise has produced tokens that the correct time
// does not reach. The value is therefore the [MedianToken] of the members' clocks.

// TokenReading is a wall-clock time in microseconds since 2026; see token.At.
type TokenReading uint64

// TokenAt returns the reading for t, or zero if t is before 2026.
func TokenAt(t time.Time) TokenReading { return TokenReading(token.At(t)) }

// Until returns how long a clock that reads r needs to reach a counter. It is negative if the clock
// has passed the counter.
func (r TokenReading) Until(counter uint64) time.Duration {
	return (time.Duration(counter) - time.Duration(r)) * time.Microsecond
}

// plausible reports whether r is between the years 2026 and 2168.
func (r TokenReading) plausible() bool { return r > 0 && uint64(r) <= statemachine.MaxRaiseCounter }

// MedianToken returns the median of the plausible readings, or zero if there are none. It ignores
// the others, such as that of a clock that was reset to 1970. It overwrites readings.
//
// Of two readings in the middle, it takes the lower. Suppose that a member whose clock is years
// ahead restarts while a peer is down, and so knows only two clocks. A raise to the higher could
// never be undone. A raise that is too low is corrected once the third clock is known.
func MedianToken(readings []TokenReading) TokenReading {
	slices.Sort(readings)
	sorted := slices.DeleteFunc(readings, func(r TokenReading) bool { return !r.plausible() })
	if len(sorted) == 0 {
		return 0
	}
	return sorted[(len(sorted)-1)/2]
}

// PeerClocks holds the wall clocks of a member and its peers. It is safe for concurrent use.
type PeerClocks struct {
	wall func() time.Time

	mu    sync.Mutex
	peers map[statemachine.NodeID]peerReading
}

// peerReading is the last reading that a peer has sent.
type peerReading struct {
	reading  TokenReading
	received time.Time // on the monotonic clock
}

// NewPeerClocks returns PeerClocks for a member whose own clock is wall.
func NewPeerClocks(wall func() time.Time) *PeerClocks {
	return &PeerClocks{wall: wall, peers: map[statemachine.NodeID]peerReading{}}
}

// Own reads this member's clock.
func (c *PeerClocks) Own() TokenReading { return TokenAt(c.wall()) }

// Observe records a reading that a peer has just sent.
func (c *PeerClocks) Observe(peer statemachine.NodeID, reading TokenReading) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.peers[peer] = peerReading{reading: reading, received: time.Now()}
}

// Forget drops the reading of a node that is no longer a peer.
func (c *PeerClocks) Forget(peer statemachine.NodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.peers, peer)
}

// Now returns the median of this member's clock and those of the peers for which isMember is true.
//
// It advances a peer's last reading by the time since it arrived, so a peer that has become
// unreachable still counts. Otherwise only two of three clocks would be left while a member is
// down, and one that is behind would hold the counter back. That time is measured on the monotonic
// clock, so a jump of this member's wall clock does not move the readings of its peers.
func (c *PeerClocks) Now(isMember func(statemachine.NodeID) bool) TokenReading {
	const usualMembers = 9 // up to this many readings need no allocation
	readings := make([]TokenReading, 0, usualMembers)
	readings = append(readings, c.Own())
	c.mu.Lock()
	defer c.mu.Unlock()
	for peer, s := range c.peers {
		if isMember(peer) && s.reading.plausible() {
			readings = append(readings, s.reading+TokenReading(time.Since(s.received).Microseconds()))
		}
	}
	return MedianToken(readings)
}
