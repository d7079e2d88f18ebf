package statemachine

import (
	"fmt"
	"time"

	"github.com/palisade-go/palisade/token"
)

// Event is one of Applied, Rejected, Granted, Queued, Refused and Ended. All
// replicas compute the same events; the node they belong to listens.
type Event interface{ event() }

// Applied says that a batch took effect. It comes before the events of the
// batch's commands.
type Applied struct {
	Node        NodeID
	Incarnation Incarnation
	Number      BatchNumber
}

// BatchRejected says that a whole batch was ignored for what its sender is. A
// batch that is merely a repetition is ignored without an event.
type BatchRejected struct {
	Node        NodeID
	Directory   DirectoryID
	Incarnation Incarnation
	Number      BatchNumber
	Reason      BatchRejectReason
	// Known is the presence that the batch met.
	Known Session
}

// BatchRejectReason says why a batch was rejected.
type BatchRejectReason uint8

// The reasons for rejecting a batch. The numbers are part of no format.
const (
	// RejectedSuperseded: a higher incarnation of the node was seen.
	RejectedSuperseded BatchRejectReason = iota + 1
	// RejectedLeft: this incarnation has left.
	RejectedClosed
	// RejectedDirectory: the node is known under another directory id.
	RejectedDirectory
)

// Granted says that a request became a lease.
type Granted struct {
	Lease LeaseID
	Token token.Token
	// LastBatch is the last batch of the owner's presence at the grant. The
	// owner counts its limit from the first sending of that batch. It is
	// zero when the owner is an incarnation that is gone.
	LastBatch BatchNumber
}

// Queued says that a request took its place in the queues of its keys.
type Queued struct {
	Lease LeaseID
	// Token is the one that the request will have when it is granted; zero in a
	// group of machine version 1, where nobody knows it yet.
	Token token.Token
	// Predecessor is the request directly ahead, if both are of one incarnation and want
	// one key. When that ends as a lease, this one is next: nobody ever comes
	// between them. Zero if there is none.
	Predecessor Seq
}

// CommandRejected says that one command of an applied batch was not carried out.
type CommandRejected struct {
	Node        NodeID
	Incarnation Incarnation
	Number      BatchNumber
	Ordinal     int // position of the command in the batch, from 0
	// Seq is that of an Acquire; 0 of another command, and of any command
	// that is refused for its version, whose body not every binary can read.
	Seq    Seq
	Reason CommandRejectReason
	// Holders are the leases in the way of an Acquire that is refused as
	// busy or for a full queue, at most one a claim; a claim that only a
	// waiter reserves names none.
	Holders []Holder
}

// CommandRejectReason says why a command was refused.
type CommandRejectReason uint8

// The reasons for refusing a command. The numbers are part of no format.
const (
	// RefusedBusy: a try found a key held, or reserved by a waiter.
	RejectedLocked CommandRejectReason = iota + 1
	// RefusedQueueFull: a key's queue is as long as the request allows.
	RejectedQueueFull
	// RefusedInvalid: the command contradicts the rules (claims unsorted or
	// repeated, a seq in use, a leader's command in a node's batch, …).
	RejectedInvalid
	// RefusedVersion: the command is newer than the group's machine version.
	RejectedVersion
	// RefusedExhausted: the group's token counter has come to its end, so
	// nobody is granted anything any more or let in line who is not there yet.
	RejectedExhausted
)

// Ended says that a lease, or a request that was waiting, is over.
type Ended struct {
	Lease   LeaseID
	Reason  EndReason
	Waiting bool // it was a request in line, not a lease
}

// EndReason says why a lease or a wait ended.
type EndReason uint8

// The reasons for an end. The numbers are part of no format.
const (
	EndReleased EndReason = iota + 1 // by a Release, or by a Cancel that came after the grant
	EndCanceled                      // by a Cancel, in line
	EndExpired
	EndMaxHold
	EndSwept // its incarnation is gone or has left
)

// Holder is what is shown of a lease to others.
type Holder struct {
	Lease LeaseID
	Key   string
	Token token.Token
	// Since is the wall clock, in nanoseconds since 1970, that the owner's
	// batch carried last before the grant. For display only.
	Since     int64
	RequestID string
	Metadata  string
	TTL       time.Duration
}

func (Applied) event()         {}
func (BatchRejected) event()   {}
func (Granted) event()         {}
func (Queued) event()          {}
func (CommandRejected) event() {}
func (Ended) event()           {}

// String returns the reason in words.
func (r BatchRejectReason) String() string {
	switch r {
	case RejectedSuperseded:
		return "superseded"
	case RejectedClosed:
		return "left"
	case RejectedDirectory:
		return "other directory"
	}
	return fmt.Sprintf("reject reason %d", uint8(r))
}

// String returns the reason in words.
func (r CommandRejectReason) String() string {
	switch r {
	case RejectedLocked:
		return "busy"
	case RejectedQueueFull:
		return "queue full"
	case RejectedInvalid:
		return "invalid"
	case RejectedVersion:
		return "version"
	case RejectedExhausted:
		return "exhausted"
	}
	return fmt.Sprintf("refuse reason %d", uint8(r))
}

// String returns the reason in words.
func (r EndReason) String() string {
	switch r {
	case EndReleased:
		return "released"
	case EndCanceled:
		return "cancelled"
	case EndExpired:
		return "expired"
	case EndMaxHold:
		return "limit"
	case EndSwept:
		return "swept"
	}
	return fmt.Sprintf("end reason %d", uint8(r))
}
