package statemachine

import (
	"fmt"
	"time"

	"github.com/palisade-go/palisade/token"
)

// NodeID identifies a cluster member. IDs start at 1.
type NodeID uint64

// GroupID identifies a Raft group. Groups are numbered from 1.
type GroupID uint64

// SessionID identifies a session within a group. It is the index of the log entry
// that opened the session, so it is never reused.
type SessionID uint64

// Owner identifies one run of a process. It is random, and an owner has at most
// one session in each group.
type Owner [16]byte

// Process describes the process that owns a session. Exactly one of Node and
// Client is set.
type Process struct {
	Node     NodeID `cbor:"1,keyasint,omitzero"` // the member's ID
	Client   string `cbor:"2,keyasint,omitzero"` // the name in the client's certificate
	Instance string `cbor:"3,keyasint,omitzero"` // names a member, or distinguishes clients that share a name; not authenticated
	// Admin is set for a client with an admin certificate. It shares nothing with an ordinary
	// client of the same name.
	Admin bool `cbor:"4,keyasint,omitzero"`
}

// IsClient reports whether the process is a client rather than a member.
func (p Process) IsClient() bool { return p.Node == 0 }

// String returns a description such as "client billing/pod-7", the name of a member, or "node 2"
// without one.
func (p Process) String() string {
	switch {
	case p.Client == "" && p.Instance == "":
		return fmt.Sprintf("node %d", p.Node)
	case p.Client == "":
		return p.Instance
	case p.Instance == "":
		return "client " + p.Client
	}
	return "client " + p.Client + "/" + p.Instance
}

// BatchNumber numbers the batches of a session, starting at 1.
type BatchNumber uint64

// Nonce is a random number that tells a batch from others with the same session and number. Those
// exist if a process was cloned, as from the snapshot of a virtual machine. See Batch.Nonces.
type Nonce uint32

// Seq is a request's sequence number. It is unique within a session.
type Seq uint64

// Index is a Raft log index.
type Index uint64

// Version is a version of the state machine's behavior, starting at 1. A group starts at
// Bootstrap.Version and advances by [Upgrade].
//
// During a rolling upgrade, old and new binaries apply the same log and must reach the same
// state. A new binary must therefore behave like the old one until the group's version has
// been raised. In particular, the old binary skips the fields of a command that it does not
// know and rejects it with [RejectedVersion]. The new binary must reject that command in
// the same way, even if the fields have the wrong types.
type Version uint64

// CurrentVersion is the newest version that this package implements.
const CurrentVersion Version = 1

// LeaseID identifies a request and the lease that results from it. It is never
// reused within a group, so a delayed release or expiry cannot affect a later
// lease.
type LeaseID struct {
	Session SessionID `cbor:"1,keyasint,omitzero"`
	Seq     Seq       `cbor:"2,keyasint,omitzero"`
}

// String formats the ID as "session.seq".
func (id LeaseID) String() string { return fmt.Sprintf("%d.%d", id.Session, id.Seq) }

// LeaseRef identifies a request in any group.
type LeaseRef struct {
	Group GroupID `cbor:"1,keyasint,omitzero"`
	Lease LeaseID `cbor:"2,keyasint,omitzero"`
}

// Bootstrap is the initial configuration of a group. Except for MaxVersion, it must
// be identical on all replicas.
type Bootstrap struct {
	Group   GroupID
	Counter uint64  // the first token exceeds it
	Version Version // 0 means CurrentVersion
	// MaxVersion is the newest version that this replica accepts. Zero means CurrentVersion.
	// Tests set a higher one to exercise upgrades. Such a version behaves like CurrentVersion.
	MaxVersion Version
	// MaxEntryKeys replaces the constant of that name if it is not zero. Tests set a small value to
	// reach the limit with few requests.
	MaxEntryKeys int
}

