package locktest

import (
	"sync"
	"testing"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
)

// Clock is the monotonic clock that a node uses for lease validity and expiry. It
// follows package time, so in a synctest bubble time.Sleep moves the clocks of all
// nodes together. That is the way to let a TTL, a minimum hold or a lock-delay pass.
//
// The methods of Clock inject faults, which make one node's clock disagree with the
// others: a suspension, drift, a pause or a step of the wall clock. They do not affect
// Raft elections, network timeouts, deadlock detection or the caller's timers. They are
// safe for concurrent use and do not block. A clock keeps running while its node is
// stopped.
//
// Lease methods such as Held see a change immediately. Background work sees it on
// its next wakeup, within 1/16 of the shortest TTL in use and at most one second.
type Clock struct {
	t testing.TB

	mu     sync.Mutex
	from   clock.Instant // system time when base was set
	base   time.Duration // this clock's reading at from
	rate   float64
	frozen bool
	shift  time.Duration // wall clock offset
}

func newClock(t testing.TB) *Clock {
	return &Clock{t: t, from: clock.System{}.Now(), base: time.Hour, rate: 1}
}

// Elapsed returns the clock's reading, measured from an arbitrary origin.
func (c *Clock) Elapsed() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nowLocked()
}

func (c *Clock) nowLocked() time.Duration {
	if c.frozen {
		return c.base
	}
	return c.base + time.Duration(float64(clock.System{}.Now().Sub(c.from))*c.rate)
}

// rebaseLocked sets base to the current reading, so that a rate change applies
// only to future time.
func (c *Clock) rebaseLocked() {
	now := c.nowLocked()
	c.from, c.base = clock.System{}.Now(), max(c.base, now)
}

// Advance moves the clock forward by d, as if the machine had been suspended: the
// node has renewed nothing in the meantime. To let time pass normally, use time.Sleep.
// Advance fails the test if d is negative.
func (c *Clock) Advance(d time.Duration) {
	c.t.Helper()
	if d < 0 {
		c.t.Fatalf("locktest: Advance(%v): duration must not be negative", d)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.base += d
}

// SetRate makes the clock run at rate times normal speed. The guarantees assume a
// rate between 0.95 and 1.05. SetRate fails the test unless rate is positive; use
// Freeze to stop the clock.
func (c *Clock) SetRate(rate float64) {
	c.t.Helper()
	if !(rate > 0) {
		c.t.Fatalf("locktest: SetRate(%v): rate must be positive", rate)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rebaseLocked()
	c.rate = rate
}

// Freeze stops the clock, simulating a pause that the node cannot detect. While
// the clock is frozen, the node's renewal, expiry and retry deadlines do not
// arrive.
//
// A frozen clock exceeds the 5% drift that docs/guarantees.md assumes. A lease can
// then report that it is held after the key was granted again, and only fencing
// protects the resource. See package history for how to check such a test.
func (c *Clock) Freeze() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rebaseLocked()
	c.frozen = true
}

// Thaw resumes a frozen clock from where it stopped. To include the paused time,
// also call Advance.
func (c *Clock) Thaw() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rebaseLocked()
	c.frozen = false
}

// ShiftWall moves the node's wall clock by d, which may be negative. The wall
// clock affects only informational timestamps such as Holder.Since.
func (c *Clock) ShiftWall(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.shift += d
}

func (c *Clock) wall() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Now().Add(c.shift)
}

// nodeClock adapts Clock to clock.Clock without adding Now to the public API.
type nodeClock struct{ *Clock }

// Now implements clock.Clock.
func (c nodeClock) Now() clock.Instant { return clock.Instant(c.Elapsed()) }
