package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/deadlock"
	"github.com/palisade-go/palisade/coordinator/internal/callerside/keepalive"
	"github.com/palisade-go/palisade/coordinator/internal/callerside/session"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// leaseState tracks one request, from submission until every group has removed
// it. It implements both Lease and LeaseSet. See leasePhase for its life cycle.
//
// A request has one part in each group that serves any of its keys. It obtains each with
// a call, adds them in ascending group order, and is activated when it has them all.
//
// A lease ends once, by release or by loss. Every method that reports on the lease
// first compares the clock with its validity and records a loss under mu. An
// expired lease therefore never appears held, even if no timer has fired.
type leaseState struct {
	c    *Coordinator
	view *clusterView
	keys []string // sorted
	ttl  time.Duration
	// requestedTTL differs from ttl only in development; see Coordinator.leaseTTL.
	requestedTTL time.Duration
	modes        *acquireOptions // nil if all keys are exclusive, to save memory
	values       context.Context // the caller's context, used only for its values

	mu        sync.Mutex
	done      signal        // the lease has ended
	atRisk    signal        // a renewal has failed, or the lease has ended
	contended signal        // a key has had a waiter
	released  signal        // nobody needs to release the request any more
	finished  signal        // every group has removed the request
	withdrawn signal        // the groups have removed every call so far, or one was revoked
	revoked   *RevokedError // set if any call was revoked, even after it was lost or canceled
	ctx       *leaseContext // created on first use
	call      *call         // the call for the next part, until the lease is activated
	parts     []*groupLease
	endErr    error         // why the lease ended; nil while its phase is live
	events    *eventState   // nil if there are no observers
	since     clock.Instant // time of the latest step: request, activation or end

	leakCheck runtime.Cleanup // see startLeakCheck

	unfinished  int32      // number of groups that may still have the request
	phase       leasePhase // changed only by transitionLocked
	interrupted bool       // the function passed to Do panicked or called runtime.Goexit
	hasID       bool       // immutable; the request uses WithRequestID
}

// groupLease is the part of a lease that one group granted. Only its flags change.
type groupLease struct {
	group      *group
	owner      *leaseState
	ref        session.Ref
	id         statemachine.LeaseID
	token      token.Token
	maxHoldEnd clock.Instant // 0 if unlimited

	// Guarded by owner.mu. They record what happened before the part was added to its lease.
	lost, contended bool
}

// deadline returns the end of the part's validity and the limit that sets it.
func (p *groupLease) deadline() (clock.Instant, LossReason) {
	end := p.group.validUntil(p.owner.ttl)
	if p.maxHoldEnd != 0 && p.maxHoldEnd < end {
		return p.maxHoldEnd, LossMaxHold
	}
	return end, LossRenewalTimeout
}

func (c *Coordinator) newLeaseState(r *request) *leaseState {
	s := &leaseState{
		c:            c,
		view:         r.view,
		keys:         r.keys,
		ttl:          c.leaseTTL(r),
		requestedTTL: r.ttl,
		values:       r.values,
		events:       c.newEventState(r),
		since:        r.began,
		phase:        phaseAcquiring,
		hasID:        r.hasID,
	}
	if r.shared || r.hasPermits || len(r.sharedKeys) > 0 {
		s.modes = &r.acquireOptions
	}
	return s
}

func (s *leaseState) error(op string, outcome Outcome, err error) error {
	return &Error{op, formatKeys(s.keys), outcome, err}
}

func (s *leaseState) hasKey(key string) bool {
	_, found := slices.BinarySearch(s.keys, key)
	return found
}

func (s *leaseState) token(key string) (token.Token, bool) {
	if !s.hasKey(key) {
		return 0, false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.tokenLocked(key)
}

func (s *leaseState) tokenLocked(key string) (token.Token, bool) {
	g := s.view.groupOf(key)
	for _, p := range s.parts {
		if p.group == g {
			return p.token, true
		}
	}
	return 0, false
}

func (s *leaseState) doneChan() <-chan struct{}      { return s.channel(&s.done) }
func (s *leaseState) atRiskChan() <-chan struct{}    { return s.channel(&s.atRisk) }
func (s *leaseState) contendedChan() <-chan struct{} { return s.channel(&s.contended) }
func (s *leaseState) releasedChan() <-chan struct{}  { return s.channel(&s.released) }
func (s *leaseState) finishedChan() <-chan struct{}  { return s.channel(&s.finished) }

func (s *leaseState) channel(sig *signal) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return sig.channel()
}