// Session is a group's liveness and deduplication record for one process.
type Session struct {
	ID          SessionID
	Owner       Owner
	Process     Process
	MaxSessions uint64      // see OpenSession
	MaxBytes    uint64      // see OpenSession
	LastBatch   BatchNumber // last batch applied
	LastNonce   Nonce       // of that batch
	LastUsed    Index       // index of that batch, or of the OpenSession
	Closed      bool
	WallTime    int64 // from the last batch; for display only
	// Revoked lists the last MaxRevoked requests that ended after a Revoke, oldest first.
	// It is shared with the machine and must not be modified.
	//
	// Suppose a waiter is revoked while its process is isolated, and then expires. The
	// process reconnects and receives a SessionState without the waiter. Without this list
	// it could not tell the revocation from a plain expiry, and would queue the request again.
	Revoked []RevokedRequest
}

// RevokedRequest identifies a request that was revoked and has ended.
type RevokedRequest struct {
	Seq        Seq `cbor:"1,keyasint,omitzero"`
	Revocation `cbor:"2,keyasint,omitzero"`
}

// SessionState is a state copy: the state of one owner's session at a log index.
type SessionState struct {
	Index     Index            `cbor:"1,keyasint,omitzero"`
	Session   SessionID        `cbor:"2,keyasint,omitzero"` // 0 if the owner has no session
	LastBatch BatchNumber      `cbor:"3,keyasint,omitzero"`
	Closed    bool             `cbor:"4,keyasint,omitzero"`
	Requests  []RequestState   `cbor:"5,keyasint,omitzero"`
	Revoked   []RevokedRequest `cbor:"6,keyasint,omitzero"` // see Session.Revoked
	LastNonce Nonce            `cbor:"8,keyasint,omitzero"` // of LastBatch
}

// RequestState is the state of a lease or waiter. Token and LastBatch are as in
// [Granted], and zero for a waiter.
type RequestState struct {
	Seq       Seq         `cbor:"1,keyasint,omitzero"`
	Token     token.Token `cbor:"2,keyasint,omitzero"`
	LastBatch BatchNumber `cbor:"3,keyasint,omitzero"`
	Contended bool        `cbor:"4,keyasint,omitzero"`
	Revoked   *Revocation `cbor:"5,keyasint,omitzero"` // nil unless the request was revoked
}

// Lease is a granted request. Holding and Revoked are shared with the machine and must
// not be modified.
type Lease struct {
	ID      LeaseID
	Claims  []Claim
	Token   token.Token
	TTL     time.Duration
	MaxHold time.Duration
	// LastBatch is the session's last applied batch at the time of the grant.
	LastBatch  BatchNumber
	Ticket     uint64 // arrival number within the group
	Since      int64  // see Holder.Since
	RequestID  string
	Metadata   string
	Trace      string
	Options    // MinHold is the part that has not elapsed; see AdvanceTimer
	Contended  bool
	Revoked    *Revocation
	Detachment Detachment
}

// Waiter is a queued request.
type Waiter struct {
	ID        LeaseID       `cbor:"1,keyasint,omitzero"`
	Process   Process       `cbor:"2,keyasint,omitzero"`
	Claims    []Claim       `cbor:"3,keyasint,omitzero"` // nil in a KeySummary
	TTL       time.Duration `cbor:"4,keyasint,omitzero"`
	MaxHold   time.Duration `cbor:"5,keyasint,omitzero"`
	Ticket    uint64        `cbor:"6,keyasint,omitzero"`
	Since     int64         `cbor:"7,keyasint,omitzero"` // WallTime of the request's batch; for display only
	RequestID string        `cbor:"8,keyasint,omitzero"`
	Metadata  string        `cbor:"9,keyasint,omitzero"`
	Token     token.Token   `cbor:"10,keyasint,omitzero"` // the token that the request will have when granted
	Access    Access        `cbor:"11,keyasint,omitzero"` // to the key of a KeySummary; otherwise zero
}

// Traffic counts what has happened to a group's requests since its bootstrap.
//
// It is part of the replicated state. If each replica counted for itself, one that restarts would
// count its log again, and one that installs a snapshot would miss the entries before it.
type Traffic struct {
	Grants      uint64 // Granted events
	Waits       uint64 // Queued events
	Expiries    uint64 // leases that ended with EndExpired or EndMaxHold, and detached locks that elapsed
	Revocations uint64 // Revoked events, and detached locks that Revoke ended
}

// Meta holds a group's version and counters.
type Meta struct {
	Applied Index
	Counter uint64 // last ticket issued
	Version Version
}
