package raftnode

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

// dragonboatTick is the tick interval in Dragonboat's configuration. It is so long that
// Dragonboat's own ticks cause no election; see raftTicker. A still longer one would waste CPU
// time: Dragonboat keeps a record of each snapshot for ten ticks, and scans those at every step.
//
// Each such tick resets the clock of the requests to Dragonboat's lower count. A request
// that starts before our next tick may time out early; see protocol.ErrRequestTimeout.
const dragonboatTick = time.Hour

// raftTicker advances the clocks of the replicas, by one tick in each tenth of the effective
// election timeout; see clock.SchedulingMonitor. Dragonboat's own ticker cannot change its rate.
//
// It is safe for concurrent use.
type raftTicker struct {
	groups groupTable
	local  *localDelivery
	timing timing

	mu        sync.Mutex
	count     uint64 // of the ticks so far
	snapshots map[snapshotTarget]*snapshotReport
}

func newRaftTicker(cfg Config, groups groupTable, local *localDelivery) *raftTicker {
	return &raftTicker{groups: groups, local: local, timing: cfg.timing(), snapshots: map[snapshotTarget]*snapshotReport{}}
}

// run delivers ticks until ctx ends. It does not make up for those that it misses while it waits
// for a CPU, because the messages of that time may not have been read either.
func (t *raftTicker) run(ctx context.Context) {
	interval := t.timing.tick()
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	var elapsed time.Duration // of the current tick
	var messages []raftpb.Message
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		elapsed += interval
		if length := t.timing.effective().tick(); elapsed >= length {
			elapsed %= length
			messages = t.advance(messages[:0])
			t.local.deliver(messages...)
		}
	}
}

// advance counts a tick, and appends its messages. They include the campaign of a leader that has
// stepped down too early, and the reports of snapshots that are due.
func (t *raftTicker) advance(messages []raftpb.Message) []raftpb.Message {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.count++
	recently := t.timing.effective().election / 2
	for r := range t.groups.replicas {
		messages = append(messages, newTickMessage(r, t.count))
		if term, early := r.leader.steppedDownEarly(recently); early && r.leader.acceptTimeoutNow(term) {
			messages = append(messages, newTimeoutNowMessage(uint64(r.group), uint64(r.id), uint64(r.id), term))
		}
	}
	for to, report := range t.snapshots {
		if to.sender.ctx.Err() != nil { // the replica is gone, and so gets no snapshotEnded
			delete(t.snapshots, to)
			continue
		}
		if report.running > 0 || t.count < report.due {
			continue
		}
		messages = append(messages, newSnapshotStatusMessage(to.sender, uint64(to.follower), report.failed))
		report.due = t.count + electionTicks
		if !to.isCurrent() {
			delete(t.snapshots, to)
		}
	}
	return messages
}

// snapshotTarget is a follower to which a local replica has sent a snapshot.
type snapshotTarget struct {
	sender   *replica
	follower catalog.ReplicaID
}

// isCurrent reports whether the local replica still leads that follower.
func (s snapshotTarget) isCurrent() bool {
	_, leads := s.sender.leader.get()
	isFollower := func(r catalog.Replica) bool { return r.ID == s.follower }
	return leads && slices.ContainsFunc(s.sender.layout().Replicas, isFollower)
}

// A snapshotReport tells a leader that it has finished sending a snapshot. The leader sends the
// follower nothing until it has that report, or the follower's response, which may never come.
// Dragonboat makes the same report, but delays it by ten of its own ticks.
//
// The report is repeated after every election timeout, because Dragonboat drops a message if its
// queue is full. A leader ignores a report for which it does not wait.
type snapshotReport struct {
	running int // snapshots being sent; briefly -1, because Dragonboat can announce a failure first
	failed  bool
	due     uint64 // a value of raftTicker.count
}

// snapshotStarted holds back the reports for a follower until snapshotEnded is called.
func (t *raftTicker) snapshotStarted(to snapshotTarget) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.reportLocked(to).running++
}

// snapshotEnded schedules the reports for a follower.
func (t *raftTicker) snapshotEnded(to snapshotTarget, failed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	report := t.reportLocked(to)
	report.running--
	report.failed = failed
	report.due = t.count + electionTicks
}

func (t *raftTicker) reportLocked(to snapshotTarget) *snapshotReport {
	if t.snapshots[to] == nil {
		t.snapshots[to] = &snapshotReport{}
	}
	return t.snapshots[to]
}
