package coordinator

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// Status is a process's local view of itself, the members and the groups. Counters
// start at zero in Open or Connect.
type Status struct {
	Cluster   string
	ClusterID ClusterID // 0 until this process has reached the cluster
	Epoch     uint64    // of the cluster's fencing tokens

	NodeID      NodeID // 0 on a client
	Incarnation uint64 // increases each time a member starts

	// Client and Instance are the Name and Instance of a client.
	Client, Instance string

	// Err is the fatal error that stopped the Coordinator, or nil.
	Err error

	// DiskErr is a *DiskSpaceError while this member is low on disk space.
	DiskErr error

	// DiskFreeBytes is the free space for the data directory, sampled at least once
	// a second. It is 0 if unknown, and on a client.
	DiskFreeBytes uint64

	// TLSExpiry says when this process's certificate and trusted CAs expire. It reflects a
	// renewal within a minute, and is zero without TLS.
	TLSExpiry transport.Expiry

	// Slow reports whether this member avoids leadership because its disk, CPU or network has
	// been much slower than its peers' for about five election timeouts. It still votes and
	// serves requests. Slow is false on a client.
	Slow bool

	// Admitted reports whether this node's data directory belongs to a member of a running
	// cluster. On a client, it reports whether any member has accepted a connection.
	Admitted bool
	// MemberErr says why a node is not admitted, and what to do about it. It wraps
	// ErrNotMember or ErrRemoved. The node can still take locks through other members.
	MemberErr error
	// Membership is a member's last known state of the cluster, and is always marked Stale.
	// It is empty on a client; use Coordinator.Cluster.
	Membership ClusterInfo

	Peers   []PeerStatus  // the other members, sorted by ID
	Groups  []GroupStatus // sorted by group; empty until this process has reached the cluster
	Clients int           // clients connected to this member
	// Requests is the number of this process's requests that are waiting, held or
	// being released.
	Requests int

	// Acquire calls, by result. See AcquireResult.
	Acquired, Locked, QueueFull, Timeouts, Canceled, Unavailable, Deadlocks, OtherFailures uint64

	// Requests rejected by a group, by reason.
	RejectedLocked, RejectedQueueFull, RejectedOther uint64

	// Lost leases, by reason. LostExpired counts leases that the group removed
	// before the holder detected the loss.
	LostRenewalTimeout, LostMaxHold, LostExpired, LostRevoked uint64

	Batches           uint64 // log entries proposed, including renewals
	Retries           uint64 // repeated proposals
	RenewFailures     uint64 // times that renewal started failing
	Expiries          uint64 // this process's leases that a group expired
	Requeues          uint64 // waiters that lost their position because renewal failed
	MemberSwitches    uint64 // times that a group switched to another member or connection
	LeaderChanges     uint64 // changes of leader or term in all groups
	DroppedLogRecords uint64 // records of any level dropped because Logger was slow
}

// PeerStatus is the result of the last attempt to connect to a peer. Peers are
// probed every 10 seconds, and more often while they are unreachable.
//
// A client dials only the members that it needs; for the others, Reachable is
// false and Err is nil. It also lists seeds, with NodeID 0: those that failed before its
// first connection, and those that belong to another cluster.
type PeerStatus struct {
	NodeID    NodeID
	Address   string
	Reachable bool
	Err       error // why the attempt failed; may be a *PeerRejectedError
}

// GroupStatus describes a Raft group as seen by the local replica. Unless Hosted is
// true, only Group, Via, Leader, Term and AppliedIndex (the last index seen) are set.
type GroupStatus struct {
	Group int
	// Hosted reports whether this process has a voting replica that is not being removed.
	Hosted bool
	// Via is the member through which this process reaches the group. If Hosted, it
	// differs from Status.NodeID only while the local replica cannot serve requests.
	// It is 0 if a client has not needed the group yet.
	Via NodeID
	// Leader is the last known leader, or 0. An idle group sends no heartbeats and
	// may take about 10 seconds to detect that its leader has failed.
	Leader       NodeID
	Term         uint64
	AppliedIndex uint64

	// MachineVersion is the version of the group's state machine.
	MachineVersion uint64

	Leases       int // leases held by all processes
	Waiters      int // queued requests from all processes
	Delays       int // ended leases whose minimum hold or lock-delay has not elapsed
	Keys         int // keys that have a lease, waiter or delay
	LongestQueue int
	OpenSessions int // includes idle sessions, which remain until their slot is needed
	// ApplyDuration is how long the replica has been applying its current entries,
	// or 0 if it is idle.
	ApplyDuration time.Duration

	// Sessions lists the sessions that have leases or waiters, sorted by ID.
	Sessions []SessionStatus
}

// SessionStatus describes a session as seen by the local replica. A session tracks
// the liveness of one run of a process within one group.
type SessionStatus struct {
	ID      uint64
	Process Process
	// SinceRenewal is the time since the replica applied an entry from the session.
	SinceRenewal time.Duration
}

// counters holds the cumulative values reported by Status.
type counters struct {
	results [ResultClosed + 1]atomic.Uint64
	losses  [LossClosed + 1]atomic.Uint64

	rejectedLocked, rejectedQueueFull, rejectedOther                   atomic.Uint64
	batches, retries, renewFailures, expiries, requeues, leaderChanges atomic.Uint64
}

