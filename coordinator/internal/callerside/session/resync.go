package session

import (
	"cmp"
	"slices"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
)

// Installed reconciles the session with a state copy from the group. It is
// called when the process attaches to a replica or the replica installs a
// snapshot, because the entries covered produce no events.
//
// A state older than the last processed entry is ignored. It comes from a lagging
// replica and may lack live leases or the session itself.
//
// Batches after state.LastBatch stay in flight. Every other batch either took
// effect or never will, and the state shows which.
func (s *Session) Installed(state statemachine.SessionState, now clock.Instant) {
	if state.Index < s.lastIndex {
		return
	}
	s.expire(now)
	s.lastIndex = state.Index
	s.resync(state, now)
}

// resync does the work of the events that state replaces. It adopts the session ID, settles the
// batches up to state.LastBatch, and infers the outcome of their commands. It then compares each
// local request with state, and releases the orphans.
func (s *Session) resync(state statemachine.SessionState, now clock.Instant) {
	if state.Session != s.ID() {
		if s.ID() != 0 {
			s.onDeleted(now)
		}
		if state.Session != 0 {
			s.onOpened(state.Session)
		}
	}
	if !s.checkSent(state.LastBatch, state.LastNonce) {
		return
	}
	index := s.indexState(state)
	covered := s.batcher.SettleThrough(state.LastBatch)
	// Handle revocations before the renewal and the grants below. Suppose a lease is revoked
	// while this process receives no events, and the group then applies a batch of this session.
	// The group ends the lease one TTL after the revocation, whatever is renewed later. The
	// state copy shows both. If the session took the batch as a renewal of that lease, the holder
	// would consider it valid after the group had given the key to someone else. Likewise, a
	// waiter that was revoked and then granted must not be delivered to its caller.
	for _, r := range state.Requests {
		if r.Revoked != nil {
			s.onRevoked(r.Seq, *r.Revoked)
		}
	}
	for _, r := range state.Revoked {
		s.onRevoked(r.Seq, r.Revocation)
	}
	if send, ok := s.batcher.FirstSend(state.LastBatch); ok && len(covered) > 0 {
		s.settledAt = now
		s.renewed(send)
	}
	for _, f := range covered {
		for _, c := range f.Commands {
			s.reconcileCommand(c, index, state.Closed, now)
		}
	}
	for _, r := range s.sorted() {
		s.reconcileRequest(r, index, now)
	}
	for _, r := range state.Requests {
		if r.Contended {
			s.onContended(r.Seq)
		}
	}
	s.releaseOrphans(state)
	s.completeRoundTrips(state.LastBatch)
}

// stateIndex holds a state copy's leases and waiters by seq. A waiter's token is zero.
type stateIndex map[statemachine.Seq]grant

// indexState indexes the leases and waiters in state. It must run before
// SettleThrough, which discards the first send times from which max hold is
// measured.
func (s *Session) indexState(state statemachine.SessionState) stateIndex {
	index := make(stateIndex, len(state.Requests))
	for _, r := range state.Requests {
		send, known := s.batcher.FirstSend(r.LastBatch)
		index[r.Seq] = grant{r.Token, send, known}
	}
	return index
}

func (p stateIndex) contains(seq statemachine.Seq) bool {
	_, ok := p[seq]
	return ok
}

// reconcileCommand infers the outcome of a command in a batch that the state copy
// covers. A command without a visible effect was either overtaken or later
// undone, and both cases are handled alike.
//
// A request with a minimum hold or lock-delay needs more care, because a state copy does not
// list delays. Suppose the group grants such a request and then expires it, all within the
// entries that the state copy covers. The request is missing, just as if its Acquire had been
// overtaken, but it has left a delay that blocks the key although no caller ever held it.
// The session therefore sends Cancel, which removes the delay. The state copy cannot show
// whether an earlier Cancel took effect either, so that is treated as overtaken and sent again.
func (s *Session) reconcileCommand(c statemachine.Command, index stateIndex, closed bool, now clock.Instant) {
	applied := false
	switch c := c.(type) {
	case statemachine.Acquire:
		if g := index[c.Seq]; g.token != 0 {
			s.onGranted(c.Seq, g, now)
			return
		}
		if index.contains(c.Seq) {
			s.onQueued(c.Seq, nil, now)
			return
		}
		if r := s.bySeq[c.Seq]; r != nil && r.hasDelay {
			if r.phase == requested {
				s.releaseAndRetry(r, cancel)
			}
			return
		}
	case statemachine.Cancel:
		r := s.bySeq[c.Seq]
		applied = !index.contains(c.Seq) && (r == nil || !r.hasDelay)
	case statemachine.Release:
		applied = !index.contains(c.Seq)
	case statemachine.CloseSession:
		applied = closed
	}
	if applied {
		s.commandApplied(c)
	} else {
		s.commandDropped(c)
	}
}

// reconcileRequest detects grants and expiries in the entries that the state copy
// covers.
func (s *Session) reconcileRequest(r *request, index stateIndex, now clock.Instant) {
	g, ok := index[r.seq]
	switch {
	case r.phase == queued && g.token != 0:
		s.onGranted(r.seq, g, now)
	case r.phase == queued && r.hasDelay && !ok:
		s.emit(Requeued{r.ref})
		s.releaseAndRetry(r, cancel) // see reconcileCommand
	case r.phase != requested && r.phase != queued && r.phase != releasing && ok && g.token == 0 && !r.handoff:
		// The group granted the request, and has since lost that entry, so the request is a waiter
		// again. Its key has another holder, and later batches must not renew the lease.
		s.onEnded(r, LostUnknown)
	case r.phase != requested && r.phase != releasing && !ok:
		// Only a request that is missing has ended. One that is held here may be a waiter in
		// the state copy: it received the key by local handoff, and the group has not applied
		// its predecessor's release yet.
		s.onEnded(r, LostUnknown)
	}
}

// releaseOrphans ends the leases and waiters in state that match no local
// request.
func (s *Session) releaseOrphans(state statemachine.SessionState) {
	if s.closing {
		return
	}
	for _, r := range state.Requests {
		if s.bySeq[r.Seq] == nil {
			s.releaseOrphan(r.Seq, cancel)
		}
	}
}

// sorted returns the requests in seq order.
func (s *Session) sorted() []*request {
	all := make([]*request, 0, len(s.bySeq))
	for _, r := range s.bySeq {
		all = append(all, r)
	}
	slices.SortFunc(all, func(a, b *request) int { return cmp.Compare(a.seq, b.seq) })
	return all
}
