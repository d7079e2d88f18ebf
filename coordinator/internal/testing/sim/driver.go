package sim

import (
	"fmt"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/session"
	"github.com/palisade-go/palisade/coordinator/internal/session/batcher"
	"github.com/palisade-go/palisade/statemachine"
)

// driver simulates the coordinator goroutine that runs a Session, including its
// mailbox and timer.
type driver struct {
	r       *replica
	n       *node
	session *session.Session

	mailbox  []func(*session.Session, clock.Instant)
	timerID  int // invalidates earlier timers
	calls    map[session.Ref]*call
	bySeq    map[statemachine.Seq]*call
	barriers map[session.Ref]*barrier
	// failing is set between the Failing and Recovered effects.
	failing bool

	renewedAt  clock.Instant // Session.LastRenewal as published to callers
	hasRenewed bool
	batches    batchChecker
}

func newDriver(r *replica) *driver {
	n := r.n
	d := &driver{
		r: r, n: n,
		calls: map[session.Ref]*call{}, bySeq: map[statemachine.Seq]*call{}, barriers: map[session.Ref]*barrier{},
	}
	d.batches = newBatchChecker(n.now())
	d.session = session.New(session.Config{
		Identity: n.identity(),
		NextSeq:  func() statemachine.Seq { n.seq++; return n.seq },
		Wall:     n.wall,
		Attempt:  electionTimeout,
		Backoff:  electionTimeout / 20,
	})
	return d
}

// input adds a call to the mailbox, which is processed after a random delay.
func (d *driver) input(do func(*session.Session, clock.Instant)) {
	d.mailbox = append(d.mailbox, do)
	if len(d.mailbox) > 1 {
		return
	}
	d.n.timer(d.n.faults.driverDelay(), func() {
		inputs := d.mailbox
		d.mailbox = nil
		for _, in := range inputs {
			d.step(in)
		}
		d.flush()
		d.schedule()
	})
}

// step passes one input to the session and handles the effects. It delivers
// losses before publishing the renewal time, so that a renewal cannot revive a
// lost lease.
func (d *driver) step(in func(*session.Session, clock.Instant)) {
	in(d.session, d.n.now())
	effects := d.session.Effects()
	for _, e := range effects {
		if lost, ok := e.(session.Lost); ok {
			d.calls[lost.Ref].handle(lost)
		}
	}
	d.renewedAt, d.hasRenewed = d.session.LastRenewal()
	for _, e := range effects {
		d.handle(e)
	}
}

func (d *driver) flush() {
	d.step(func(s *session.Session, now clock.Instant) { s.Flush(now) })
}

// schedule sets the timer for the next Flush.
func (d *driver) schedule() {
	d.timerID++
	timerID := d.timerID
	next, ok := d.session.Next(d.n.now())
	if !ok {
		return
	}
	d.n.at(next, func() {
		if timerID != d.timerID {
			return
		}
		d.flush()
		if next, ok := d.session.Next(d.n.now()); ok && next <= d.n.now() {
			d.n.sim.fail("timer", "node %d, group %d: Next did not advance after Flush", d.n.id, d.r.g.id)
		}
		d.schedule()
	})
}

func (d *driver) handle(e session.Effect) {
	n := d.n
	switch e := e.(type) {
	case session.Send:
		d.send(e)
		return
	case session.Granted:
		n.sim.record("%d/%d granted %d as %v with %d until %d\n", n.id, d.r.g.id, e.Ref, e.Lease, e.Token, e.MaxHoldEnd)
		d.calls[e.Ref].handle(e)
	case session.Queued:
		d.calls[e.Ref].handle(e)
	case session.Rejected:
		n.sim.record("%d/%d rejected %d for %d\n", n.id, d.r.g.id, e.Ref, e.Reason)
		d.calls[e.Ref].handle(e)
	case session.Unavailable:
		d.calls[e.Ref].handle(e)
	case session.Finished:
		n.sim.record("%d/%d finished %d\n", n.id, d.r.g.id, e.Ref)
		if c := d.calls[e.Ref]; c != nil { // nil if the call ended before its Cancel
			c.handle(e)
		}
	case session.Lost:
		n.sim.record("%d/%d lost %d for %d\n", n.id, d.r.g.id, e.Ref, e.Reason)
	case session.BarrierReached:
		d.onBarrierReached(e.Ref)
	case session.Failing:
		d.setFailing(true)
	case session.Recovered:
		d.setFailing(false)
	case session.Closed:
		n.sim.count["sessions closed"]++
	default:
		n.sim.fail("effects", "node %d, group %d: %T %+v", n.id, d.r.g.id, e, e)
	}
	if n.sim.print != nil {
		n.sim.trace("node %d, group %d: %T %+v", n.id, d.r.g.id, e, e)
	}
}

