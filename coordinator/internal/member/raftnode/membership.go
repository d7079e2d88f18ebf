package raftnode

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sort"
	"sync/atomic"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
	sm "github.com/lni/dragonboat/v4/statemachine"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/member/pebblestore"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/fanout"
	"github.com/palisade-go/palisade/statemachine"
)

// groupSlot is the state of a group that outlives its local replicas.
type groupSlot struct {
	group    statemachine.GroupID
	notifier notifier
	assigned atomic.Pointer[catalog.Group]
	replica  atomic.Pointer[replica] // nil if this node has none
}

// layout returns the group's entry in the catalog. During a change it can lag behind
// the Raft membership, so safety must not depend on it.
func (g *groupSlot) layout() catalog.Group { return *g.assigned.Load() }

// voterOn returns the newest voter on a node.
func (g *groupSlot) voterOn(node statemachine.NodeID) (id catalog.ReplicaID, ok bool) {
	for _, r := range g.layout().Replicas {
		if r.Voter && r.ID.Node() == node {
			id = max(id, r.ID)
		}
	}
	return id, id != 0
}

func (r *replica) otherVoters() (ids []catalog.ReplicaID) {
	for _, peer := range r.layout().Replicas {
		if peer.Voter && peer.ID != r.id {
			ids = append(ids, peer.ID)
		}
	}
	return ids
}

// groupTable is indexed by group - 1.
type groupTable []*groupSlot

func newGroupTable(cfg Config) (gs groupTable) {
	for i := range cfg.Catalog.Groups {
		group := statemachine.GroupID(i + 1)
		gs = append(gs, &groupSlot{group: group, notifier: notifier{local: cfg.Sink(group), subscribers: fanout.New[protocol.Sink]()}})
		gs[i].assigned.Store(&cfg.Catalog.Groups[i])
	}
	return gs
}

// get returns the local replica of a group, or nil.
func (gs groupTable) get(group uint64) *replica {
	if group < 1 || group > uint64(len(gs)) {
		return nil
	}
	return gs[group-1].replica.Load()
}

// find is like get but also requires a replica ID.
func (gs groupTable) find(group, id uint64) *replica {
	if r := gs.get(group); r != nil && uint64(r.id) == id {
		return r
	}
	return nil
}

// replicas iterates over the running replicas.
func (gs groupTable) replicas(yield func(*replica) bool) {
	for _, g := range gs {
		if r := g.replica.Load(); r != nil && r.running.Load() && !yield(r) {
			return
		}
	}
}

// peers returns the other nodes that share a group with this one.
func (gs groupTable) peers() map[statemachine.NodeID]bool {
	nodes := map[statemachine.NodeID]bool{}
	for r := range gs.replicas {
		for _, peer := range r.layout().Replicas {
			if peer.ID.Node() != r.id.Node() {
				nodes[peer.ID.Node()] = true
			}
		}
	}
	return nodes
}

// clampCommit limits the commit index in an outgoing message to the durable log. A sole
// voter commits and sends an entry before it has written it. A learner would apply
// the entry, and diverge if the voter then crashed.
func (gs groupTable) clampCommit(m *raftpb.Message) {
	if m.Type != raftpb.Replicate || catalog.ReplicaID(m.To).Version() == 0 {
		return // an initial voter is never a learner
	}
	var durable uint64
	if r := gs.find(m.ShardID, m.From); r != nil && r.running.Load() {
		_, durable = r.raftLog.GetRange()
	}
	if m.Commit <= durable {
		return
	}
	m.Commit = durable
	// A sole voter may not have written its new term either. After a crash it would
	// reuse the term for other entries. A stopped replica sends no entries, because
	// Dragonboat panics if a new leader has two uncommitted membership changes.
	if m.LogTerm != m.Term || durable == 0 {
		m.Entries = m.Entries[:sort.Search(len(m.Entries), func(i int) bool { return m.Entries[i].Index > durable })]
	}
}

// observeHeartbeat records an outgoing heartbeat that confirms a read.
func (gs groupTable) observeHeartbeat(m *raftpb.Message) {
	if r := gs.find(m.ShardID, m.From); r != nil && m.Type == raftpb.Heartbeat && m.Hint != 0 {
		r.readHeartbeatTerm.Store(m.Term)
	}
}

