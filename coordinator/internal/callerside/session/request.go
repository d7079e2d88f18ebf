package session

import (
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
)

// phase is the lifecycle state of a request; see the package documentation.
type phase uint8

const (
	requested phase = iota + 1
	queued
	held
	revoked // lost, but not released until the holder has stopped
	releasing
)

// endKind selects the command that ends a request.
type endKind uint8

const (
	cancel endKind = iota + 1
	release
	abandon // a release that does not skip the lock-delay
)

// request tracks one Acquire call until the group has removed its lease. There
// can be tens of thousands in each group, so the struct is kept small.
type request struct {
	ref Ref // zero if there is no caller: an orphan, or see CancelDelay
	seq statemachine.Seq
	// after is the value of Session.lastSeq when the request was made, or when its
	// release began. It orders acquires and releases for releasedBefore.
	after statemachine.Seq
	ttl   time.Duration
	// args is retained for resubmission until the request is granted, and is nil from then on.
	args  *Request
	phase phase
	endBy endKind // valid while releasing
	// hasDelay is set if the request has a minimum hold or lock-delay, or may be detached.
	hasDelay bool
	// tentative is set if the request has Options.Tentative.
	tentative bool
	// retry is set if the request must be resubmitted once it is released.
	retry bool
	// revokeSeen is set once the session has handled the request's revocation.
	revokeSeen bool
	// handoff is set if the request was granted by local handoff, so the group may
	// still have it queued.
	handoff bool
	// awaitsPredecessor is set from a handoff until the previous holder finishes.
	// finishDeferred is set if this request ends during that time. Finished is
	// emitted only after the group has removed both requests, because the caller may
	// then assume that neither holds the key.
	awaitsPredecessor, finishDeferred bool
}

// leaseEnd returns the kind that ends r's lease. The kinds differ only for a lease with a
// delay, and for the withdrawal of a tentative lease, which must not count toward the hot keys. Any
// other lease ends with a plain release.
func (r *request) leaseEnd(by endKind) endKind {
	withdrawn := r.tentative && by == cancel
	if r.hasDelay || withdrawn {
		return by
	}
	return release
}

// cancelsDelay reports whether r must remain until the group has applied its Cancel. It
// is not enough that r has ended, because it may have expired and left a delay.
func (r *request) cancelsDelay() bool {
	return r.hasDelay && r.phase == releasing && r.endBy == cancel
}

// endCommand returns the Release or Cancel for a releasing request.
func (r *request) endCommand() statemachine.Command {
	if r.endBy != cancel {
		return statemachine.Release{Seq: r.seq, Abandoned: r.endBy == abandon}
	}
	return statemachine.Cancel{Seq: r.seq}
}

// Request holds the arguments of Acquire. See [statemachine.Acquire] for the
// fields.
type Request struct {
	Claims     []statemachine.Claim
	Wait       bool
	TTL        time.Duration
	MaxHold    time.Duration
	RequestID  string
	Metadata   string
	Trace      string
	MaxWaiters uint64
	statemachine.Options

	// The remaining fields matter only under overload.

	// Began is when the call began, and Deadline when its caller gives up, or 0 if unknown.
	Began, Deadline clock.Instant
	// Followed is set for the first part of a call for keys in several groups. It must be granted
	// early enough for the later parts to follow.
	Followed bool
	// FirstGroup is set for those later parts, to the group of the first. That has had its turn,
	// and its commit is wasted if the caller gives up now. So a later part passes the other
	// requests, and needs no credit unless the member has just dropped an acquire.
	FirstGroup statemachine.GroupID
}

func (a Request) command(seq statemachine.Seq) statemachine.Acquire {
	return statemachine.Acquire{
		Seq: seq, Claims: a.Claims, Wait: a.Wait, TTL: a.TTL, MaxHold: a.MaxHold,
		RequestID: a.RequestID, Metadata: a.Metadata, Trace: a.Trace, MaxWaiters: a.MaxWaiters, Options: a.Options,
	}
}
