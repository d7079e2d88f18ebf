package session

import (
	"github.com/palisade-go/palisade/coordinator/internal/callerside/batcher"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// Applied processes the events of the log entry at index. It ignores an entry
// that is covered by an earlier call or state copy.
func (s *Session) Applied(index statemachine.Index, events []statemachine.Event, now clock.Instant) {
	if index <= s.lastIndex {
		return
	}
	s.expire(now)
	s.lastIndex = index
	var local *batcher.Inflight // this session's batch, if the entry is one
	dropped := 0                // commands at the end of that batch
	for _, e := range events {
		if s.cloned {
			return
		}
		if s.ID() == 0 {
			s.onOpenResult(e)
			continue
		}
		if statemachine.SessionOf(e) != s.ID() {
			continue
		}
		switch e := e.(type) {
		case statemachine.Applied:
			local = s.onApplied(e, now)
			dropped = e.Dropped
		case statemachine.Granted:
			send, known := s.batcher.FirstSend(e.LastBatch)
			s.onGranted(e.Lease.Seq, grant{e.Token, send, known}, now)
		case statemachine.Queued:
			s.onQueued(e.Lease.Seq, e.Holders, now)
			s.trackNextWaiter(e)
		case statemachine.CommandRejected:
			s.onCommandRejected(e)
		case statemachine.Contended:
			s.onContended(e.Lease.Seq)
		case statemachine.Revoked:
			s.onRevoked(e.Lease.Seq, e.Revocation)
		case statemachine.Ended:
			if r := s.bySeq[e.Lease.Seq]; r != nil && !r.cancelsDelay() {
				s.onEnded(r, lossReason(e.Reason))
			}
		case statemachine.SessionDeleted:
			s.onDeleted(now)
		}
	}
	if local != nil {
		// One batch can both acquire and cancel a request. Its Cancel finishes the request. If
		// that were handled first, the Granted or Queued event of the same entry would match no
		// request, and the session would release it again as an orphan.
		for i, c := range local.Commands {
			if i < len(local.Commands)-dropped {
				s.commandApplied(c)
			} else {
				s.commandDropped(c)
			}
		}
		s.completeRoundTrips(local.Number)
	}
}

// onOpenResult handles e if it is the result of this owner's OpenSession.
func (s *Session) onOpenResult(e statemachine.Event) {
	switch e := e.(type) {
	case statemachine.SessionOpened:
		if e.Owner == s.cfg.Owner {
			s.onOpened(e.Session)
		}
	case statemachine.SessionRejected:
		if e.Owner == s.cfg.Owner {
			s.onOpenRejected(e.Quota)
		}
	}
}

// onOpenRejected handles a group that has no room for another session. It rejects all requests.
// A call of Session.RoundTrip has no way to fail, and still needs a session. If one is waiting,
// s.open therefore stays set, so that OpenSession is proposed again when its timeout passes.
func (s *Session) onOpenRejected(quota *statemachine.QuotaExceeded) {
	s.cfg.OpenAtStart = false
	if len(s.roundTrips) == 0 {
		s.open = nil
	}
	s.batcher.DropPending()
	for _, r := range s.sorted() {
		s.remove(r)
		s.emit(Rejected{Ref: r.ref, Reason: statemachine.RejectedNoSession, Quota: quota})
	}
}

func (s *Session) onOpened(id statemachine.SessionID) {
	s.batcher.SetSession(id)
	s.open = nil
	s.cfg.OpenAtStart = false
}

// onDeleted handles the deletion of the session. The group has none of its
// requests and ignores its batches from now on.
func (s *Session) onDeleted(now clock.Instant) {
	if !s.batcher.HasSettled() {
		// A group with no room for a new session replaces one that has no requests. This one
		// was deleted before its first batch, so other processes may be competing for the last
		// free ones. If each reopened immediately, it would replace another that has not sent its
		// first batch either, and none would make progress. So wait for a random time.
		s.open = new(batcher.Inflight)
		s.open.RetryAt = now.Add(s.jitter(s.open, s.cfg.Attempt))
	}
	s.batcher = batcher.New(s.cfg.Owner)
	for i := range s.roundTrips {
		s.roundTrips[i].number = s.batcher.Next()
	}
	for _, r := range s.sorted() {
		if s.bySeq[r.seq] == r { // r may have finished along with its predecessor
			s.onEnded(r, LostUnknown)
		}
	}
	if s.keepalive.ClearFailure() {
		s.emit(Recovered{})
	}
	if s.closing {
		s.stop(Closed{})
	}
}

// onApplied settles an applied batch and the batches that it overtook. It returns
// the batch, or nil if it was already settled.
func (s *Session) onApplied(e statemachine.Applied, now clock.Instant) *batcher.Inflight {
	if !s.checkSent(e.Number, e.Nonce) {
		return nil
	}
	batch, overtaken := s.batcher.Settle(e.Number)
	for _, f := range overtaken {
		for _, c := range f.Commands {
			s.commandDropped(c)
		}
	}
	s.settledAt = now
	if batch != nil {
		s.batcher.RecordRoundTrip(batch, now)
		if e.Dropped > 0 && batch.AcquireBytes > 0 { // the acquires are at the end
			s.onAcquireDropped(now)
		}
		s.renewed(batch.FirstSend)
	}
	return batch
}

// checkSent reports whether the applied batches up to the given one are this Session's own. If not,
// it stops the Session.
func (s *Session) checkSent(number statemachine.BatchNumber, nonce statemachine.Nonce) bool {
	if err := s.batcher.CheckSent(number, nonce); err != nil {
		s.cloned = true
		s.stop(Fatal{err})
	}
	return !s.cloned
}

// renewed extends the validity of all leases and waiters.
func (s *Session) renewed(send clock.Instant) {
	if s.keepalive.Renewed(send) {
		s.emit(Recovered{})
	}
}

// completeRoundTrips completes the round trips that wait for batches up to number.
func (s *Session) completeRoundTrips(number statemachine.BatchNumber) {
	rest := s.roundTrips[:0]
	for _, b := range s.roundTrips {
		if b.number <= number {
			s.emit(RoundTripDone{b.ref})
			continue
		}
		rest = append(rest, b)
	}
	s.roundTrips = rest
}

// commandDropped handles a command that can no longer take effect because its
// batch was overtaken, or ended before it; see statemachine.Applied.Dropped.
func (s *Session) commandDropped(c statemachine.Command) {
	switch c := c.(type) {
	case statemachine.Acquire:
		r := s.bySeq[c.Seq]
		switch {
		case r == nil:
			// The request has finished, or was resubmitted under another seq.
		case r.phase == requested:
			s.submit(r)
		case r.phase == releasing:
			// The request was canceled and never reached the group.
			s.finish(r)
		}
	case statemachine.Cancel:
		s.resendRelease(c.Seq, c)
	case statemachine.Release:
		s.resendRelease(c.Seq, c)
	case statemachine.ConfirmUse:
		if r := s.bySeq[c.Seq]; r != nil && (r.phase == held || r.phase == revoked) {
			s.batcher.Add(c)
		}
	case statemachine.CloseSession:
		s.batcher.Add(c)
	}
}

// resendRelease queues a request's Release or Cancel again, after dropped had no effect.
func (s *Session) resendRelease(seq statemachine.Seq, dropped statemachine.Command) {
	if s.closing {
		s.batcher.Add(dropped) // Close has forgotten the request
	}
	if r := s.bySeq[seq]; r != nil && r.phase == releasing {
		s.batcher.Add(r.endCommand())
	}
}

// commandApplied completes a Cancel, Release or CloseSession. These commands do
// not always produce an event.
func (s *Session) commandApplied(c statemachine.Command) {
	var seq statemachine.Seq
	switch c := c.(type) {
	case statemachine.Cancel:
		seq = c.Seq
	case statemachine.Release:
		if r := s.bySeq[c.Seq]; r != nil && r.cancelsDelay() {
			// A lease is lost before any caller receives it, so the session releases it as
			// abandoned, which starts its lock-delay. The driver then calls Cancel, which must
			// remove that delay. If the request ended here, that Cancel would never be resent.
			return
		}
		seq = c.Seq
	case statemachine.CloseSession:
		s.stop(Closed{})
		return
	default:
		return
	}
	if r := s.bySeq[seq]; r != nil && r.phase == releasing {
		s.finish(r)
	}
}

// grant holds the details of a granted lease.
type grant struct {
	token token.Token
	// send is the first send time of the session's last batch applied before the
	// grant. It is valid only if known is set.
	send  clock.Instant
	known bool
}

// onGranted delivers a lease to its caller. It releases the lease instead if
// there is no caller or its validity has already ended.
func (s *Session) onGranted(seq statemachine.Seq, g grant, now clock.Instant) {
	r := s.bySeq[seq]
	switch {
	case r == nil:
		if !s.closing {
			s.releaseOrphan(seq, release)
		}
		return
	case r.phase != requested && r.phase != queued:
		// The request is already being released, or it has the key already, by local handoff or
		// from an earlier event.
		return
	}
	ttl := r.ttl
	maxHold := r.args.MaxHold
	sendKnown := g.known || maxHold == 0 // only max hold depends on the send time
	if !sendKnown || !s.keepalive.Usable(now, ttl, maxHold, g.send) {
		s.releaseAndRetry(r, r.leaseEnd(cancel))
		return
	}
	r.phase = held
	r.args = nil
	s.leases++
	end := s.keepalive.Hold(r.seq, ttl, maxHold, g.send)
	s.emit(Granted{Ref: r.ref, Lease: statemachine.LeaseID{Session: s.ID(), Seq: seq}, Token: g.token, MaxHoldEnd: end})
}

// onQueued records that a request was queued. If its validity has already ended,
// the request is canceled and resubmitted without notifying the caller.
func (s *Session) onQueued(seq statemachine.Seq, holders []statemachine.Holder, now clock.Instant) {
	r := s.bySeq[seq]
	switch {
	case r == nil:
		if !s.closing {
			s.releaseOrphan(seq, cancel)
		}
	case r.phase == requested && !s.keepalive.Usable(now, r.ttl, 0, 0):
		s.releaseAndRetry(r, cancel)
	case r.phase == requested:
		r.phase = queued
		s.keepalive.Wait(seq, r.ttl, r.args.MaxHold)
		s.emit(Queued{r.ref, statemachine.LeaseID{Session: s.ID(), Seq: seq}, holders})
	}
}

// onContended notifies the holder of a lease that a waiter is behind it.
func (s *Session) onContended(seq statemachine.Seq) {
	if r := s.bySeq[seq]; r != nil && r.phase == held {
		s.emit(Contended{r.ref})
	}
}

// onRevoked ends the validity of a request. The group ends the request one TTL after
// the revocation, whatever the session renews meanwhile.
//
// A revocation also matters for a request that is already releasing. Suppose a waiter is revoked
// while its process is isolated. The waiter times out, so the session cancels it in order to
// resubmit it. The revocation arrives only afterwards. If the session ignored it, the request
// would join the queue again under a new seq, which is not revoked, and receive the key.
func (s *Session) onRevoked(seq statemachine.Seq, v statemachine.Revocation) {
	r := s.bySeq[seq]
	if r == nil || r.revokeSeen {
		return
	}
	r.revokeSeen = true
	switch {
	case r.phase == held:
		s.emit(Revoked{r.ref, v})
		s.untrack(r)
		r.phase = revoked
	case r.phase == requested, r.phase == queued:
		s.emit(Revoked{r.ref, v})
		s.startRelease(r, cancel)
	case r.phase == releasing && r.ref != 0:
		s.emit(Revoked{r.ref, v})
		r.retry = false
	}
}

// onCommandRejected handles the rejection of one of the session's commands.
func (s *Session) onCommandRejected(e statemachine.CommandRejected) {
	conflict := e.Reason == statemachine.RejectedLocked || e.Reason == statemachine.RejectedMismatch
	r := s.bySeq[e.Seq]
	switch {
	case e.Seq == 0 || r == nil:
		// The command is not an Acquire, or its request has finished.
	case r.phase == releasing:
		s.finish(r)
	case r.phase == requested && conflict && s.releasedBefore(e.Holders, r):
		s.submit(r)
	case r.phase == requested:
		s.remove(r)
		s.emit(Rejected{Ref: r.ref, Reason: e.Reason, Holders: e.Holders, Mismatch: e.Mismatch, Quota: e.Quota, Denial: e.Denial})
	}
}

// releasedBefore reports whether all holders are local leases whose release began
// before the non-waiting request try was made.
//
// Suppose a caller starts to release a key and then tries to acquire it. If the batch with
// the Release is overtaken, the group rejects the try because of a lease that the caller has
// already given up. The session resubmits such a request. Releases that began after the try do
// not count: the key really was locked then, and the request could be resubmitted forever while
// local callers take turns holding the key.
func (s *Session) releasedBefore(holders []statemachine.Holder, try *request) bool {
	for _, holder := range holders {
		r := s.bySeq[holder.Lease.Seq]
		if holder.Lease.Session != s.ID() || r == nil || r.phase != releasing || r.after > try.after {
			return false
		}
	}
	return len(holders) > 0
}

// onEnded handles a request that the group no longer has. It resubmits the request
// if the caller is still waiting. reason applies only to a held lease.
func (s *Session) onEnded(r *request, reason LossReason) {
	switch r.phase {
	case requested:
		r.retry = true
	case queued:
		s.emit(Requeued{r.ref})
		s.untrack(r)
		r.retry = true
	case held:
		s.emit(Lost{r.ref, reason})
	}
	s.finish(r)
}

func lossReason(reason statemachine.EndReason) LossReason {
	switch reason {
	case statemachine.EndExpired:
		return LostExpired
	case statemachine.EndMaxHold:
		return LostMaxHold
	}
	return LostUnknown
}

// nextWaiter is a local request queued directly behind another local request.
type nextWaiter struct {
	request *request
	lease   statemachine.LeaseID
	token   token.Token
}

// trackNextWaiter records a candidate for local handoff. If the predecessor was
// released before this event arrived, the handoff happens now.
func (s *Session) trackNextWaiter(e statemachine.Queued) {
	r := s.bySeq[e.Lease.Seq]
	ahead := s.bySeq[e.Predecessor]
	// The group names no predecessor that has a delay, but it may have queued r before it marked
	// ahead; see PrepareDetach.
	if r == nil || r.phase != queued || ahead == nil || ahead.hasDelay {
		return
	}
	s.nextWaiters[e.Predecessor] = &nextWaiter{r, e.Lease, e.Token}
	// A predecessor that itself came by handoff always ends with Cancel, even if its holder
	// released it; see startRelease. So endBy alone does not show that it was a lease.
	if ahead.phase == releasing && (ahead.endBy == release || ahead.handoff) {
		s.handOff(e.Predecessor)
	}
}

// handOff grants a released lease's key to the next waiter, if it is local. It
// need not check the waiter's validity, because Session.expire has already
// canceled any expired waiter.
//
// A waiter with a max hold is not eligible. Max hold is measured from the batch
// recorded in the replicated grant, which does not exist yet.
func (s *Session) handOff(from statemachine.Seq) {
	next := s.nextWaiters[from]
	delete(s.nextWaiters, from)
	if next == nil {
		return
	}
	r := next.request
	// The waiter may have ended or been resubmitted under a new seq.
	if s.bySeq[next.lease.Seq] != r || r.phase != queued || r.args.MaxHold != 0 {
		return
	}
	r.phase = held
	r.args = nil
	r.handoff = true
	r.awaitsPredecessor = true
	s.handoffs[from] = append(s.handoffs[from], r)
	s.leases++
	s.keepalive.Hold(r.seq, r.ttl, 0, 0)
	s.emit(Granted{Ref: r.ref, Lease: next.lease, Token: next.token, Handoff: true})
}

// predecessorFinished lets the recipients of a handoff finish, now that the group
// has removed their predecessor.
//
// There can be several. Suppose a hands off to b, and a's Release is overtaken. b ends before
// that Release is resent, so the group still has a as the holder. A new request c then queues
// directly behind a, and receives a second handoff.
func (s *Session) predecessorFinished(recipients []*request) {
	for _, r := range recipients {
		r.awaitsPredecessor = false
		if r.finishDeferred {
			s.finish(r)
		}
	}
}
