package coordinator

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/session"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// Causes of failed operations. Test for them with [errors.Is].
var (
	// ErrLocked means that a key has a conflicting holder or an earlier waiter. The error is also
	// a *LockedError. TryAcquire and TryAcquireAll return it without queuing. A call that is still
	// queued at its deadline returns an error that also matches context.DeadlineExceeded.
	ErrLocked = errors.New("key is locked")

	// ErrLimitExceeded means that the call would exceed the length of a queue, a rate or a quota.
	// The message names the limit. It is Limits.MaxWaiters, Limits.MaxRequests, one of the members'
	// ClientLimits, a limit of the client's policy, or a fixed limit of the process, such as 65,536
	// requests in one group. Retry after a delay, or after releasing some leases.
	ErrLimitExceeded error = catalog.ErrLimitExceeded

	// ErrLeaseLost means that the lease ended before it was released. Another
	// caller may now hold the key.
	ErrLeaseLost = errors.New("lease lost")

	// ErrReleased means that the holder released or detached the lease.
	ErrReleased = errors.New("lease released")

	// ErrUnavailable marks a temporary failure, such as a loss of quorum. The error
	// also wraps the cause. The call may be retried.
	//
	// A canceled call never matches it. A call that reaches its deadline does only if the cluster
	// is at fault: it is known to be unreachable, or has not responded for one election timeout, as
	// in an overload.
	ErrUnavailable = errors.New("unavailable")

	// ErrWouldDeadlock means that the call would wait forever for a lease that its own
	// context derives from, directly or through other callers. The error is also a
	// *DeadlockError. The caller still holds that lease, and must release it before retrying.
	//
	// A direct conflict, such as upgrading a shared lease, fails immediately; TryAcquire
	// reports it as ErrLocked. A cycle is detected about one second after it forms, and only
	// one of its calls fails. Detection requires every nested acquire in the cycle to use a
	// context from Do, Lease.Context or Lease.Bind.
	//
	// A context that derives from a lease through context.WithoutCancel is for work that outlives
	// the lease. A call with such a context waits for its turn, so the holder must not wait for
	// that call. A wrapper that does not embed its parent context can hide WithoutCancel, so call
	// WithoutCancel last.
	ErrWouldDeadlock = errors.New("deadlock")

	// ErrModeMismatch means that a key was used both as a semaphore and as a lock.
	// The message names both uses.
	ErrModeMismatch = errors.New("mode mismatch")

	// ErrRevoked means that Coordinator.Revoke ended the lease or the waiting request.
	// The error is also a *RevokedError.
	ErrRevoked = errors.New("revoked")

	// ErrNotFound is returned by Revoke if no lease or waiter has the given key and token.
	// For a [Handle], it means that the lock has ended.
	ErrNotFound error = catalog.ErrNotFound

	// ErrInvalid means that an argument is invalid. The call had no effect.
	ErrInvalid error = catalog.ErrInvalid

	// ErrClosed means that the Coordinator is closed, is shutting down or has
	// stopped after a fatal error.
	ErrClosed = errors.New("coordinator closed")

	// ErrDiskSpace means that a member is low on disk space. If that member is this
	// process, the message has the directory and the free and needed bytes. Except in
	// member.Open, the error also matches ErrUnavailable, because the member recovers when
	// space is freed.
	ErrDiskSpace = protocol.ErrDiskSpace

	// ErrPeerRejected means that a handshake between this process and a member was
	// rejected. The message has the reason and a suggested fix.
	//
	// Both sides keep retrying, unless the rejected member's data directory is a copy; see
	// member.ErrRolledBack and member.ErrDuplicate.
	ErrPeerRejected = protocol.ErrPeerRejected

	// ErrClusterChanged means that the cluster was recovered or bootstrapped again.
	//
	// A process moves to a cluster of a later generation as soon as it finds that one has a quorum.
	// Its leases are lost with this cause, and waiting acquires start again there. A client moves
	// to any other cluster of its name once its leases have ended, and that cluster has answered
	// with a quorum for ClientConfig.TTL while its own has not. Until then, calls time out with
	// this error and ErrUnavailable.
	//
	// The error is fatal to a client that finds committed log entries missing. A member that
	// finds them missing loses its leases with this cause, and continues.
	ErrClusterChanged = protocol.ErrClusterChanged

	// ErrNotMember means that the cluster has no member with the given ID or name. In
	// Status.Member.Err, it means that this node has not found a cluster, or that its store must be
	// replaced.
	ErrNotMember error = catalog.ErrNotMember

	// ErrPermissionDenied means that the call needs an admin certificate, that the client's policy
	// does not allow it, or that its tenant is denied; see member.Config.PolicyFile. It also means
	// that a [Handle] has the wrong secret. The text says which.
	ErrPermissionDenied error = catalog.ErrPermissionDenied
)

