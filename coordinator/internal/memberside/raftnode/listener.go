package raftnode

import (
	"github.com/lni/dragonboat/v4/raftio"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// listener receives Dragonboat's events. Raft workers wait for each event to be
// consumed, sometimes with locks held, so the callbacks must not block or call
// Dragonboat.
type listener struct {
	systemEvents
	groups  groupTable
	ticker  *raftTicker
	elected chan<- struct{} // see pinger.elected
	pending *wait.Queue[raftio.LeaderInfo]
}

func newListener(groups groupTable, ticker *raftTicker, elected chan<- struct{}) *listener {
	return &listener{groups: groups, ticker: ticker, elected: elected, pending: wait.NewQueue[raftio.LeaderInfo]()}
}

// LeaderUpdated implements raftio.IRaftEventListener. The queue is unbounded, but
// an entry takes 32 bytes and only elections add one.
func (l *listener) LeaderUpdated(info raftio.LeaderInfo) {
	r := l.groups.find(info.ShardID, info.ReplicaID)
	if r == nil {
		return
	}
	r.setLeader(catalog.ReplicaID(info.LeaderID), info.Term)
	wait.Notify(l.elected)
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

// SendSnapshotStarted implements raftio.ISystemEventListener.
func (l *listener) SendSnapshotStarted(info raftio.SnapshotInfo) {
	if r := l.groups.get(info.ShardID); r != nil {
		recipient := catalog.ReplicaID(info.ReplicaID)
		r.lag.observeSnapshot(recipient, true)
		l.ticker.snapshotStarted(snapshotTarget{r, recipient})
	}
}

// SendSnapshotCompleted implements raftio.ISystemEventListener.
func (l *listener) SendSnapshotCompleted(info raftio.SnapshotInfo) { l.endSnapshot(info, false) }

// SendSnapshotAborted implements raftio.ISystemEventListener.
func (l *listener) SendSnapshotAborted(info raftio.SnapshotInfo) { l.endSnapshot(info, true) }

func (l *listener) endSnapshot(info raftio.SnapshotInfo, failed bool) {
	if r := l.groups.get(info.ShardID); r != nil {
		recipient := catalog.ReplicaID(info.ReplicaID)
		r.lag.observeSnapshot(recipient, false)
		l.ticker.snapshotEnded(snapshotTarget{r, recipient}, failed)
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
			l.groups[info.ShardID-1].subscribers.SetLeader(leader)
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

// Subscribe calls locktable.Subscribers.Subscribe for a group, which must exist. The subscription
// covers any replica of the group that this node runs now or later.
func (n *Node) Subscribe(group statemachine.GroupID, owner statemachine.Owner, sink protocol.Sink) (cancel func()) {
	return n.groups[group-1].subscribers.Subscribe(owner, sink)
}
