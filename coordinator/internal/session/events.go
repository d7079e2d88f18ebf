package session

import (
	"fmt"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/session/batcher"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// Applied processes the events of the log entry at index. It ignores an entry
// that is covered by an earlier call or snapshot.
func (s *Session) Applied(index statemachine.Index, events []statemachine.Event, now clock.Instant) {
	if index <= s.lastIndex {
		return
	}
	s.expire(now)
	s.lastIndex = index
	var local *batcher.Inflight
	for _, e := range events {
		switch e := e.(type) {
		case statemachine.Applied:
			local = s.onApplied(e, now)
		case statemachine.BatchRejected:
			s.onBatchRejected(e)
		case statemachine.Granted:
			if s.owns(e.Lease) {
				send, known := s.batcher.FirstSend(e.LastBatch)
				s.onGranted(e.Lease, grant{e.Token, send, known}, now)
			}
		case statemachine.Queued:
			if s.owns(e.Lease) {
				s.onQueued(e.Lease.Seq, now)
				s.trackNextWaiter(e)
			}
		case statemachine.CommandRejected:
			if e.Node == s.cfg.Identity.Node && e.Incarnation == s.cfg.Identity.Incarnation {
				s.onCommandRejected(e)
			}
		case statemachine.Ended:
			if s.owns(e.Lease) {
				s.onEnded(e)
			}
		}
	}
	if local != nil {
		// Process commands after events, because one batch can both acquire and cancel
		// a request.
		for _, c := range local.Commands {
			s.commandApplied(c)
		}
		s.completeBarriers(local.Number)
	}
}

func (s *Session) owns(id statemachine.LeaseID) bool {
	return id.Node == s.cfg.Identity.Node && id.Incarnation == s.cfg.Identity.Incarnation
}

// onApplied settles an applied batch and the batches that it overtook. It returns
// the batch, or nil if it belongs to another session or was already settled.
func (s *Session) onApplied(e statemachine.Applied, now clock.Instant) *batcher.Inflight {
	if e.Node != s.cfg.Identity.Node || e.Incarnation < s.cfg.Identity.Incarnation {
		return nil
	}
	if e.Incarnation > s.cfg.Identity.Incarnation {
		s.fatal(fmt.Errorf("%w: group has incarnation %d, local is %d", ErrSuperseded, e.Incarnation, s.cfg.Identity.Incarnation))
		return nil
	}
	batch, overtaken, err := s.batcher.Settle(e.Number)
	if err != nil {
		s.fatal(err)
		return nil
	}
	for _, f := range overtaken {
		for _, c := range f.Commands {
			s.commandDropped(c)
		}
	}
	s.settledAt = now
	if batch != nil {
		s.renewed(batch.FirstSend)
	}
	return batch
}

// renewed extends the validity of all leases and waiters.
func (s *Session) renewed(send clock.Instant) {
	if s.keepalive.Renewed(send) {
		s.emit(Recovered{})
	}
}

// completeBarriers completes the barriers that wait for batches up to number.
func (s *Session) completeBarriers(number statemachine.BatchNumber) {
	rest := s.barriers[:0]
	for _, b := range s.barriers {
		if b.number <= number {
			s.emit(BarrierReached{b.ref})
			continue
		}
		rest = append(rest, b)
	}
	s.barriers = rest
}

// commandDropped handles a command that can no longer take effect because its
// batch was overtaken.
func (s *Session) commandDropped(c statemachine.Command) {
	switch c := c.(type) {
	case statemachine.Acquire:
		r := s.bySeq[c.Seq]
		switch {
		case r == nil:
		case r.phase == requested:
			s.submit(r)
		case r.phase == releasing:
			// The request was canceled and never reached the group.
			s.finish(r)
		}
	case statemachine.Cancel:
		s.resendRelease(c.Seq)
	case statemachine.Release:
		s.resendRelease(c.Seq)
	case statemachine.CloseSession:
		s.batcher.Add(c)
	}
}

// resendRelease queues a request's Release or Cancel again.
func (s *Session) resendRelease(seq statemachine.Seq) {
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
		seq = c.Seq
	case statemachine.CloseSession:
		s.emit(Closed{})
		return
	default:
		return
	}
	if r := s.bySeq[seq]; r != nil && r.phase == releasing {
		s.finish(r)
	}
}

