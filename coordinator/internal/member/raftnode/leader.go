package raftnode

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/member/expiry"
	"github.com/palisade-go/palisade/statemachine"
)

// leaderLoop proposes the commands that package expiry schedules while this
// replica leads. Each group has its own goroutine, so a stuck group delays no
// other.
//
//	idle --elected--> barrier --passed in the same term--> active
//	  ^                |   ^                                |  |
//	  |                |   +------ new term, or paused -----+  |
//	  +----------------+------------ lost leadership ----------+
type leaderLoop struct {
	engine  *engine
	timing  timing
	log     *slog.Logger
	replica *replica
	term    uint64 // term in which promote last succeeded
	timer   *time.Timer
	// watched is when the proposal was planned whose result the loop waits for, or nil. See proposeDue.
	watched atomic.Pointer[time.Time]
}

// leaderProposalElections is the timeout of the loop's proposals, in election timeouts. It can be
// long, because a leader learns at once of a proposal that it drops, and of its successor.
const leaderProposalElections = 20

func (l *leaderLoop) run(ctx context.Context) {
	proposer := l.replica.machine.proposer
	l.timer = time.NewTimer(0)
	defer l.timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.replica.wakeup:
		case <-l.timer.C:
		}
		l.timer.Stop()
		leader, leads := l.replica.leader.get()
		if !leads {
			proposer.demote()
			continue // the next leader change wakes the loop
		}
		if proposer.active() && leader.Term != l.term {
			proposer.demote()
		}
		if !proposer.active() && !l.promote(ctx, leader.Term) {
			continue
		}
		l.proposeDue()
	}
}

// promote activates the proposer after a ReadIndex barrier, provided that this
// node still leads in term. The barrier proves that everything earlier leaders
// committed has been applied here. On failure, promote schedules a retry.
//
// The term may still change right after the check. That is harmless: the
// resulting proposals are either dropped or conditional on the state that this
// replica saw.
func (l *leaderLoop) promote(ctx context.Context, term uint64) bool {
	if err := l.engine.barrier(ctx, l.replica, l.timing.election); err != nil {
		l.timer.Reset(l.timing.readRetryDelay())
		return false
	}
	leader, leads := l.replica.leader.get()
	if !leads || leader.Term != term {
		l.timer.Reset(0)
		return false
	}
	l.replica.machine.proposer.promote()
	l.term = term
	l.replica.counters.promotions.Add(1)
	return true
}

// proposeDue proposes the commands that are due and schedules the next check.
func (l *leaderLoop) proposeDue() {
	r := l.replica
	began := time.Now()
	plan, wait := l.due()
	// The proposer has noticed a pause and deactivated itself. Run again at once, so that
	// promote passes a new barrier.
	if plan.Barrier {
		l.log.Info("leader loop was paused; extending lease deadlines", "group", r.group)
		l.timer.Reset(0)
		return
	}
	// The proposer repeats each command that has not been applied after requestTimeout. If a proposal of
	// that age still has no result, commits are slow, and copies would make them slower. Discard the
	// plan then. Its commands become due again, like any that are lost.
	if since := l.watched.Load(); since != nil && time.Since(*since) >= l.timing.requestTimeout() {
		plan.Batches = nil
	}
	for _, commands := range plan.Batches {
		data, err := statemachine.AppendBatch(nil, statemachine.Batch{Commands: commands})
		if err != nil {
			l.log.Error("cannot encode leader commands", "group", r.group, "cause", err)
			continue
		}
		r.counters.expireProposed.Add(uint64(len(commands)))
		l.watched.CompareAndSwap(nil, &began)
		l.engine.propose(r.group, data, leaderProposalElections*l.timing.election, func(error) {
			l.watched.CompareAndSwap(&began, nil)
		})
	}
	l.timer.Reset(wait)
}

// due returns the proposer's plan and the time until the next check.
func (l *leaderLoop) due() (plan expiry.Plan, wait time.Duration) {
	machine := l.replica.machine
	wait = l.timing.election // if the Node has failed
	_ = machine.view(func(m *statemachine.Machine) {
		plan, wait = machine.proposer.due(m)
		wait = alignWait(time.Now(), wait)
	})
	return plan, wait
}

// lockedProposer is an expiry.Proposer that the apply loop and the leader loop share. It
// needs its own lock, because the leader loop modifies it while holding stateMachine.mu
// only for reading.
type lockedProposer struct {
	clock clock.Clock

	mu     sync.Mutex
	expiry *expiry.Proposer
}

func (p *lockedProposer) active() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.expiry.IsLeader()
}

func (p *lockedProposer) promote() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.expiry.Promote(p.clock.Now())
}

func (p *lockedProposer) demote() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.expiry.Demote()
}

// due returns the plan for m and the time until the plan's next check.
func (p *lockedProposer) due(m *statemachine.Machine) (expiry.Plan, time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := p.clock.Now()
	plan := p.expiry.Due(now, m)
	return plan, max(plan.Wake.Sub(now), 0)
}

// sinceRenewal implements Node.SinceRenewal.
func (p *lockedProposer) sinceRenewal(id statemachine.SessionID) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	at, ok := p.expiry.LastRenewal(id)
	if !ok {
		return 0
	}
	return p.clock.Now().Sub(at)
}

// wakeIntervals are the intervals to which periodic checks are aligned, longest
// first. Waking an idle process costs far more than a check, so the checks of all
// groups should coincide.
var wakeIntervals = [...]time.Duration{time.Second, 250 * time.Millisecond}

// wakeEpoch is the origin of the intervals, shared by all nodes in the process. It is a whole second,
// so that the real time at which the process started does not shift the timers of a simulation.
var wakeEpoch = func() time.Time {
	now := time.Now()
	return now.Add(-time.Duration(now.Nanosecond())) // unlike Truncate, Add keeps the monotonic reading
}()

// alignWait shortens wait so that it ends on a multiple of the longest interval
// that fits into it. A wait shorter than every interval is unchanged.
func alignWait(now time.Time, wait time.Duration) time.Duration {
	for _, interval := range wakeIntervals {
		if wait >= interval {
			// The remainder is negative on a fake clock that precedes wakeEpoch.
			excess := (now.Sub(wakeEpoch) + wait) % interval
			return wait - (excess+interval)%interval
		}
	}
	return wait
}