// lossChan is like doneChan but returns nil for a request with one key, which has no other
// part to lose. This saves an allocation.
func (s *leaseState) lossChan() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.keys) == 1 && s.endErr == nil {
		return nil
	}
	return s.done.channel()
}

func (s *leaseState) callStarted(cl *call) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.callsStartedLocked(cl)
}

// callsStartedLocked records new calls. The acquiring goroutine waits for the first.
func (s *leaseState) callsStartedLocked(calls ...*call) {
	s.call = calls[0]
	s.unfinished += int32(len(calls))
	s.withdrawn = signal{}
}

func (s *leaseState) currentCall() *call {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.call
}

// canceledError describes what the request was waiting for when ctx was done.
func (s *leaseState) canceledError(ctx context.Context) error {
	s.mu.Lock()
	cl := s.call
	activated := s.phase.activated()
	s.mu.Unlock()
	switch {
	case activated: // the grant raced with the cancellation
		return contextError(ctx)
	case cl == nil:
		return s.view.interrupted(contextError(ctx), 0)
	}
	return cl.canceledError(ctx)
}

// addPart records the grant of cl. It becomes a part of the lease only if the acquiring goroutine
// has reached that call, or does so later. It never reaches one that was withdrawn or that restart
// has abandoned.
func (s *leaseState) addPart(cl *call, p *groupLease) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.call == cl {
		s.addPartLocked(p)
	} else {
		cl.early = p
	}
	cl.multicall.answeredLocked(cl, deadlock.PartGranted)
}

func (s *leaseState) addPartLocked(p *groupLease) {
	s.parts = append(s.parts, p)
	if p.contended {
		s.contended.fire()
	}
	if s.events != nil && s.events.meta.Group == int(p.group.id) {
		s.events.meta.Token = p.token
	}
}

// activate marks the request as fully granted. It fails if a part is already lost.
//
// It also fails if the view has stopped accepting requests. Shutdown and followRecoveries
// first stop the view and then visit each request once, skipping those that are not activated.
// If a request could be activated after that visit, Shutdown would not wait for its holder, or
// its lease would survive the recovery.
func (s *leaseState) activate() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.c.now()
	if err := cmp.Or(s.errLocked(now), s.view.err()); err != nil {
		return err
	}
	if err := s.transitionLocked(onActivate); err != nil {
		return err
	}
	s.emitResultLocked(ResultAcquired, OutcomeApplied, nil, now)
	if !s.renewalFailingLocked() {
		s.atRisk = signal{} // forget failures that ended during the wait
	}
	s.endMulticallLocked()
	s.call = nil
	s.since = now
	if s.hasID {
		return nil // each caller that shares the request calls deliver
	}
	// Without an ID, this is the goroutine of the only caller.
	return s.transitionLocked(onDeliver)
}

// restart prepares for another attempt if a part was lost before activation, and
// reports whether it did. No caller has seen the lease, so its end can be undone.
func (s *leaseState) restart() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.phase != phaseAttemptLost {
		return false
	}
	if s.transitionLocked(onRestart) != nil {
		return false
	}
	s.releasePartsLocked()
	s.parts = nil
	s.call = nil
	s.endErr = nil
	s.done = signal{}
	s.atRisk = signal{}
	s.contended = signal{}
	return true
}

// waitWithdrawn waits until the groups have removed an attempt that ended before any caller
// received it. It returns nil if the caller may make another attempt.
//
// Suppose AcquireAll has key a and waits for b when its process is isolated. An operator
// revokes either request. The process loses a by timeout, and cannot know of the revocation.
// If it started again at once, the new requests would not be revoked and would get both keys.
// A group reports a revocation before it confirms the removal, so waiting is sufficient.
func (s *leaseState) waitWithdrawn(ctx context.Context) error {
	s.mu.Lock()
	delivered := s.phase.delivered()
	withdrawn := s.withdrawn.channel()
	s.mu.Unlock()
	if delivered {
		return nil // another caller with the same request ID received this attempt
	}
	select {
	case <-withdrawn:
	case <-s.view.accepting.Done():
		return s.view.err()
	case <-ctx.Done():
		return s.view.interrupted(contextError(ctx), 0)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.revoked != nil {
		return s.revoked
	}
	return nil
}

// deliver records that a caller is about to receive a lease with a request ID. It
// fails if the lease has ended.
func (s *leaseState) deliver() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.errLocked(s.c.now()); err != nil {
		return err
	}
	return s.transitionLocked(onDeliver)
}