// sendLearnerHeartbeats sends the heartbeats that Dragonboat omits while a read is
// pending. Only a response makes a leader resend lost entries, so continuous reads
// would keep a learner from catching up. It does not block.
func (n *Node) sendLearnerHeartbeats(ctx context.Context) {
	out := outbox{}
	for r := range n.groups.replicas {
		term := r.readHeartbeatTerm.Swap(0)
		for _, peer := range r.layout().Replicas {
			if term != 0 && !peer.Voter && !peer.Leaving && !n.unreachable(peer.ID) {
				out.add(r, peer.ID, raftpb.Message{Type: raftpb.Heartbeat, Term: term})
			}
		}
	}
	n.send(ctx, out)
}

// Update starts the replicas that c assigns to this node, and deletes all others with
// their data. c must be durable, and no older than in earlier calls. Calls must not
// overlap. After an error, the Node must be closed.
func (n *Node) Update(c *catalog.Catalog) error {
	for i, g := range n.groups {
		g.assigned.Store(&c.Groups[i])
	}
	// Listing the logs also finds a deletion that a crash interrupted.
	var logs []raftio.NodeInfo
	err := n.call(func() error {
		logs = n.host.GetNodeHostInfo(dragonboat.NodeHostInfoOption{}).LogInfo
		return nil
	})
	if err != nil {
		return startError(n.cfg.Dir, err)
	}
	for _, g := range n.groups {
		if err := n.updateGroup(g, c.Version, logs); err != nil {
			return err
		}
	}
	return nil
}

func (n *Node) updateGroup(g *groupSlot, version uint64, logs []raftio.NodeInfo) error {
	wanted, assigned := g.layout().In(n.cfg.Directory)
	hasLog := false
	for _, log := range logs {
		switch id := catalog.ReplicaID(log.ReplicaID); {
		case log.ShardID != uint64(g.group):
		case id == wanted.ID:
			hasLog = true
		case id.Version() > version:
			return fmt.Errorf("%w: the log of group %d is newer than catalog version %d", ErrRolledBack, g.group, version)
		default:
			if err := n.deleteReplica(g, id); err != nil {
				return fmt.Errorf("raftnode: delete replica of group %d: %w", g.group, err)
			}
		}
	}
	if !assigned || g.replica.Load() != nil {
		return nil
	}
	r, err := openReplica(n.ctx, n.cfg, g, wanted.ID, n.retryInterval())
	switch {
	case err != nil:
		return err
	case hasLog:
	// A replica that started empty a second time could vote twice or forget a commit.
	case r.id.Version() < n.cfg.Started || r.counters.applied.Load() > 0:
		return n.missingLogError(r)
	case r.id.Version() > 0 && wanted.Voter:
		return fmt.Errorf("%w: this node is a voter of group %d but has no log", ErrRolledBack, g.group)
	}
	return n.startReplica(r)
}

// call runs fn, which uses Dragonboat, unless the Node is closing.
func (n *Node) call(fn func() error) error {
	if !n.guard.enter() {
		return ErrClosed
	}
	defer n.guard.leave()
	return catchPanic(fn)
}

// startReplica starts a replica, and lets Dragonboat open its state machine once
// the log and the store are known to be consistent.
func (n *Node) startReplica(r *replica) error {
	settings := n.cfg.replicaConfig(r.group, r.id)
	initial := map[uint64]string{}
	if !settings.IsNonVoting {
		for _, id := range r.layout().Initial {
			initial[uint64(id)] = hostID(uint64(id)).String()
		}
	}
	err := n.call(func() (err error) {
		r.session = n.host.GetNoOPSession(uint64(r.group))
		// Dragonboat saves the state only when it changes. It reports any error itself.
		if stored, err := n.logStore.ReadRaftState(uint64(r.group), uint64(r.id), math.MaxUint64); err == nil {
			r.saved.Store(&stored.State)
		}
		r.replica.Store(r)
		create := func(uint64, uint64) sm.IOnDiskStateMachine { return r }
		if err = n.host.StartOnDiskReplica(initial, settings.IsNonVoting, create, settings); err == nil {
			r.raftLog, err = n.host.GetLogReader(uint64(r.group))
			n.workers.Go(func() { (&leaderLoop{node: n, replica: r}).run(r.ctx) })
		}
		return err
	})
	if err != nil {
		return startError(n.cfg.Dir, fmt.Errorf("group %d: %w", r.group, err))
	}
	if err := n.checkStore(r); err != nil {
		return err
	}
	r.running.Store(true)
	close(r.verified)
	return nil
}

