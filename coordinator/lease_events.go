package coordinator

import (
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
)

// eventState holds the data needed to build a request's events. It is guarded by
// leaseState.mu. Events are emitted under that lock, which keeps them in order.
type eventState struct {
	meta         RequestMeta
	blockedBy    []Holder
	releasedAt   time.Time
	loss         LossReason
	queued       bool
	lateReleased bool
}

func (c *Coordinator) newEventState(r *request) *eventState {
	if !c.events.enabled() {
		return nil
	}
	meta := RequestMeta{
		Request:   c.nextRequest.Add(1),
		Keys:      r.keys,
		RequestID: r.id,
		TTL:       c.leaseTTL(r),
		Access:    r.access(r.keys[0]),
		Election:  r.election,
		Values:    r.observed,
	}
	if r.view.router.Connected() {
		meta.Group = int(r.view.groupOf(r.keys[0]).id)
	}
	return &eventState{meta: meta}
}

func (es *eventState) transition(from, to State, d time.Duration) *StateEvent {
	return &StateEvent{RequestMeta: es.meta, At: time.Now(), From: from, To: to, Duration: d}
}

// emitQueued reports the first time that a request is queued, unless the acquire
// has already returned.
func (s *leaseState) emitQueued(blockedBy []Holder, now clock.Instant) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.events.queued || s.phase != phaseAcquiring {
		return
	}
	s.events.queued = true
	s.events.blockedBy = blockedBy
	e := s.events.transition(StateRequested, StateQueued, now.Sub(s.since))
	e.BlockedBy = blockedBy
	s.c.events.emit(e)
}

func (s *leaseState) emitResultLocked(result AcquireResult, outcome Outcome, err error, now clock.Instant) {
	if s.events == nil {
		return
	}
	e := s.events.transition(StateRequested, StateActive, now.Sub(s.since))
	e.Result = result
	e.Outcome = outcome
	e.Err = err
	if s.events.queued {
		e.From = StateQueued
		e.BlockedBy = s.events.blockedBy
		s.events.blockedBy = nil
	}
	if err != nil {
		e.To = StateFailed
	}
	s.c.events.emit(e)
}

func (s *leaseState) emitEndLocked(loss LossReason, now clock.Instant) {
	if s.events == nil {
		return
	}
	e := s.events.transition(StateActive, StateReleasing, now.Sub(s.since))
	if s.endErr == ErrReleased {
		e.Remaining = s.remainingLocked(now)
		s.events.releasedAt = e.At
	} else {
		e.To = StateLost
		e.Loss = loss
		e.Err = s.endErr
		s.events.loss = loss
	}
	s.c.events.emit(e)
}

func (s *leaseState) emitReleasedLocked() {
	if s.events == nil || !s.phase.activated() || s.endErr != ErrReleased {
		return
	}
	e := s.events.transition(StateReleasing, StateReleased, 0)
	e.Duration = e.At.Sub(s.events.releasedAt)
	s.c.events.emit(e)
}

func (s *leaseState) emitLateReleaseLocked(now clock.Instant) {
	if s.events == nil || s.events.lateReleased {
		return
	}
	s.events.lateReleased = true
	s.c.events.emit(&LateReleaseEvent{RequestMeta: s.events.meta, At: time.Now(), After: now.Sub(s.since), Loss: s.events.loss})
}

func (g *group) emitRenewal() {
	g.c.events.emit(&RenewalEvent{
		At: time.Now(), Group: int(g.id), Failing: g.renewalFailing.Load(), Persistent: g.persistent, Leases: g.session.Leases(),
	})
}

// emitCommits emits a CommitEvent for each of this process's in-flight batches that
// has an Applied event in events.
func (g *group) emitCommits(events []statemachine.Event, applyBegan time.Time, now clock.Instant) {
	if !g.c.events.enabled() {
		return
	}
	for _, e := range events {
		e, ok := e.(statemachine.Applied)
		if !ok || e.Session != g.session.ID() {
			continue
		}
		if batch, ok := g.session.Inflight(e.Number); ok {
			at := time.Now()
			g.c.events.emit(&CommitEvent{
				At: at, Group: int(g.id), Bytes: len(batch.Data), Attempts: batch.Attempt, Leases: g.session.Leases(),
				Duration: now.Sub(batch.FirstSend), ApplyDuration: at.Sub(applyBegan),
			})
		}
	}
}
