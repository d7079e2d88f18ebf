package raftnode

import (
	"sync"
	"sync/atomic"

	"github.com/lni/dragonboat/v4/raftio"

	"github.com/palisade-go/palisade/coordinator/internal/backend"
	"github.com/palisade-go/palisade/statemachine"
)

// listener receives Dragonboat's events. Raft workers wait for each event to be
// consumed, sometimes with locks held, so the callbacks must not block or call
// Dragonboat.
type listener struct {
	systemEvents
	wakeup   chan struct{} // signals that pending is not empty
	replicas []*replica    // indexed by group - 1; read-only

	mu      sync.Mutex
	pending []raftio.LeaderInfo
}

func newListener(replicas []*replica) *listener {
	return &listener{wakeup: make(chan struct{}, 1), replicas: replicas}
}

// LeaderUpdated implements raftio.IRaftEventListener. The queue is unbounded, but
// an entry takes 32 bytes and only elections add one.
func (l *listener) LeaderUpdated(info raftio.LeaderInfo) {
	r := l.replica(info.ShardID)
	if r == nil {
		return
	}
	r.setLeader(backend.LeaderInfo{Leader: statemachine.NodeID(info.LeaderID), Term: info.Term})
	l.mu.Lock()
	l.pending = append(l.pending, info)
	l.mu.Unlock()
	select {
	case l.wakeup <- struct{}{}:
	default:
	}
}

// SnapshotCreated implements raftio.ISystemEventListener. Dragonboat also reports
// aborted snapshots, so the count is an upper bound.
func (l *listener) SnapshotCreated(info raftio.SnapshotInfo) {
	if r := l.replica(info.ShardID); r != nil {
		r.counters.snapshotsCreated.Add(1)
	}
}

func (l *listener) replica(group uint64) *replica {
	if group < 1 || group > uint64(len(l.replicas)) {
		return nil
	}
	return l.replicas[group-1]
}

// notifyLoop delivers leader changes to the Sinks in order until stop is closed.
// It runs on its own goroutine so that a slow Sink cannot block Raft.
func (l *listener) notifyLoop(stop <-chan struct{}) {
	for {
		select {
		case <-stop:
			return
		case <-l.wakeup:
		}
		l.mu.Lock()
		pending := l.pending
		l.pending = nil
		l.mu.Unlock()
		for _, info := range pending {
			leader := backend.LeaderInfo{Leader: statemachine.NodeID(info.LeaderID), Term: info.Term}
			l.replica(info.ShardID).notifier.notify(func(s backend.Sink) { s.Leader(leader) })
		}
	}
}

// systemEvents ignores the remaining events.
type systemEvents struct{}

func (systemEvents) NodeHostShuttingDown()                       {}
func (systemEvents) NodeUnloaded(raftio.NodeInfo)                {}
func (systemEvents) NodeDeleted(raftio.NodeInfo)                 {}
func (systemEvents) NodeReady(raftio.NodeInfo)                   {}
func (systemEvents) MembershipChanged(raftio.NodeInfo)           {}
func (systemEvents) ConnectionEstablished(raftio.ConnectionInfo) {}
func (systemEvents) ConnectionFailed(raftio.ConnectionInfo)      {}
func (systemEvents) SendSnapshotStarted(raftio.SnapshotInfo)     {}
func (systemEvents) SendSnapshotCompleted(raftio.SnapshotInfo)   {}
func (systemEvents) SendSnapshotAborted(raftio.SnapshotInfo)     {}
func (systemEvents) SnapshotReceived(raftio.SnapshotInfo)        {}
func (systemEvents) SnapshotRecovered(raftio.SnapshotInfo)       {}
func (systemEvents) SnapshotCompacted(raftio.SnapshotInfo)       {}
func (systemEvents) LogCompacted(raftio.EntryInfo)               {}
func (systemEvents) LogDBCompacted(raftio.EntryInfo)             {}

// notifier serializes all calls to a Sink.
type notifier struct {
	sink    backend.Sink
	stopped atomic.Bool
	mu      sync.Mutex // held during a call
}

func (n *notifier) notify(call func(backend.Sink)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.stopped.Load() {
		call(n.sink)
	}
}

// stop prevents further calls. It does not wait for a call in progress.
func (n *notifier) stop() { n.stopped.Store(true) }

// wait blocks until the call in progress returns.
func (n *notifier) wait() {
	n.mu.Lock()
	defer n.mu.Unlock()
}
