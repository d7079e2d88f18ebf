package clock

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/statemachine"
)

// This file computes the value to which members raise the token counter of a group.
//
// A group that loses acknowledged state also forgets which tokens it has issued. Members therefore
// raise its counter to the number of microseconds since 2026. A group that issues fewer than a
// million tokens per second stays behind the clock, so the next raise exceeds every lost token.
//
// A raise never lowers the counter, so the order of tokens depends on the clock only after such a
// loss. A wrong clock can do two kinds of harm then. One that is behind leaves the counter below the
// lost tokens. One that was ahead at an earlier raise has produced tokens that the correct time
// does not reach. The value is therefore the [MedianToken] of the members' clocks.

// TokenOrigin is the time whose Reading is zero. It must never change.
var TokenOrigin = time.Date(2026, time.January, 1, 0, 0, 0, 0, time.UTC)

// TokenReading is a wall-clock time in microseconds since Origin.
type TokenReading uint64

// TokenAt returns the reading for t, or zero if t is before Origin.
func TokenAt(t time.Time) TokenReading {
	return TokenReading(max(0, t.Sub(TokenOrigin).Microseconds()))
}

// Until returns how long a clock that reads r needs to reach a counter. It is negative if the clock has
// passed the counter.
func (r TokenReading) Until(counter uint64) time.Duration {
	return (time.Duration(counter) - time.Duration(r)) * time.Microsecond
}

// plausible reports whether r is between the years 2026 and 2168.
func (r TokenReading) plausible() bool { return r > 0 && uint64(r) <= statemachine.MaxRaiseCounter }

// MedianToken returns the median of the plausible readings, or zero if there are none. It ignores the
// others, such as that of a clock that was reset to 1970.
//
// Of two readings in the middle, it takes the lower. Suppose that a member whose clock is years ahead
// restarts while a peer is down, and so knows only two clocks. A raise to the higher could never be
// undone. A raise that is too low is repeated when the third clock becomes known; see Clocks.Starts.
func MedianToken(readings []TokenReading) TokenReading {
	sorted := slices.Sorted(slices.Values(readings))
	sorted = slices.DeleteFunc(sorted, func(r TokenReading) bool { return !r.plausible() })
	if len(sorted) == 0 {
		return 0
	}
	return sorted[(len(sorted)-1)/2]
}

// PeerClocks holds the wall clocks of a member and its peers. It is safe for concurrent use.
type PeerClocks struct {
	wall   func() time.Time
	starts atomic.Uint64

	mu    sync.Mutex
	peers map[statemachine.NodeID]peerReading
}

// peerReading is the last reading that a peer has sent.
type peerReading struct {
	bootID   [16]byte
	reading  TokenReading
	received time.Time // on the monotonic clock
}

// NewPeerClocks returns Clocks for a member whose own clock is wall.
func NewPeerClocks(wall func() time.Time) *PeerClocks {
	return &PeerClocks{wall: wall, peers: map[statemachine.NodeID]peerReading{}}
}

// Own reads this member's clock.
func (c *PeerClocks) Own() TokenReading { return TokenAt(c.wall()) }

// Observe records a reading that a peer has just sent. bootID identifies the start of the peer.
func (c *PeerClocks) Observe(peer statemachine.NodeID, bootID [16]byte, reading TokenReading) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.peers[peer].bootID != bootID {
		c.starts.Add(1)
	}
	c.peers[peer] = peerReading{bootID: bootID, reading: reading, received: time.Now()}
}

// Forget drops the reading of a node that is no longer a peer.
func (c *PeerClocks) Forget(peer statemachine.NodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.peers, peer)
}

// AddStart counts the start of a process whose clock is not used, because it is not a peer.
func (c *PeerClocks) AddStart() { c.starts.Add(1) }

// Starts returns the number of starts that Observe and AddStart have seen.
func (c *PeerClocks) Starts() uint64 { return c.starts.Load() }

// Now returns the Median of this member's clock and those of the peers for which isMember is true.
//
// It advances a peer's last reading by the time since it arrived, so a peer that has become
// unreachable still counts. Otherwise only two of three clocks would be left after a leader has
// failed, which is when the counter is raised.
func (c *PeerClocks) Now(isMember func(statemachine.NodeID) bool) TokenReading {
	readings := []TokenReading{c.Own()}
	c.mu.Lock()
	defer c.mu.Unlock()
	for peer, s := range c.peers {
		if isMember(peer) && s.reading.plausible() {
			readings = append(readings, s.reading+TokenReading(time.Since(s.received).Microseconds()))
		}
	}
	return MedianToken(readings)
}