// neverDelivered reports whether no caller has received p, and none can receive it later.
func (s *leaseState) neverDelivered(p *groupLease) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.parts, p) {
		return true // it was withdrawn, or was lost before its turn, or restart has dropped it
	}
	return !s.phase.delivered() && s.errLocked(s.c.now()) != nil
}

// abort releases a request that no caller will receive, and returns the caller's
// error.
func (s *leaseState) abort(r *request, outcome Outcome, err error) error {
	// err may wrap an application's error, such as the cause of its context. resultOf calls
	// the methods of that error, which may block, so it must run before mu is locked.
	result := resultOf(err)
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.c.now()
	if !s.phase.activated() { // otherwise activate has reported the result
		s.emitResultLocked(result, outcome, err, now)
	}
	s.releaseLocked(now)
	return r.error(outcome, err)
}

// err returns nil while the lease is held.
func (s *leaseState) err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.endErr != nil {
		return s.endErr
	}
	return s.errLocked(s.c.now())
}

// errLocked is like err. now must have been read while holding mu.
func (s *leaseState) errLocked(now clock.Instant) error {
	if s.endErr != nil {
		return s.endErr
	}
	for _, p := range s.parts {
		deadline, reason := p.deadline()
		if now >= deadline {
			// The session may be about to handle a renewal with a clock reading from before
			// the deadline. It would then consider the part valid and go on renewing it,
			// although the holder has been told of the loss.
			p.group.inputs.Put(func(sess *session.Session, now clock.Instant) { sess.MarkLost(p.ref, now) })
			s.loseLocked(reason, nil, now)
		}
	}
	return s.endErr
}

func (s *leaseState) currentState() State {
	err := s.err()
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case err == nil && s.renewalFailingLocked():
		return StateAtRisk
	case err == nil:
		return StateActive
	case err != ErrReleased:
		return StateLost
	case s.finished.fired():
		return StateReleased
	}
	return StateReleasing
}

func (s *leaseState) renewalFailingLocked() bool {
	return slices.ContainsFunc(s.parts, func(p *groupLease) bool { return p.group.renewalFailing.Load() })
}

func (s *leaseState) remaining() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.c.now()
	if s.errLocked(now) != nil {
		return 0
	}
	return s.remainingLocked(now)
}

func (s *leaseState) remainingLocked(now clock.Instant) time.Duration {
	remaining := s.ttl
	for _, p := range s.parts {
		deadline, _ := p.deadline()
		remaining = min(remaining, deadline.Sub(now))
	}
	return max(0, remaining)
}

// checkCall returns the error for a call that begins after the lease has ended or ctx is done.
//
// The end of a lease cancels the contexts that derive from it. A caller that got context.Canceled
// would take the loss for its own cancellation, so the lease's error has priority. It is read last.
// Otherwise the call could find the lease held, the lease could end and cancel ctx, and the call
// would return ctx's error.
func (s *leaseState) checkCall(ctx context.Context, op string) error {
	ctxErr := checkContext(ctx, op, s.keys...)
	if err := s.err(); err != nil {
		return s.error(op, OutcomeNotApplied, err)
	}
	return ctxErr
}

// ensureRemaining implements Lease.EnsureRemaining.
func (s *leaseState) ensureRemaining(ctx context.Context, d time.Duration) error {
	const op = "EnsureRemaining"
	if err := s.checkCall(ctx, op); err != nil {
		return err
	}
	if limit := keepalive.Validity(s.requestedTTL); d >= limit {
		return s.error(op, OutcomeNotApplied, fmt.Errorf("%w: duration is %v: must be less than %v (90%% of the TTL)", ErrInvalid, d, limit))
	}
	began := time.Now()
	renewed := false
	for {
		ctxDone := ctx.Err() != nil // read before the lease; see checkCall
		s.mu.Lock()
		now := s.c.now()
		err := s.errLocked(now)
		remaining := s.remainingLocked(now)
		parts := s.parts
		s.mu.Unlock()
		switch {
		case err != nil:
			return s.error(op, OutcomeNotApplied, err)
		case remaining >= d:
			return nil
		case ctxDone:
			return s.error(op, OutcomeUnknown, s.view.interrupted(contextError(ctx), time.Since(began)))
		}
		var groups []*group
		for _, p := range parts {
			if p.maxHoldEnd != 0 && p.maxHoldEnd.Sub(now) < d {
				return s.error(op, OutcomeNotApplied, fmt.Errorf("%w: max hold ends in less than %v", ErrInvalid, d))
			}
			groups = append(groups, p.group)
		}
		// Validity is measured from the time a renewal was sent. If d is within one round
		// trip of the limit, every further renewal would fall short as well.
		if renewed {
			cause := fmt.Errorf("renewal took too long: lease is valid for %v, less than %v", remaining, d)
			return s.error(op, OutcomeApplied, s.c.unavailable(cause))
		}
		renewed = roundTrip(ctx, s.doneChan(), groups...)
	}
}

