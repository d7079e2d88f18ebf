package coordinator

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"math"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/keepalive"
	"github.com/palisade-go/palisade/coordinator/internal/callerside/router"
	"github.com/palisade-go/palisade/coordinator/internal/callerside/session"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// group drives this process's session with one Raft group. The session does no I/O:
// a single goroutine passes inputs to it and performs the effects that it
// returns.
type group struct {
	c       *Coordinator
	view    *clusterView
	id      statemachine.GroupID
	route   *router.Route
	cluster ClusterID
	// inputs never blocks, so the apply loop may add to it. Its length is bounded indirectly, by
	// the open calls and the unprocessed log entries.
	inputs        *wait.Queue[input]
	stop          chan struct{} // closed by clusterView.close
	stopped       chan struct{} // closed when run returns
	sessionClosed chan struct{} // closed when the group has closed the session

	// lastRenewal is the clock.Instant at which the latest applied batch was first
	// sent. The validity of every lease in the group is measured from it.
	lastRenewal    atomic.Int64
	renewalFailing atomic.Bool
	limited        atomic.Bool   // see session.Session.Limited
	backlogSource  atomic.Uint64 // see session.Session.BacklogSource
	sessionID      atomic.Uint64
	watchdog       wait.Watchdog
	// lastSetFailed is set if the latest request for several groups to reach this one failed here.
	// See multicallSize.
	lastSetFailed atomic.Bool

	// Only the group goroutine uses the remaining fields.
	session    *session.Session
	pacer      *router.PacedGroup
	calls      map[session.Ref]*call
	leases     map[session.Ref]*groupLease
	roundTrips map[session.Ref]chan struct{}

	needsCredit  bool          // the session has requested credit, and forwardCreditRequest has not passed that on
	persistentAt clock.Instant // when to report a renewal failure as persistent
	persistent   bool          // the current failure has been reported as persistent

	woken   int  // callers woken by the latest drain
	handoff bool // one of them received a key by local handoff
	yield   yieldPolicy
}

const (
	// neverRenewed is so early that no lease measured from it is valid.
	neverRenewed = math.MinInt64 / 2

	// retriesPerElection sets the backoff after a failed proposal, as a fraction of the
	// election timeout.
	retriesPerElection = 20

	// persistentAfterDivisor sets when a renewal failure is reported as persistent: after
	// this fraction of the TTL of a lease that it puts at risk.
	persistentAfterDivisor = 4

	never   clock.Instant = math.MaxInt64
	forever time.Duration = math.MaxInt64
)

func newGroup(v *clusterView, cluster protocol.Cluster, route *router.Route) *group {
	c := v.c
	g := &group{
		c:             c,
		view:          v,
		id:            route.Group,
		route:         route,
		cluster:       ClusterID(cluster.ID),
		inputs:        wait.NewQueue[input](),
		stop:          make(chan struct{}),
		stopped:       make(chan struct{}),
		sessionClosed: make(chan struct{}),
		session: session.New(session.Config{
			Owner:       route.Owner(),
			OpenAtStart: c.host != nil,
			Wall:        func() int64 { return c.env.Wall().UnixNano() },
			Nonce:       newNonce,
			Attempt:     cluster.ElectionTimeout,
			Backoff:     cluster.ElectionTimeout / retriesPerElection,
		}),
		calls:        map[session.Ref]*call{},
		leases:       map[session.Ref]*groupLease{},
		roundTrips:   map[session.Ref]chan struct{}{},
		persistentAt: never,
		yield:        yieldPolicy{gosched: runtime.Gosched},
	}
	g.pacer = v.pacer.Add(g.inputs.Wake)
	g.lastRenewal.Store(neverRenewed)
	return g
}

// newNonce implements session.Config.Nonce.
//
// A generator in the process's memory would be cloned with it, so newNonce asks the kernel, which
// reseeds when the hypervisor reports a clone. Not all hypervisors do, so it adds the time.
func newNonce() statemachine.Nonce {
	var random [4]byte
	_, _ = rand.Read(random[:]) // never fails
	return statemachine.Nonce(binary.BigEndian.Uint32(random[:]) + uint32(time.Now().UnixNano()))
}

