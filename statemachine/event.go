package statemachine

import (
	"fmt"
	"time"

	"github.com/palisade-go/palisade/token"
)

// Event is a result of applying a batch: [SessionOpened], [SessionRejected],
// [SessionDeleted], [Applied], [Granted], [Queued], [CommandRejected], [Contended],
// [Revoked], [Ended], [TimerStarted], [TimerStopped] or [Resumed].
//
// Every replica computes the same events, so a process can learn the outcome of
// its requests from any of them.
type Event interface{ session() SessionID }

// SessionOf returns the session that e concerns, or 0 if there is none.
func SessionOf(e Event) SessionID { return e.session() }

// SessionOpened reports that Owner has a new session.
type SessionOpened struct {
	Session SessionID `cbor:"1,keyasint,omitzero"`
	Owner   Owner     `cbor:"2,keyasint,omitzero"`
}

// SessionRejected reports that OpenSession failed because the group has
// OpenSession.MaxSessions sessions, and the tenant has reached its quota of them.
type SessionRejected struct {
	Owner Owner          `cbor:"1,keyasint,omitzero"`
	Quota *QuotaExceeded `cbor:"2,keyasint,omitzero"`
}

// SessionDeleted reports that a session without requests was closed, replaced or reclaimed.
type SessionDeleted struct {
	Session SessionID `cbor:"1,keyasint,omitzero"`
}

// Applied reports that a session's batch took effect. It precedes the events of
// the batch's commands.
type Applied struct {
	Session SessionID   `cbor:"1,keyasint,omitzero"`
	Number  BatchNumber `cbor:"2,keyasint,omitzero"`
	// Dropped is the number of commands at the end of the batch that had no effect, because those
	// before them reached MaxEntryKeys, or because of a [Drop]. The session may send them again in
	// a new batch.
	Dropped int `cbor:"3,keyasint,omitzero"`
	// Nonce is that of the batch. If the session sent another under this number, it has a clone.
	Nonce Nonce `cbor:"4,keyasint,omitzero"`
}

// Granted reports that a request became a lease.
type Granted struct {
	Lease LeaseID     `cbor:"1,keyasint,omitzero"`
	Token token.Token `cbor:"2,keyasint,omitzero"`
	// LastBatch is the session's last applied batch at the time of the grant. The holder
	// does not know when the grant happened, but it first sent that batch earlier. It
	// measures max hold from then, and so stops before the leader ends the lease.
	LastBatch BatchNumber `cbor:"3,keyasint,omitzero"`
}

// Queued reports that a request joined the queues of its keys.
type Queued struct {
	Lease LeaseID `cbor:"1,keyasint,omitzero"`
	// Token is the fencing token that the request will have when granted.
	Token token.Token `cbor:"2,keyasint,omitzero"`
	// Predecessor is the request directly ahead in the queue, if both are exclusive
	// single-key requests of the same session without a minimum hold or lock-delay.
	// Otherwise it is zero. No request can come between the two, which makes local
	// handoff safe.
	Predecessor Seq `cbor:"3,keyasint,omitzero"`
	// Holders lists the current leases on the keys, as in CommandRejected.
	Holders []Holder `cbor:"4,keyasint,omitzero"`
}

// CommandRejected reports that one command in an applied batch had no effect.
type CommandRejected struct {
	Session SessionID   `cbor:"1,keyasint,omitzero"`
	Number  BatchNumber `cbor:"2,keyasint,omitzero"`
	Ordinal int         `cbor:"3,keyasint,omitzero"` // index in Batch.Commands
	// Seq identifies a rejected Acquire. It is zero for other commands, and for
	// RejectedVersion because some replicas may be unable to decode the command.
	Seq    Seq                 `cbor:"4,keyasint,omitzero"`
	Reason CommandRejectReason `cbor:"5,keyasint,omitzero"`
	// Holders lists the conflicting leases for RejectedLocked, RejectedQueueFull and
	// RejectedMismatch, at most one per claim.
	// A key that is only reserved by a waiter has no entry.
	// In a batch with very many conflicts, the list may be cut to one lease.
	Holders  []Holder  `cbor:"6,keyasint,omitzero"`
	Mismatch *Mismatch `cbor:"7,keyasint,omitzero"` // set for RejectedMismatch
	// Quota is set for RejectedQuota, unless the cause is MaxClientTTLs.
	Quota  *QuotaExceeded `cbor:"8,keyasint,omitzero"`
	Denial Denial         `cbor:"9,keyasint,omitzero"` // set for RejectedDenied
}

// Mismatch describes a request for a lock on a key that is in use as a semaphore, or the reverse.
type Mismatch struct {
	Key       string `cbor:"1,keyasint,omitzero"`
	InUse     Access `cbor:"2,keyasint,omitzero"`
	Requested Access `cbor:"3,keyasint,omitzero"`
}

// CommandRejectReason is the reason for a CommandRejected event.
type CommandRejectReason uint8

