package locktest

import (
	"fmt"
	"testing"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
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
	t    testing.TB
	node *testcluster.Node
}

// Format implements [fmt.Formatter]. It prints only the type, whatever the verb, so that
// c can be printed while it is in use.
func (c *Clock) Format(f fmt.State, _ rune) { _, _ = fmt.Fprint(f, "locktest.Clock") }

// Elapsed returns the clock's reading, measured from an arbitrary origin.
func (c *Clock) Elapsed() time.Duration { return time.Duration(c.node.Now()) }

// Advance moves the clock forward by d, as if the machine had been suspended: the
// node has renewed nothing in the meantime. To let time pass normally, use time.Sleep.
// Advance fails the test if d is negative.
func (c *Clock) Advance(d time.Duration) {
	c.t.Helper()
	if d < 0 {
		c.t.Fatalf("locktest: Advance(%v): duration must not be negative", d)
	}
	c.node.AdvanceClock(d)
}

// SetRate makes the clock run at rate times normal speed. The guarantees assume a
// rate between 0.95 and 1.05. SetRate fails the test unless rate is positive; use
// Freeze to stop the clock.
func (c *Clock) SetRate(rate float64) {
	c.t.Helper()
	if !(rate > 0) {
		c.t.Fatalf("locktest: SetRate(%v): rate must be positive", rate)
	}
	c.node.SetFaults(func(f *testcluster.Faults) { f.ClockRate = rate })
}

// Freeze stops the clock, simulating a pause that the node cannot detect. While
// the clock is frozen, the node's renewal, expiry and retry deadlines do not
// arrive.
//
// A frozen clock exceeds the 5% drift that the [guarantees] assume. A lease can then report that it
// is held after the key was granted again, and only fencing protects the resource.
//
// [guarantees]: https://github.com/palisade-go/palisade/blob/main/docs/reference/guarantees.md
func (c *Clock) Freeze() {
	c.node.SetFaults(func(f *testcluster.Faults) { f.ClockFrozen = true })
}

// Thaw resumes a frozen clock from where it stopped. To include the paused time,
// also call Advance.
func (c *Clock) Thaw() {
	c.node.SetFaults(func(f *testcluster.Faults) { f.ClockFrozen = false })
}

// ShiftWall moves the node's wall clock by d, which may be negative. The wall
// clock affects informational timestamps such as Holder.Since, and the value to which
// members raise tokens. It does not affect leases.
func (c *Clock) ShiftWall(d time.Duration) {
	c.node.SetFaults(func(f *testcluster.Faults) { f.WallJump += d })
}