func (c *counters) countRejection(reason statemachine.CommandRejectReason) {
	switch reason {
	case statemachine.RejectedLocked:
		c.rejectedLocked.Add(1)
	case statemachine.RejectedQueueFull, statemachine.RejectedQuota, statemachine.RejectedNoSession:
		c.rejectedQueueFull.Add(1)
	default:
		c.rejectedOther.Add(1)
	}
}

// Status returns this process's current status. It performs no I/O and may be
// called after Close.
func (c *Coordinator) Status() Status {
	n, health := &c.counters, c.health()
	v := c.view()
	cluster, _ := v.router.Cluster()
	s := Status{
		Cluster:       c.cfg.Cluster,
		ClusterID:     ClusterID(cluster.ID),
		MemberErr:     health.MemberErr,
		NodeID:        NodeID(c.process.Node),
		Incarnation:   health.Incarnation,
		Epoch:         cluster.Epoch,
		Client:        c.process.Client,
		Instance:      c.process.Instance,
		Clients:       health.Clients,
		DiskFreeBytes: health.DiskFreeBytes,
		Slow:          health.Slow,
		Admitted:      health.Admitted,

		Acquired:      n.results[ResultAcquired].Load(),
		Locked:        n.results[ResultLocked].Load(),
		QueueFull:     n.results[ResultQueueFull].Load() + n.results[ResultNodeFull].Load(),
		Timeouts:      n.results[ResultTimeout].Load(),
		Canceled:      n.results[ResultCanceled].Load(),
		Unavailable:   n.results[ResultUnavailable].Load(),
		Deadlocks:     n.results[ResultDeadlock].Load(),
		OtherFailures: n.results[ResultOther].Load() + n.results[ResultLost].Load() + n.results[ResultClosed].Load(),

		RejectedLocked:    n.rejectedLocked.Load(),
		RejectedQueueFull: n.rejectedQueueFull.Load(),
		RejectedOther:     n.rejectedOther.Load(),

		LostRenewalTimeout: n.losses[LossRenewalTimeout].Load(),
		LostMaxHold:        n.losses[LossMaxHold].Load(),
		LostRevoked:        n.losses[LossRevoked].Load(),
		LostExpired:        n.losses[LossExpired].Load() + n.losses[LossUnknown].Load(),

		Batches:           n.batches.Load(),
		Retries:           n.retries.Load(),
		RenewFailures:     n.renewFailures.Load(),
		Expiries:          n.expiries.Load(),
		Requeues:          n.requeues.Load(),
		MemberSwitches:    v.switches(),
		LeaderChanges:     n.leaderChanges.Load(),
		DroppedLogRecords: c.events.droppedLogRecords(),
	}
	c.mu.Lock()
	s.Requests, s.Err = len(c.requests), c.fatalErr
	c.mu.Unlock()
	if c.reloader != nil {
		s.TLSExpiry = c.reloader.Expiry()
	}
	if c.host != nil {
		s.DiskErr = publicError(c.host.Accepting())
		s.Membership = clusterInfo(c.cfg.Cluster, c.host.Membership(), true)
	}
	for _, p := range health.Peers {
		s.Peers = append(s.Peers, PeerStatus{NodeID: NodeID(p.Node), Address: p.Address, Reachable: p.Reachable, Err: p.Err})
	}
	for _, g := range v.knownGroups() {
		s.Groups = append(s.Groups, g.status())
	}
	return s
}

// health returns the state of the member's host or of the client's connections.
func (c *Coordinator) health() protocol.Health {
	if c.host != nil {
		return c.host.Health()
	}
	health := protocol.Health{Peers: c.view().router.Peers(), Admitted: c.view().router.Connected()}
	for i, p := range health.Peers {
		var rejected *transport.RejectedError
		if errors.As(p.Err, &rejected) {
			health.Peers[i].Err = c.peerRejectedError(rejected)
		}
	}
	return health
}

func (g *group) status() GroupStatus {
	route, host := g.route.Status(), g.c.host
	r := protocol.GroupStatus{LeaderInfo: route.LeaderInfo, Meta: statemachine.Meta{Applied: route.Index}}
	var applying time.Duration
	hosted := g.hosted()
	if hosted {
		r = host.Status(g.id)
		if since, busy := host.ApplyingSince(g.id); busy {
			applying = max(0, time.Since(since))
		}
	}
	status := GroupStatus{
		Group: int(g.id), Hosted: hosted, Via: NodeID(route.Via), Leader: NodeID(r.Leader), Term: r.Term,
		AppliedIndex: uint64(r.Meta.Applied), MachineVersion: uint64(r.Meta.Version),
		Leases: r.Stats.Leases, Waiters: r.Stats.Waiters, Delays: r.Stats.Delays, Keys: r.Stats.Keys, LongestQueue: r.Stats.LongestQueue,
		OpenSessions: r.Stats.Sessions, ApplyDuration: applying,
	}
	for _, s := range r.Sessions {
		status.Sessions = append(status.Sessions, SessionStatus{uint64(s.Session.ID), processOf(s.Session.Process), s.SinceRenewal})
	}
	return status
}
