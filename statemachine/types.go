package statemachine

import (
	"encoding/hex"
	"fmt"
	"time"

	"github.com/palisade-go/palisade/token"
)

// NodeID identifies a cluster member. IDs are never reused. Zero is reserved for
// leader batches.
type NodeID uint64

// GroupID identifies a Raft group. Groups are numbered from 1.
type GroupID uint64

// Incarnation identifies one run of a node. It increases on every restart.
type Incarnation uint64

// BatchNumber numbers the batches that an incarnation sends to a group, starting
// at 1.
type BatchNumber uint64

// Seq is a request's sequence number. It is unique within an incarnation, across
// all groups.
type Seq uint64

// Index is a Raft log index.
type Index uint64

// Version is a version of the state machine's behavior. A group starts at version
// 1 and advances by [Upgrade].
type Version uint64

// CurrentVersion is the newest machine version that this package supports.
const CurrentVersion = versionTicketTokens

// versionTicketTokens is the first version that uses a request's ticket as its
// token counter. Version 1 allocates the token at grant time.
const versionTicketTokens Version = 2

// DirectoryID is the random ID assigned to a data directory when it is created.
type DirectoryID [16]byte

// String returns the ID in hexadecimal.
func (d DirectoryID) String() string { return hex.EncodeToString(d[:]) }

// LeaseID identifies a request and the lease that results from it. It is never
// reused, so a delayed release or expiry cannot affect a later lease.
type LeaseID struct {
	Node        NodeID
	Incarnation Incarnation
	Seq         Seq
}

// String formats the ID as "node.incarnation.seq".
func (id LeaseID) String() string {
	return fmt.Sprintf("%d.%d.%d", id.Node, id.Incarnation, id.Seq)
}

// Bootstrap is the initial configuration of a group. It must be identical on all
// replicas.
type Bootstrap struct {
	Group   GroupID
	Epoch   uint64 // high bits of every fencing token; see token.New
	Members []NodeID
}

// Session is a group's liveness and deduplication record for one node.
// Incarnation is 0 until the node announces itself with its first batch.
type Session struct {
	Node        NodeID
	Directory   DirectoryID
	Incarnation Incarnation
	LastBatch   BatchNumber // last batch applied
	MaxVersion  Version
	Closed      bool
	WallTime    int64 // from the last batch; for display only
}

// SessionState is a group's view of one node's session at a log index.
type SessionState struct {
	Index   Index
	Session Session
	// Leases and Waiters belong to the node's current incarnation. The leader
	// sweeps those of earlier incarnations.
	Leases  []Lease
	Waiters []Waiter
}

// Lease is a granted request.
type Lease struct {
	ID      LeaseID
	Claims  []Claim
	Token   token.Token
	TTL     time.Duration
	MaxHold time.Duration
	// LastBatch is the owner's last applied batch at the time of the grant, or zero
	// if the incarnation was already superseded.
	LastBatch BatchNumber
	Ticket    uint64 // arrival number within the group
	Since     int64  // see Holder.Since
	RequestID string
	Metadata  string
}

// Waiter is a queued request.
type Waiter struct {
	ID        LeaseID
	Claims    []Claim
	TTL       time.Duration
	MaxHold   time.Duration
	Ticket    uint64
	Since     int64 // WallTime of the request's batch; for display only
	RequestID string
	Metadata  string
}

// KeyView is a copy of one key's holder and queue.
type KeyView struct {
	Key     string
	Holder  *Lease   // nil if the key is only reserved by the first waiter
	Waiters []Waiter // in queue order
}

// Meta holds a group's version and counters.
type Meta struct {
	Applied Index
	Epoch   uint64
	Counter uint64 // last token counter issued; equals Ticket in version 2 and later
	Version Version
	Ticket  uint64 // last ticket issued
}

// Record is one key-value pair of the persisted state. A nil Value is a deletion.
type Record struct{ Key, Value []byte }