func (s *leaseState) markAtRisk() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.atRisk.fire()
}

func (s *leaseState) markContended(p *groupLease) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p.contended = true
	if slices.Contains(s.parts, p) { // it may be early, or restart may have dropped it
		s.contended.fire()
	}
}

// markRevoked records that the call or part with the given ref was revoked.
func (s *leaseState) markRevoked(ref session.Ref, cause *RevokedError) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.revoked = cause
	s.withdrawn.fire()
	// The revoked part may be early or withdrawn, so that the acquiring goroutine waits for another
	// call. It would then request the part again, and get the key despite the revocation.
	if s.phase == phaseAcquiring && s.call != nil && s.call.ref != ref {
		s.loseLocked(LossRevoked, cause, s.c.now())
	}
}

func (s *leaseState) markInterrupted() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.interrupted = true
}

// lose ends the lease because one of its parts was lost. cause may be nil.
func (s *leaseState) lose(p *groupLease, reason LossReason, cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p.lost = true
	if slices.Contains(s.parts, p) { // it may be early, or restart may have dropped it
		s.loseLocked(reason, cause, s.c.now())
	}
}

// loseLocked is like lose. If the lease has already ended, it keeps the first reason.
func (s *leaseState) loseLocked(reason LossReason, cause error, now clock.Instant) {
	if s.endErr == nil {
		trigger := onLose
		if s.phase == phaseAcquiring && reason != LossMaxHold && reason != LossRevoked {
			trigger = onLoseAttempt
		}
		if trigger == onLose {
			s.c.counters.losses[reason].Add(1)
		}
		if cause == nil {
			cause = errors.New(reason.description())
		}
		s.endByLossLocked(trigger, reason, cause, now)
	}
	switch {
	case !s.phase.activated():
		// The acquiring goroutine releases the parts, in restart or abort.
	case !s.phase.delivered():
		// No caller can receive the lease now, so none would release it.
		s.releaseLocked(now)
	case len(s.parts) == 1 && reason != LossRevoked:
		// The only part has expired, so there is nothing left for the holder to rely on.
		s.releaseLocked(now)
	default:
		// Suppose the holder calls Remaining, gets 10 s, and starts a write of 5 s. Then the
		// lease is revoked, or a part in another group is lost. If this process released the
		// keys now, their next holder would overlap with that write. They therefore stay
		// locked until the holder calls Release, or the group ends them.
	}
}

// endByLossLocked ends the lease with ErrLeaseLost, unless it has already ended.
func (s *leaseState) endByLossLocked(trigger leaseTrigger, reason LossReason, cause error, now clock.Instant) {
	if s.endErr != nil {
		return
	}
	_ = s.transitionLocked(trigger) // the holder must learn of the loss in any case
	s.endLocked(fmt.Errorf("%w: %w", ErrLeaseLost, cause), reason, now)
}

// terminate ends the lease because the coordinator is stopping.
func (s *leaseState) terminate(cause error, reason LossReason) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.endByLossLocked(onLose, reason, cause, s.c.now())
	s.leakCheck.Stop()
	// Close closes the sessions next, which starts the minimum hold and lock-delay of every
	// lease that they still have. Those must not apply to a request that no caller received.
	// The acquiring goroutine cancels such a request when it wakes up, but the session may be
	// closed by then, so cancel it here.
	if !s.phase.delivered() {
		s.releasePartsLocked()
		if cl := s.call; cl != nil {
			cl.group.inputs.Put(func(sess *session.Session, now clock.Instant) { sess.Cancel(cl.ref, now) })
		}
	}
}

