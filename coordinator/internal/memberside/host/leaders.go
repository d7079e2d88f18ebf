package host

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/gossip"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/leadership"
	"github.com/palisade-go/palisade/statemachine"
)

// leaderMover carries out the transfers that package leadership plans. It is safe for
// concurrent use.
//
// It must keep working while the disk is stalled, because that is one reason to step down. It
// therefore reads only state that is in memory and whose locks are never held during I/O. In
// particular, it does not view a state machine or update the identity file.
type leaderMover struct {
	log    *slog.Logger
	id     *datadir.Identity
	gate   *gossip.Gate
	raft   *raftHandle
	loops  *loops
	pinned func() bool // hooks.Env.LeadersPinned; may be nil

	mu           sync.Mutex
	planner      *leadership.Planner
	transferring map[statemachine.GroupID]bool // groups with a running transfer that step started
	resigned     bool
}

// step starts the transfers that are due. Each has its own goroutine, so that a group whose
// transfer fails delays no other.
func (m *leaderMover) step(ctx context.Context) (delay time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.resigned {
		return untilChange
	}
	plan := m.planner.Plan(m.input())
	for _, t := range plan.Transfers {
		if t.Reason == leadership.Imbalance && m.pinned != nil && m.pinned() {
			continue
		}
		m.transferring[t.Group] = true
		m.loops.running.Go(func() {
			m.transfer(ctx, t)
			m.finish(t.Group)
		})
	}
	if plan.Next.IsZero() {
		return untilChange
	}
	return time.Until(plan.Next)
}

// finish lets step plan another transfer of the group.
func (m *leaderMover) finish(group statemachine.GroupID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.transferring, group)
	m.loops.changed.Broadcast()
}

// resign gives away every leadership for good. It blocks until the attempts or ctx end.
func (m *leaderMover) resign(ctx context.Context) {
	node := m.raft.node()
	if node == nil {
		return
	}
	node.RefuseLeadership(ctx)

	m.mu.Lock()
	m.resigned = true
	plan := m.planner.Plan(m.input())
	m.mu.Unlock()

	var transfers sync.WaitGroup
	for _, t := range plan.Transfers {
		transfers.Go(func() { m.transfer(ctx, t) })
	}
	transfers.Wait()
}

func (m *leaderMover) transfer(ctx context.Context, t leadership.Transfer) {
	m.log.Debug("transferring leadership", "group", t.Group, "reason", t.Reason)
	m.raft.node().StepDown(ctx, t.Group, t.To, t.Rotation)
}

// input returns the current signals. The caller holds m.mu.
func (m *leaderMover) input() leadership.Input {
	node := m.raft.node()
	_, diskErr := node.DiskSpace()
	in := leadership.Input{
		Now:          time.Now(),
		Catalog:      m.id.State().Catalog,
		Reports:      m.gate.Reports(),
		Leads:        map[statemachine.GroupID]bool{},
		Transferring: m.transferring,
		Closing:      m.resigned,
		LowDisk:      diskErr != nil,
		Slow:         node.Slow(),
		Slack:        node.TransferSlack(),
		Random:       rand.Float64(),
	}
	for i := range in.Catalog.Groups {
		group := statemachine.GroupID(i + 1)
		if replica, _ := node.Report(group); replica.Term != 0 { // only a leader reports a term
			in.Leads[group] = true
		}
	}
	return in
}
