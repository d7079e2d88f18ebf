package coordinator

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// An Outage explains why a cluster grants no locks. The wording of its texts may change.
type Outage struct {
	Problem  string // what the cluster has lost, and which addresses do not answer
	Effect   string // when locks return
	NextStep string // what to do
}

// IsZero reports whether o describes no outage.
func (o Outage) IsZero() bool { return o == Outage{} }

// String returns o as one line, or "" if o is zero.
func (o Outage) String() string { return catalog.Diagnosis(o).String() }

// Status is a process's local view of itself, the members and the groups. In JSON, each error
// is encoded as its message. To count its own acquires and losses, use an [Observer].
type Status struct {
	Cluster    string
	ClusterID  ClusterID // 0 until this process has reached the cluster
	Generation uint64    // of the cluster; rises with each recovery

	NodeID NodeID // 0 on a client

	// Client and Instance are the Name and Instance of a client. On a member or spare, Instance is
	// its Name.
	Client, Instance string

	// Err is the fatal error that stopped the Coordinator, or nil.
	Err error

	// Outage says what the cluster has lost, which addresses do not answer, and when locks return.
	// It is zero unless a group lacks a majority of its data. A client learns of it only while it
	// reaches no member; otherwise see admin.Cluster.Outage.
	Outage Outage `json:",omitzero"`

	// TLSExpiry says when this process's certificate and trusted CAs expire. It reflects a
	// rotation within a minute, and is zero without TLS.
	TLSExpiry transport.Expiry

	Member *MemberStatus // nil on a client
	Peers  []PeerStatus  // the other members, sorted by ID
	Groups []GroupStatus // sorted by group; empty until this process has reached the cluster

	// Requests is the number of this process's requests that are waiting, held or
	// being released.
	Requests int

	// Totals since Open or Connect.
	Batches           uint64 // log entries proposed, including renewals
	Requeues          uint64 // waiters that lost their position because renewal failed
	MemberSwitches    uint64 // times that a group switched to another member or connection
	DroppedLogRecords uint64 // records of any level dropped because Logger was slow
}

// ClusterID identifies a cluster. Each bootstrap or recovery generates a new ID. Its text
// form is 16 hexadecimal digits.
type ClusterID uint64

func (id ClusterID) String() string { return catalog.ClusterID(id).String() }

