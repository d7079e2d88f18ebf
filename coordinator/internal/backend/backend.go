// Package backend defines the boundary between the lease-holding side of a
// coordinator and the Raft groups that serve it.
//
// Requests and results are plain data, so a Backend can be implemented over a
// network. Package host implements it with local replicas.
package backend

import (
	"context"
	"time"

	"github.com/palisade-go/palisade/statemachine"
)

// Backend gives a coordinator access to the Raft groups. Its methods are safe
// for concurrent use once Start has returned.
type Backend interface {
	// Identity identifies this process. It may be called before Start.
	Identity() Identity

	// Start begins delivering each group's changes to its Sink, possibly before
	// Start returns. It arranges for onFatal to be called if the cluster rejects
	// this node permanently. Close must be called even if Start fails.
	Start(sink func(statemachine.GroupID) Sink, onFatal func(error)) error

	// Propose submits an encoded batch without blocking, and calls done once. An
	// error passed to done is only a hint to retry; the Sink reports whether the
	// batch took effect.
	Propose(group statemachine.GroupID, batch []byte, timeout time.Duration, done func(error))

	// Query reads a group's state. It retries transient failures until ctx is
	// done, so any earlier error is permanent.
	Query(ctx context.Context, group statemachine.GroupID, q Query) (Result, error)

	// Scan calls fn for each key that has a holder or waiters, in no particular
	// order, until fn returns false. It may read stale state. It holds no lock
	// while fn runs.
	Scan(ctx context.Context, group statemachine.GroupID, maxWaiters int, fn func(Key) bool) error

	// Accepting returns nil if new requests may be made, and the reason otherwise.
	// It is cheap enough to call for every request.
	Accepting() error

	// Health returns the last known state of the node without blocking.
	Health() Health

	// Disconnect permanently stops all traffic with the cluster without blocking.
	Disconnect()

	// Close releases all resources. No Sink is called after it returns.
	Close() error
}

// Replica provides the operations that need a local replica of each group.
type Replica interface {
	// Status returns the state of the group's replica.
	Status(statemachine.GroupID) GroupStatus

	// ApplyingSince reports whether the replica is applying entries, and when it
	// began. Unlike Status, it does not wait for the apply loop.
	ApplyingSince(statemachine.GroupID) (time.Time, bool)

	// Holders returns the holders of the claimed keys. The result may be stale.
	Holders(statemachine.GroupID, []statemachine.Claim) []statemachine.Holder

	// RequestLeadership asks the leader to transfer leadership to this node. It
	// does not block; Sink.Leader reports a successful transfer.
	RequestLeadership(statemachine.GroupID)

	// Resign transfers this node's leaderships to other members. It returns when
	// they are transferred, no transfer can succeed, or ctx is done.
	Resign(ctx context.Context)
}

// Sink receives one group's changes. Its methods are called one at a time and
// must not block, because they run on workers that all groups share.
type Sink interface {
	// Applied delivers the events of one log entry, in log order, with the time at
	// which applying began. The Sink may retain events, which is never empty.
	Applied(index statemachine.Index, events []statemachine.Event, began time.Time)

	// Installed delivers this node's session state at startup and after each
	// snapshot install. It replaces any undelivered events up to the state's index.
	Installed(statemachine.SessionState)

	// Leader reports a change of leader or term. It is not ordered with respect to
	// Applied and Installed.
	Leader(LeaderInfo)
}

// Identity identifies one run of a node.
type Identity struct {
	Node        statemachine.NodeID
	Directory   statemachine.DirectoryID
	Incarnation statemachine.Incarnation
}

// Owns reports whether this run of the node made the request.
func (id Identity) Owns(request statemachine.LeaseID) bool {
	return request.Node == id.Node && request.Incarnation == id.Incarnation
}

// LeaderInfo is the last known leader of a group. It may be stale.
type LeaderInfo struct {
	Leader statemachine.NodeID // 0 if unknown
	Term   uint64
}

// Query describes a read. Every read reflects at least the entries already
// delivered to the group's Sink.
type Query struct {
	// Linearizable makes the read also reflect every entry committed before it
	// began. It requires a quorum.
	Linearizable bool
	// Key is the key to read. If empty, the query is only a read barrier.
	Key string
	// MaxWaiters limits the length of Result.Key.Queue.
	MaxWaiters int
	// RequestID, if set, selects this process's request for Key instead of the key
	// itself.
	RequestID string
}

// Result is the result of a Query.
type Result struct {
	// Found reports whether the key is in use, or whether the request exists.
	Found bool
	// Key is set by a key query.
	Key Key
	// Position is the request's queue position, starting at 1, or 0 if the request
	// is not queued.
	Position int
}

// Key is the state of a key that has a holder or waiters.
type Key struct {
	statemachine.KeySummary
	// Remaining estimates the time until the holder's lease expires if it is not
	// renewed. It may be negative.
	Remaining time.Duration
}

// Eval runs q against m on behalf of caller. It leaves Key.Remaining unset,
// because the state machine has no clock.
func (q Query) Eval(m *statemachine.Machine, caller Identity) Result {
	if q.RequestID == "" {
		summary, found := m.KeySummary(q.Key, q.MaxWaiters)
		return Result{Found: found, Key: Key{KeySummary: summary}}
	}
	view, _ := m.Key(q.Key)
	if h := view.Holder; h != nil && caller.Owns(h.ID) && h.RequestID == q.RequestID {
		return Result{Found: true}
	}
	for _, w := range view.Waiters {
		if caller.Owns(w.ID) && w.RequestID == q.RequestID {
			position, _ := m.Position(w.ID)
			return Result{Found: true, Position: position}
		}
	}
	return Result{}
}

// Health describes the node's disk and its connections to other members.
type Health struct {
	DiskFreeBytes uint64 // 0 if unknown
	Admitted      bool   // the node may exchange Raft messages
	Peers         []Peer // sorted by ID
}

// Peer is the result of the last attempt to connect to a member.
type Peer struct {
	Node      statemachine.NodeID
	Reachable bool
	Err       error
}

// GroupStatus is the state of a local replica.
type GroupStatus struct {
	LeaderInfo
	Meta     statemachine.Meta
	Stats    statemachine.Stats
	Orphans  int
	Sessions []SessionStatus
}

// SessionStatus describes a session as seen by a local replica.
type SessionStatus struct {
	Session      statemachine.Session
	SinceRenewal time.Duration
}