// deleteReplica stops a replica, and deletes its state and then its log.
func (n *Node) deleteReplica(g *groupSlot, id catalog.ReplicaID) error {
	group := uint64(g.group)
	if r := n.groups.find(group, uint64(id)); r != nil {
		r.receiving.close()
		// The replica has already stopped if it applied its own removal.
		_ = n.call(func() error { return n.host.StopReplica(group, uint64(id)) })
		if <-r.ctx.Done(); n.ctx.Err() != nil {
			return ErrClosed
		}
		g.replica.Store(nil)
		n.events.enqueue(raftio.LeaderInfo{ShardID: group}) // makes subscribers fail over
	}
	err := n.call(func() error {
		state, err := n.cfg.Store.ReplicaState(group, uint64(id))
		if err != nil {
			return err
		}
		return state.Remove()
	})
	if err != nil && !errors.Is(err, pebblestore.ErrRemoved) {
		return err
	}
	n.poll(n.ctx, func() bool {
		err = n.call(func() error { return n.host.RemoveData(group, uint64(id)) })
		return !errors.Is(err, dragonboat.ErrShardNotStopped)
	})
	return err
}

// Report describes the local replica of a group, or returns false if none is running.
// It never blocks.
func (n *Node) Report(group statemachine.GroupID) (catalog.ReplicaReport, bool) {
	r := n.replica(group)
	if r == nil || !r.running.Load() {
		return catalog.ReplicaReport{}, false
	}
	r.leaderMu.Lock()
	defer r.leaderMu.Unlock()
	if !r.leads {
		return catalog.ReplicaReport{ID: r.id}, true
	}
	return catalog.ReplicaReport{ID: r.id, Term: r.leader.Term}, true
}

// HasReplica reports whether the node has state for a group. It may be called after Close.
func (n *Node) HasReplica(group statemachine.GroupID) bool { return n.replica(group) != nil }

// callSync runs a blocking Dragonboat request for at most two election timeouts.
func (n *Node) callSync(ctx context.Context, fn func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, n.retryInterval())
	defer cancel()
	defer context.AfterFunc(n.ctx, cancel)() // Close waits for the guard
	return n.call(func() error { return fn(ctx) })
}

// Membership makes one attempt to read a group's Raft membership linearizably.
func (n *Node) Membership(ctx context.Context, group statemachine.GroupID) (m catalog.Membership, err error) {
	err = n.callSync(ctx, func(ctx context.Context) error {
		read, err := n.host.SyncGetShardMembership(ctx, uint64(group))
		if err != nil {
			return err
		}
		m = catalog.Membership{Index: read.ConfigChangeID, Voters: replicaIDs(read.Nodes), Learners: replicaIDs(read.NonVotings), Removed: replicaIDs(read.Removed)}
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

// Reconfigure makes one attempt to perform a step. The group rejects it unless index is
// still that of its Membership. After an error, the step may yet take effect.
func (n *Node) Reconfigure(ctx context.Context, group statemachine.GroupID, step catalog.Step, index uint64) error {
	if step.Action == catalog.StepDown {
		if r := n.replica(group); r != nil {
			n.StepDown(ctx, group, 0, int(group)+int(r.transferAttempts.Add(1)))
		}
		if report, _ := n.Report(group); report.Term != 0 {
			return fmt.Errorf("%w: no voter took over", ErrNotReady)
		}
		return nil
	}
	err := n.callSync(ctx, func(ctx context.Context) error {
		switch shard, id := uint64(group), uint64(step.Replica); step.Action {
		case catalog.AddLearner:
			return n.host.SyncRequestAddNonVoting(ctx, shard, id, hostID(id).String(), index)
		case catalog.Promote:
			return n.host.SyncRequestAddReplica(ctx, shard, id, hostID(id).String(), index)
		default:
			return n.host.SyncRequestDeleteReplica(ctx, shard, id, index)
		}
	})
	if err != nil {
		return err
	}
	// The commit index is synced only with a later entry. Without one, the voters could
	// forget the change in a power loss and wait for the vote of a deleted replica.
	return n.Commit(ctx, group)
}

// Commit makes one attempt to commit a control batch, and waits until it is applied
// locally. Errors are those of Propose, or the cause of ctx.
func (n *Node) Commit(ctx context.Context, group statemachine.GroupID, commands ...statemachine.Command) error {
	data, err := statemachine.AppendBatch(nil, statemachine.Batch{Commands: commands})
	if err != nil {
		return err
	}
	done := make(chan error, 1)
	n.Propose(group, data, n.retryInterval(), func(err error) { done <- err })
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