// abandon ends the lease because its view was superseded. A request that is still
// waiting is aborted by its caller. No release is sent, because this process no longer
// uses the session that has the lease.
func (s *leaseState) abandon(cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.phase.activated() {
		s.endByLossLocked(onLose, LossClusterChanged, cause, s.c.now())
		s.markReleasingLocked()
	}
	s.maybeFinishLocked()
}

// endLocked records why the lease ended and notifies the holder, unless it had ended before.
// The caller has already changed the phase. reason is ignored if err is ErrReleased.
func (s *leaseState) endLocked(err error, reason LossReason, now clock.Instant) {
	if s.endErr != nil {
		return
	}
	s.endErr = err
	if s.phase.activated() {
		s.emitEndLocked(reason, now)
		s.since = now
	}
	if s.ctx != nil {
		s.ctx.cancel(err) // first, so that a goroutine woken by done sees the cause
	}
	s.atRisk.fire()
	s.done.fire()
}

// release implements Lease.Release.
func (s *leaseState) release(ctx context.Context) error {
	ctx, cancel := s.withoutLease(ctx)
	defer cancel()
	if err := s.releaseAsync("Release"); err != nil {
		return err
	}
	// After one TTL without a commit, the group expires the lease anyway.
	if err := s.waitFinished(ctx, s.ttl); err != nil {
		return s.error("Release", OutcomeUnknown, err)
	}
	return nil
}

// releaseAsync implements Lease.ReleaseAsync.
func (s *leaseState) releaseAsync(op string) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.c.now()
	end := s.errLocked(now)
	if end != nil && end != ErrReleased {
		s.emitLateReleaseLocked(now)
		outcome := OutcomeNotApplied
		if !s.phase.releasing() && s.c.running.Err() == nil {
			outcome = OutcomeUnknown // a revoked lease or a partly lost set is released only now
		}
		err = s.error(op, outcome, end)
	}
	s.releaseLocked(now)
	return err
}

// releaseLocked ends the lease and submits a release for every part, once.
func (s *leaseState) releaseLocked(now clock.Instant) {
	if !s.markReleasingLocked() {
		return
	}
	s.endLocked(ErrReleased, LossUnknown, now)
	s.releasePartsLocked()
	s.maybeFinishLocked()
}

// markReleasingLocked records that nobody needs to release the request any more. It reports
// whether that changed the phase.
func (s *leaseState) markReleasingLocked() bool {
	if s.phase.releasing() {
		return false
	}
	s.leakCheck.Stop()
	s.released.fire()
	return s.transitionLocked(onRelease) == nil
}

// releasePartsLocked asks each group to remove its part.
func (s *leaseState) releasePartsLocked() {
	s.endMulticallLocked()
	var end func(*session.Session, session.Ref, clock.Instant)
	switch {
	case !s.phase.delivered():
		// No caller has used the keys, so neither minimum hold nor lock-delay applies.
		end = (*session.Session).Cancel
	case s.endErr != ErrReleased || s.interrupted:
		// The holder may have left its work unfinished, so the lock-delay applies.
		end = (*session.Session).Abandon
	default:
		end = (*session.Session).Release
	}
	for _, p := range s.parts {
		p.group.inputs.Put(func(sess *session.Session, now clock.Instant) { end(sess, p.ref, now) })
	}
}

// groupFinished records that one group has removed the request.
func (s *leaseState) groupFinished() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unfinished--
	if s.unfinished == 0 {
		s.withdrawn.fire()
	}
	if s.unfinished == 0 && s.phase.activated() && len(s.parts) == 1 && s.endErr != nil {
		// A revoked lease waits for its holder to release it, but the group ends it after one
		// TTL regardless. There is then nothing left to release.
		s.markReleasingLocked()
	}
	s.maybeFinishLocked()
}

// maybeFinishLocked stops tracking a releasing request once every group has removed it. The
// groups of a superseded view will never confirm that, so it does not wait for them.
func (s *leaseState) maybeFinishLocked() {
	if !s.phase.releasing() {
		return
	}
	removed := s.unfinished == 0 || s.view.superseded.Load()
	if !removed || s.finished.fired() {
		return
	}
	s.emitReleasedLocked()
	// Release returns when finished fires, and its caller may acquire again at once. If this
	// request were still registered, it could push the next one over Limits.MaxRequests.
	s.c.unregister(s)
	s.finished.fire()
}

