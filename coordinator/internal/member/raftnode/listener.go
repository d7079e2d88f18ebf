package raftnode

import (
	"sync"
	"sync/atomic"

	"github.com/lni/dragonboat/v4/raftio"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/fanout"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// listener receives Dragonboat's events. Raft workers wait for each event to be
// consumed, sometimes with locks held, so the callbacks must not block or call
// Dragonboat.
type listener struct {
	systemEvents
	groups  groupTable
	pending *wait.Queue[raftio.LeaderInfo]
}

func newListener(groups groupTable) *listener {
	return &listener{groups: groups, pending: wait.NewQueue[raftio.LeaderInfo]()}
}

// LeaderUpdated implements raftio.IRaftEventListener. The queue is unbounded, but
// an entry takes 32 bytes and only elections add one.
func (l *listener) LeaderUpdated(info raftio.LeaderInfo) {
	r := l.groups.find(info.ShardID, info.ReplicaID)
	if r == nil {
		return
	}
	r.setLeader(catalog.ReplicaID(info.LeaderID), info.Term)
	l.enqueue(info)
}

// NodeDeleted implements raftio.ISystemEventListener. A replica stops when it applies its
// own removal. NodeDeleted then reports that the replica has no leader, which makes the
// routes of its subscribers look for another member.
func (l *listener) NodeDeleted(info raftio.NodeInfo) {
	l.LeaderUpdated(raftio.LeaderInfo{ShardID: info.ShardID, ReplicaID: info.ReplicaID})
}

func (l *listener) enqueue(info raftio.LeaderInfo) {
	l.pending.Put(info)
}

// SnapshotCreated implements raftio.ISystemEventListener. Dragonboat also reports
// aborted snapshots, so the count is an upper bound.
func (l *listener) SnapshotCreated(info raftio.SnapshotInfo) {
	if r := l.groups.find(info.ShardID, info.ReplicaID); r != nil {
		r.counters.snapshotsCreated.Add(1)
	}
}

// SendSnapshotStarted implements raftio.ISystemEventListener. It makes the leader retain its log
// for the recipient, from that follower's next response on. Suppose that this began only with the
// first chunk:
//
//  1. Leader A captures its state at index 100, and begins to encode it.
//  2. Before the first chunk is complete, A applies more entries and requests a truncation at index 150.
//  3. When the encoding ends, Dragonboat truncates the log.
//  4. Follower C installs the snapshot. Entry 101 is gone, so A sends another snapshot.
//
// A gap of up to one heartbeat remains. A learns which entries to retain from C's next response, so
// it does not limit a truncation that it requests before then.
func (l *listener) SendSnapshotStarted(info raftio.SnapshotInfo) {
	l.observeSnapshot(info, true)
	r := l.groups.find(info.ShardID, info.From)
	if r == nil {
		return
	}
	leader, _ := r.leader.get()
	if f := r.followers.get(catalog.ReplicaID(info.ReplicaID), leader.Term); f != nil {
		f.recordNeededSnapshot()
	}
}

// SendSnapshotCompleted implements raftio.ISystemEventListener.
func (l *listener) SendSnapshotCompleted(info raftio.SnapshotInfo) { l.observeSnapshot(info, false) }

// SendSnapshotAborted implements raftio.ISystemEventListener.
func (l *listener) SendSnapshotAborted(info raftio.SnapshotInfo) { l.observeSnapshot(info, false) }

func (l *listener) observeSnapshot(info raftio.SnapshotInfo, sending bool) {
	if r := l.groups.get(info.ShardID); r != nil {
		r.lag.observeSnapshot(catalog.ReplicaID(info.ReplicaID), sending) // ReplicaID is the recipient
	}
}

// notifyLoop delivers leader changes to the Sinks in order until stop is closed.
// It runs on its own goroutine so that a slow Sink cannot block Raft.
func (l *listener) notifyLoop(stop <-chan struct{}) {
	for {
		select {
		case <-stop:
			return
		case <-l.pending.Ready():
		}
		for _, info := range l.pending.Take() {
			leader := protocol.LeaderInfo{Leader: catalog.ReplicaID(info.LeaderID).Node(), Term: info.Term}
			l.groups[info.ShardID-1].notifier.setLeader(leader)
		}
	}
}

// systemEvents ignores the remaining events.
type systemEvents struct{}

func (systemEvents) NodeHostShuttingDown()                       {}
func (systemEvents) NodeUnloaded(raftio.NodeInfo)                {}
func (systemEvents) NodeReady(raftio.NodeInfo)                   {}
func (systemEvents) MembershipChanged(raftio.NodeInfo)           {}
func (systemEvents) ConnectionEstablished(raftio.ConnectionInfo) {}
func (systemEvents) ConnectionFailed(raftio.ConnectionInfo)      {}
func (systemEvents) SnapshotReceived(raftio.SnapshotInfo)        {}
func (systemEvents) SnapshotRecovered(raftio.SnapshotInfo)       {}
func (systemEvents) SnapshotCompacted(raftio.SnapshotInfo)       {}
func (systemEvents) LogCompacted(raftio.EntryInfo)               {}
func (systemEvents) LogDBCompacted(raftio.EntryInfo)             {}

// Subscribe delivers the state and events of the owner's session, and the group's
// leader, to sink until cancel is called. It replaces the owner's previous
// subscription. The group must exist. A subscription covers any replica of the group
// that this node runs now or later.
//
// Subscribe may be called as soon as Open has returned. It delivers the current state and
// leader before it returns. The state is delivered again when a replica has started or has
// installed a snapshot, so a sink that subscribes early can receive the same state twice.
func (n *Node) Subscribe(group statemachine.GroupID, owner statemachine.Owner, sink protocol.Sink) (cancel func()) {
	notifier := &n.groups[group-1].notifier
	cancel = func() { notifier.do(func() { notifier.subscribers.Unsubscribe(owner, sink) }) }
	if n.subscribeInSteps(group, owner, sink) {
		return cancel
	}
	notifier.do(func() {
		subscribe := func(m *statemachine.Machine) { notifier.subscribers.Subscribe(m, owner, sink) }
		if n.View(group, subscribe) != nil {
			// The node has no replica of the group, so deliver the state of an empty
			// machine.
			subscribe(statemachine.New(n.cfg.bootstrap(group)))
		}
		sink.Leader(notifier.leader)
	})
	return cancel
}

// notifier serializes all calls to a group's Sinks. A new subscriber's state is
// read under the same lock, so no event can fall between the state and the
// subscription.
type notifier struct {
	stopped atomic.Bool

	mu          sync.Mutex // held during a call; acquired before stateMachine.mu
	subscribers *fanout.Table[protocol.Sink]
	leader      protocol.LeaderInfo // as last delivered
}

// do runs call under n.mu, unless the notifier has stopped.
func (n *notifier) do(call func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.stopped.Load() {
		call()
	}
}

func (n *notifier) applied(index statemachine.Index, events []statemachine.Event) {
	n.do(func() { n.subscribers.Publish(index, events) })
}

func (n *notifier) setLeader(leader protocol.LeaderInfo) {
	n.do(func() {
		n.leader = leader
		for _, s := range n.subscribers.Subscribers() {
			s.Leader(leader)
		}
	})
}

// stop prevents further calls. It does not wait for a call in progress.
func (n *notifier) stop() { n.stopped.Store(true) }

// wait blocks until the call in progress returns.
func (n *notifier) wait() {
	n.mu.Lock()
	defer n.mu.Unlock()
}