func (s *Session) onBatchRejected(e statemachine.BatchRejected) {
	id := s.cfg.Identity
	if e.Node != id.Node || e.Directory != id.Directory || e.Incarnation != id.Incarnation {
		return
	}
	switch e.Reason {
	case statemachine.RejectedSuperseded:
		s.fatal(fmt.Errorf("%w: group has incarnation %d, local is %d", ErrSuperseded, e.Known.Incarnation, id.Incarnation))
	case statemachine.RejectedDirectory:
		s.fatal(fmt.Errorf("%w: group has %s, local is %s", ErrDirectory, e.Known.Directory, id.Directory))
	case statemachine.RejectedClosed:
		// A delayed batch arrived after CloseSession. This is harmless.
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
func (s *Session) onGranted(id statemachine.LeaseID, g grant, now clock.Instant) {
	r := s.bySeq[id.Seq]
	switch {
	case r == nil:
		if !s.closing {
			s.releaseOrphan(id.Seq, release)
		}
		return
	case r.phase == releasing || r.phase == held:
		return
	}
	ttl, maxHold := r.ttl, r.args.MaxHold
	sendKnown := g.known || maxHold == 0 // only max hold depends on the send time
	if !sendKnown || !s.keepalive.Usable(now, ttl, maxHold, g.send) {
		s.releaseAndRetry(r, release)
		return
	}
	r.phase, r.args = held, nil
	s.leases++
	end := s.keepalive.Hold(r.seq, ttl, maxHold, g.send)
	s.emit(Granted{Ref: r.ref, Lease: id, Token: g.token, MaxHoldEnd: end})
}

// onQueued records that a request was queued. If its validity has already ended,
// the request is canceled and resubmitted without notifying the caller.
func (s *Session) onQueued(seq statemachine.Seq, now clock.Instant) {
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
		s.emit(Queued{r.ref})
	}
}

func (s *Session) onCommandRejected(e statemachine.CommandRejected) {
	r := s.bySeq[e.Seq]
	switch {
	case e.Seq == 0 || r == nil:
	case r.phase == releasing:
		s.finish(r)
	case r.phase == requested && e.Reason == statemachine.RejectedLocked && s.releasedBefore(e.Holders, r):
		s.submit(r)
	case r.phase == requested:
		s.remove(r)
		s.emit(Rejected{r.ref, e.Reason, e.Holders})
	}
}

// releasedBefore reports whether all holders are local leases whose release began
// before the non-waiting request try was made. Later releases do not count.
// Otherwise the request could be resubmitted forever while local callers take
// turns holding the key.
func (s *Session) releasedBefore(holders []statemachine.Holder, try *request) bool {
	for _, holder := range holders {
		r := s.bySeq[holder.Lease.Seq]
		if !s.owns(holder.Lease) || r == nil || r.phase != releasing || r.after > try.after {
			return false
		}
	}
	return len(holders) > 0
}

// onEnded removes a request that the group has ended, and notifies its caller if
// it was still queued or held.
func (s *Session) onEnded(e statemachine.Ended) {
	r := s.bySeq[e.Lease.Seq]
	if r == nil {
		return
	}
	switch r.phase {
	case queued:
		s.emit(Unavailable{r.ref})
	case held:
		s.emit(Lost{r.ref, lossReason(e.Reason)})
	}
	s.finish(r)
}

func lossReason(reason statemachine.EndReason) LossReason {
	switch reason {
	case statemachine.EndExpired:
		return LostExpired
	case statemachine.EndMaxHold:
		return LostMaxHold
	case statemachine.EndSwept:
		return LostSwept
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
	r, ahead := s.bySeq[e.Lease.Seq], s.bySeq[e.Predecessor]
	if r == nil || r.phase != queued || ahead == nil {
		return
	}
	s.nextWaiters[e.Predecessor] = &nextWaiter{r, e.Lease, e.Token}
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
	r.phase, r.args, r.handoff, r.awaitsPredecessor = held, nil, true, true
	s.handoffs[from] = append(s.handoffs[from], r)
	s.leases++
	s.keepalive.Hold(r.seq, r.ttl, 0, 0)
	s.emit(Granted{Ref: r.ref, Lease: next.lease, Token: next.token, Handoff: true})
}

// predecessorFinished lets the recipients of a handoff finish, now that the group
// has removed their predecessor. There can be several if the predecessor's
// release had to be resent.
func (s *Session) predecessorFinished(recipients []*request) {
	for _, r := range recipients {
		r.awaitsPredecessor = false
		if r.finishDeferred {
			s.finish(r)
		}
	}
}
