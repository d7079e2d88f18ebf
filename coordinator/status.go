package coordinator

import (
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/statemachine"
)

// Status is a node's local view of itself, its peers and its groups. Counters
// start at zero in Open.
type Status struct {
	Cluster     string
	NodeID      NodeID
	Incarnation uint64 // increases each time the node starts

	// Err is the fatal error that stopped the node, or nil.
	Err error

	// DiskErr is a *DiskSpaceError while the node is low on disk space.
	DiskErr error

	// DiskFreeBytes is the free space for the data directory, sampled at least once
	// a second. It is 0 if unknown.
	DiskFreeBytes uint64

	// Admitted reports whether every peer has accepted this node's data directory
	// at least once. Until then the node exchanges no Raft messages.
	Admitted bool

	Peers  []PeerStatus  // the other members, sorted by ID
	Groups []GroupStatus // sorted by group

	// Requests is the number of this node's requests that are waiting, held or
	// being released.
	Requests int

	// Acquire calls, by result. See AcquireResult.
	Acquired, Locked, QueueFull, Timeouts, Canceled, Unavailable, OtherFailures uint64

	// Requests rejected by a group, by reason.
	RejectedLocked, RejectedQueueFull, RejectedOther uint64

	// Lost leases, by reason. LostExpired counts leases that the group removed
	// before the holder detected the loss, and leases lost to a fatal node error.
	LostRenewalTimeout, LostMaxHold, LostExpired uint64

	Batches           uint64 // log entries proposed, including renewals
	Retries           uint64 // repeated proposals
	RenewFailures     uint64 // times that renewal started failing
	Expiries          uint64 // this process's leases that a group expired
	LeaderChanges     uint64 // changes of leader or term in all groups
	DroppedLogRecords uint64 // records of any level dropped because Logger was slow
}

// PeerStatus is the result of the last attempt to connect to a peer. Peers are
// probed every 10 seconds, and more often while they are unreachable.
type PeerStatus struct {
	NodeID    NodeID
	Address   string
	Reachable bool
	Err       error // why the attempt failed; may be a *PeerRejectedError
}

// GroupStatus describes a Raft group as seen by the local replica.
type GroupStatus struct {
	Group int

	// Leader is the last known leader, or 0. An idle group sends no heartbeats and
	// may take about 10 seconds to detect that its leader has failed.
	Leader       NodeID
	Term         uint64
	AppliedIndex uint64

	// MachineVersion is the version of the group's state machine. It increases
	// automatically once all members support a newer one.
	MachineVersion uint64

	Leases       int // leases held by all nodes
	Waiters      int // queued requests from all nodes
	Keys         int // keys that have a holder or waiters
	LongestQueue int
	Orphans      int // requests of closed or restarted nodes that await removal

	// ApplyDuration is how long the replica has been applying its current entries,
	// or 0 if it is idle.
	ApplyDuration time.Duration

	Sessions []SessionStatus
}

// SessionStatus describes a node's session as seen by the local replica. A session
// tracks the node's liveness within one group.
type SessionStatus struct {
	NodeID      NodeID
	Incarnation uint64 // 0 if the node has never opened a session

	// SinceRenewal is the time since the replica applied an entry from the node.
	// A node without leases or waiters does not renew its session.
	SinceRenewal time.Duration

	Closed bool // the node shut down cleanly
}

// counters holds the cumulative values reported by Status.
type counters struct {
	results [ResultClosed + 1]atomic.Uint64
	losses  [LossClosed + 1]atomic.Uint64

	rejectedLocked, rejectedQueueFull, rejectedOther         atomic.Uint64
	batches, retries, renewFailures, expiries, leaderChanges atomic.Uint64
}

func (c *counters) countRejection(reason statemachine.CommandRejectReason) {
	switch reason {
	case statemachine.RejectedLocked:
		c.rejectedLocked.Add(1)
	case statemachine.RejectedQueueFull:
		c.rejectedQueueFull.Add(1)
	default:
		c.rejectedOther.Add(1)
	}
}

// Status returns the node's current status. It performs no I/O and may be called
// after Close.
func (c *Coordinator) Status() Status {
	n, health := &c.counters, c.backend.Health()
	s := Status{
		Cluster:       c.cfg.Cluster,
		NodeID:        c.cfg.NodeID,
		Incarnation:   uint64(c.self.Incarnation),
		DiskErr:       publicError(c.backend.Accepting()),
		DiskFreeBytes: health.DiskFreeBytes,
		Admitted:      health.Admitted,

		Acquired:      n.results[ResultAcquired].Load(),
		Locked:        n.results[ResultLocked].Load(),
		QueueFull:     n.results[ResultQueueFull].Load() + n.results[ResultNodeFull].Load(),
		Timeouts:      n.results[ResultTimeout].Load(),
		Canceled:      n.results[ResultCanceled].Load(),
		Unavailable:   n.results[ResultUnavailable].Load(),
		OtherFailures: n.results[ResultOther].Load() + n.results[ResultLost].Load() + n.results[ResultClosed].Load(),

		RejectedLocked:    n.rejectedLocked.Load(),
		RejectedQueueFull: n.rejectedQueueFull.Load(),
		RejectedOther:     n.rejectedOther.Load(),

		LostRenewalTimeout: n.losses[LossRenewalTimeout].Load(),
		LostMaxHold:        n.losses[LossMaxHold].Load(),
		LostExpired:        n.losses[LossExpired].Load() + n.losses[LossStopped].Load() + n.losses[LossUnknown].Load(),

		Batches:           n.batches.Load(),
		Retries:           n.retries.Load(),
		RenewFailures:     n.renewFailures.Load(),
		Expiries:          n.expiries.Load(),
		LeaderChanges:     n.leaderChanges.Load(),
		DroppedLogRecords: c.events.droppedLogRecords(),
	}
	c.mu.Lock()
	s.Requests, s.Err = len(c.requests), c.fatalErr
	c.mu.Unlock()
	for _, p := range health.Peers {
		id := NodeID(p.Node)
		s.Peers = append(s.Peers, PeerStatus{NodeID: id, Address: c.cfg.Peers[id], Reachable: p.Reachable, Err: p.Err})
	}
	for _, g := range c.groups {
		s.Groups = append(s.Groups, c.groupStatus(g.id))
	}
	return s
}

func (c *Coordinator) groupStatus(id statemachine.GroupID) GroupStatus {
	r := c.replica.Status(id)
	status := GroupStatus{
		Group: int(id), Leader: NodeID(r.Leader), Term: r.Term,
		AppliedIndex: uint64(r.Meta.Applied), MachineVersion: uint64(r.Meta.Version),
		Leases: r.Stats.Leases, Waiters: r.Stats.Waiters, Keys: r.Stats.Keys, LongestQueue: r.Stats.LongestQueue,
		Orphans: r.Orphans,
	}
	if since, busy := c.replica.ApplyingSince(id); busy {
		status.ApplyDuration = max(0, time.Since(since))
	}
	for _, s := range r.Sessions {
		status.Sessions = append(status.Sessions, SessionStatus{
			NodeID: NodeID(s.Session.Node), Incarnation: uint64(s.Session.Incarnation),
			SinceRenewal: s.SinceRenewal, Closed: s.Session.Closed,
		})
	}
	return status
}