// waitFinished waits until every group has confirmed the release.
func (s *leaseState) waitFinished(ctx context.Context, timeout time.Duration) error {
	finished := s.finishedChan()
	if wait.IsClosed(finished) {
		return nil
	}
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case <-finished:
	case <-s.c.running.Done():
	case <-ctx.Done():
	case <-timer.C:
	}
	switch {
	case wait.IsClosed(finished):
		return nil
	case s.c.running.Err() != nil:
		return s.c.closedErr()
	case ctx.Err() != nil:
		return s.view.interrupted(fmt.Errorf("release not confirmed, continuing in the background: %w", contextError(ctx)), 0)
	}
	return s.c.unavailable(fmt.Errorf("release not confirmed within %v, continuing in the background", s.ttl))
}

// drain waits for an active lease to end, on behalf of Shutdown or Close. If the lease was
// revoked, drain also waits for its holder to release it, up to one TTL after the revocation.
func (s *leaseState) drain(ctx context.Context) error {
	s.mu.Lock()
	activated := s.phase.activated()
	s.mu.Unlock()
	if !activated {
		return nil
	}
	select {
	case <-s.doneChan():
	case <-ctx.Done():
	}
	s.mu.Lock()
	end := s.endErr
	deadline := s.since.Add(s.requestedTTL)
	s.mu.Unlock()
	switch {
	case end == nil:
		return fmt.Errorf("still held: %w", contextError(ctx))
	case errors.Is(end, ErrRevoked):
		// A revoked key stays locked until its holder has stopped; see loseLocked. Wait
		// for the holder's release, which frees the key sooner than its TTL would.
		select {
		case <-s.releasedChan():
		case <-s.c.running.Done():
		case <-time.After(deadline.Sub(s.c.now())):
		case <-ctx.Done():
		}
		if ctx.Err() != nil && s.needsRelease() {
			return fmt.Errorf("revoked but not released yet: %w", contextError(ctx))
		}
	}
	return nil
}

// wasReleased reports whether a caller has received the lease, and no longer needs to release it.
func (s *leaseState) wasReleased() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.phase.delivered() && s.phase.releasing()
}

// inUse reports whether a caller has the lease, and it has not ended.
func (s *leaseState) inUse() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.phase == phaseHeld
}

// needsRelease reports whether keys stay locked until the holder calls Release.
func (s *leaseState) needsRelease() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.phase == phaseHeld || s.phase == phaseLost
}

// startLeakCheck makes the runtime call reportLeak when l becomes unreachable. The check is stopped
// once the lease needs no release, or the coordinator stops.
//
// Until then the runtime keeps s in memory, and s refers to the whole Coordinator. Suppose that a
// program calls Close without having released l. If the check went on, the closed Coordinator and
// its replicas would outlast further collections. They would stay for ever if they refer to l, as
// the values of the caller's context can.
func (s *leaseState) startLeakCheck(l *Lease) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.endErr == nil { // otherwise nothing may be left to stop the check
		s.leakCheck = runtime.AddCleanup(l, (*leaseState).reportLeak, s)
	}
}

// reportLeak runs when a Lease becomes unreachable. It must not release the lease:
// the application may have kept only the token and still be using the resource.
//
// It must not touch a channel either. The runtime calls it outside any testing/synctest
// bubble, and aborts the process if it uses a channel that was made in one. Logging does
// use channels, so the warning is left to the group goroutine, which handles it when the
// lease is next renewed.
func (s *leaseState) reportLeak() {
	if !s.needsRelease() {
		return
	}
	// parts no longer changes once a caller has the lease.
	s.parts[0].group.inputs.Add(func(*session.Session, clock.Instant) {
		tok, _ := s.token(s.keys[0])
		s.c.logger.Warn("lease was garbage collected without Release; its keys stay locked", "key", s.keys[0], "token", tok, "keys", len(s.keys))
	})
}

// signal is a channel that is closed once. It is allocated on first use, because
// most leases are never waited on. The owner provides synchronization.
type signal struct{ ch chan struct{} }

func (s *signal) channel() <-chan struct{} {
	if s.ch == nil {
		s.ch = make(chan struct{})
	}
	return s.ch
}

func (s *signal) fire() {
	if s.ch == nil {
		s.ch = closedChan
	} else if !s.fired() {
		close(s.ch)
	}
}

func (s *signal) fired() bool { return wait.IsClosed(s.ch) }

var closedChan = func() chan struct{} {
	ch := make(chan struct{})
	close(ch)
	return ch
}()
