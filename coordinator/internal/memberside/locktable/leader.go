package locktable

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/expiry"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// Raft is what the leader loop needs from its replica.
type Raft interface {
	// Leader returns the known leader and reports whether it is this replica. It does not block.
	Leader() (leader protocol.LeaderInfo, leads bool)
	// Barrier makes one attempt to wait until the Table has applied every entry that was committed
	// before the call.
	Barrier(ctx context.Context, timeout time.Duration) error
	// Propose submits a log entry without blocking, and calls done once it has been applied or
	// given up.
	Propose(data []byte, timeout time.Duration, done func(error))
}

// RunLeaderLoop proposes the commands that are due whenever the replica leads, until ctx ends.
func (t *Table) RunLeaderLoop(ctx context.Context, raft Raft) {
	loop := &leaderLoop{Table: t, raft: raft}
	loop.run(ctx)
}

// WakeLeaderLoop must be called when the result of Raft.Leader has changed. It does not block.
func (t *Table) WakeLeaderLoop() { wait.Notify(t.wakeup) }

// repeatInterval returns the time after which a command that has not been applied is proposed
// again. It is longer than an election.
func (c Config) repeatInterval() time.Duration { return 2 * c.ElectionTimeout }

// barrierRetryDelay returns the pause after a failed barrier.
func (c Config) barrierRetryDelay() time.Duration { return c.ElectionTimeout / 10 }

// leaderLoop proposes the commands that package expiry schedules while this
// replica leads. Each group has its own goroutine, so a stuck group delays no
// other.
//
//	idle --elected--> barrier --passed in the same term--> active
//	  ^                |   ^                                |  |
//	  |                |   +------ new term, or paused -----+  |
//	  +----------------+------------ lost leadership ----------+
type leaderLoop struct {
	*Table
	raft  Raft
	term  uint64 // term in which promote last succeeded
	timer *time.Timer
	// watched is when the proposal was planned whose result the loop waits for, or nil. See
	// proposeDue.
	watched atomic.Pointer[time.Time]
}

// leaderProposalElections is the timeout of the loop's proposals, in election timeouts. It can be
// long, because a leader learns at once of a proposal that it drops, and of the next leader.
const leaderProposalElections = 20

func (l *leaderLoop) run(ctx context.Context) {
	proposer := &l.proposer
	l.timer = time.NewTimer(0)
	defer l.timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.wakeup:
		case <-l.timer.C:
		}
		l.timer.Stop()
		leader, leads := l.raft.Leader()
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

// promote activates the proposer after a barrier, provided that this
// node still leads in term. The barrier proves that everything earlier leaders
// committed has been applied here. On failure, promote schedules a retry.
//
// The term may still change right after the check. That is harmless: the
// resulting proposals are either dropped or conditional on the state that this
// replica saw.
func (l *leaderLoop) promote(ctx context.Context, term uint64) bool {
	if err := l.raft.Barrier(ctx, l.cfg.ElectionTimeout); err != nil {
		l.timer.Reset(l.cfg.barrierRetryDelay())
		return false
	}
	leader, leads := l.raft.Leader()
	if !leads || leader.Term != term {
		l.timer.Reset(0)
		return false
	}
	l.proposer.promote()
	l.term = term
	l.promotions.Add(1)
	return true
}

// proposeDue proposes the commands that are due and schedules the next check.
func (l *leaderLoop) proposeDue() {
	group := l.cfg.Bootstrap.Group
	began := time.Now()
	plan, delay := l.due()
	// The proposer has noticed a pause and deactivated itself. Run again at once, so that
	// promote passes a new barrier.
	if plan.Barrier {
		l.cfg.Logger.Info("leader loop was paused; extending lease deadlines", "group", group)
		l.timer.Reset(0)
		return
	}
	// The proposer repeats each command that has not been applied after repeatInterval. If a
	// proposal of that age still has no result, commits are slow, and copies would make them
	// slower. Discard the plan then. Its commands become due again, like any that are lost.
	if since := l.watched.Load(); since != nil && time.Since(*since) >= l.cfg.repeatInterval() {
		plan.Batches = nil
	}
	for _, commands := range plan.Batches {
		data, err := statemachine.AppendBatch(nil, statemachine.Batch{Commands: commands})
		if err != nil {
			l.cfg.Logger.Error("cannot encode leader commands", "group", group, "cause", err)
			continue
		}
		l.expireProposed.Add(uint64(len(commands)))
		l.watched.CompareAndSwap(nil, &began)
		l.raft.Propose(data, leaderProposalElections*l.cfg.ElectionTimeout, func(error) {
			l.watched.CompareAndSwap(&began, nil)
		})
	}
	l.timer.Reset(delay)
}

// due returns the proposer's plan and the time until the next check.
func (l *leaderLoop) due() (plan expiry.Plan, delay time.Duration) {
	delay = l.cfg.ElectionTimeout // if the node has failed
	_ = l.View(func(m *statemachine.Machine) { plan, delay = l.proposer.due(m) })
	return plan, delay
}

// lockedProposer is an expiry.Proposer that the apply loop and the leader loop share. It
// needs its own lock, because the leader loop modifies it while holding Table.mu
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

// Remaining returns expiry.Proposer.Remaining for the present time.
func (t *Table) Remaining(h statemachine.Holder) time.Duration {
	p := &t.proposer
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.expiry.Remaining(p.clock.Now(), h)
}