// hosted reports whether this process has a voting replica of the group.
func (g *group) hosted() bool { return g.route.Hosted() && g.c.host.HasReplica(g.id) }

// checkAccepting returns an error if a new request must be rejected.
func (g *group) checkAccepting() error {
	if err := g.route.Accepting(); err != nil {
		return fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	return nil
}

// validUntil returns when a lease with the given TTL stops being valid unless the
// session is renewed.
func (g *group) validUntil(ttl time.Duration) clock.Instant {
	return clock.Instant(g.lastRenewal.Load()).Add(keepalive.Validity(ttl))
}

// roundTrip waits until each group has applied a batch sent after the call, which also
// renews its session. It returns false if ctx is done or abort is closed first.
func roundTrip(ctx context.Context, abort <-chan struct{}, groups ...*group) bool {
	refs := make([]session.Ref, len(groups))
	reached := make([]chan struct{}, len(groups))
	for i, g := range groups {
		refs[i] = g.c.newRef()
		reached[i] = make(chan struct{})
		g.inputs.Put(func(s *session.Session, now clock.Instant) {
			g.roundTrips[refs[i]] = reached[i]
			s.RoundTrip(refs[i], now)
		})
	}
	all := true
	for i, g := range groups {
		select {
		case <-reached[i]:
			continue
		case <-ctx.Done():
		case <-abort:
		}
		all = false
		g.inputs.Put(func(s *session.Session, _ clock.Instant) {
			s.CancelRoundTrip(refs[i])
			delete(g.roundTrips, refs[i])
		})
	}
	return all
}

// allConfirmed reports whether the session has no command that is pending or in flight. It returns
// false if ctx is done first.
func (g *group) allConfirmed(ctx context.Context) bool {
	confirmed := make(chan bool, 1)
	g.inputs.Put(func(s *session.Session, _ clock.Instant) { confirmed <- s.Unconfirmed() == 0 })
	select {
	case all := <-confirmed:
		return all
	case <-ctx.Done():
		return false
	}
}

// run is the group goroutine.
func (g *group) run() {
	defer close(g.stopped)
	select {
	case <-g.view.started:
		<-g.view.router.Initialized() // the router may still be creating the groups
	case <-g.stop:
		return
	}
	timer := time.NewTimer(forever)
	defer timer.Stop()
	g.watchdog.Begin()
	for {
		now := g.c.now()
		g.session.SetAttemptTimeout(g.route.ElectionTimeout())
		g.step((*session.Session).FlushUrgent, now)
		if g.pacer.Step(g.session.Settled(), g.session.HasBatch(now), g.session.Unconfirmed()) {
			g.step((*session.Session).Flush, now)
		}
		g.forwardCreditRequest(now)
		// A queued request counts as waiting, although it has no proposal in flight. Suppose that
		// its member freezes, and another leader grants it the key. This process would notice only
		// at its next renewal, and all later waiters for the key would be delayed as long.
		g.route.SetWaiting(len(g.calls) > 0, g.session.Proposing())
		if now >= g.persistentAt {
			g.persistentAt = never
			g.persistent = true
			g.emitRenewal()
		}
		timer.Reset(g.nextWakeup(now))
		g.watchdog.End()

		select {
		case <-g.stop:
			return
		case <-timer.C:
			g.watchdog.Begin()
		case <-g.inputs.Ready():
			g.watchdog.Begin()
			g.drain()
			g.yieldToCallers()
		}
	}
}

// forwardCreditRequest publishes the session's state of flow control, and passes on its request for
// credit.
//
// That request waits while another group has a backlog of calls whose first parts this one has
// granted:
//
//  1. Callers overload groups 1 and 2 with AcquireAll. Group 1 happens to get more of the disk.
//  2. It grants more first parts than group 2 can complete, and their callers give up.
//  3. The disk stays busy with those grants and their withdrawals, and hardly any call succeeds.
func (g *group) forwardCreditRequest(now clock.Instant) {
	g.limited.Store(g.session.Limited())
	source := uint64(g.session.BacklogSource(now))
	if previous := g.backlogSource.Swap(source); previous != source && previous != 0 {
		g.view.groups[previous-1].inputs.Wake()
	}
	hasOurBacklog := func(other *group) bool { return other.backlogSource.Load() == uint64(g.id) }
	if !g.needsCredit || slices.ContainsFunc(g.view.groups, hasOurBacklog) {
		return
	}
	g.needsCredit = false
	if g.c.env.Lose.Message(hooks.CreditRequest) {
		return
	}
	g.route.RequestCredit(func(credit protocol.Credit) {
		if g.c.env.Lose.Message(hooks.Credit) {
			return
		}
		g.inputs.Put(func(s *session.Session, now clock.Instant) { s.Credit(credit, now) })
	})
}

func (g *group) nextWakeup(now clock.Instant) time.Duration {
	wait := forever
	if next, ok := g.session.Next(now); ok {
		wait = next.Sub(now)
	}
	return max(0, wait)
}

// drain handles all pending inputs.
//
// One reading, taken after the inputs arrived, serves for all of them. It is slightly old for
// the later inputs, but that adds no risk: the process can be paused right after any reading,
// so the session has to be safe with an old one anyway.
func (g *group) drain() {
	g.woken = 0
	g.handoff = false
	inputs := g.inputs.Take()
	now := g.c.now()
	for _, in := range inputs {
		g.step(in, now)
	}
	clear(inputs)
}

// step handles one input and its effects.
//
// It records losses and revocations before it advances lastRenewal. One input, such as a
// state copy after a reconnect, can both end a lease and confirm a later batch. Holders read
// lastRenewal without waiting for this goroutine. If it advanced first, a holder that called
// Remaining in between would be promised almost a full TTL on a lease that the group has
// ended or is about to end.
func (g *group) step(in input, now clock.Instant) {
	in(g.session, now)
	effects := g.session.Effects()
	for _, e := range effects {
		switch e := e.(type) {
		case session.Lost:
			if p := g.leases[e.Ref]; p != nil {
				p.owner.lose(p, lossReasonOf(e.Reason), nil)
			}
		case session.Revoked:
			cause := &RevokedError{e.By, e.Reason}
			if p := g.leases[e.Ref]; p != nil {
				p.owner.markRevoked(e.Ref, cause)
				p.owner.lose(p, LossRevoked, cause)
			} else if cl := g.calls[e.Ref]; cl != nil {
				cl.owner.markRevoked(e.Ref, cause)
				cl.complete(callResult{OutcomeNotApplied, cause})
			}
		}
	}
	id := uint64(g.session.ID())
	if id != g.sessionID.Load() {
		g.sessionID.Store(id)
	}
	if at, ok := g.session.LastRenewal(); ok {
		g.lastRenewal.Store(int64(at))
	}
	for _, e := range effects {
		g.handleEffect(e, now)
	}
}

func (g *group) handleEffect(e session.Effect, now clock.Instant) {
	switch e := e.(type) {
	case session.Send:
		g.propose(e)
	case session.RequestCredit:
		g.needsCredit = true
	case session.Granted:
		g.granted(e, now)
	case session.Queued:
		if cl := g.calls[e.Ref]; cl != nil {
			// Once cl.queued is set, a caller that gives up reports that it was queued,
			// and emitQueued does nothing after that. Emit first, or observers could see that
			// error for a request that they never saw in StateQueued.
			if g.c.events.enabled() {
				cl.owner.emitQueued(holdersOf(e.Holders), now)
			}
			cl.queued.Store(&e)
			cl.markConflict()
			if g.c.development && cl.longWait == nil && !cl.completed {
				cl.longWait = time.AfterFunc(longWait, cl.logLongWait)
			}
		}
	case session.Rejected:
		if cl := g.calls[e.Ref]; cl != nil {
			cl.conflicts = e.Holders
			cl.markConflict()
			// complete wakes the caller, which may acquire again at once. If this request
			// were still unfinished, it could push the next one over Limits.MaxRequests.
			g.finished(e.Ref)
			err := cl.policyError(e.Reason, e.Denial)
			if err == nil {
				err = rejectionError(e)
			}
			cl.complete(callResult{OutcomeNotApplied, err})
		}
	case session.Contended:
		if p := g.leases[e.Ref]; p != nil {
			p.owner.markContended(p)
		}
	case session.Requeued:
		g.c.counters.requeues.Add(1)
		if cl := g.calls[e.Ref]; cl != nil {
			cl.queued.Store(nil)
		}
	case session.Finished:
		// The group may have expired a part before this process could cancel it, which starts
		// its minimum hold or lock-delay. That must not apply if no caller received the part.
		p := g.leases[e.Ref]
		if p != nil && e.Delayed && p.owner.neverDelivered(p) {
			g.session.CancelDelay(p.id)
		}
		g.finished(e.Ref)
	case session.Failing:
		g.c.counters.renewFailures.Add(1)
		g.renewalFailing.Store(true)
		g.emitRenewal()
		for _, p := range g.leases {
			g.markAtRisk(p.owner, now)
		}
	case session.Recovered:
		g.renewalFailing.Store(false)
		g.emitRenewal()
		g.persistentAt = never
		g.persistent = false
	case session.RoundTripDone:
		close(g.roundTrips[e.Ref])
		delete(g.roundTrips, e.Ref)
	case session.Closed:
		// Closing the session removes all its requests, which confirms any pending
		// releases.
		for ref := range g.calls {
			g.finished(ref)
		}
		for ref := range g.leases {
			g.finished(ref)
		}
		if !wait.IsClosed(g.sessionClosed) {
			close(g.sessionClosed)
		}
	case session.Fatal:
		g.c.fail(e.Err)
	}
}

func (g *group) propose(e session.Send) {
	if g.c.killed.Load() {
		// A test is simulating a crash. Stopping still cancels the waiters locally, but a
		// crashed process could not tell the group.
		return
	}
	if e.Attempt == 1 {
		g.c.counters.batches.Add(1)
	} else {
		g.c.counters.retries.Add(1)
	}
	g.route.Propose(e)
}

// granted turns a call into a lease. If the caller has already canceled, its
// pending Cancel input releases the lease.
func (g *group) granted(e session.Granted, now clock.Instant) {
	cl := g.calls[e.Ref]
	if cl == nil {
		return
	}
	p := &groupLease{group: g, owner: cl.owner, ref: e.Ref, id: e.Lease, token: e.Token, maxHoldEnd: e.MaxHoldEnd}
	delete(g.calls, e.Ref)
	g.leases[e.Ref] = p
	cl.owner.addPart(cl, p)
	g.handoff = g.handoff || e.Handoff
	// A grant does not prove that renewals work: it can come from a local handoff, or from
	// another process's release. session.Failing is emitted once per outage and reached only
	// the leases of that time, so warn this one separately.
	if g.renewalFailing.Load() {
		g.markAtRisk(cl.owner, now)
	}
	cl.complete(callResult{})
}

// markAtRisk warns the holder, and schedules the persistent RenewalEvent early
// enough to precede the loss of the lease.
func (g *group) markAtRisk(s *leaseState, now clock.Instant) {
	s.markAtRisk()
	if !g.persistent {
		g.persistentAt = min(g.persistentAt, now.Add(s.ttl/persistentAfterDivisor))
	}
}

// finished drops a request that the group has removed.
func (g *group) finished(ref session.Ref) {
	if cl := g.calls[ref]; cl != nil {
		delete(g.calls, ref)
		cl.owner.groupFinished()
	}
	if p := g.leases[ref]; p != nil {
		delete(g.leases, ref)
		g.woken++
		p.owner.groupFinished()
	}
}

// Applied implements router.Sink.
func (g *group) Applied(index statemachine.Index, events []statemachine.Event) {
	var began time.Time
	if g.c.events.enabled() {
		began = g.applyBegan()
	}
	g.inputs.Put(func(s *session.Session, now clock.Instant) {
		if index <= s.Index() {
			return // another member has delivered this entry
		}
		g.countExpiries(events)
		g.emitCommits(events, began, now) // while the batches are still inflight
		s.Applied(index, events, now)
	})
	g.c.env.OnChange()
}

// applyBegan returns when this process began to handle the entry being delivered.
func (g *group) applyBegan() time.Time {
	if g.route.Local() && wait.IsClosed(g.view.started) {
		if since, busy := g.c.host.ApplyingSince(g.id); busy {
			return since
		}
	}
	return time.Now()
}

func (g *group) countExpiries(events []statemachine.Event) {
	expired := 0
	for _, e := range events {
		e, ok := e.(statemachine.Ended)
		if ok && !e.Waiting && e.Reason == statemachine.EndExpired && e.Lease.Session == g.session.ID() {
			expired++
		}
	}
	if expired > 0 {
		g.c.counters.expiries.Add(uint64(expired))
		g.c.events.emit(&ExpiryEvent{At: time.Now(), Group: int(g.id), Leases: expired})
	}
}

// Installed implements router.Sink.
func (g *group) Installed(state statemachine.SessionState) {
	g.inputs.Put(func(s *session.Session, now clock.Instant) { s.Installed(state, now) })
	g.c.env.OnChange()
}

// Leader implements router.Sink.
func (g *group) Leader(info protocol.LeaderInfo) {
	g.c.counters.leaderChanges.Add(1)
	e := &LeaderEvent{At: time.Now(), Group: int(g.id), Leader: NodeID(info.Leader), Term: info.Term, ClusterID: g.cluster}
	if info.Leader != 0 {
		e.LeaderName = g.route.Label(info.Leader)
	}
	g.c.events.emit(e)
	g.c.env.OnChange()
}

// Failed implements router.Sink.
func (g *group) Failed(batch statemachine.BatchNumber, attempt int) {
	g.inputs.Put(func(s *session.Session, now clock.Instant) { s.AttemptFailed(batch, attempt, now) })
}

// Resend implements router.Sink.
func (g *group) Resend() { g.inputs.Put((*session.Session).Resend) }

// maxHandoffYield limits how long a chain of local handoffs can delay the next
// batch. It is shorter than a typical commit.
const maxHandoffYield = 500 * time.Microsecond

// yieldToCallers yields after waking several callers so that their next requests
// share a batch. A caller that received a key by local handoff often releases it
// within microseconds, so the group keeps yielding while handoffs continue.
func (g *group) yieldToCallers() {
	start := time.Now()
	now := start
	for g.woken > 1 || g.handoff {
		if !g.yield.allowed(now) || now.Sub(start) >= maxHandoffYield {
			return
		}
		now = g.yield.run(g.woken, now)
		g.drain()
		if !g.handoff {
			return
		}
	}
}

// yieldPolicy suspends yielding while the application saturates the CPUs. A yield
// then waits for unrelated goroutines and would delay renewals.
type yieldPolicy struct {
	gosched  func()
	resumeAt time.Time
}

const (
	// A yield is slow if it exceeds slowYield plus slowYieldPerCaller for each
	// woken caller.
	slowYield          = 20 * time.Millisecond
	slowYieldPerCaller = 100 * time.Microsecond

	// yieldBackoff limits slow yields to 1% of the group's time.
	yieldBackoff = 100
)

func (y *yieldPolicy) allowed(now time.Time) bool { return !now.Before(y.resumeAt) }

// run yields once and returns the current time.
func (y *yieldPolicy) run(callers int, start time.Time) time.Time {
	y.gosched()
	end := time.Now()
	elapsed := end.Sub(start)
	limit := slowYield + time.Duration(callers)*slowYieldPerCaller
	if elapsed > limit {
		y.resumeAt = end.Add(yieldBackoff * elapsed)
	}
	return end
}

// input is a unit of work for the group goroutine.
type input func(s *session.Session, now clock.Instant)