// MarshalText implements [encoding.TextMarshaler].
func (id ClusterID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// UnmarshalText implements [encoding.TextUnmarshaler]. The error wraps [ErrInvalid].
func (id *ClusterID) UnmarshalText(text []byte) error {
	n, err := strconv.ParseUint(string(text), 16, 64)
	if err != nil || len(text) != 16 {
		return fmt.Errorf("%w: cluster ID %.64q: want 16 hexadecimal digits", ErrInvalid, text)
	}
	*id = ClusterID(n)
	return nil
}

// MemberStatus is the part of Status that only a member has. For its view of the other members,
// see admin.DescribeLocal.
type MemberStatus struct {
	Incarnation uint64 // increases each time the member starts
	// StoresReplaced is how often this process has continued with an empty store, because the
	// previous one was corrupt, rolled back, removed, or in a cluster that was recovered or
	// superseded. The log has the cause.
	StoresReplaced uint64

	// Admitted reports whether this node's data directory belongs to a member of a running
	// cluster.
	Admitted bool
	// Spare reports whether the cluster has enough members without this node; see
	// member.Config.Size.
	Spare bool
	// Err says why the node is neither admitted nor a spare, and what to do about it. It wraps
	// ErrNotMember, or ErrDiskSpace if the node has started on a full disk.
	// The node can still take locks through other members.
	Err error

	// StorageErr wraps member.ErrStorageFailed and the cause once this member has stopped its
	// replicas. The process keeps its leases and takes locks through the other members. Live
	// fails when it is time to restart the process.
	StorageErr error

	// CatchUpErr says what the node waits for after its start, or after it has discarded its data.
	// A member waits until its replicas vote and have caught up, and a spare until the members have
	// reached it; see [Coordinator.Ready]. The node can take locks through other members meanwhile.
	// Later lag or rebalancing does not set CatchUpErr. It is nil while Err or StorageErr is set.
	CatchUpErr error

	// DiskErr wraps ErrDiskSpace while this member is low on disk space.
	DiskErr error
	// DiskFreeBytes is the free space for the data directory, sampled at least once
	// a second. It is 0 if unknown.
	DiskFreeBytes uint64

	// Slow reports whether this member avoids leadership because its disk, CPU or network has
	// been much slower than its peers' for about five election timeouts. It still votes and
	// serves requests.
	Slow bool

	Clients int // clients connected to this member
}

// PeerStatus is the result of the last attempt to connect to a peer. Peers are
// checked every 10 seconds, and more often while they are unreachable.
//
// A client dials only the members that it needs; for the others, Reachable is
// false and Err is nil. It reports an error for about a minute after the attempt.
//
// Seeds are listed with NodeID 0: those that failed before the process found its cluster and, on a
// client, those that belong to another cluster or report an outage.
type PeerStatus struct {
	NodeID    NodeID
	Name      string // member.Config.Name; empty if unknown
	Address   string
	Reachable bool
	Err       error // why the attempt failed; may match ErrPeerRejected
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
	// Leader is the last known leader, or 0.
	Leader       NodeID
	Term         uint64
	AppliedIndex uint64

	Leases         int // leases held by all processes
	Waiters        int // queued requests from all processes
	Delays         int // detached locks, and ended leases whose minimum hold or lock-delay has not elapsed
	Keys           int // keys that have a lease, waiter or delay
	LongestQueue   int
	ActiveSessions int // processes that have leases or waiters
	OpenSessions   int // includes idle sessions, which remain until their slot is needed
	// ApplyDuration is how long the replica has been applying its current entries,
	// or 0 if it is idle.
	ApplyDuration time.Duration

	Traffic Traffic
}

// Traffic counts the requests of all processes in a group, since the cluster was created or
// recovered. The totals are replicated: members with the same AppliedIndex report the same ones,
// even after a restart.
//
// A request for several keys counts once in each of their groups. An acquire that reuses a lease,
// through [WithRequestID], never reaches the group and is not counted.
type Traffic struct {
	Grants      uint64 // leases granted, at once or after a wait
	Waits       uint64 // requests that joined a queue
	Expiries    uint64 // leases that the group ended at their TTL or max hold, and detached locks that elapsed
	Revocations uint64 // leases, waiters and detached locks that were revoked
}

// counters holds the totals for Status and bridge.Counters.
type counters struct {
	batches, requeues atomic.Uint64

	losses                                                     [LossClosed + 1]atomic.Uint64
	deadlocks, retries, renewFailures, expiries, leaderChanges atomic.Uint64
}

// Status returns this process's current status. It performs no I/O and may be
// called after Close.
func (c *Coordinator) Status() Status {
	health := c.health()
	v := c.view()
	cluster, _ := v.router.Cluster()
	s := Status{
		Cluster:           c.cfg.Cluster,
		ClusterID:         ClusterID(cluster.ID),
		Generation:        cluster.Generation,
		NodeID:            NodeID(c.process.Node),
		Client:            c.process.Client,
		Instance:          c.process.Instance,
		Outage:            Outage(health.Outage),
		Batches:           c.counters.batches.Load(),
		Requeues:          c.counters.requeues.Load(),
		MemberSwitches:    v.switches(),
		DroppedLogRecords: c.events.droppedLogRecords(),
	}
	c.mu.Lock()
	s.Requests = len(c.requests)
	s.Err = marshalable(c.fatalErr)
	c.mu.Unlock()
	if c.endpoint != nil {
		s.TLSExpiry = c.endpoint.Expiry()
	}
	if c.host != nil {
		s.Member = &MemberStatus{
			Incarnation:    health.Incarnation,
			StoresReplaced: health.StoresReplaced,
			Admitted:       health.Admitted,
			Spare:          health.Spare,
			Err:            marshalable(health.MemberErr),
			DiskErr:        marshalable(c.host.Accepting()),
			StorageErr:     marshalable(health.StorageErr),
			CatchUpErr:     marshalable(catchUpError(health)),
			DiskFreeBytes:  health.DiskFreeBytes,
			Slow:           health.Slow,
			Clients:        health.Clients,
		}
	}
	for _, p := range health.Peers {
		s.Peers = append(s.Peers, PeerStatus{NodeID: NodeID(p.Node), Name: p.Name, Address: p.Address, Reachable: p.Reachable, Err: marshalable(p.Err)})
	}
	for _, g := range v.knownGroups() {
		s.Groups = append(s.Groups, g.status())
	}
	return s
}

// marshalable wraps err so that encoders write its message. They would otherwise write its
// exported fields, and most errors have none. It returns nil if err is nil.
func marshalable(err error) error {
	if err == nil {
		return nil
	}
	return textError{err}
}

type textError struct{ error }

func (e textError) Unwrap() error { return e.error }

func (e textError) MarshalText() ([]byte, error) { return []byte(e.Error()), nil }

// health returns the state of the member's host or of the client's connections.
func (c *Coordinator) health() protocol.Health {
	if c.host != nil {
		return c.host.Health()
	}
	router := c.view().router
	health := protocol.Health{Peers: router.Peers(), FoundDown: router.FoundDown()}
	connected := slices.ContainsFunc(health.Peers, func(p protocol.Peer) bool { return p.Reachable })
	for i, p := range health.Peers {
		var outage protocol.OutageError
		if errors.As(p.Err, &outage) && !connected {
			health.Outage = catalog.Diagnosis(outage)
		}
		if rejected, ok := errors.AsType[*netstream.RejectedError](p.Err); ok {
			health.Peers[i].Err = c.peerRejectedError(rejected)
		}
	}
	return health
}

func (g *group) status() GroupStatus {
	route := g.route.Status()
	host := g.c.host
	r := protocol.GroupStatus{LeaderInfo: route.LeaderInfo, Meta: statemachine.Meta{Applied: route.Index}}
	var applying time.Duration
	hosted := g.hosted()
	if hosted {
		r = host.Status(g.id)
		if since, busy := host.ApplyingSince(g.id); busy {
			applying = max(0, time.Since(since))
		}
	}
	return GroupStatus{
		Group: int(g.id), Hosted: hosted, Via: NodeID(route.Via), Leader: NodeID(r.Leader), Term: r.Term,
		AppliedIndex: uint64(r.Meta.Applied),
		Leases:       r.Stats.Leases, Waiters: r.Stats.Waiters, Delays: r.Stats.Delays, Keys: r.Stats.Keys, LongestQueue: r.Stats.LongestQueue,
		ActiveSessions: r.ActiveSessions, OpenSessions: r.Stats.Sessions, ApplyDuration: applying,
		Traffic: Traffic(r.Traffic),
	}
}
