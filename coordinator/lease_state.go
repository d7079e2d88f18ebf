package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/caller/session"
	"github.com/palisade-go/palisade/coordinator/internal/caller/session/keepalive"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// leaseState tracks one request, from submission until every group has removed
// it. It implements both Lease and LeaseSet.
//
// A lease ends once, by release or by loss. Every method that reports on the lease
// first compares the clock with its validity and records a loss under mu. An
// expired lease therefore never appears held, even if no timer has fired.
type leaseState struct {
	c      *Coordinator
	view   *clusterView
	keys   []string // sorted
	ttl    time.Duration
	modes  *acquireOptions // nil if all keys are exclusive, to save memory
	values context.Context // the caller's context, used only for its values

	mu        sync.Mutex
	done      signal        // the lease has ended
	atRisk    signal        // a renewal has failed, or the lease has ended
	contended signal        // a key has had a waiter
	finished  signal        // every group has removed the request
	withdrawn signal        // the groups have removed every call so far, or one was revoked
	revoked   *RevokedError // set if any call was revoked, even after it was lost or canceled
	ctx       *leaseContext // created on first use
	call      *call         // the latest call, until the lease is active
	parts     []*groupLease
	endErr    error         // nil until the lease ends
	events    *eventState   // nil if there are no observers
	since     clock.Instant // time of the latest step: request, activation or end

	unfinished  int32 // number of groups that may still have the request
	active      bool  // all groups have granted the request
	delivered   bool  // a caller has the lease and is responsible for releasing it
	releasing   bool  // a release has been submitted for every part
	retryable   bool  // a part was lost before activation, and not by max hold or revocation
	interrupted bool  // the function passed to Do did not return
	cached      bool  // immutable; the request uses WithCache
	hasID       bool  // immutable
}

// groupLease is the part of a lease that one group granted. It is immutable.
type groupLease struct {
	group      *group
	owner      *leaseState
	ref        session.Ref
	id         statemachine.LeaseID
	token      token.Token
	maxHoldEnd clock.Instant // 0 if unlimited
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
	s := &leaseState{c: c, view: r.view, keys: r.keys, ttl: r.ttl, values: r.values, hasID: r.hasID, cached: r.hasCache, since: r.began, events: c.newEventState(r)}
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
	g := s.view.groupOf(key)
	s.mu.Lock()
	defer s.mu.Unlock()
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
func (s *leaseState) finishedChan() <-chan struct{}  { return s.channel(&s.finished) }

func (s *leaseState) channel(sig *signal) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return sig.channel()
}

// lossChan is like doneChan but returns nil while there is no part to lose. This
// saves single-group requests an allocation.
func (s *leaseState) lossChan() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.parts) == 0 && s.endErr == nil {
		return nil
	}
	return s.done.channel()
}

func (s *leaseState) callStarted(cl *call) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.call = cl
	s.unfinished++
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
	cl, active := s.call, s.active
	s.mu.Unlock()
	switch {
	case active: // the grant raced with the cancellation
		return contextError(ctx)
	case cl == nil:
		return s.c.unavailable(contextError(ctx))
	}
	return cl.canceledError(ctx)
}

// addPart records the grant of cl, unless restart has abandoned that call.
func (s *leaseState) addPart(cl *call, p *groupLease) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.call != cl {
		return
	}
	s.parts = append(s.parts, p)
	if s.events != nil && s.events.meta.Group == int(p.group.id) {
		s.events.meta.Token = p.token
	}
}

// activate marks the request as fully granted. It fails if a part is already lost
// or the view has stopped accepting requests, because Shutdown and abandon handle only
// leases that are already active.
func (s *leaseState) activate() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.c.now()
	if err := cmp.Or(s.errLocked(now), s.view.err()); err != nil {
		return err
	}
	s.emitResultLocked(ResultAcquired, OutcomeApplied, nil, now)
	if !s.renewalFailingLocked() {
		s.atRisk = signal{} // forget failures that ended during the wait
	}
	s.active, s.call, s.since = true, nil, now
	s.delivered = !s.hasID // without an ID, this is the goroutine of the only caller
	return nil
}

// restart prepares for another attempt if a part was lost before activation, and
// reports whether it did. No caller has seen the lease, so its end can be undone.
func (s *leaseState) restart() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.retryable {
		return false
	}
	s.releasePartsLocked()
	s.parts, s.call, s.endErr, s.retryable = nil, nil, nil, false
	s.done, s.atRisk, s.contended = signal{}, signal{}, signal{}
	return true
}

