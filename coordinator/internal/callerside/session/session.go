package session

import (
	"encoding/binary"
	"fmt"
	"math"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/batcher"
	"github.com/palisade-go/palisade/coordinator/internal/callerside/keepalive"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// Config configures a Session.
type Config struct {
	Owner statemachine.Owner
	// OpenAtStart opens the session at the first Flush instead of on first use. Members set it.
	OpenAtStart bool
	// Wall returns Unix nanoseconds, for display only. It must not block.
	Wall func() int64
	// Nonce returns a random number for a new batch. Clones of the process must get different ones.
	Nonce func() statemachine.Nonce
	// Attempt is the timeout of one proposal. It is capped at an eighth of the
	// shortest TTL or max hold in use. TTLs must be at least four times its initial value.
	Attempt time.Duration
	// Backoff is the delay, before jitter, between AttemptFailed and the retry.
	Backoff time.Duration
}

// Session tracks one process's requests in one group. It is not safe for
// concurrent use.
type Session struct {
	cfg         Config
	batcher     *batcher.Batcher
	open        *batcher.Inflight // the OpenSession in flight or scheduled, as batch 0 without data
	keepalive   *keepalive.Tracker
	flow        flow
	byRef       map[Ref]*request
	bySeq       map[statemachine.Seq]*request
	nextWaiters map[statemachine.Seq]*nextWaiter // handoff candidates, by predecessor
	handoffs    map[statemachine.Seq][]*request  // handoff recipients, by predecessor
	roundTrips  []roundTrip
	effects     []Effect

	lastSeq   statemachine.Seq   // last seq assigned
	leases    int                // number of held requests
	lastIndex statemachine.Index // index of the last entry or state copy processed
	settledAt clock.Instant      // when a local batch was last seen applied
	closing   bool               // Close was called
	cloned    bool               // the group has applied a batch of another process, so its events are not meant for this one
	stopped   bool               // Closed or Fatal was emitted
}

// roundTrip waits until a batch with at least the given number is applied.
type roundTrip struct {
	ref    Ref
	number statemachine.BatchNumber
}

// New returns a Session without requests.
func New(cfg Config) *Session {
	return &Session{
		cfg:         cfg,
		batcher:     batcher.New(cfg.Owner),
		keepalive:   keepalive.New(),
		flow:        flow{askedAt: never},
		byRef:       map[Ref]*request{},
		bySeq:       map[statemachine.Seq]*request{},
		nextWaiters: map[statemachine.Seq]*nextWaiter{},
		handoffs:    map[statemachine.Seq][]*request{},
		settledAt:   math.MinInt64,
	}
}

// Effects returns the effects produced since the previous call, in order.
func (s *Session) Effects() []Effect {
	effects := s.effects
	s.effects = nil
	return effects
}

// ID returns the session's ID in the group, or 0 if it is not open.
func (s *Session) ID() statemachine.SessionID { return s.batcher.Session() }

// Index returns the index of the last entry or state copy processed.
func (s *Session) Index() statemachine.Index { return s.lastIndex }

// LastRenewal returns the first send time of the last applied batch, from which
// lease validity is measured. It returns false if no batch has been applied.
func (s *Session) LastRenewal() (clock.Instant, bool) { return s.keepalive.LastRenewal() }

// Leases returns the number of held leases, excluding those being released.
func (s *Session) Leases() int { return s.leases }

// Len returns the number of tracked requests, including those being released.
func (s *Session) Len() int { return len(s.bySeq) }

// Acquire requests a lease. It results in Granted or Rejected, possibly after
// Queued and Requeued. After Close it emits only Finished.
func (s *Session) Acquire(ref Ref, args Request, now clock.Instant) {
	s.expire(now)
	if s.closing {
		s.emit(Finished{Ref: ref})
		return
	}
	r := &request{ref: ref, after: s.lastSeq, phase: requested, ttl: args.TTL, args: &args, hasDelay: args.HasDelay(), tentative: args.Tentative}
	s.byRef[ref] = r
	s.submit(r)
}

// Cancel withdraws a request whose lease, if any, the application never received. No
// minimum hold or lock-delay applies. Finished follows.
func (s *Session) Cancel(ref Ref, now clock.Instant) { s.end(ref, cancel, now) }

// Release releases a lease and hands the key to the next local waiter if
// possible. Finished follows once the group has applied the release.
func (s *Session) Release(ref Ref, now clock.Instant) { s.end(ref, release, now) }

// Abandon is like Release, but the lock-delay applies.
func (s *Session) Abandon(ref Ref, now clock.Instant) { s.end(ref, abandon, now) }

// PrepareDetach must precede a statemachine.Detach of a lease. It turns off local handoff for the
// lease.
//
// Suppose that the group marks the lease, but the response is lost. The holder releases the lease,
// and a local waiter receives the key at once. If the lease expires before that release commits, it
// becomes a detached lock, although the key has had a later holder.
func (s *Session) PrepareDetach(ref Ref) {
	if r := s.byRef[ref]; r != nil && r.phase == held {
		r.hasDelay = true
		delete(s.nextWaiters, r.seq)
	}
}

// Detach abandons a lease that the group has marked with statemachine.Detach, and reports whether
// it was still held. If not, the session may have sent a Cancel, which removes the mark.
func (s *Session) Detach(ref Ref, now clock.Instant) bool {
	s.expire(now)
	r := s.byRef[ref]
	wasHeld := r != nil && r.phase == held
	if wasHeld {
		// startRelease ends a lease that came by handoff with Cancel, in case the group still has
		// it queued. That would remove the mark. The group marks only granted leases, so r is not
		// queued.
		r.handoff = false
	}
	s.Abandon(ref, now)
	return wasHeld
}

// end implements Cancel, Release and Abandon. What it sends depends on how far the request has
// come: nothing if its Acquire is still unsent, Cancel if it has not been granted, and otherwise
// the command that by selects.
func (s *Session) end(ref Ref, by endKind, now clock.Instant) {
	s.expire(now)
	r := s.byRef[ref]
	switch {
	case r == nil:
		s.emit(Finished{Ref: ref})
	case r.phase == requested && s.batcher.Withdraw(r.seq):
		s.finish(r)
	case r.phase == requested, r.phase == queued:
		s.startRelease(r, cancel)
	case r.phase == held, r.phase == revoked:
		s.startRelease(r, r.leaseEnd(by))
		s.handOff(r.seq)
	case r.phase == releasing:
		r.retry = false // the caller no longer waits, so do not resubmit the request
		if by == cancel && r.hasDelay && !r.cancelsDelay() {
			// The lease was lost, so the session has abandoned it, which starts its delay.
			// Now the driver reports that no caller received it. Cancel removes the delay.
			s.startRelease(r, cancel)
		}
	}
}

// CancelDelay removes the delay of a lease that the application never received, but that
// finished before the driver could call Cancel. It has no effect if the lease's session
// has been deleted.
func (s *Session) CancelDelay(id statemachine.LeaseID) {
	if s.closing || id.Session != s.ID() || s.bySeq[id.Seq] != nil {
		return
	}
	r := &request{seq: id.Seq, hasDelay: true}
	s.bySeq[r.seq] = r
	s.startRelease(r, cancel)
}

// ConfirmUse tells the group that a lease that was requested with Options.Tentative is in use.
func (s *Session) ConfirmUse(ref Ref) {
	if r := s.byRef[ref]; r != nil && r.phase == held {
		s.batcher.Add(statemachine.ConfirmUse{Seq: r.seq})
	}
}

// MarkLost ends a lease whose holder noticed the end of its validity before the session did. The
// session could otherwise handle a renewal with an earlier clock reading, and keep renewing a
// lease that its holder has given up. If the lease was still held, Lost and Finished follow.
func (s *Session) MarkLost(ref Ref, now clock.Instant) {
	s.expire(now)
	if r := s.byRef[ref]; r != nil && r.phase == held {
		s.lose(r, LostRenewalTimeout)
	}
}

// RoundTrip emits RoundTripDone once a batch first sent after this call is
// applied. The session sends an empty batch if necessary. The round trip stays
// pending while the group rejects OpenSession. RoundTrip is a no-op after Close.
func (s *Session) RoundTrip(ref Ref, now clock.Instant) {
	s.expire(now)
	if s.closing {
		return
	}
	s.roundTrips = append(s.roundTrips, roundTrip{ref, s.batcher.Next()})
}

// CancelRoundTrip removes a pending round trip.
func (s *Session) CancelRoundTrip(ref Ref) {
	for i, b := range s.roundTrips {
		if b.ref == ref {
			s.roundTrips = append(s.roundTrips[:i], s.roundTrips[i+1:]...)
			return
		}
	}
}

// Close drops all requests and closes the session. Closed follows. The driver
// must invalidate its leases first, because the group may regrant their keys
// immediately.
func (s *Session) Close(now clock.Instant) {
	s.expire(now)
	if !s.closing {
		s.closing = true
		s.batcher.DropPending()
		// CloseSession abandons every lease that the group still has, which starts its minimum
		// hold and lock-delay. That is right only for leases that a caller is using. A release
		// may have been dropped above or be overtaken by this batch, and a waiting request may
		// have been granted without the session's knowledge. End those explicitly first.
		for _, r := range s.sorted() {
			switch {
			case !r.hasDelay, r.phase == held, r.phase == revoked:
				// CloseSession is enough: the request has no delay, or its delay must apply.
			case r.phase == releasing:
				s.batcher.Add(r.endCommand())
			default:
				s.batcher.Add(statemachine.Cancel{Seq: r.seq})
			}
		}
		s.batcher.Add(statemachine.CloseSession{})
		clear(s.byRef)
		clear(s.bySeq)
		clear(s.nextWaiters)
		clear(s.handoffs)
		s.leases = 0
		s.roundTrips = nil
		s.keepalive = keepalive.New()
	}
	if s.ID() == 0 {
		s.stop(Closed{}) // an OpenSession in flight leaves only an empty session
	}
}

// Settled reports whether no batch is in flight.
func (s *Session) Settled() bool { return len(s.batcher.Inflight()) == 0 }

// Unconfirmed returns the number of commands that are pending or in flight.
func (s *Session) Unconfirmed() int {
	n := s.batcher.Pending()
	for _, f := range s.batcher.Inflight() {
		n += len(f.Commands)
	}
	return n
}

// Proposing reports whether a batch or an OpenSession is in flight.
func (s *Session) Proposing() bool { return s.open != nil || !s.Settled() }

// SetAttemptTimeout changes Config.Attempt for the attempts that follow.
func (s *Session) SetAttemptTimeout(attempt time.Duration) { s.cfg.Attempt = attempt }

// HasBatch reports whether Flush would send a new batch.
func (s *Session) HasBatch(now clock.Instant) bool {
	canRenew := s.renewalDue(now) && s.batcher.BelowLimits()
	hasRoom := canRenew || s.batcher.HasRoom(now)
	return !s.stopped && s.ID() != 0 && hasRoom && s.needsBatch(now)
}

// inflight returns the proposals whose outcome is unknown.
func (s *Session) inflight() []*batcher.Inflight {
	if s.open != nil {
		return []*batcher.Inflight{s.open}
	}
	return s.batcher.Inflight()
}

// Inflight returns the batch with the given number, if it is in flight.
func (s *Session) Inflight(number statemachine.BatchNumber) (f *batcher.Inflight, ok bool) {
	for _, f := range s.inflight() {
		if f.Number == number {
			return f, true
		}
	}
	return nil, false
}

// Resend resends all inflight batches. The driver calls it when the leader changes or it switches
// to another member.
//
// It adds no renewal. Any that has become due is in flight already, and thousands of holders see
// the same change at the same time.
func (s *Session) Resend(now clock.Instant) {
	s.expire(now)
	s.batcher.ForgetRoundTrip()
	s.flow.askedAt = never // a request for credit may be lost too
	s.flow.maxCredit = 0
	for _, f := range s.inflight() {
		s.attempt(f, now, false)
	}
}

// AttemptFailed schedules an early retry after a proposal returned an error. The
// failed attempt may still be applied.
func (s *Session) AttemptFailed(number statemachine.BatchNumber, attempt int, now clock.Instant) {
	s.expire(now)
	if f, ok := s.Inflight(number); ok && f.Attempt == attempt {
		s.recordFailure()
		f.RetryAt = min(f.RetryAt, now.Add(s.cfg.Backoff+s.jitter(f, s.cfg.Backoff)))
	}
}

// Flush expires leases and sends due retries, pending commands and a renewal if
// needed. The driver must call it before waiting for more input. Calling it once
// after several inputs lets them share a batch.
func (s *Session) Flush(now clock.Instant) { s.flush(now, false) }

// FlushUrgent is like Flush, but sends a new batch only if a renewal is due. The driver calls it
// before it asks router.Pacer for permission to call Flush, so that pacing delays neither
// renewals nor retries.
func (s *Session) FlushUrgent(now clock.Instant) { s.flush(now, true) }

func (s *Session) flush(now clock.Instant, urgentOnly bool) {
	s.expire(now)
	if s.stopped {
		return
	}
	if needed := s.cfg.OpenAtStart || len(s.bySeq) > 0 || len(s.roundTrips) > 0; !needed {
		s.open = nil
	} else if s.ID() == 0 && s.open == nil {
		s.open = new(batcher.Inflight)
		s.attempt(s.open, now, false)
	}
	for _, f := range s.inflight() {
		if now >= f.RetryAt {
			s.recordFailure()
			s.retry(f, now)
		}
	}
	s.updateFlow(now)
	shed := func(seq statemachine.Seq) bool { return s.shed(seq, now) }
	for s.HasBatch(now) && (!urgentOnly || s.renewalDue(now)) {
		room := 0
		if !s.stalled(now) {
			room = s.room()
		}
		delay := s.renewalDelay(now)
		f, err := s.batcher.Build(now, s.cfg.Wall(), s.cfg.Nonce(), room, shed)
		if err != nil {
			s.stop(Fatal{fmt.Errorf("encode batch: %w", err)})
			return
		}
		f.Delay = delay
		s.keepalive.Sent(now)
		s.attempt(f, now, false)
		s.flow.credit = max(0, s.flow.credit-f.AcquireBytes)
		s.updateFlow(now)
	}
}

// renewalDelay returns the Send.Delay of the next batch. It is zero unless that batch is a renewal
// for which nothing waits.
func (s *Session) renewalDelay(now clock.Instant) time.Duration {
	const attemptDivisor = 5 // leaves most of the attempt for the commit
	if s.batcher.Pending() > 0 || len(s.roundTrips) > 0 || !s.Settled() {
		return 0
	}
	return min(s.keepalive.RenewalDelay(now), s.cfg.Attempt/attemptDivisor)
}

// retry handles a proposal whose attempt has failed or timed out.
//
// The session cannot tell a lost batch from a slow commit. Suppose that a sync takes longer than an
// attempt. If every batch were sent again, the leader would write the copies too, the next commit
// would take longer still, and more copies would follow. So a large batch is not sent again. The
// session resends its newest batch, or a new empty one if that is large too. That takes the same
// path, and so is applied after f if f was only slow. If f was lost, it overtakes f, whose commands
// are then resubmitted. In both cases it renews the session as soon as a copy of f would have.
func (s *Session) retry(f *batcher.Inflight, now clock.Instant) {
	if !f.Large() {
		s.attempt(f, now, f.Attempt > 0) // an OpenSession that onDeleted scheduled has had no attempt
		return
	}
	f.RetryAt = never
	inflight := s.batcher.Inflight()
	switch newest := inflight[len(inflight)-1]; {
	case newest.Large():
		s.keepalive.Sent(now)
		s.attempt(s.batcher.BuildEmpty(now, s.cfg.Wall(), s.cfg.Nonce()), now, true)
	case newest.FirstSend < now:
		s.attempt(newest, now, true)
	}
}

// Next returns when Flush must next be called, or false if no call is needed
// until the next input.
func (s *Session) Next(now clock.Instant) (clock.Instant, bool) {
	if s.stopped {
		return 0, false
	}
	next, ok := s.keepalive.Next(now)
	// Flush cannot send a renewal while the session is stalled or has too many batches in
	// flight. The renewal then stays due. If Next returned its time, the driver would call Flush
	// in a busy loop.
	if due, active := s.keepalive.RenewAt(); active && s.batcher.BelowLimits() && !s.stalled(now) {
		next = min(next, max(now, due))
	}
	roomAt, hasRoom := s.batcher.RoomAt(now)
	if hasRoom && roomAt > now && s.needsBatch(now) && (!ok || roomAt < next) {
		next, ok = roomAt, true
	}
	if deadline := s.creditDeadline(); deadline != never && (!ok || deadline < next) {
		next, ok = deadline, true
	}
	for _, f := range s.inflight() {
		if !ok || f.RetryAt < next {
			next, ok = f.RetryAt, true
		}
	}
	return next, ok
}

// expire ends the requests whose validity has ended.
//
// It runs before each input. Suppose a lease's validity ends, and the confirmation of a renewal
// arrives just afterwards. The holder may already have seen the lease as lost. If the session
// handled the renewal first, it would consider the lease valid and keep the key locked.
func (s *Session) expire(now clock.Instant) {
	for _, o := range s.keepalive.PopExpired(now) {
		r := s.bySeq[o.Seq]
		switch {
		case r.phase == queued:
			s.emit(Requeued{r.ref})
			s.releaseAndRetry(r, cancel)
		case o.Reason == keepalive.MaxHoldPassed:
			s.lose(r, LostMaxHold)
		default:
			s.lose(r, LostRenewalTimeout)
		}
	}
}

// needsBatch reports whether a new batch should be sent now: a renewal is due, a pending command
// may be sent, or a round trip waits for a batch that has not been built. A stalled session sends
// one only to end requests.
func (s *Session) needsBatch(now clock.Instant) bool {
	if s.stalled(now) {
		return s.batcher.HasRelease()
	}
	if s.renewalDue(now) || s.batcher.Pending() > s.batcher.PendingAcquires() {
		return true
	}
	return s.batcher.Pending() > 0 && s.room() > 0 ||
		len(s.roundTrips) > 0 && s.roundTrips[len(s.roundTrips)-1].number == s.batcher.Next()
}

func (s *Session) renewalDue(now clock.Instant) bool {
	due, active := s.keepalive.RenewAt()
	return active && now >= due
}

// stalled reports whether inflight batches have gone unconfirmed for the shortest
// TTL or max hold, or for 4*Config.Attempt if there are no leases or waiters. See
// the package documentation.
func (s *Session) stalled(now clock.Instant) bool {
	inflight := s.batcher.Inflight()
	if len(inflight) == 0 {
		return false
	}
	shortest := s.keepalive.ShortestTimeout()
	if shortest == 0 {
		shortest = 4 * s.cfg.Attempt
	}
	return now.Sub(max(s.settledAt, inflight[0].FirstSend)) >= shortest
}

// attempt sends or resends a batch, and sets the time of its next attempt. retry becomes
// Send.Retry, which makes the router check its member.
func (s *Session) attempt(f *batcher.Inflight, now clock.Instant, retry bool) {
	if s.stopped {
		return
	}
	timeout := s.cfg.Attempt
	if shortest := s.keepalive.ShortestTimeout(); shortest > 0 {
		timeout = min(timeout, shortest/8)
	}
	f.Attempt++
	f.RetryAt = now.Add(timeout + s.jitter(f, timeout/4))
	send := Send{Number: f.Number, Attempt: f.Attempt, Data: f.Data, Timeout: timeout, Retry: retry}
	commandsInFlight := s.Unconfirmed() - s.batcher.Pending() // an empty batch can stand for a large one; see retry
	send.Renewal = f != s.open && commandsInFlight == 0 && len(s.roundTrips) == 0
	if renewed, ok := s.LastRenewal(); ok {
		send.Validity = max(0, keepalive.Validity(s.keepalive.ShortestTimeout())-now.Sub(renewed))
	}
	if send.Renewal { // also a copy, because thousands of holders repeat their renewals together
		send.Delay = f.Delay
	}
	s.emit(send)
}

// recordFailure emits Failing for the first of a series of failed attempts.
func (s *Session) recordFailure() {
	if s.ID() != 0 && s.keepalive.Failed() {
		s.emit(Failing{})
	}
}

// jitter returns a deterministic pseudorandom duration in [0, d).
func (s *Session) jitter(f *batcher.Inflight, d time.Duration) time.Duration {
	if d <= 0 {
		return 0
	}
	// Hash the attempt's identity with the SplitMix64 finalizer.
	x := binary.BigEndian.Uint64(s.cfg.Owner[:]) ^ uint64(f.Number)<<8 ^ uint64(f.Attempt)
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	x ^= x >> 31
	return time.Duration(x % uint64(d))
}

// submit assigns r a new seq and queues its Acquire.
func (s *Session) submit(r *request) {
	first := r.seq == 0
	if !first {
		delete(s.bySeq, r.seq)
		delete(s.nextWaiters, r.seq)
	}
	s.lastSeq++
	r.seq = s.lastSeq
	r.phase = requested
	s.bySeq[r.seq] = r
	command := r.args.command(r.seq)
	s.flow.followed = s.flow.followed || r.args.Followed
	if r.args.FirstGroup == 0 {
		s.batcher.Add(command)
		return
	}
	s.batcher.AddPriority(command)
	if first && s.flow.limited && !s.flow.dropped && s.flow.credit < freeBytes {
		s.flow.credit += protocol.CommandBytes(command)
	}
}

// lose reports a lease as lost and releases it, in case the group still has it.
func (s *Session) lose(r *request, reason LossReason) {
	s.emit(Lost{r.ref, reason})
	s.startRelease(r, r.leaseEnd(abandon))
}

// startRelease queues the Release or Cancel that ends r.
func (s *Session) startRelease(r *request, by endKind) {
	if r.handoff {
		// r received the key locally, so the group has it queued until the predecessor's
		// release is applied. Release ignores a waiter, so r would be granted later with nobody
		// to release it. Cancel ends both a waiter and a lease.
		by = cancel
	}
	s.untrack(r)
	r.phase = releasing
	r.endBy = by
	r.after = s.lastSeq
	s.batcher.Add(r.endCommand())
}

// releaseAndRetry releases a request whose validity ended before its caller
// received a lease. It is resubmitted only after the release is confirmed, so that
// it cannot conflict with itself.
func (s *Session) releaseAndRetry(r *request, by endKind) {
	s.startRelease(r, by)
	r.retry = true
}

// finish removes or resubmits a request that no longer exists in the group. If r
// was granted by local handoff and then released, this is deferred until its
// predecessor has finished.
func (s *Session) finish(r *request) {
	if r.phase == releasing && r.awaitsPredecessor {
		r.finishDeferred = true
		return
	}
	recipients := s.handoffs[r.seq]
	delete(s.handoffs, r.seq)
	if r.retry {
		r.retry = false
		s.submit(r)
	} else {
		s.remove(r)
		if r.ref != 0 {
			granted := r.args == nil
			s.emit(Finished{Ref: r.ref, Delayed: granted && r.hasDelay && !r.cancelsDelay()})
		}
	}
	s.predecessorFinished(recipients)
}

// untrack stops tracking the validity of r.
func (s *Session) untrack(r *request) {
	s.keepalive.Drop(r.seq, r.ttl)
	if r.phase == held {
		s.leases--
	}
}

func (s *Session) remove(r *request) {
	s.untrack(r)
	delete(s.bySeq, r.seq)
	delete(s.nextWaiters, r.seq)
	if r.ref != 0 {
		delete(s.byRef, r.ref)
	}
	if len(s.bySeq) == 0 {
		// Go maps do not shrink, so replace them.
		s.byRef = map[Ref]*request{}
		s.bySeq = map[statemachine.Seq]*request{}
		s.nextWaiters = map[statemachine.Seq]*nextWaiter{}
		s.handoffs = map[statemachine.Seq][]*request{}
	}
}

// releaseOrphan ends a lease or waiter that matches no local request.
func (s *Session) releaseOrphan(seq statemachine.Seq, by endKind) {
	r := &request{seq: seq}
	s.bySeq[seq] = r
	s.startRelease(r, by)
}

// stop emits the final effect, once.
func (s *Session) stop(e Effect) {
	if !s.stopped {
		s.stopped = true
		s.emit(e)
	}
}

func (s *Session) emit(e Effect) { s.effects = append(s.effects, e) }
