package sim

import (
	"cmp"
	"fmt"
	"strconv"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/caller/session"
	"github.com/palisade-go/palisade/coordinator/internal/caller/session/deadlock"
	"github.com/palisade-go/palisade/coordinator/internal/caller/session/keepalive"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
)

// phase is the state of a call as its caller sees it.
type phase int

const (
	requested phase = iota
	queued
	held
	releasing // canceled or released; awaiting Finished
	lost      // awaiting Finished
	finished
	rejected
)

// call is one request to one group, from Acquire until Finished or Rejected.
type call struct {
	caller  *caller
	driver  *driver
	ref     session.Ref
	req     session.Request
	ids     []statemachine.LeaseID // one per submission
	phase   phase
	granted session.Granted
	state   *requestState // the oracle's view of the granted request
	// canceled is set, at canceledAt, when the session processes the Cancel, Release or Abandon.
	canceled   bool
	canceledAt time.Duration

	delivered bool // the application received the lease
	clean     bool // the application released the lease while it was held
	contended bool
	lost      bool // the session reported Lost or Revoked
	marked    bool // the group applied a Revoke
	leaked    bool // the application never releases the revoked lease
	// revokedUntil is the end of the lease's validity when Revoked arrived, or zero.
	revokedUntil clock.Instant
	// waiterRevokedAt is the simulated time at which Revoked ended the wait, or zero.
	waiterRevokedAt time.Duration
}

func (c *call) String() string { return fmt.Sprintf("call %d of node %d", c.ref, c.driver.n.id) }

func (c *call) access(key string) statemachine.Access { return c.state.access(key) }

// newCall submits a request. It stores the call's Ref in the request ID, so that
// the driver can match sent commands to calls.
func newCall(c *caller, d *driver, req session.Request) *call {
	n := d.n
	n.refs++
	ca := &call{caller: c, driver: d, ref: n.refs, req: req}
	ca.req.RequestID = strconv.FormatUint(uint64(ca.ref), 10)
	d.calls[ca.ref] = ca
	d.input(func(s *session.Session, now clock.Instant) { s.Acquire(ca.ref, ca.req, now) })
	if req.Nested {
		ca.scheduleDeadlockCheck(deadlock.Timeout)
	}
	return ca
}

// refOf parses the Ref that newCall stored in a request ID.
func refOf(id string) session.Ref {
	ref, _ := strconv.ParseUint(id, 10, 64)
	return session.Ref(ref)
}

// pending reports whether the caller is waiting for a grant.
func (c *call) pending() bool { return c.phase == requested || c.phase == queued }

// done reports whether the request no longer exists in the group.
func (c *call) done() bool { return c.phase == finished || c.phase == rejected }

// valid reports whether the caller may rely on its lease. It mirrors
// coordinator.Lease.Held, except that a revoked holder may still rely on an earlier
// result of Lease.Remaining.
func (c *call) valid() bool {
	return c.phase == held && c.driver.hasRenewed && c.driver.n.now() < cmp.Or(c.revokedUntil, c.deadline())
}

func (c *call) deadline() clock.Instant {
	end := c.driver.renewedAt.Add(keepalive.Validity(c.req.TTL))
	return min(end, cmp.Or(c.granted.MaxHoldEnd, end))
}

// delayed reports whether a minimum hold or lock-delay must keep c's keys locked. It uses
// simulated time and the application's actions, not a node's clock or the session's commands.
func (c *call) delayed() bool {
	now, s := c.driver.n.sim.now, c.state
	minHold := now < s.grantedAt+c.req.MinHold
	lockDelay := c.req.LockDelay > 0 && !c.clean && now < cmp.Or(s.endedAt, now)+c.req.LockDelay
	return c.delivered && (minHold || lockDelay) && !c.driver.g.oracle.delayEnded[s.token]
}

// setPhase changes the phase and keeps the holder checker up to date.
func (c *call) setPhase(to phase) {
	sim := c.driver.n.sim
	if c.phase == held && to != held {
		sim.holders.remove(c)
	}
	c.phase = to
	if to == held {
		sim.holders.add(c)
	}
}

// release cancels or releases the request. Like the coordinator, it marks a lease
// as lost instead if its validity has ended.
func (c *call) release() {
	if !c.pending() && c.phase != held || c.leaked {
		return
	}
	d := c.driver
	contended := c.phase == held && !c.lost && c.state.contendedAt != 0 && c.state.contendedAt <= d.session.Index()
	end := (*session.Session).Cancel
	if c.delivered {
		end = (*session.Session).Abandon
		panicked := c.caller.random.chance(5) // in the function passed to Do
		c.clean = c.valid() && !c.lost && !panicked
		if c.clean {
			end = (*session.Session).Release
		}
	}
	if c.pending() || c.valid() {
		c.setPhase(releasing)
		d.n.sim.count["withdrawn"]++
	} else {
		c.setPhase(lost)
		d.input(func(s *session.Session, now clock.Instant) { s.MarkLost(c.ref, now) })
	}
	d.input(func(s *session.Session, now clock.Instant) {
		// A rollback calls release before the remaining effects of the entry are delivered.
		if contended && !c.contended {
			d.n.sim.fail("contended", "%v was not notified of a waiter", c)
		}
		c.canceled, c.canceledAt = true, d.n.sim.now
		end(s, c.ref, now)
	})
}

// close abandons the call when its node shuts down or crashes. Work that a crashed
// holder started may continue, so its lease must be honored while it is valid.
func (c *call) close() {
	switch n := c.driver.n; {
	case (!n.running || c.driver != n.driver(c.driver.g)) && c.valid():
		n.sim.count["crashed holders"]++
		n.sim.after(100*time.Millisecond, c.close)
	case !c.done():
		c.setPhase(finished)
	}
}

