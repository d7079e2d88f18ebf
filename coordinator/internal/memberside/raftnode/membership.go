package raftnode

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
	sm "github.com/lni/dragonboat/v4/statemachine"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftdir"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftlog"
	"github.com/palisade-go/palisade/statemachine"
)

// Update starts the replicas that c assigns to this node, and deletes all others with
// their data. c must be durable, and no older than in earlier calls. Calls must not
// overlap. After an error, the Node must be closed.
func (n *Node) Update(c *catalog.Catalog) error {
	err := n.manager.update(c)
	if failure := n.cfg.failure.err(); failure != nil {
		return startError(n.cfg.Dir, failure) // err may be only a consequence, or even nil
	}
	return err
}

// replicaManager starts and deletes the replicas of a node.
type replicaManager struct {
	cfg       Config
	groups    groupTable
	engine    *engine
	events    *listener
	logStore  *raftlog.Store
	logWriter *logWriter
	workers   *sync.WaitGroup // runs the leader loops
}

func (rm *replicaManager) update(c *catalog.Catalog) error {
	for i, g := range rm.groups {
		g.assigned.Store(&c.Groups[i])
	}
	// Listing the logs also finds a deletion that a crash interrupted.
	var logs []raftio.NodeInfo
	err := rm.engine.call(func(host *dragonboat.NodeHost) error {
		logs = host.GetNodeHostInfo(dragonboat.NodeHostInfoOption{}).LogInfo
		return nil
	})
	if err != nil {
		return startError(rm.cfg.Dir, err)
	}
	for _, g := range rm.groups {
		if err := rm.updateGroup(g, c.Version, logs); err != nil {
			return err
		}
	}
	return nil
}

// updateGroup deletes the local replicas of g that the catalog no longer assigns to this
// directory, and starts the assigned one unless it is already open. version is that of the
// catalog, and logs lists the replicas of all groups in the log store.
func (rm *replicaManager) updateGroup(g *groupSlot, version uint64, logs []raftio.NodeInfo) error {
	wanted, assigned := g.layout().In(rm.cfg.Store)
	hasLog := false
	for _, log := range logs {
		id := catalog.ReplicaID(log.ReplicaID)
		switch {
		case log.ShardID != uint64(g.group): // belongs to another group
		case id == wanted.ID:
			hasLog = true
		case id.Version() > version:
			// A catalog is stored before its replicas start, so the stored one has been
			// replaced with an older copy.
			return fmt.Errorf("%w: the log of group %d is newer than catalog version %d", ErrRolledBack, g.group, version)
		default:
			if err := rm.deleteReplica(g, id); err != nil {
				return fmt.Errorf("raftnode: delete replica of group %d: %w", g.group, err)
			}
		}
	}
	if !assigned || g.replica.Load() != nil {
		return nil
	}
	switch {
	case hasLog: // an ordinary restart; the remaining cases check a replica without a log
	// A replica that has run before may have voted and acknowledged entries. If it started
	// again with an empty log, it could vote a second time in the same term, or help to
	// elect a leader that lacks a committed entry.
	case wanted.ID.Version() < rm.cfg.Started:
		return fmt.Errorf("group %d: %w", g.group, rm.cfg.dir().NoLogError())
	// A replica that was added after the bootstrap becomes a voter only after it has run as
	// a learner, so it must have had a log.
	case wanted.ID.Version() > 0 && wanted.Voter:
		return fmt.Errorf("%w: this node is a voter of group %d but has no log", ErrRolledBack, g.group)
	}
	err := rm.engine.call(func(host *dragonboat.NodeHost) error { return rm.startReplica(host, g, wanted.ID) })
	if err != nil {
		return startError(rm.cfg.Dir, fmt.Errorf("group %d: %w", g.group, err))
	}
	return nil
}