// setFailing verifies that Failing and Recovered alternate until Close.
func (d *driver) setFailing(fails bool) {
	if d.failing == fails && !d.n.closing {
		d.n.sim.fail("effects", "node %d, group %d: failing=%v reported twice", d.n.id, d.r.g.id, fails)
	}
	d.failing = fails
}

// applied passes the events of a log entry to the session.
func (d *driver) applied(index statemachine.Index, events []statemachine.Event) {
	d.input(func(s *session.Session, now clock.Instant) {
		for _, e := range events {
			if e, ok := e.(statemachine.Applied); ok && e.Node == d.n.id {
				d.observeApplied(e.Incarnation, e.Number, now)
			}
		}
		s.Applied(index, events, now)
	})
}

// observeApplied reports an applied batch to the batch checker.
func (d *driver) observeApplied(incarnation statemachine.Incarnation, number statemachine.BatchNumber, now clock.Instant) {
	if incarnation == d.n.incarnation {
		d.batches.settle(number, now)
	}
}

func (d *driver) leaderChanged() {
	d.input(func(s *session.Session, now clock.Instant) { s.LeaderChanged(now) })
}

func (d *driver) attemptFailed(sent session.Send) {
	d.input(func(s *session.Session, now clock.Instant) { s.AttemptFailed(sent.Number, sent.Attempt, now) })
}

// send proposes a batch and reports a failed attempt to the session.
func (d *driver) send(sent session.Send) {
	n := d.n
	if sent.Attempt > 1 {
		n.sim.count["retries"]++
	} else if batch, err := statemachine.DecodeBatch(sent.Data); err != nil {
		n.sim.fail("encoding", "%v", err)
		return
	} else {
		d.recordCommands(batch)
		if violation := d.batches.checkNew(batch, n.now()); violation != "" {
			n.sim.fail("batch numbers", "node %d, group %d: %s", n.id, d.r.g.id, violation)
		}
		if n.clock.wall != 0 {
			n.sim.count["wall clock jump"]++
		}
	}
	d.r.g.propose(n, sent.Data, func() {
		if d != d.r.driver {
			return // the node has restarted
		}
		n.receive(n.faults.random.within(n.sim.cfg.latency), func() { d.attemptFailed(sent) }, func() {})
	})
	n.faults.maybeLoseResponse(d, sent)
}

// recordCommands maps the seqs in b to calls and updates the coverage counters.
func (d *driver) recordCommands(b statemachine.Batch) {
	for _, c := range b.Commands {
		switch c := c.(type) {
		case statemachine.Acquire:
			if ca := d.calls[refOf(c.Metadata)]; ca != nil {
				d.bySeq[c.Seq] = ca
				if ca.seqs = append(ca.seqs, c.Seq); len(ca.seqs) > 1 {
					d.n.sim.count["resubmitted"]++
				}
			}
		case statemachine.Release:
			if ca := d.bySeq[c.Seq]; ca != nil && ca.pending() {
				d.n.sim.count["late grants"]++
			}
		}
	}
}

// hasTimer reports whether the session needs another Flush.
func (d *driver) hasTimer() bool {
	_, ok := d.session.Next(d.n.now())
	return ok
}

// batchChecker verifies that a session numbers its batches consecutively. Once no
// inflight batch has been applied for the longest TTL, it also requires every new
// batch to contain a release.
type batchChecker struct {
	highest   statemachine.BatchNumber // last sent
	settled   statemachine.BatchNumber // last seen applied
	settledAt clock.Instant
	sends     map[statemachine.BatchNumber]clock.Instant // first sends of inflight batches
}

func newBatchChecker(now clock.Instant) batchChecker {
	return batchChecker{settledAt: now, sends: map[statemachine.BatchNumber]clock.Instant{}}
}

// settle records that the session has seen a batch applied.
func (bc *batchChecker) settle(number statemachine.BatchNumber, now clock.Instant) {
	for n := bc.settled + 1; n <= number; n++ {
		delete(bc.sends, n)
	}
	bc.settled, bc.settledAt = max(bc.settled, number), now
}

// checkNew records the first send of b and describes any violation.
func (bc *batchChecker) checkNew(b statemachine.Batch, now clock.Instant) (violation string) {
	if b.Number != bc.highest+1 {
		return fmt.Sprintf("batch %d after %d", b.Number, bc.highest)
	}
	bc.highest = b.Number
	bc.sends[b.Number] = now
	for _, c := range b.Commands {
		if batcher.IsRelease(c) {
			return ""
		}
	}
	oldest := now
	for _, send := range bc.sends {
		oldest = min(oldest, send)
	}
	if now.Sub(max(bc.settledAt, oldest)) > ttlLong {
		return fmt.Sprintf("new batch %d sent while stalled since %v", b.Number, time.Duration(bc.settledAt))
	}
	return ""
}