// Reasons for rejecting a command. The values are not persisted.
const (
	// RejectedLocked means that Acquire.Wait was false and a key was held or
	// reserved by a waiter.
	RejectedLocked CommandRejectReason = iota + 1
	// RejectedQueueFull means that a key's queue had reached Acquire.MaxWaiters or
	// MaxKeyRequests.
	RejectedQueueFull
	// RejectedInvalid means that the command was invalid, for example because of
	// unsorted claims, a seq in use, or a control command in a session's batch.
	RejectedInvalid
	// RejectedVersion means that the command is newer than the group's machine
	// version.
	RejectedVersion
	// RejectedExhausted means that the group has run out of fencing tokens and
	// accepts no new requests.
	RejectedExhausted
	// RejectedQuota means that the request would exceed a quota of its tenant, or
	// MaxClientTTLs.
	RejectedQuota
	// RejectedNoSession means that the request could not be sent because of a
	// SessionRejected event. The machine itself never reports it.
	RejectedNoSession
	// RejectedMismatch means that a key is used both as a lock and as a semaphore.
	RejectedMismatch
	// RejectedDenied means that a member has replaced the request with [Deny].
	RejectedDenied
	// RejectedSessionFull means that the session already has MaxSessionRequests requests.
	RejectedSessionFull
)

// Contended reports, once per lease, that one of its keys has a waiter.
type Contended struct {
	Lease LeaseID `cbor:"1,keyasint,omitzero"`
}

// Revoked reports that a lease or waiter was marked by [Revoke].
type Revoked struct {
	Lease      LeaseID `cbor:"1,keyasint,omitzero"`
	Revocation `cbor:"2,keyasint,omitzero"`
}

// TimerStarted reports that a timer has started, or that at most Duration is left.
type TimerStarted struct {
	Timer
	Duration time.Duration
	// Extensions is Detachment.Extensions for a TimerDetached. If it has increased, the event
	// instead means that at least Duration is left.
	Extensions uint64
}

// TimerStopped reports that a timer has elapsed or is no longer needed.
type TimerStopped struct{ Timer }

// Resumed reports that a [Resume] was applied.
type Resumed struct{}

// Ended reports that a lease or waiter was removed from its session. The claims of a
// lease may remain as a delay.
type Ended struct {
	Lease   LeaseID   `cbor:"1,keyasint,omitzero"`
	Reason  EndReason `cbor:"2,keyasint,omitzero"`
	Waiting bool      `cbor:"3,keyasint,omitzero"` // the request was still queued
}

// EndReason is the reason for an Ended event.
type EndReason uint8

// Reasons for ending a request. The values are not persisted.
const (
	EndReleased  EndReason = iota + 1 // Release, or Cancel after the grant
	EndCanceled                       // Cancel while queued
	EndExpired                        // the session was not renewed within the TTL
	EndMaxHold                        // the lease reached its max hold
	EndClosed                         // the session was closed
	EndAbandoned                      // Release with Abandoned set
	EndRevoked                        // one TTL passed after Revoke
)

// Holder describes a lease or delay on one key.
type Holder struct {
	Lease   LeaseID     `cbor:"1,keyasint,omitzero"`
	Process Process     `cbor:"2,keyasint,omitzero"`
	Key     string      `cbor:"3,keyasint,omitzero"`
	Token   token.Token `cbor:"4,keyasint,omitzero"`
	// Since approximates the grant time in Unix nanoseconds, for display only. It is
	// the WallTime of the session's last batch before the grant.
	Since     int64         `cbor:"5,keyasint,omitzero"`
	RequestID string        `cbor:"6,keyasint,omitzero"`
	Metadata  string        `cbor:"7,keyasint,omitzero"`
	Trace     string        `cbor:"8,keyasint,omitzero"`
	TTL       time.Duration `cbor:"9,keyasint,omitzero"`
	Access    `cbor:"10,keyasint,omitzero"`
	Revoked   bool `cbor:"11,keyasint,omitzero"`
	// Delay is zero for a lease. After the lease has ended, it is the first that is running of
	// TimerDetached, TimerLockDelay and TimerMinHold.
	Delay     TimerKind `cbor:"12,keyasint,omitzero"`
	Tentative bool      `cbor:"13,keyasint,omitzero"` // see Options.Tentative
}

func (SessionRejected) session() SessionID   { return 0 }
func (e SessionOpened) session() SessionID   { return e.Session }
func (e SessionDeleted) session() SessionID  { return e.Session }
func (e Applied) session() SessionID         { return e.Session }
func (e CommandRejected) session() SessionID { return e.Session }
func (e Granted) session() SessionID         { return e.Lease.Session }
func (e Queued) session() SessionID          { return e.Lease.Session }
func (e Contended) session() SessionID       { return e.Lease.Session }
func (e Revoked) session() SessionID         { return e.Lease.Session }
func (TimerStarted) session() SessionID      { return 0 }
func (Resumed) session() SessionID           { return 0 }
func (TimerStopped) session() SessionID      { return 0 }
func (e Ended) session() SessionID           { return e.Lease.Session }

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
	case RejectedQuota:
		return "quota"
	case RejectedNoSession:
		return "no session"
	case RejectedMismatch:
		return "mismatch"
	case RejectedDenied:
		return "denied"
	case RejectedSessionFull:
		return "session full"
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
	case EndClosed:
		return "closed"
	case EndAbandoned:
		return "abandoned"
	case EndRevoked:
		return "revoked"
	}
	return fmt.Sprintf("EndReason(%d)", uint8(r))
}
