package statemachine

import (
	"errors"
	"time"
)

// Batch is the payload of one Raft log entry: commands from one node or from the
// leader, applied in order.
type Batch struct {
	// Node is the sender. Zero marks a leader batch, which is unnumbered and renews
	// no session.
	Node NodeID
	// Directory, Incarnation and Number identify a node's batch for deduplication.
	// They are zero in a leader batch.
	Directory   DirectoryID
	Incarnation Incarnation
	Number      BatchNumber
	// MaxVersion is the newest machine version that the sender supports.
	MaxVersion Version
	// WallTime is the sender's clock in Unix nanoseconds, for display only.
	WallTime int64
	// Commands may be empty. Every node batch renews the sender's session.
	Commands []Command
}

// Command is an operation in a [Batch]. Nodes send [Acquire], [Cancel], [Release]
// and [CloseSession]. The leader sends [Expire], [ExpireMaxHold], [Sweep] and
// [Upgrade]. Any other command decodes as [Unknown].
type Command interface{ command() }

// Mode is the lock mode of a claim.
type Mode uint8

// Exclusive allows one holder per key. It is the only mode.
const Exclusive Mode = 1

// Claim is one key of a request.
type Claim struct {
	Key  string
	Mode Mode
}

// Acquire requests a lease on all of its keys atomically. It results in a
// [Granted], [Queued] or [CommandRejected] event.
type Acquire struct {
	Seq    Seq           // nonzero and unique within the sender's incarnation
	Claims []Claim       // at least one; sorted by key, without duplicates
	Wait   bool          // queue the request if a key is unavailable
	TTL    time.Duration // must be positive
	// MaxHold limits the lifetime of the lease, measured from the grant. Zero means
	// no limit.
	MaxHold   time.Duration
	RequestID string // optional, chosen by the caller
	Metadata  string
	// MaxWaiters rejects the request with RejectedQueueFull if any of its keys
	// already has that many waiters. Zero means no limit. It is part of the command
	// because every input to an outcome must be in the log.
	MaxWaiters uint64
}

// Cancel dequeues the sender's request, or releases it if it has been granted. It
// is a no-op if the request does not exist.
type Cancel struct{ Seq Seq }

// Release ends the sender's lease. It is a no-op if the request is still queued
// or does not exist.
type Release struct{ Seq Seq }

// CloseSession closes the sender's session and leaves its requests for a [Sweep].
// Later commands and batches from the same incarnation are rejected.
type CloseSession struct{}

// Expire ends a session's leases and waiters whose TTL is at most TTL. It is a
// no-op if the session has been renewed since LastBatch, closed or superseded.
//
// It ends at most [MaxExpiriesPerEntry] requests, oldest first, and only then
// grants the freed keys.
type Expire struct {
	Node        NodeID
	Incarnation Incarnation
	LastBatch   BatchNumber
	TTL         time.Duration
}

// ExpireMaxHold ends a lease that has reached its max hold. It is a no-op for a
// lease without one.
type ExpireMaxHold struct{ Lease LeaseID }

// Sweep ends the requests of a node's superseded incarnations, and of its current
// incarnation if the session is closed.
//
// It ends at most [MaxExpiriesPerEntry] requests, oldest first, and only then
// grants the freed keys.
type Sweep struct{ Node NodeID }

// Upgrade raises the group's machine version. It is a no-op unless
// [Machine.UpgradeTo] reports true. If it takes effect, the remaining commands in
// its batch are rejected.
type Upgrade struct{ Version Version }

// Unknown is a command that this binary cannot decode. Applying it yields
// RejectedVersion.
type Unknown struct {
	Code    uint64
	Version Version
}

// MaxExpiriesPerEntry is the most requests that one Expire or Sweep ends. It
// bounds the time needed to apply an entry.
const MaxExpiriesPerEntry = 1000

func (Acquire) command()       {}
func (Cancel) command()        {}
func (Release) command()       {}
func (CloseSession) command()  {}
func (Expire) command()        {}
func (ExpireMaxHold) command() {}
func (Sweep) command()         {}
func (Upgrade) command()       {}
func (Unknown) command()       {}

// Limits on a batch. They affect outcomes, so changing one requires a new machine
// version.
const (
	// MaxKeyBytes is the maximum length of a key.
	MaxKeyBytes = 512
	// MaxMetadataBytes is the maximum length of a request's metadata.
	MaxMetadataBytes = 1024
	// MaxRequestIDBytes is the maximum length of a request ID.
	MaxRequestIDBytes = 128
	// MaxClaims is the maximum number of keys in a request.
	MaxClaims = 128
	// MaxCommands is the maximum number of commands in a batch.
	MaxCommands = 4096
	// MaxBatchBytes is the maximum size of an encoded batch.
	MaxBatchBytes = 4 << 20
)

var (
	// ErrMalformed indicates an invalid batch or record.
	ErrMalformed = errors.New("statemachine: malformed")
	// ErrUnsupportedVersion indicates data or a group that requires a newer binary.
	ErrUnsupportedVersion = errors.New("statemachine: unsupported version")
)

// wellFormed reports whether c passes the checks that do not depend on state.
func (c Acquire) wellFormed() bool {
	return c.Seq != 0 &&
		c.TTL > 0 && c.MaxHold >= 0 &&
		len(c.RequestID) <= MaxRequestIDBytes &&
		len(c.Metadata) <= MaxMetadataBytes &&
		wellFormedClaims(c.Claims)
}

func wellFormedClaims(claims []Claim) bool {
	if len(claims) == 0 || len(claims) > MaxClaims {
		return false
	}
	for i, c := range claims {
		if len(c.Key) == 0 || len(c.Key) > MaxKeyBytes || c.Mode != Exclusive {
			return false
		}
		if i > 0 && claims[i-1].Key >= c.Key {
			return false
		}
	}
	return true
}
