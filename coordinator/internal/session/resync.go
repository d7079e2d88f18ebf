package session

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
)

// Installed reconciles the session with a snapshot of the group's state. It is
// called when a replica opens or installs a snapshot, because the entries covered
// produce no events. A state older than the last processed entry is ignored.
//
// Batches after state.Session.LastBatch stay in flight. Every other batch either
// took effect or never will, and the state shows which.
func (s *Session) Installed(state statemachine.SessionState, now clock.Instant) {
	if state.Index < s.lastIndex {
		return
	}
	s.expire(now)
	s.lastIndex = state.Index
	s.resync(state, now)
}

func (s *Session) resync(state statemachine.SessionState, now clock.Instant) {
	id, known := s.cfg.Identity, state.Session
	switch {
	case known.Incarnation == 0:
		return // no batch from this node has been applied
	case known.Directory != id.Directory:
		s.fatal(fmt.Errorf("%w: group has %s, local is %s", ErrDirectory, known.Directory, id.Directory))
		return
	case known.Incarnation > id.Incarnation:
		s.fatal(fmt.Errorf("%w: group has incarnation %d, local is %d", ErrSuperseded, known.Incarnation, id.Incarnation))
		return
	case known.Incarnation < id.Incarnation:
		return
	}
	index := s.indexState(state)
	covered, err := s.batcher.SettleThrough(known.LastBatch)
	if err != nil {
		s.fatal(err)
		return
	}
	if send, ok := s.batcher.FirstSend(known.LastBatch); ok && len(covered) > 0 {
		s.settledAt = now
		s.renewed(send)
	}
	for _, f := range covered {
		for _, c := range f.Commands {
			s.reconcileCommand(c, index, known.Closed, now)
		}
	}
	for _, r := range s.sorted() {
		s.reconcileRequest(r, index, now)
	}
	s.releaseOrphans(state)
	s.completeBarriers(known.LastBatch)
}

// stateIndex holds a snapshot's leases and waiters by seq.
type stateIndex struct {
	leases  map[statemachine.Seq]lease
	waiters map[statemachine.Seq]struct{}
}

type lease struct {
	id statemachine.LeaseID
	grant
}

// indexState indexes the leases and waiters in state. It must run before
// SettleThrough, which discards the first send times from which max hold is
// measured.
func (s *Session) indexState(state statemachine.SessionState) stateIndex {
	index := stateIndex{map[statemachine.Seq]lease{}, map[statemachine.Seq]struct{}{}}
	for _, l := range state.Leases {
		send, known := s.batcher.FirstSend(l.LastBatch)
		index.leases[l.ID.Seq] = lease{l.ID, grant{l.Token, send, known}}
	}
	for _, w := range state.Waiters {
		index.waiters[w.ID.Seq] = struct{}{}
	}
	return index
}

func (p stateIndex) contains(seq statemachine.Seq) bool {
	_, isLease := p.leases[seq]
	_, isWaiter := p.waiters[seq]
	return isLease || isWaiter
}

// reconcileCommand infers the outcome of a command in a batch that the snapshot
// covers. A command without a visible effect was either overtaken or later
// undone, and both cases are handled alike.
func (s *Session) reconcileCommand(c statemachine.Command, index stateIndex, closed bool, now clock.Instant) {
	applied := false
	switch c := c.(type) {
	case statemachine.Acquire:
		if l, ok := index.leases[c.Seq]; ok {
			s.onGranted(l.id, l.grant, now)
			return
		}
		if _, ok := index.waiters[c.Seq]; ok {
			s.onQueued(c.Seq, now)
			return
		}
	case statemachine.Cancel:
		applied = !index.contains(c.Seq)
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

// reconcileRequest detects grants and expiries in the entries that the snapshot
// covers.
func (s *Session) reconcileRequest(r *request, index stateIndex, now clock.Instant) {
	l, isLease := index.leases[r.seq]
	switch {
	case r.phase == queued && isLease:
		s.onGranted(l.id, l.grant, now)
	case r.phase == queued && !index.contains(r.seq):
		s.emit(Unavailable{r.ref})
		s.finish(r)
	case r.phase == held && !index.contains(r.seq): // may still be queued after a handoff
		s.emit(Lost{r.ref, LostUnknown})
		s.finish(r)
	}
}

// releaseOrphans ends the leases and waiters in state that match no local
// request.
func (s *Session) releaseOrphans(state statemachine.SessionState) {
	if s.closing {
		return
	}
	for _, l := range state.Leases {
		if s.bySeq[l.ID.Seq] == nil {
			s.releaseOrphan(l.ID.Seq, release)
		}
	}
	for _, w := range state.Waiters {
		if s.bySeq[w.ID.Seq] == nil {
			s.releaseOrphan(w.ID.Seq, cancel)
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