var (
	errNoResponse = errors.New("timed out waiting for the cluster")
	errNodeFull   = fmt.Errorf("%w by this process", ErrLimitExceeded)
	errKeyFull    = fmt.Errorf("%w: the key has Limits.MaxWaiters waiters", ErrLimitExceeded)
	errNilFunc    = fmt.Errorf("%w: function is nil", ErrInvalid)
)

// Outcome reports whether a failed operation took effect.
type Outcome uint8

// The outcomes.
const (
	// OutcomeUnknown means that the operation may have taken effect. The Coordinator withdraws
	// a failed acquire and retries a failed [Lease.Release], so those need no cleanup. It does
	// neither for [Lease.Detach] and [Coordinator.ReleaseDetached].
	OutcomeUnknown Outcome = iota

	// OutcomeNotApplied means that the operation had no effect.
	OutcomeNotApplied

	// OutcomeApplied means that the operation took effect despite the error. For Do
	// and its variants it means that the lease was acquired and the function was called.
	OutcomeApplied
)

func (o Outcome) String() string { return enumName(o, "unknown", "not applied", "applied") }

// Error records a failed operation and its cause.
type Error struct {
	Op      string // method name
	Key     string // abbreviated key or keys, if any; for display only
	Outcome Outcome
	Err     error
}

// Error returns the operation, the key and the cause. It omits the outcome, because most
// failed operations need no cleanup. For the others, the cause says so.
func (e *Error) Error() string {
	op := e.Op
	if e.Key != "" {
		op += " " + strconv.Quote(e.Key)
	}
	return fmt.Sprintf("palisade: %s: %v", op, e.Err)
}

// MarshalText returns the message, so that the error does not encode to JSON without its cause.
func (e *Error) MarshalText() ([]byte, error) { return []byte(e.Error()), nil }

// Unwrap returns e.Err.
func (e *Error) Unwrap() error { return e.Err }

// LockedError provides the details of [ErrLocked].
type LockedError struct {
	// Holders lists the oldest lease on each key, which may have ended; see Holder.Delay. It is
	// empty if the keys are free but reserved by an earlier waiter. For a semaphore, it lists the
	// newest lease instead if a call for several keys may still withdraw that.
	//
	// After a wait, it may date from the start of the wait. It may be empty if the call was behind
	// another with the same request ID.
	Holders []Holder
}

func (e *LockedError) Error() string {
	return fmt.Sprintf("%v: %s", ErrLocked, formatHolders(e.Holders))
}

// Is reports whether target is [ErrLocked].
func (e *LockedError) Is(target error) bool { return target == ErrLocked }

// waitTimeoutError adds a LockedError to the error of a wait, whose text already names the holder.
type waitTimeoutError struct {
	error
	locked *LockedError
}

func (e *waitTimeoutError) Unwrap() []error { return []error{e.locked, e.error} }

