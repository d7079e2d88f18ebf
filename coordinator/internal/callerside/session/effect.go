package session

import (
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// Ref is the driver's nonzero ID for a request or round trip. It does not change
// when a request is resubmitted under a new seq.
type Ref uint64

// Effect is an action or notification produced by a Session. The driver must
// process effects in order.
type Effect interface{ effect() }

// Send instructs the driver to propose a batch once. If Data is nil, the driver
// must propose an OpenSession command instead.
type Send struct {
	Number   statemachine.BatchNumber
	Attempt  int
	Data     []byte
	Timeout  time.Duration // time limit for this attempt
	Retry    bool          // the previous attempt failed or timed out
	Renewal  bool          // no batch in flight has commands, and no round trip waits
	Validity time.Duration // how long the shortest TTL or max hold in use remains valid, or 0
	// Delay is how long the member may hold back the batch, to commit it together with the
	// renewals of other sessions.
	Delay time.Duration
}

// RequestCredit instructs the driver to ask the member for credit, and to pass the answer to
// Session.Credit.
type RequestCredit struct{}

// Granted delivers a lease. It is valid until Session.LastRenewal + 0.9*TTL, or
// until MaxHoldEnd if that is nonzero and earlier.
type Granted struct {
	Ref        Ref
	Lease      statemachine.LeaseID
	Token      token.Token
	MaxHoldEnd clock.Instant
	// Handoff is set if the lease was granted by local handoff.
	Handoff bool
}

// Queued reports that the request joined the wait queue.
type Queued struct {
	Ref     Ref
	Lease   statemachine.LeaseID
	Holders []statemachine.Holder // nil if the outcome came from a state copy
}

// Rejected reports that the group rejected the request. No Finished follows.
type Rejected struct {
	Ref      Ref
	Reason   statemachine.CommandRejectReason
	Holders  []statemachine.Holder
	Mismatch *statemachine.Mismatch
	Quota    *statemachine.QuotaExceeded
	Denial   statemachine.Denial
}

// Contended reports that a key of a held lease has had a waiter. It may be repeated.
type Contended struct{ Ref Ref }

// Revoked reports that a request was revoked. The group ends a revoked lease one TTL after the
// revocation, whatever is renewed later. The driver must therefore invalidate the lease before it
// shows a newer Session.LastRenewal to the holder, which would extend the lease's validity.
//
// The session cancels a waiter. It leaves a lease in the group until Abandon is called or the
// group ends it. Finished follows in both cases. Revoked is also reported for a request that was
// already lost, canceled or released, at any time before Finished.
type Revoked struct {
	Ref Ref
	statemachine.Revocation
}

// Requeued reports that a queued request lost its position because it was not
// renewed in time. The session resubmits it.
type Requeued struct{ Ref Ref }

// Lost reports that a lease ended without being released. Finished follows once
// the group no longer has the lease.
type Lost struct {
	Ref    Ref
	Reason LossReason
}

// LossReason is the reason for a Lost effect.
type LossReason uint8

// Reasons for losing a lease.
const (
	LostRenewalTimeout LossReason = iota + 1 // no renewal was confirmed for 0.9*TTL
	LostMaxHold                              // the lease reached its max hold
	LostExpired                              // the leader expired the lease
	LostUnknown                              // the lease is missing from the group's state
)

// Finished reports that a canceled, released or lost request no longer exists
// in the group.
type Finished struct {
	Ref Ref
	// Delayed is set if the request was granted and may have left a minimum hold or
	// lock-delay. See Session.CancelDelay.
	Delayed bool
}

// Failing reports the first failed attempt since the last confirmed renewal.
type Failing struct{}

// Recovered reports that the group has responded again after Failing.
type Recovered struct{}

// RoundTripDone reports that a batch first sent after the RoundTrip call has been
// applied. The session was therefore renewed after the call, and has seen the
// outcome of all earlier batches. Commands that did not fit into those batches
// may still be pending.
type RoundTripDone struct{ Ref Ref }

// Closed reports that the session is closed. It sends nothing afterwards.
type Closed struct{}

// Fatal reports an unrecoverable error, such as another process using this
// session. The session sends nothing afterwards.
type Fatal struct{ Err error }

func (Send) effect()          {}
func (RequestCredit) effect() {}
func (Granted) effect()       {}
func (Queued) effect()        {}
func (Rejected) effect()      {}
func (Requeued) effect()      {}
func (Contended) effect()     {}
func (Revoked) effect()       {}
func (Lost) effect()          {}
func (Finished) effect()      {}
func (Failing) effect()       {}
func (Recovered) effect()     {}
func (RoundTripDone) effect() {}
func (Closed) effect()        {}
func (Fatal) effect()         {}
