package coordinator

import "github.com/palisade-go/palisade/coordinator/internal/session"

// LossReason says why a lease was lost.
type LossReason uint8

// The reasons for a loss.
const (
	LossUnknown        LossReason = iota // the group's state no longer has it
	LossRenewalTimeout                   // its group was not heard in time: the safe window is over
	LossMaxHold                          // its max hold is reached
	LossExpired                          // its group has expired it
	LossStopped                          // the node had to stop by itself: Status.Err says why
	LossClosed                           // the node was closed
)

// noLoss is the reason of a lease that was released.
const noLoss = LossUnknown

var lossReasonNames = [...]string{"unknown", "renewal_timeout", "max_hold", "expired", "stopped", "closed"}

// String returns the name.
func (r LossReason) String() string { return nameOf(lossReasonNames[:], int(r)) }

// lossReasonOf is the reason that a group's hub gives, to others.
func lossReasonOf(reason session.LossReason) LossReason {
	switch reason {
	case session.LostRenewalTimeout:
		return LossRenewalTimeout
	case session.LostMaxHold:
		return LossMaxHold
	case session.LostExpired:
		return LossExpired
	case session.LostSwept:
		// The group has met a later start of the node. That has stopped this one, a log
		// entry before; another group's goroutine may only not be done with it yet.
		return LossStopped
	}
	return LossUnknown
}

// text says it in words, for an error.
func (r LossReason) text() string {
	switch r {
	case LossRenewalTimeout:
		return "renewal timed out"
	case LossMaxHold:
		return "max hold reached"
	case LossExpired:
		return "expired by the leader"
	case LossStopped:
		return "session superseded by a newer incarnation"
	}
	return "not found in the replicated state"
}