// lockedAtDeadline makes err, which ended a wait for a locked key, match ErrLocked unless ctx was
// canceled. A caller that skips locked keys must not mistake its own shutdown for one.
func lockedAtDeadline(ctx context.Context, holders []Holder, err error) error {
	if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return err
	}
	return &waitTimeoutError{err, &LockedError{Holders: holders}}
}

// formatMore returns the suffix for a list from which n items were omitted.
func formatMore(n int) string {
	if n == 0 {
		return ""
	}
	return fmt.Sprintf(" (+%d more)", n)
}

// rejectionError converts the state machine's rejection of an acquire.
func rejectionError(e session.Rejected) error {
	switch e.Reason {
	case statemachine.RejectedLocked:
		return &LockedError{holdersOf(e.Holders)}
	case statemachine.RejectedQueueFull:
		return fmt.Errorf("%w, or %d holders and waiters: "+
			"try again later, or see whose they are with `palisadectl lock inspect`", errKeyFull, statemachine.MaxKeyRequests)
	case statemachine.RejectedSessionFull:
		return fmt.Errorf("%w: it has %d leases and waiting requests in the key's group: "+
			"release some, or spread the keys over more processes or groups", errNodeFull, statemachine.MaxSessionRequests)
	case statemachine.RejectedQuota, statemachine.RejectedNoSession:
		return quotaError(e.Quota)
	case statemachine.RejectedMismatch:
		if m := e.Mismatch; m != nil {
			return fmt.Errorf("%w: key %q is in use as %v, but was requested as %v: use the same mode, or another key",
				ErrModeMismatch, truncate(m.Key), accessOf(m.InUse), accessOf(m.Requested))
		}
	case statemachine.RejectedExhausted:
		return fmt.Errorf("%w: start a cluster with another name, and reset the fences of the resources", token.ErrExhausted)
	}
	// The request passed local validation, so the group applies different rules.
	return fmt.Errorf("%w: rejected by the group (code %d): check that all processes run the same version", ErrInvalid, e.Reason)
}

// nilReceiverError returns the error of the method op for a nil receiver, which it calls name.
func nilReceiverError(op, name string) error {
	err := fmt.Errorf("%w: %s is nil: first check the error of the call that returned it", ErrInvalid, name)
	return &Error{op, "", OutcomeNotApplied, err}
}

// problems collects validation errors so that they can be reported together.
type problems []error

func (p *problems) addf(format string, args ...any) { *p = append(*p, fmt.Errorf(format, args...)) }

func (p *problems) checkLen(name, value string, limit int) {
	switch {
	case value == "":
		p.addf("%s is empty", name)
	case len(value) > limit:
		p.addf("%s %.16q… has %d bytes: must be at most %d", name, value, len(value), limit)
	}
}

// err returns an ErrInvalid that lists the problems, or nil if there are none.
func (p problems) err(op string, keys ...string) error {
	if len(p) == 0 {
		return nil
	}
	return &Error{op, formatKeys(keys), OutcomeNotApplied, fmt.Errorf("%w: %w", ErrInvalid, errors.Join(p...))}
}

func formatHolders(holders []Holder) string {
	if len(holders) == 0 {
		return "reserved by an earlier waiter"
	}
	const maxListed = 3
	var parts []string
	for _, h := range holders[:min(len(holders), maxListed)] {
		parts = append(parts, h.String())
	}
	return strings.Join(parts, "; ") + formatMore(len(holders)-len(parts))
}

func formatKeys(keys []string) string {
	if len(keys) == 0 {
		return ""
	}
	return truncate(keys[0]) + formatMore(len(keys)-1)
}

func truncate(s string) string {
	const limit = 64
	if len(s) > limit {
		return s[:limit] + "…"
	}
	return s
}

// enumName returns names[v], or the name of the zero value if v is out of range.
func enumName[T ~uint8](v T, names ...string) string {
	if int(v) < len(names) {
		return names[v]
	}
	return names[0]
}
