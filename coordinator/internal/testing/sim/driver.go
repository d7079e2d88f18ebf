package sim

import (
	"fmt"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/caller/session"
	"github.com/palisade-go/palisade/coordinator/internal/caller/session/batcher"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
)

// driver simulates the coordinator goroutine that runs a Session, including its
// mailbox and timer.
type driver struct {
	g       *group
	n       *node
	owner   statemachine.Owner
	session *session.Session
	// via is the connection that proposals use. If nil, a member uses its own replica.
	via        *attachment
	mailbox    []func(*session.Session, clock.Instant)
	timerID    int // invalidates earlier timers
	calls      map[session.Ref]*call
	bySeq      map[statemachine.Seq]*call
	roundTrips map[session.Ref]*roundTrip
	// failing is set between the Failing and Recovered effects.
	failing bool

	renewedAt  clock.Instant // Session.LastRenewal as published to callers
	hasRenewed bool
	batches    batchChecker
}

func newDriver(n *node, g *group) *driver {
	d := &driver{
		g: g, n: n, owner: statemachine.Owner{byte(n.id), byte(n.incarnation)},
		calls: map[session.Ref]*call{}, bySeq: map[statemachine.Seq]*call{}, roundTrips: map[session.Ref]*roundTrip{},
	}
	var nonce statemachine.Nonce
	nextNonce := func() statemachine.Nonce {
		nonce++
		return nonce
	}
	d.session = session.New(session.Config{
		Owner:       d.owner,
		OpenAtStart: n.member(),
		Wall:        n.wall,
		Nonce:       nextNonce,
		Attempt:     electionTimeout,
		Backoff:     electionTimeout / 20,
		MaxCached:   2,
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
// losses and revocations before publishing the renewal time, so that a renewal
// cannot extend those leases.
func (d *driver) step(in func(*session.Session, clock.Instant)) {
	in(d.session, d.n.now())
	effects := d.session.Effects()
	for _, e := range effects {
		switch e := e.(type) {
		case session.Lost:
			d.calls[e.Ref].handle(e)
		case session.Revoked:
			d.calls[e.Ref].handle(e)
		}
	}
	d.renewedAt, d.hasRenewed = d.session.LastRenewal()
	if id := d.session.ID(); id != d.batches.session {
		d.batches = newBatchChecker(id, d.n.now())
		for _, b := range d.roundTrips {
			b.after = 0
		}
	}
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
			d.n.sim.fail("timer", "node %d, group %d: Next did not advance after Flush", d.n.id, d.g.id)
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
		n.sim.record("%d/%d granted %d as %v with %d until %d\n", n.id, d.g.id, e.Ref, e.Lease, e.Token, e.MaxHoldEnd)
		d.calls[e.Ref].handle(e)
	case session.Queued:
		d.calls[e.Ref].handle(e)
	case session.Rejected:
		n.sim.record("%d/%d rejected %d for %d\n", n.id, d.g.id, e.Ref, e.Reason)
		d.calls[e.Ref].handle(e)
	case session.Requeued:
		d.calls[e.Ref].handle(e)
	case session.Finished:
		n.sim.record("%d/%d finished %d\n", n.id, d.g.id, e.Ref)
		if c := d.calls[e.Ref]; c != nil { // nil if the call ended before its Cancel
			c.handle(e)
		}
	case session.Lost:
		n.sim.record("%d/%d lost %d for %d\n", n.id, d.g.id, e.Ref, e.Reason)
	case session.Revoked:
		n.sim.record("%d/%d revoked %d\n", n.id, d.g.id, e.Ref)
	case session.Contended:
		d.calls[e.Ref].handle(e)
	case session.RoundTripDone:
		d.onRoundTripDone(e.Ref)
	case session.Failing:
		d.setFailing(true)
	case session.Recovered:
		d.setFailing(false)
	case session.Closed:
		n.sim.count["sessions closed"]++
	default:
		n.sim.fail("effects", "node %d, group %d: %T %+v", n.id, d.g.id, e, e)
	}
	if n.sim.print != nil {
		n.sim.trace("node %d, group %d: %T %+v", n.id, d.g.id, e, e)
	}
}

// setFailing verifies that Failing and Recovered alternate until Close.
func (d *driver) setFailing(fails bool) {
	if d.failing == fails && !d.n.closing {
		d.n.sim.fail("effects", "node %d, group %d: failing=%v reported twice", d.n.id, d.g.id, fails)
	}
	d.failing = fails
}

// applied passes the events of a log entry to the session.
func (d *driver) applied(index statemachine.Index, events []statemachine.Event) {
	d.input(func(s *session.Session, now clock.Instant) {
		for _, e := range events {
			if e, ok := e.(statemachine.Applied); ok {
				d.observeApplied(e.Session, e.Number, now)
			}
		}
		s.Applied(index, events, now)
	})
}

// installed passes a replica's state to the session.
func (d *driver) installed(state statemachine.SessionState) {
	d.input(func(s *session.Session, now clock.Instant) {
		if state.Index < s.Index() && s.Leases() > 0 {
			d.n.sim.count["stale states"]++
		}
		d.observeApplied(state.Session, state.LastBatch, now)
		s.Installed(state, now)
	})
}

// observeApplied reports an applied batch to the batch checker.
func (d *driver) observeApplied(id statemachine.SessionID, number statemachine.BatchNumber, now clock.Instant) {
	if id == d.batches.session {
		d.batches.settle(number, now)
	}
}

func (d *driver) resend() {
	d.input(func(s *session.Session, now clock.Instant) { s.Resend(now) })
}

func (d *driver) attemptFailed(sent session.Send) {
	d.input(func(s *session.Session, now clock.Instant) { s.AttemptFailed(sent.Number, sent.Attempt, now) })
}

// send proposes a batch and reports a failed attempt to the session.
func (d *driver) send(sent session.Send) {
	const raiseEvery = 8 // batches
	n := d.n
	if sent.Retry && !n.sim.cfg.pinned && n.random.chance(50) {
		d.reroute()
	}
	if sent.Data == nil {
		sent.Data = d.openSession()
	} else if sent.Attempt > 1 {
		n.sim.count["retries"]++
	} else if batch, err := statemachine.DecodeBatch(sent.Data); err != nil {
		n.sim.fail("encoding", "%v", err)
		return
	} else {
		d.recordCommands(batch)
		if violation := d.batches.checkNew(batch, n.now()); violation != "" {
			n.sim.fail("batch numbers", "node %d, group %d: %s", n.id, d.g.id, violation)
		}
		if n.clock.wall != 0 {
			n.sim.count["wall clock jump"]++
		}
		if batch.Number%raiseEvery == 0 {
			// A member does this after an election. Sessions are at different numbers, so the value
			// is sometimes below the counter.
			sent.Data = statemachine.WithRaiseCounter(sent.Data, 100*uint64(batch.Number))
		}
	}
	d.propose(sent.Data, func() {
		if d != n.driver(d.g) {
			return // the node has restarted
		}
		n.receive(n.faults.random.within(n.sim.cfg.latency), func() { d.attemptFailed(sent) }, func() {})
	})
	n.faults.maybeLoseResponse(d, sent)
}

// openSession returns the batch that a member builds to open d's session.
func (d *driver) openSession() []byte {
	open := statemachine.OpenSession{Owner: d.owner, Process: statemachine.Process{Node: d.n.id}, MaxSessions: 100}
	if !d.n.member() {
		open.Process, open.MaxSessions = statemachine.Process{Client: d.n.name()}, uint64(d.n.sim.cfg.maxSessions)
	}
	return controlBatch(open)
}

// propose sends data to the log through the member in use.
func (d *driver) propose(data []byte, onError func()) {
	if a := d.via; a != nil && (a.broken || !a.r.n.reachable()) {
		return
	}
	d.g.propose(d.n, data, onError)
}

// reroute switches to a random member. Events from the previous member that are
// already in transit still arrive, and a member keeps receiving local events.
func (d *driver) reroute() {
	if a := d.via; a != nil {
		a.r.subscribers.Unsubscribe(d.owner, a)
	}
	d.via = nil
	members := d.n.sim.members()
	if to := members[d.n.random.IntN(len(members))]; to != d.n {
		d.via = &attachment{d: d, r: to.replica(d.g)}
		if !to.reachable() {
			d.via.disconnect()
			return
		}
		d.via.r.subscribers.Subscribe(d.via.r.machine, d.owner, d.via)
	}
}

// attachment simulates the connection that carries a session's events from another
// node's replica. It delivers messages in order and breaks if one is lost.
type attachment struct {
	d       *driver
	r       *replica
	arrival time.Duration // of the last message
	broken  bool
}

func (a *attachment) Installed(state statemachine.SessionState) {
	a.send(func() { a.d.installed(state) })
}

func (a *attachment) Applied(index statemachine.Index, events []statemachine.Event) {
	a.send(func() { a.d.applied(index, events) })
}

func (a *attachment) send(deliver func()) {
	n := a.d.n
	if a.d != n.driver(a.d.g) {
		return // the node has restarted
	}
	a.arrival = max(a.arrival, n.sim.now+n.random.within(n.sim.cfg.latency))
	n.receive(a.arrival-n.sim.now, func() {
		if !a.broken {
			deliver()
		}
	}, a.disconnect)
}

// disconnect breaks the connection. The driver notices after a delay.
func (a *attachment) disconnect() {
	d := a.d
	a.broken = true
	d.n.timer(d.n.random.between(electionTimeout/10, electionTimeout), func() {
		if d.via == a && d == d.n.driver(d.g) {
			d.reroute()
			d.resend()
		}
	})
}

// recordCommands maps the seqs in b to calls and updates the coverage counters.
func (d *driver) recordCommands(b statemachine.Batch) {
	for _, c := range b.Commands {
		switch c := c.(type) {
		case statemachine.Acquire:
			if ca := d.calls[refOf(c.RequestID)]; ca != nil {
				id := statemachine.LeaseID{Session: b.Session, Seq: c.Seq}
				d.bySeq[c.Seq], d.g.oracle.calls[id] = ca, ca
				ca.ids = append(ca.ids, id)
				if len(ca.ids) > 1 {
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
// batch to contain a release, except for the empty batch that stands in for the retry of a large one.
type batchChecker struct {
	session   statemachine.SessionID
	highest   statemachine.BatchNumber // last sent
	settled   statemachine.BatchNumber // last seen applied
	settledAt clock.Instant
	sends     map[statemachine.BatchNumber]clock.Instant // first sends of inflight batches
	large     bool                                       // the last batch sent
}

func newBatchChecker(id statemachine.SessionID, now clock.Instant) batchChecker {
	return batchChecker{session: id, settledAt: now, sends: map[statemachine.BatchNumber]clock.Instant{}}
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
	followsLarge := bc.large
	bc.large = (&batcher.Inflight{Commands: b.Commands}).Large()
	if followsLarge && len(b.Commands) == 0 {
		return ""
	}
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
