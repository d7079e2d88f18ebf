package statemachine

import (
	"fmt"
	"time"

	"github.com/palisade-go/palisade/token"
)

// Event is a result of applying a batch: [Applied], [BatchRejected], [Granted],
// [Queued], [CommandRejected] or [Ended]. Every replica computes the same events,
// so a node learns the outcome of its requests from its local replica.
type Event interface{ event() }

// Applied reports that a node's batch took effect. It precedes the events of the
// batch's commands.
type Applied struct {
	Node        NodeID
	Incarnation Incarnation
	Number      BatchNumber
}

// BatchRejected reports that a batch was ignored because its sender has no valid
// session. Duplicate batches are ignored without an event.
type BatchRejected struct {
	Node        NodeID
	Directory   DirectoryID
	Incarnation Incarnation
	Number      BatchNumber
	Reason      BatchRejectReason
	// Known is the node's session at the time of the rejection.
	Known Session
}

// BatchRejectReason is the reason for a BatchRejected event.
type BatchRejectReason uint8

// Reasons for rejecting a batch. The values are not persisted.
const (
	// RejectedSuperseded means that the node has a newer incarnation.
	RejectedSuperseded BatchRejectReason = iota + 1
	// RejectedClosed means that the incarnation has closed its session.
	RejectedClosed
	// RejectedDirectory means that the session has a different directory ID.
	RejectedDirectory
)

// Granted reports that a request became a lease.
type Granted struct {
	Lease LeaseID
	Token token.Token
	// LastBatch is the owner's last applied batch at the time of the grant, or zero
	// for a superseded incarnation. The owner measures max hold from the time it
	// first sent that batch.
	LastBatch BatchNumber
}

// Queued reports that a request joined the queues of its keys.
type Queued struct {
	Lease LeaseID
	// Token is the fencing token that the request will have when granted. It is zero
	// in machine version 1.
	Token token.Token
	// Predecessor is the request directly ahead in the queue, if both are single-key
	// requests of the same incarnation, and zero otherwise. No request can come
	// between the two, which makes local handoff safe.
	Predecessor Seq
}

// CommandRejected reports that one command in an applied batch had no effect.
type CommandRejected struct {
	Node        NodeID
	Incarnation Incarnation
	Number      BatchNumber
	Ordinal     int // index in Batch.Commands
	// Seq identifies a rejected Acquire. It is zero for other commands, and for
	// RejectedVersion because some replicas may be unable to decode the command.
	Seq    Seq
	Reason CommandRejectReason
	// Holders lists the conflicting leases for RejectedLocked and RejectedQueueFull,
	// at most one per claim. A key that is only reserved by a waiter has no entry.
	Holders []Holder
}

// CommandRejectReason is the reason for a CommandRejected event.
type CommandRejectReason uint8

// Reasons for rejecting a command. The values are not persisted.
const (
	// RejectedLocked means that Acquire.Wait was false and a key was held or
	// reserved by a waiter.
	RejectedLocked CommandRejectReason = iota + 1
	// RejectedQueueFull means that a key's queue had reached Acquire.MaxWaiters.
	RejectedQueueFull
	// RejectedInvalid means that the command was invalid, for example because of
	// unsorted claims, a seq in use, or a leader command in a node's batch.
	RejectedInvalid
	// RejectedVersion means that the command is newer than the group's machine
	// version.
	RejectedVersion
	// RejectedExhausted means that the group has run out of fencing tokens and
	// accepts no new requests.
	RejectedExhausted
)

// Ended reports that a lease or waiter was removed.
type Ended struct {
	Lease   LeaseID
	Reason  EndReason
	Waiting bool // the request was still queued
}

// EndReason is the reason for an Ended event.
type EndReason uint8

// Reasons for ending a request. The values are not persisted.
const (
	EndReleased EndReason = iota + 1 // Release, or Cancel after the grant
	EndCanceled                      // Cancel while queued
	EndExpired                       // the session was not renewed within the TTL
	EndMaxHold                       // the lease reached its max hold
	EndSwept                         // the session was closed or superseded
)

// Holder describes the lease on one key.
type Holder struct {
	Lease LeaseID
	Key   string
	Token token.Token
	// Since approximates the grant time in Unix nanoseconds, for display only. It is
	// the WallTime of the owner's last batch before the grant.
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

// String returns a short description of the reason.
func (r BatchRejectReason) String() string {
	switch r {
	case RejectedSuperseded:
		return "superseded"
	case RejectedClosed:
		return "session closed"
	case RejectedDirectory:
		return "directory mismatch"
	}
	return fmt.Sprintf("BatchRejectReason(%d)", uint8(r))
}

// String returns a short description of the reason.
func (r CommandRejectReason) String() string {
	switch r {
	case RejectedLocked:
		return "locked"
	case RejectedQueueFull:
		return "queue full"
	case RejectedInvalid:
		return "invalid"
	case RejectedVersion:
		return "version"
	case RejectedExhausted:
		return "exhausted"
	}
	return fmt.Sprintf("CommandRejectReason(%d)", uint8(r))
}

// String returns a short description of the reason.
func (r EndReason) String() string {
	switch r {
	case EndReleased:
		return "released"
	case EndCanceled:
		return "canceled"
	case EndExpired:
		return "expired"
	case EndMaxHold:
		return "max hold"
	case EndSwept:
		return "swept"
	}
	return fmt.Sprintf("EndReason(%d)", uint8(r))
}
