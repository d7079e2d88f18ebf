package raftnode

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/client"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/leadership"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/locktable"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// replica is this node's replica of one group. It has no lock: each of its parts
// synchronizes itself.
type replica struct {
	*groupSlot
	id      catalog.ReplicaID
	session *client.Session              // Dragonboat's no-op session
	raftLog dragonboat.ReadonlyLogReader // covers only durable entries; valid once running is set

	running   atomic.Bool // set from the end of startReplica until Dragonboat closes the replica
	receiving closeGuard  // held while a snapshot chunk is being stored
	// ctx ends when Dragonboat has closed the replica or the Node closes.
	ctx      context.Context
	log      *slog.Logger
	label    func(statemachine.NodeID) string
	onChange func() // see Config.OnChange

	// applying times stateMachine.Update and PrepareSnapshot, to detect a slow or stalled apply
	// loop. They can share it because Dragonboat serializes them.
	applying wait.Watchdog
	// installing is set during stateMachine.RecoverFromSnapshot.
	installing atomic.Bool

	table       *locktable.Table
	leader      *leaderView
	detector    *lockedDetector
	followers   followerTable
	tieBreaker  tieBreaker
	lag         *lagMonitor
	transfer    transferState
	firstCommit firstCommit
	barriers    sharedBarriers
	counters    counters
	tail        logTail
	recent      recentEntries
	conflicts   sync.Map // the keys are of type catalog.ReplicaID; see conflictsWith
	trimmer     memoryLogTrimmer

	// startTerm is the term that the log store had when the replica started.
	startTerm uint64
	// readHeartbeatTerm is the term in which this replica last sent a heartbeat for a read,
	// or 0 if it has sent none since sendLearnerHeartbeats last ran.
	readHeartbeatTerm atomic.Uint64
	// snapshotAfter is the applied index above which logLimiter must check the number of entries.
	snapshotAfter atomic.Uint64
	// saved is the term and commit index in the log store, or nil if it has none.
	saved atomic.Pointer[raftpb.State]
	// lastCommand is the index of the last committed entry that is meant for the state machine.
	// The commit index can stay above the applied index, because Dragonboat handles a leader's
	// empty entry and membership changes itself.
	lastCommand atomic.Uint64
}

// newReplica returns a replica with an empty table.
func newReplica(ctx context.Context, cfg Config, slot *groupSlot, id catalog.ReplicaID) *replica {
	r := &replica{
		groupSlot: slot,
		id:        id,
		ctx:       ctx,
		log:       cfg.Logger,
		label:     cfg.Label,
		onChange:  cfg.OnChange,
		leader:    newLeaderView(id),
		lag:       newLagMonitor(cfg.ElectionTimeout),
		detector:  &lockedDetector{detector: leadership.NewFailover(id)},
		table: locktable.New(locktable.Config{
			Bootstrap:       cfg.bootstrap(slot.group),
			ElectionTimeout: cfg.ElectionTimeout,
			Clock:           cfg.Clock,
			Logger:          cfg.Logger,
			Subscribers:     slot.subscribers,
			Failure:         cfg.failure.cause,
			OnCatalog:       cfg.OnChange,
			BeforeEntry:     cfg.BeforeEntry,
		}),
	}
	for _, c := range cfg.Conflicts {
		if c.Group == slot.group && c.Local == id {
			r.conflicts.Store(c.Peer, true)
		}
	}
	return r
}

// setLeader records a change of leader or term. The leader is 0 if none is known.
func (r *replica) setLeader(leader catalog.ReplicaID, term uint64) {
	r.transfer.proposalsPaused.Store(false)
	r.leader.set(leader, term)
	r.followers.setTerm(term)
	if leader == r.id {
		r.lag.reset(term, r.commitIndex())
	} else {
		r.lag.reset(0, 0)
	}
	r.counters.leaderChanges.Add(1)
	r.onChange()
	r.table.WakeLeaderLoop()
}

// applied returns the index of the last entry that the table has applied.
func (r *replica) applied() uint64 { return uint64(r.table.Stats().AppliedIndex) }

// view calls fn with the state machine. If the Node has failed, it returns ErrClosed instead.
// Dragonboat then still completes barriers, but the machine is stale.
func (r *replica) view(fn func(*statemachine.Machine)) error {
	if r.table.View(fn) != nil {
		return ErrClosed
	}
	return nil
}

func (r *replica) otherVoters() (ids []catalog.ReplicaID) {
	for _, peer := range r.layout().Replicas {
		if peer.Voter && peer.ID != r.id {
			ids = append(ids, peer.ID)
		}
	}
	return ids
}

// groupSlot is the state of a group that outlives its local replicas.
type groupSlot struct {
	group       statemachine.GroupID
	subscribers *locktable.Subscribers
	assigned    atomic.Pointer[catalog.Group]
	replica     atomic.Pointer[replica] // nil if this node has none
	// snapshotDue wakes logLimiter. All groups share it.
	snapshotDue chan struct{}
}

// layout returns the group's entry in the catalog. During a change it can lag behind
// the Raft membership, so safety must not depend on it.
func (g *groupSlot) layout() catalog.Group { return *g.assigned.Load() }

// voterOn returns the voter on a node. If a replacement has left two there, it returns the
// one that was assigned later.
func (g *groupSlot) voterOn(node statemachine.NodeID) (id catalog.ReplicaID, ok bool) {
	for _, r := range g.layout().Replicas {
		if r.Voter && r.ID.Node() == node {
			id = max(id, r.ID)
		}
	}
	return id, id != 0
}

// groupTable is indexed by group - 1.
type groupTable []*groupSlot

func newGroupTable(cfg Config) (gs groupTable) {
	snapshotDue := make(chan struct{}, 1)
	for i := range cfg.Catalog.Groups {
		group := statemachine.GroupID(i + 1)
		slot := &groupSlot{group: group, snapshotDue: snapshotDue}
		slot.subscribers = locktable.NewSubscribers(cfg.bootstrap(group))
		slot.assigned.Store(&cfg.Catalog.Groups[i])
		gs = append(gs, slot)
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

func (gs groupTable) leadsAny() bool {
	for r := range gs.replicas {
		if _, leads := r.leader.get(); leads {
			return true
		}
	}
	return false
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