// waitWithdrawn waits until the groups have removed an attempt that ended before any caller
// received it. It returns nil if the caller may make another attempt.
//
// Suppose AcquireAll has key a and waits for b when its process is isolated. An operator
// revokes either request. The process loses a by timeout, and cannot know of the revocation.
// If it started again at once, the new requests would have no mark and receive both keys. A
// group reports a revocation before it confirms the removal, so waiting is sufficient.
func (s *leaseState) waitWithdrawn(ctx context.Context) error {
	s.mu.Lock()
	delivered, withdrawn := s.delivered, s.withdrawn.channel()
	s.mu.Unlock()
	if delivered {
		return nil // to another caller with the same request ID
	}
	select {
	case <-withdrawn:
	case <-s.view.accepting.Done():
		return s.view.err()
	case <-ctx.Done():
		return s.c.unavailable(waitError(ctx))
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
	s.delivered = true
	return nil
}

// neverDelivered reports whether no caller has received p, and none can receive it later.
func (s *leaseState) neverDelivered(p *groupLease) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.parts, p) {
		return true // restart has dropped it
	}
	return !s.delivered && s.errLocked(s.c.now()) != nil
}

// abort releases a request that no caller will receive, and returns the caller's
// error.
func (s *leaseState) abort(r *request, outcome Outcome, err error) error {
	result := resultOf(err) // outside mu, because err may wrap an application error
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.c.now()
	if !s.active {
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
		if deadline, reason := p.deadline(); now >= deadline {
			// A late renewal must not revive the part in the session.
			p.group.inputs.put(func(sess *session.Session, now clock.Instant) { sess.MarkLost(p.ref, now) })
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

// ensureRemaining implements Lease.EnsureRemaining.
func (s *leaseState) ensureRemaining(ctx context.Context, d time.Duration) error {
	const op = "EnsureRemaining"
	if err := checkContext(ctx, op, s.keys...); err != nil {
		return err
	}
	if limit := keepalive.Validity(s.ttl); d >= limit {
		return s.error(op, OutcomeNotApplied, fmt.Errorf("%w: duration is %v: must be less than %v (90%% of the TTL)", ErrInvalid, d, limit))
	}
	for renewed := false; ; {
		s.mu.Lock()
		now := s.c.now()
		err, remaining, parts := s.errLocked(now), s.remainingLocked(now), s.parts
		s.mu.Unlock()
		switch {
		case err != nil: // before ctx.Err, because ctx may derive from the lease
			return s.error(op, OutcomeNotApplied, err)
		case remaining >= d:
			return nil
		case ctx.Err() != nil:
			return s.error(op, OutcomeUnknown, s.c.unavailable(contextError(ctx)))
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
		renewed = barrier(ctx, s.doneChan(), groups...)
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
	if slices.Contains(s.parts, p) { // restart may have dropped it
		s.contended.fire()
	}
}

func (s *leaseState) markRevoked(cause *RevokedError) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.revoked = cause
	s.withdrawn.fire()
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
	if slices.Contains(s.parts, p) { // restart may have dropped it
		s.loseLocked(reason, cause, s.c.now())
	}
}

func (s *leaseState) loseLocked(reason LossReason, cause error, now clock.Instant) {
	if s.endErr == nil {
		if s.retryable = !s.active && reason != LossMaxHold && reason != LossRevoked; !s.retryable {
			s.c.counters.losses[reason].Add(1)
		}
		if cause == nil {
			cause = errors.New(reason.description())
		}
		s.endLocked(fmt.Errorf("%w: %w", ErrLeaseLost, cause), reason, now)
	}
	// The other parts of a delivered set stay locked until the holder releases
	// them. So does a revoked part, because the holder may rely on an earlier result of
	// Remaining. A request that is not active yet is released by restart or abort.
	if s.active && (len(s.parts) == 1 && reason != LossRevoked || !s.delivered) {
		s.releaseLocked(now)
	}
}

// terminate ends the lease because the coordinator is stopping.
func (s *leaseState) terminate(cause error, reason LossReason) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.endLocked(fmt.Errorf("%w: %w", ErrLeaseLost, cause), reason, s.c.now())
	// Closing a session starts the delays of its leases, so first withdraw a request that no
	// caller has received. Its own goroutine might do that too late.
	if !s.delivered {
		s.releasePartsLocked()
		if cl := s.call; cl != nil {
			cl.group.inputs.put(func(sess *session.Session, now clock.Instant) { sess.Cancel(cl.ref, now) })
		}
	}
}

// abandon ends the lease because its view was superseded. A request that is still
// waiting is aborted by its caller.
func (s *leaseState) abandon(cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.active {
		s.endLocked(fmt.Errorf("%w: %w", ErrLeaseLost, cause), LossClusterChanged, s.c.now())
		s.releasing = true
	}
	s.maybeFinishLocked()
}

// endLocked ends the lease unless it has already ended. reason is ignored if err
// is ErrReleased.
func (s *leaseState) endLocked(err error, reason LossReason, now clock.Instant) {
	if s.endErr != nil {
		return
	}
	s.endErr = err
	if s.active {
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
	ctx, cancel := s.detach(ctx)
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
	if !s.cached {
		return s.startRelease(op)
	}
	// parts no longer changes once a caller has the lease.
	s.parts[0].group.inline(true, func() { err = s.startRelease(op) })
	return err
}

func (s *leaseState) startRelease(op string) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.c.now()
	if end := s.errLocked(now); end != nil && end != ErrReleased {
		s.emitLateReleaseLocked(now)
		outcome := OutcomeNotApplied
		if !s.releasing && s.c.running.Err() == nil {
			outcome = OutcomeUnknown // a revoked lease or a partly lost set is released only now
		}
		err = s.error(op, outcome, end)
	}
	s.releaseLocked(now)
	return err
}

// releaseLocked ends the lease and submits a release for every part, once.
func (s *leaseState) releaseLocked(now clock.Instant) {
	if s.releasing {
		return
	}
	s.releasing = true
	s.endLocked(ErrReleased, LossUnknown, now)
	s.releasePartsLocked()
	s.maybeFinishLocked()
}

func (s *leaseState) releasePartsLocked() {
	end := (*session.Session).Release
	if !s.delivered {
		end = (*session.Session).Cancel
	} else if s.endErr != ErrReleased || s.interrupted {
		end = (*session.Session).Abandon
	}
	for _, p := range s.parts {
		p.group.inputs.put(func(sess *session.Session, now clock.Instant) { end(sess, p.ref, now) })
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
	if s.unfinished == 0 && s.active && len(s.parts) == 1 && s.endErr != nil {
		s.releasing = true // the group has ended a revoked lease, so Release is not needed
	}
	s.maybeFinishLocked()
}

func (s *leaseState) maybeFinishLocked() {
	if s.releasing && (s.unfinished == 0 || s.view.superseded.Load()) && !s.finished.fired() {
		s.emitReleasedLocked()
		s.c.unregister(s) // first, so that the caller's next request fits in MaxRequests
		s.finished.fire()
	}
}

// waitFinished waits until every group has confirmed the release.
func (s *leaseState) waitFinished(ctx context.Context, timeout time.Duration) error {
	finished := s.finishedChan()
	if isClosed(finished) {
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
	case isClosed(finished):
		return nil
	case s.c.running.Err() != nil:
		return s.c.closedErr()
	case ctx.Err() != nil:
		return fmt.Errorf("release not confirmed, continuing in the background: %w", contextError(ctx))
	}
	return s.c.unavailable(fmt.Errorf("release not confirmed within %v, continuing in the background", s.ttl))
}

// drain waits for an active lease to end, on behalf of Shutdown. If the lease was
// released, drain also waits for confirmation, up to one TTL after the release.
func (s *leaseState) drain(ctx context.Context) error {
	s.mu.Lock()
	active := s.active
	s.mu.Unlock()
	if !active {
		return nil
	}
	select {
	case <-s.doneChan():
	case <-ctx.Done():
	}
	s.mu.Lock()
	end, deadline := s.endErr, s.since.Add(s.ttl)
	s.mu.Unlock()
	switch {
	case end == nil:
		return fmt.Errorf("still held: %w", contextError(ctx))
	case errors.Is(end, ErrRevoked):
		// Close would free the key while the holder may rely on an earlier result of Remaining.
		if s.waitFinished(ctx, deadline.Sub(s.c.now())) != nil && ctx.Err() != nil {
			return fmt.Errorf("revoked but not released yet: %w", contextError(ctx))
		}
	case end == ErrReleased:
		if err := s.waitFinished(ctx, deadline.Sub(s.c.now())); !errors.Is(err, ErrUnavailable) && !errors.Is(err, ErrClosed) {
			return err
		}
	}
	return nil
}

// needsRelease reports whether keys stay locked until the holder calls Release.
func (s *leaseState) needsRelease() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.delivered && !s.releasing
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
	s.parts[0].group.inputs.add(func(*session.Session, clock.Instant) {
		tok, _ := s.token(s.keys[0])
		s.c.logger.Warn("lease was garbage collected without Release; its keys stay locked", "key", formatKeys(s.keys), "token", tok)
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

func (s *signal) fired() bool { return isClosed(s.ch) }

var closedChan = func() chan struct{} {
	ch := make(chan struct{})
	close(ch)
	return ch
}()

func isClosed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}