// unexpected fails the simulation for an effect that is invalid in c's phase.
func (c *call) unexpected(e session.Effect) {
	n := c.driver.n
	n.sim.fail("effects", "node %d, group %d, call %d in phase %d: %T %+v", n.id, c.driver.g.id, c.ref, c.phase, e, e)
}

// handle validates and applies an effect.
func (c *call) handle(e session.Effect) {
	n, sim, oracle := c.driver.n, c.driver.n.sim, c.driver.g.oracle
	switch e.(type) {
	case session.Lost, session.Revoked:
		c.lost = true
	}
	if n.closing && c.done() {
		return // abandoned by close
	}
	// Any effect may arrive until the session has processed the Cancel.
	cancelPending := c.phase == releasing && !c.canceled
	// Session.Cancel reports expired requests before it cancels, so Lost or
	// Requeued may still arrive at the simulated time of the Cancel.
	late := c.phase == releasing && c.canceledAt == sim.now
	switch e := e.(type) {
	case session.Queued:
		if !c.pending() && !cancelPending {
			c.unexpected(e)
		}
		if c.pending() {
			sim.count["queued"]++
			c.setPhase(queued)
			c.caller.onAnswer()
		}
	case session.Granted:
		c.onGranted(e, cancelPending)
	case session.Rejected:
		if !c.pending() && !cancelPending {
			c.unexpected(e)
		}
		sim.count["rejected"]++
		oracle.checkFinished(c)
		c.end(rejected)
	case session.Requeued:
		// Suppose that a waiter is revoked while its node is suspended for longer than the TTL. The
		// next input first expires the waiter and then revokes it, but driver.step delivers Revoked first.
		reordered := c.phase == lost && c.waiterRevokedAt == sim.now
		if !c.pending() && !cancelPending && !late && !reordered {
			c.unexpected(e)
		}
		sim.count["requeued"]++
		if sim.stable() && !n.closing {
			sim.fail("stability", "node %d, call %d: waiter lost its position without a fault", n.id, c.ref)
		}
		if c.pending() {
			c.setPhase(requested)
		}
	case session.Lost:
		if c.phase != held && c.phase != lost && !cancelPending && !late {
			c.unexpected(e)
		}
		sim.count["losses"]++
		if byClock := e.Reason == session.LostRenewalTimeout || e.Reason == session.LostMaxHold; byClock && c.valid() {
			sim.fail("loss", "node %d, call %d: lease lost (reason %d) while still valid", n.id, c.ref, e.Reason)
		}
		if sim.stable() && e.Reason != session.LostMaxHold {
			sim.fail("stability", "node %d, call %d: lease lost (reason %d) without a fault", n.id, c.ref, e.Reason)
		}
		oracle.checkLost(c, e.Reason)
		c.setPhase(lost)
		c.caller.onLost()
	case session.Revoked:
		if !c.marked {
			c.unexpected(e)
		}
		c.onRevoked()
	case session.Contended:
		if c.state == nil && !cancelPending || c.state != nil && c.state.contendedAt == 0 {
			c.unexpected(e)
		}
		sim.count["contended"]++
		c.contended = true
	case session.Finished:
		if !c.lost && (c.phase != releasing || !c.canceled) {
			c.unexpected(e)
		}
		oracle.checkFinished(c)
		c.end(finished)
	}
}

// onRevoked fails a waiter, or stops extending the validity of a lease.
func (c *call) onRevoked() {
	if c.phase == lost || c.canceled {
		return
	}
	if c.phase == held {
		c.revokedUntil, c.leaked = c.deadline(), c.delivered && c.caller.random.chance(30)
	} else {
		c.waiterRevokedAt = c.driver.n.sim.now
		c.setPhase(lost)
	}
	c.caller.onLost()
}

// onGranted makes the caller a holder.
func (c *call) onGranted(e session.Granted, cancelPending bool) {
	n := c.driver.n
	if !c.pending() && !cancelPending || c.driver.g.oracle.owners[e.Lease.Session] != c.driver.owner {
		c.unexpected(e)
	}
	oracle := c.driver.g.oracle
	if s := oracle.requests[e.Lease]; s != nil && len(c.ids) == 0 {
		n.sim.count["cached grants"]++
		oracle.calls[e.Lease], c.marked, s.idleAtRecall = c, s.revoked, false
		for _, at := range []statemachine.Index{s.contendedAt, s.recalledAt} {
			if at != 0 && at <= c.driver.session.Index() {
				oracle.fail("G7", "%v received %v after its recall", c, e.Lease)
			}
		}
	}
	if !c.pending() {
		return // a Cancel is pending
	}
	n.sim.count["held"]++
	c.granted = e
	c.state = oracle.requests[e.Lease]
	if c.state == nil {
		oracle.fail("G3", "%v received %v, which has ended", c, e.Lease)
		return
	}
	if c.state.queued {
		c.state.grantedAt = n.sim.now
		oracle.checkHandoff(c)
	}
	c.setPhase(held)
	if !c.valid() {
		n.sim.fail("G3", "node %d, group %d, call %d: granted after its validity ended", n.id, c.driver.g.id, c.ref)
	}
	c.caller.onAnswer()
}

func (c *call) end(to phase) {
	c.setPhase(to)
	for _, id := range c.ids {
		delete(c.driver.bySeq, id.Seq)
	}
	delete(c.driver.calls, c.ref)
	c.caller.onDone(c)
}
