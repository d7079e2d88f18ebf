// Package tokenclock computes the value to which members raise the token counter of a group.
//
// A group that loses acknowledged state also forgets which tokens it has issued. Members therefore
// raise its counter to the number of microseconds since 2026. A group that issues fewer than a
// million tokens per second stays behind the clock, so the next raise exceeds every lost token.
//
// A raise never lowers the counter, so the order of tokens depends on the clock only after such a
// loss. A wrong clock can do two kinds of harm then. One that is behind leaves the counter below the
// lost tokens. One that was ahead at an earlier raise has produced tokens that the correct time
// does not reach. The value is therefore the [Median] of the members' clocks.
package tokenclock

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/statemachine"
)

// Origin is the time whose Reading is zero. It must never change. token.Token.CheckPlausible
// relies on it.
var Origin = time.Date(2026, time.January, 1, 0, 0, 0, 0, time.UTC)

// Reading is a wall-clock time in microseconds since Origin.
type Reading uint64

// At returns the reading for t, or zero if t is before Origin.
func At(t time.Time) Reading { return Reading(max(0, t.Sub(Origin).Microseconds())) }

// plausible reports whether r is between the years 2026 and 2168.
func (r Reading) plausible() bool { return r > 0 && uint64(r) <= statemachine.MaxRaiseCounter }

// maxLead limits how far the higher of two middle readings can move the median. It covers a clock
// that was set in the wrong time zone.
const maxLead = Reading(24 * time.Hour / time.Microsecond)

// Median returns the median of the plausible readings, or zero if there are none. It ignores the
// others, such as that of a clock that was reset to 1970.
//
// An even number of readings has two in the middle. If there are only two, either may be the wrong
// one. Taking the lower would let a clock that is a minute behind repeat tokens. Taking the higher
// would let a clock that is years ahead disable the protection for years. Median takes the higher,
// but at most a day more than the lower.
func Median(readings []Reading) Reading {
	sorted := slices.Sorted(slices.Values(readings))
	sorted = slices.DeleteFunc(sorted, func(r Reading) bool { return !r.plausible() })
	if len(sorted) == 0 {
		return 0
	}
	lower := sorted[(len(sorted)-1)/2]
	higher := sorted[len(sorted)/2]
	return min(higher, lower+maxLead)
}

// Clocks holds the wall clocks of a member and its peers. It is safe for concurrent use.
type Clocks struct {
	wall   func() time.Time
	starts atomic.Uint64

	mu    sync.Mutex
	peers map[statemachine.NodeID]sample
}

// sample is the last reading that a peer has sent.
type sample struct {
	bootID   [16]byte
	reading  Reading
	received time.Time // on the monotonic clock
}

// New returns Clocks for a member whose own clock is wall.
func New(wall func() time.Time) *Clocks {
	return &Clocks{wall: wall, peers: map[statemachine.NodeID]sample{}}
}

// Own reads this member's clock.
func (c *Clocks) Own() Reading { return At(c.wall()) }

// Observe records a reading that a peer has just sent. bootID identifies the start of the peer.
func (c *Clocks) Observe(peer statemachine.NodeID, bootID [16]byte, reading Reading) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.peers[peer].bootID != bootID {
		c.starts.Add(1)
	}
	c.peers[peer] = sample{bootID: bootID, reading: reading, received: time.Now()}
}

// Starts returns the number of starts of peers that Observe has seen.
func (c *Clocks) Starts() uint64 { return c.starts.Load() }

// Now returns the Median of this member's clock and those of the peers for which isMember is true.
//
// It advances a peer's last reading by the time since it arrived, so a peer that has become
// unreachable still counts. Otherwise only two of three clocks would be left after a leader has
// failed, which is when the counter is raised.
func (c *Clocks) Now(isMember func(statemachine.NodeID) bool) Reading {
	readings := []Reading{c.Own()}
	c.mu.Lock()
	defer c.mu.Unlock()
	for peer, s := range c.peers {
		if isMember(peer) && s.reading.plausible() {
			readings = append(readings, s.reading+Reading(time.Since(s.received).Microseconds()))
		}
	}
	return Median(readings)
}
