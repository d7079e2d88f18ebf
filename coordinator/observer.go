package coordinator

import (
	"context"
	"time"

	"github.com/palisade-go/palisade/token"
)

// Observer is told what happens to the requests, the leases and the groups of a
// node. It watches and has no say: a node without observers does the same.
type Observer interface {
	// Observe is told of one event after the other, those of one request in the
	// order in which they happened, by a goroutine that serves this observer
	// alone. It is told up to 50 ms later, of many events in one go, which is what
	// keeps watching cheap. Nothing waits for it: while Observe takes its time, up to
	// ObserverBacklog events gather, and what comes after that is dropped and
	// told of as Dropped. The event is shared with other observers and must not
	// be changed. Observe must not call Close or Shutdown, which wait until it has
	// been told of everything, for a second at most.
	Observe(Event)
}

// TracePropagator is an Observer for which something of the caller's trace travels
// with the lease, so that others can tell whom they wait for: see Holder.Trace.
type TracePropagator interface {
	Observer
	// Trace returns what names the trace of an acquire with the context: empty, or
	// 1 to TraceBytesMax bytes. It is called by the goroutine of each acquire and
	// so must neither block nor take long. Never return a secret: it is stored in
	// the log of every node. Of several carriers the first that returns something
	// counts.
	Trace(ctx context.Context) string
}

// ObserverBacklog is how many events wait for an observer that is slow.
const ObserverBacklog = 16_384

// Event is one of Transition, Overrun, Committed, Renewing, Expired,
// LeaderChanged and Dropped, as a pointer.
type Event interface{ event() }

// RequestMeta is the request that an event is about, and its lease if it got one.
type RequestMeta struct {
	// Request numbers the requests of this start of the node, from 1.
	Request   uint64
	Keys      []string // sorted; not to be changed
	RequestID string   // empty: none
	TTL       time.Duration
	Group     int         // of the first key
	Token     token.Token // of the first key; 0: no lease was granted
	// Context has the values of the acquire's context: a trace, for one. It says
	// nothing of an end.
	Context context.Context
}

// StateEvent says that a request, or the lease that came of it, has gone from a
// state to another:
//
//	Asked --> Queued --> Active --> Releasing --> Released
//	   |        |          |
//	   +--------+          +--> Lost
//	        |
//	        v
//	     Failed
//
// A request that need not wait goes from Asked to Active. One over several groups
// is Queued when the first of them has queued it, and Active when it has all. That
// renewing fails is told of as Renewing, once for all leases of a group: From is
// Active whether a lease was endangered or not.
//
// Callers who share a request by its id see one request, and one lease. A call that
// was turned away before it became a request has no transitions.
type StateEvent struct {
	RequestMeta
	At       time.Time // by the wall clock
	From, To State
	// Duration is for how long the request has waited, if To is Queued, Active or
	// Failed; for how long the lease was held, if To is Releasing or Lost; and how
	// long the confirmation took, if To is Released.
	Duration time.Duration
	// BlockedBy are the holders of the request's keys in the group that has queued it
	// first, as this node's replica knew them a moment later, if To is Queued, and
	// again if the request then becomes Active or Failed. A key that is only reserved
	// by a waiter has none.
	BlockedBy []Holder
	// Remaining is what was left of the safe window, if To is Releasing.
	Remaining time.Duration
	// Result says how the wait has ended, if To is Active or Failed.
	Result AcquireResult
	// Outcome and Err are those of the call's *Error, if To is Failed; of callers who
	// share a request, Err has what ended the wait of the last. If To is Lost, Err is
	// what Lease.Err returns.
	Outcome Outcome
	Err     error
	// Loss says why the lease was lost, if To is Lost.
	Loss LossReason
}

// LateReleaseEvent says that a lease was released by its owner although it had been lost
// before: work may have gone on without it. It is told once for each lease. If Loss
// is LossClosed it is in order: the program was told to stop, and has stopped.
type LateReleaseEvent struct {
	RequestMeta
	At    time.Time // by the wall clock
	After time.Duration
	Loss  LossReason
}

// CommitEvent says that a batch of this node was seen applied.
type CommitEvent struct {
	At    time.Time // by the wall clock
	Group int
	Bytes int // of the log entry
	// Duration is the time from the first attempt to the look at what came of it.
	Duration time.Duration
	// ApplyDuration is the last part of it: the time from when this node's replica began
	// to apply what was committed. The rest was the batch's way into the log of a
	// majority.
	ApplyDuration time.Duration
	// Attempts is how often it was sent.
	Attempts int
	// Leases are those of this node in the group that were there before: each batch
	// renews them all, whatever else it is for.
	Leases int
}

// RenewalEvent says that renewing the leases of a group has begun to fail, that this
// lasts, or that it works again. One attempt that fails is no danger yet: that it
// lasts is told a quarter of the shortest TTL later, as a rule before a lease is lost.
type RenewalEvent struct {
	At         time.Time // by the wall clock
	Group      int
	Failing    bool
	Persistent bool // it has failed for a quarter of the shortest TTL of its leases
	Leases     int  // of this node in the group
}

// ExpiryEvent says that a group has expired leases of this node although the process
// lives: it was not heard for their TTL.
type ExpiryEvent struct {
	At     time.Time // by the wall clock
	Group  int
	Leases int
}

// LeaderEvent says that a group has another leader or term, as this node sees
// it.
type LeaderEvent struct {
	At     time.Time // by the wall clock
	Group  int
	Leader NodeID // 0: none known
	Term   uint64
}

// DroppedEvent says that the observer was not told of some events because it was slow.
type DroppedEvent struct{ Events uint64 }

func (*StateEvent) event()       {}
func (*LateReleaseEvent) event() {}
func (*CommitEvent) event()      {}
func (*RenewalEvent) event()     {}
func (*ExpiryEvent) event()      {}
func (*LeaderEvent) event()      {}
func (*DroppedEvent) event()     {}
