package raftnode

import (
	"context"
	"time"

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
	node    *Node
	replica *replica
	term    uint64 // term of the last promotion
	timer   *time.Timer
}

func (l *leaderLoop) run(ctx context.Context) {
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
		leader, leads := l.replica.leaderInfo()
		if !leads {
			l.demote()
			continue // the next leader change wakes the loop
		}
		if l.active() && leader.Term != l.term {
			l.demote()
		}
		if !l.active() && !l.promote(ctx, leader.Term) {
			continue
		}
		l.proposeDue()
	}
}

func (l *leaderLoop) active() bool {
	l.replica.proposerMu.Lock()
	defer l.replica.proposerMu.Unlock()
	return l.replica.proposer.IsLeader()
}

func (l *leaderLoop) demote() {
	l.replica.proposerMu.Lock()
	defer l.replica.proposerMu.Unlock()
	l.replica.proposer.Demote()
}

// promote activates the proposer after a ReadIndex barrier, provided that this
// node still leads in term. The barrier proves that everything earlier leaders
// committed has been applied here. On failure, promote schedules a retry.
//
// The term may still change right after the check. That is harmless: the
// resulting proposals are either dropped or conditional on the state that this
// replica saw.
func (l *leaderLoop) promote(ctx context.Context, term uint64) bool {
	if err := l.node.barrier(ctx, l.replica, l.node.cfg.ElectionTimeout); err != nil {
		l.timer.Reset(l.node.cfg.ElectionTimeout / 10)
		return false
	}
	leader, leads := l.replica.leaderInfo()
	if !leads || leader.Term != term {
		l.timer.Reset(0)
		return false
	}
	l.replica.proposerMu.Lock()
	defer l.replica.proposerMu.Unlock()
	l.replica.proposer.Promote(l.replica.clock.Now())
	l.term = term
	l.replica.counters.promotions.Add(1)
	return true
}

// proposeDue proposes the commands that are due and schedules the next check.
func (l *leaderLoop) proposeDue() {
	r := l.replica
	plan, wait := l.due()
	if plan.Barrier {
		l.node.log.Info("leader loop was paused; extending lease deadlines", "group", r.group)
		l.timer.Reset(0)
		return
	}
	for _, commands := range plan.Batches {
		data, err := statemachine.AppendBatch(nil, statemachine.Batch{Commands: commands})
		if err != nil {
			l.node.log.Error("cannot encode leader commands", "group", r.group, "cause", err)
			continue
		}
		r.counters.expireProposed.Add(uint64(len(commands)))
		// The result is not needed: a lost command becomes due again.
		l.node.Propose(r.group, data, l.node.retryInterval(), func(error) {})
	}
	l.timer.Reset(wait)
}

// due returns the proposer's plan and the time until the next check.
func (l *leaderLoop) due() (expiry.Plan, time.Duration) {
	r := l.replica
	r.mu.RLock()
	defer r.mu.RUnlock()
	r.proposerMu.Lock()
	defer r.proposerMu.Unlock()
	now := r.clock.Now()
	plan := r.proposer.Due(now, r.machine)
	return plan, alignWait(time.Now(), max(plan.Wake.Sub(now), 0))
}

// wakeIntervals are the intervals to which periodic checks are aligned, longest
// first. Waking an idle process costs far more than a check, so the checks of all
// groups should coincide.
var wakeIntervals = [...]time.Duration{time.Second, 250 * time.Millisecond}

// wakeEpoch is the origin of the intervals, shared by all nodes in the process.
var wakeEpoch = time.Now()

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