// restore loads r's latest snapshot into its table, and reports whether there is one.
func (rm *replicaManager) restore(r *replica) (restored bool, err error) {
	snapshot, err := rm.logStore.GetSnapshot(uint64(r.group), uint64(r.id))
	if err != nil || snapshot.Index == 0 {
		return false, err
	}
	file, err := raftdir.ReadSnapshot(rm.cfg.FS, rm.cfg.dir().SnapshotPath(snapshot))
	if err != nil {
		return false, err
	}
	return true, r.table.Restore(file.State())
}

// startReplica starts a replica of g and its leader loop.
func (rm *replicaManager) startReplica(host *dragonboat.NodeHost, g *groupSlot, id catalog.ReplicaID) (err error) {
	ctx, cancel := context.WithCancel(rm.engine.ctx)
	r := newReplica(ctx, rm.cfg, g, id)
	machine := &stateMachine{replica: r, cfg: &rm.cfg, cancel: cancel}
	machine.restored, err = rm.restore(r)
	if err != nil {
		return err
	}
	settings := rm.cfg.replicaConfig(r.group, r.id)
	initial := map[uint64]string{}
	if !settings.IsNonVoting {
		for _, id := range r.layout().Initial {
			initial[uint64(id)] = raftdir.HostID(uint64(id)).String()
		}
	}
	r.session = host.GetNoOPSession(uint64(r.group))
	state, last, err := rm.logStore.State(uint64(r.group), uint64(r.id))
	if err != nil {
		return err
	}
	if !raftpb.IsEmptyState(state) {
		r.saved.Store(&state)
	}
	r.startTerm = state.Term
	r.tail.init(state, last)
	if rm.cfg.OnLogSynced != nil {
		rm.cfg.OnLogSynced(uint64(r.group), uint64(r.id), state.Term, last)
	}
	r.replica.Store(r)
	g.subscribers.SetTable(r.table)
	create := func(uint64, uint64) sm.IConcurrentStateMachine { return machine }
	if err := host.StartConcurrentReplica(initial, settings.IsNonVoting, create, settings); err != nil {
		return err
	}
	// The replica now replays its log. If that contains its own removal, it stops at any moment.
	r.raftLog, err = host.GetLogReader(uint64(r.group))
	if errors.Is(err, dragonboat.ErrShardNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	r.running.Store(true)
	if ctx.Err() != nil { // stateMachine.Close may have cleared the flag too early
		r.running.Store(false)
	}
	rm.workers.Go(func() { r.table.RunLeaderLoop(ctx, replicaRaft{engine: rm.engine, replica: r}) })
	return nil
}

// deleteReplica stops a replica, and deletes its log and then its snapshots.
func (rm *replicaManager) deleteReplica(g *groupSlot, id catalog.ReplicaID) (err error) {
	group := uint64(g.group)
	if r := rm.groups.find(group, uint64(id)); r != nil {
		r.receiving.close()
		// The replica has already stopped if it applied its own removal.
		_ = rm.engine.call(func(host *dragonboat.NodeHost) error { return host.StopReplica(group, uint64(id)) })
		// stateMachine.Close cancels r.ctx, but so does closing the Node.
		<-r.ctx.Done()
		if rm.engine.ctx.Err() != nil {
			return ErrClosed
		}
		rm.logWriter.flush() // a write that followed the removal would not continue any log
		g.replica.Store(nil)
		g.subscribers.SetTable(nil)
		rm.events.enqueue(raftio.LeaderInfo{ShardID: group}) // no leader; see listener.NodeDeleted
	}
	// RemoveData fails until all of Dragonboat's workers have released the replica.
	rm.engine.poll(rm.engine.ctx, func() bool {
		err = rm.engine.call(func(host *dragonboat.NodeHost) error { return host.RemoveData(group, uint64(id)) })
		return !errors.Is(err, dragonboat.ErrShardNotStopped)
	})
	return err
}

// Report describes the local replica of a group, or returns false if none is running. It
// sets the report's Term only if the replica leads. It never blocks.
func (n *Node) Report(group statemachine.GroupID) (catalog.ReplicaReport, bool) {
	r := n.replica(group)
	if r == nil || !r.running.Load() {
		return catalog.ReplicaReport{}, false
	}
	report := catalog.ReplicaReport{ID: r.id, Lags: r.lag.lags(r.id)}
	for _, peer := range r.layout().Replicas {
		if r.conflictsWith(peer.ID) {
			report.Conflicts = append(report.Conflicts, peer.ID)
		}
	}
	if leader, leads := r.leader.get(); leads {
		report.Term = leader.Term
	}
	return report, true
}

// HasReplica reports whether the node has state for a group. It may be called after Close.
func (n *Node) HasReplica(group statemachine.GroupID) bool { return n.replica(group) != nil }

// Membership makes one attempt to read a group's Raft membership linearizably.
func (n *Node) Membership(ctx context.Context, group statemachine.GroupID) (m catalog.Membership, err error) {
	err = n.engine.callSync(ctx, func(ctx context.Context, host *dragonboat.NodeHost) error {
		read, err := host.SyncGetShardMembership(ctx, uint64(group))
		if err != nil {
			return err
		}
		m = catalog.Membership{
			Index:    read.ConfigChangeID,
			Voters:   replicaIDs(read.Nodes),
			Learners: replicaIDs(read.NonVotings),
			Removed:  replicaIDs(read.Removed),
		}
		return nil
	})
	return m, err
}

func replicaIDs[V any](set map[uint64]V) (ids []catalog.ReplicaID) {
	for _, id := range slices.Sorted(maps.Keys(set)) {
		ids = append(ids, catalog.ReplicaID(id))
	}
	return ids
}

// Reconfigure makes one attempt to perform a step of a membership change. index is the Index
// of the Membership from which the step was planned. The group rejects the step if its
// membership has changed since. A StepDown changes no membership and ignores index. After an
// error, the step may yet take effect.
func (n *Node) Reconfigure(ctx context.Context, group statemachine.GroupID, step catalog.Step, index uint64) error {
	if step.Action == catalog.StepDown {
		if r := n.replica(group); r != nil {
			n.StepDown(ctx, group, 0, r.transfer.nextRotation(group))
		}
		// A report has a term only if this replica still leads.
		if report, _ := n.Report(group); report.Term != 0 {
			return fmt.Errorf("%w: no voter took over", ErrNotReady)
		}
		return nil
	}
	err := n.engine.callSync(ctx, func(ctx context.Context, host *dragonboat.NodeHost) error {
		shard := uint64(group)
		id := uint64(step.Replica)
		switch step.Action {
		case catalog.AddLearner:
			return host.SyncRequestAddNonVoting(ctx, shard, id, raftdir.HostID(id).String(), index)
		case catalog.Promote:
			return host.SyncRequestAddReplica(ctx, shard, id, raftdir.HostID(id).String(), index)
		default:
			return host.SyncRequestDeleteReplica(ctx, shard, id, index)
		}
	})
	if err != nil {
		return err
	}
	// The log store syncs a new commit index only together with a later entry. Suppose the
	// voters apply a removal, the removed replica is deleted, and all voters lose power. They
	// would restart with the old membership and wait for the vote of the deleted replica. An
	// empty batch provides the later entry.
	return n.Commit(ctx, group)
}

// Commit makes one attempt to commit the commands as a control batch, which belongs to no
// session, and waits until it is applied locally. Errors are those of Propose, or the cause
// of ctx.
func (n *Node) Commit(ctx context.Context, group statemachine.GroupID, commands ...statemachine.Command) error {
	return n.CommitBatch(ctx, group, statemachine.Batch{Commands: commands})
}

// CommitBatch is like Commit for a whole batch.
func (n *Node) CommitBatch(ctx context.Context, group statemachine.GroupID, batch statemachine.Batch) error {
	if n == nil {
		return unknownGroupError(group)
	}
	data, err := statemachine.AppendBatch(nil, batch)
	if err != nil {
		return err
	}
	done := make(chan error, 1)
	n.Propose(group, data, n.cfg.timing().requestTimeout(), func(err error) { done <- err })
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
