package coordinator

import (
	"encoding/json"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/topology"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// Status is a process's local view of itself, the members and the groups. In JSON, each error
// is encoded as its message. To count acquires and losses, use an [Observer].
type Status struct {
	Cluster   string
	ClusterID topology.ClusterID // 0 until this process has reached the cluster
	Epoch     uint64             // of the cluster's fencing tokens

	NodeID NodeID // 0 on a client

	// Client and Instance are the Name and Instance of a client.
	Client, Instance string

	// Err is the fatal error that stopped the Coordinator, or nil.
	Err error

	// TLSExpiry says when this process's certificate and trusted CAs expire. It reflects a
	// renewal within a minute, and is zero without TLS.
	TLSExpiry transport.Expiry

	Member *topology.MemberStatus // nil on a client
	Peers  []topology.PeerStatus  // the other members, sorted by ID
	Groups []GroupStatus          // sorted by group; empty until this process has reached the cluster

	// Requests is the number of this process's requests that are waiting, held or
	// being released.
	Requests int

	// Totals since Open or Connect.
	Batches           uint64 // log entries proposed, including renewals
	Requeues          uint64 // waiters that lost their position because renewal failed
	MemberSwitches    uint64 // times that a group switched to another member or connection
	DroppedLogRecords uint64 // records of any level dropped because Logger was slow
}

// UnmarshalJSON implements [json.Unmarshaler]. A decoded error has only its message, so it matches
// no other error.
func (s *Status) UnmarshalJSON(data []byte) error {
	// In each of these types, the strings hide the errors of the same name in the embedded struct.
	type withoutMethods Status
	var decoded struct {
		withoutMethods
		Err    string
		Member *struct {
			topology.MemberStatus
			Err, DiskErr, StorageErr string
		}
		Peers []struct {
			topology.PeerStatus
			Err string
		}
	}
	if err := json.Unmarshal(data, &decoded); err != nil {
		return err
	}
	*s = Status(decoded.withoutMethods)
	s.Err = errorWithMessage(decoded.Err)
	if m := decoded.Member; m != nil {
		s.Member = &m.MemberStatus
		s.Member.Err = errorWithMessage(m.Err)
		s.Member.DiskErr = errorWithMessage(m.DiskErr)
		s.Member.StorageErr = errorWithMessage(m.StorageErr)
	}
	for _, p := range decoded.Peers {
		p.PeerStatus.Err = errorWithMessage(p.Err)
		s.Peers = append(s.Peers, p.PeerStatus)
	}
	return nil
}

// errorWithMessage returns nil if message is empty.
func errorWithMessage(message string) error {
	if message == "" {
		return nil
	}
	return marshalable(errors.New(message))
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

// counters holds the totals for Status and bridge.Counters.
type counters struct {
	batches, requeues atomic.Uint64

	losses                                                     [LossClosed + 1]atomic.Uint64
	deadlocks, retries, renewFailures, expiries, leaderChanges atomic.Uint64
}

func init() {
	bridge.StatusOf = (*Coordinator).status
	bridge.UnavailableGroups = func(coordinator any) (groups []int) {
		for _, g := range coordinator.(*Coordinator).view().knownGroups() {
			if g.route.Active() && !g.route.Status().Ready {
				groups = append(groups, int(g.id))
			}
		}
		return groups
	}
	bridge.CountersOf = func(coordinator any) bridge.Counters {
		n := &coordinator.(*Coordinator).counters
		return bridge.Counters{
			LostRenewalTimeout: n.losses[LossRenewalTimeout].Load(),
			LostMaxHold:        n.losses[LossMaxHold].Load(),
			LostExpired:        n.losses[LossExpired].Load() + n.losses[LossUnknown].Load(),
			Deadlocks:          n.deadlocks.Load(),
			Retries:            n.retries.Load(),
			RenewFailures:      n.renewFailures.Load(),
			Expiries:           n.expiries.Load(),
			LeaderChanges:      n.leaderChanges.Load(),
		}
	}
}

// Status returns this process's current status. It performs no I/O and may be
// called after Close.
func (c *Coordinator) Status() Status { return c.status(func(*GroupStatus) {}) }

// status implements bridge.StatusOf.
func (c *Coordinator) status(edit func(*GroupStatus)) Status {
	health := c.health()
	v := c.view()
	cluster, _ := v.router.Cluster()
	s := Status{
		Cluster:           c.cfg.Cluster,
		ClusterID:         topology.ClusterID(cluster.ID),
		Epoch:             cluster.Epoch,
		NodeID:            NodeID(c.process.Node),
		Client:            c.process.Client,
		Instance:          c.process.Instance,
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
		s.Member = &topology.MemberStatus{
			Incarnation:   health.Incarnation,
			Archives:      health.Archives,
			Admitted:      health.Admitted,
			Err:           marshalable(health.MemberErr),
			DiskErr:       marshalable(c.host.Accepting()),
			StorageErr:    marshalable(health.StorageErr),
			DiskFreeBytes: health.DiskFreeBytes,
			Slow:          health.Slow,
			Clients:       health.Clients,
			Cluster:       clusterInfo(c.cfg.Cluster, c.host.Membership(), true),
		}
	}
	for _, p := range health.Peers {
		s.Peers = append(s.Peers, topology.PeerStatus{NodeID: NodeID(p.Node), Address: p.Address, Reachable: p.Reachable, Err: marshalable(p.Err)})
	}
	for _, g := range v.knownGroups() {
		s.Groups = append(s.Groups, g.status())
		edit(&s.Groups[len(s.Groups)-1])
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
	health := protocol.Health{Peers: c.view().router.Peers()}
	for i, p := range health.Peers {
		var rejected *transport.RejectedError
		if errors.As(p.Err, &rejected) {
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
	status := GroupStatus{
		Group: int(g.id), Hosted: hosted, Via: NodeID(route.Via), Leader: NodeID(r.Leader), Term: r.Term,
		AppliedIndex: uint64(r.Meta.Applied),
		Leases:       r.Stats.Leases, Waiters: r.Stats.Waiters, Delays: r.Stats.Delays, Keys: r.Stats.Keys, LongestQueue: r.Stats.LongestQueue,
		OpenSessions: r.Stats.Sessions, ApplyDuration: applying,
	}
	status.Sessions = slices.Grow(status.Sessions, len(r.Sessions))
	for _, s := range r.Sessions {
		status.Sessions = append(status.Sessions, SessionStatus{uint64(s.Session.ID), processOf(s.Session.Process), s.SinceRenewal})
	}
	return status
}
