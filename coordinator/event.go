package coordinator

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/session"
	"github.com/palisade-go/palisade/token"
)

// An Observer receives events about a process's requests, leases and groups.
type Observer interface {
	// Observe is called for one event at a time, on a goroutine dedicated to this
	// Observer. The events of a request arrive in order. Delivery is batched and
	// may lag by 50 ms. Observers share events and must not modify them.
	//
	// A slow Observer does not delay the Coordinator. Once 16,384 events are
	// waiting, further events are dropped and counted in a DroppedEvent. Close
	// waits up to 1 second for pending events.
	Observe(Event)
}

// A StatusObserver is an Observer that reports the state of the process as well as its events.
type StatusObserver interface {
	Observer

	// Attach receives the Coordinator just before Open or Connect returns it, on the goroutine of
	// that call. Events may arrive earlier. If the configuration is used again, so is Attach.
	Attach(*Coordinator)
}

// A TracePropagator is an Observer that attaches the caller's trace context to a
// request, so that waiters can link to the holder's trace. See Holder.Trace.
type TracePropagator interface {
	Observer

	// Trace encodes the trace context in ctx, or returns "". It runs on the
	// goroutine that acquires the lock. The result is stored on every member, so it
	// must not contain secrets. If there are several propagators, the first
	// non-empty result is used. A result is omitted if it is longer than 128 bytes.
	Trace(ctx context.Context) string
}

// A ContextObserver is an Observer that needs values from the context of an acquire, such as its
// span.
//
// Events do not carry that context, because they arrive after the call has returned. By then the
// context may serve another request, as a *gin.Context does.
type ContextObserver interface {
	Observer

	// CopyValues returns a context that derives from dst, and has the values of src that Observe
	// needs. The result becomes RequestMeta.Values, and must not refer to src. CopyValues runs on
	// the goroutine that acquires the lock, whose context is src.
	CopyValues(dst, src context.Context) context.Context
}

// observerBacklog is the number of events buffered for each Observer.
const observerBacklog = 16_384

// An Event is a [*StateEvent], [*LateReleaseEvent], [*CommitEvent],
// [*RenewalEvent], [*ExpiryEvent], [*LeaderEvent] or [*DroppedEvent].
type Event interface{ event() }

// RequestMeta identifies the request that an event describes.
type RequestMeta struct {
	Request   uint64   // sequence number, starting at 1 after Open or Connect
	Keys      []string // sorted
	RequestID string   // set by WithRequestID
	TTL       time.Duration
	Group     int         // the first key's group, or 0 if a client has not connected
	Token     token.Token // the first key's token, or 0 before it is granted
	Access    Access      // of the first key
	Election  bool        // the request is a campaign, so its lease is a term; see WithElection
	// Values has what each ContextObserver has copied from the context of the acquire call. It is
	// never nil, and never done. JSON omits it.
	Values context.Context `json:"-"`
}

// StateEvent reports a state transition of a request or its lease:
//
//	Requested --> Queued --> Active --> Releasing --> Released
//	    |           |          |
//	    +-> Failed <+          +--> Lost
//
// A request that does not have to wait skips StateQueued. A multi-group request is
// queued when any group queues it, and active when all have granted it. Renewal
// failures are reported by [RenewalEvent], so StateAtRisk never appears here.
//
// Callers that share a request ID produce one sequence of events. A call that fails
// validation produces none.
type StateEvent struct {
	RequestMeta
	At       time.Time
	From, To State

	// Duration depends on To:
	//   - StateQueued, StateActive, StateFailed: the time since the request began
	//   - StateReleasing, StateLost: how long the lease was held
	//   - StateReleased: the time taken to confirm the release
	Duration time.Duration

	// BlockedBy lists the oldest lease on each key at the time that the request was first
	// queued. That lease may have ended; see Holder.Delay. It is set if From or To is StateQueued.
	BlockedBy []Holder

	// Remaining is the lease's remaining validity if To is StateReleasing.
	Remaining time.Duration

	// Result and Outcome are set if To is StateActive or StateFailed.
	Result  AcquireResult
	Outcome Outcome

	// Err is the cause if To is StateFailed or StateLost.
	Err error

	// Loss is set if To is StateLost.
	Loss LossReason
}

// MarshalJSON implements [json.Marshaler]. It encodes Err as its message.
func (e StateEvent) MarshalJSON() ([]byte, error) {
	type withoutMethods StateEvent
	e.Err = marshalable(e.Err)
	return json.Marshal(withoutMethods(e))
}

// LateReleaseEvent reports the first Release of a lease that was already lost. The
// holder may have worked without the lock in the meantime. It is expected during
// Close, where Loss is LossClosed. If Loss is LossRevoked, the key stayed locked until this
// release, or for up to one TTL.
type LateReleaseEvent struct {
	RequestMeta
	At    time.Time
	After time.Duration // time since the loss
	Loss  LossReason
}

// CommitEvent reports that a batch of this process's commands was committed and
// applied. Every batch also renews its leases in the group. If it has no other purpose, Duration
// includes up to 1% of the TTL, for which a member collects the renewals of its clients.
type CommitEvent struct {
	At            time.Time
	Group         int
	Bytes         int           // size of the log entry
	Duration      time.Duration // time since the batch was first proposed
	ApplyDuration time.Duration // the part of Duration spent in this process after the commit
	Attempts      int           // number of times the batch was proposed
	Leases        int           // number of leases renewed
}

// RenewalEvent reports that renewal in a group has started failing, has kept
// failing or has recovered.
type RenewalEvent struct {
	At      time.Time
	Group   int
	Failing bool
	// Persistent reports that the failure lasted for a quarter of the shortest TTL
	// among the affected leases. This normally precedes any loss.
	Persistent bool
	Leases     int // number of this process's leases in the group
}

// ExpiryEvent reports that a group expired leases of this process because they
// were not renewed within their TTL.
type ExpiryEvent struct {
	At     time.Time
	Group  int
	Leases int
}

// LeaderEvent reports a change of a group's leader or term, as seen by this
// process.
type LeaderEvent struct {
	At     time.Time
	Group  int
	Leader NodeID // 0 if unknown
	// LeaderName is the member.Config.Name of Leader, as in admin.Cluster.Label. It is empty if
	// Leader is 0.
	LeaderName string
	Term       uint64
	// ClusterID is the cluster that Term belongs to. A recovery starts a new one, whose terms begin
	// again.
	ClusterID ClusterID
}

// DroppedEvent reports the number of events dropped because the Observer was slow.
type DroppedEvent struct{ Events uint64 }

func (*StateEvent) event()       {}
func (*LateReleaseEvent) event() {}
func (*CommitEvent) event()      {}
func (*RenewalEvent) event()     {}
func (*ExpiryEvent) event()      {}
func (*LeaderEvent) event()      {}
func (*DroppedEvent) event()     {}

// AcquireResult classifies the result of an acquire.
type AcquireResult uint8

// The acquire results.
const (
	ResultOther       AcquireResult = iota // any error not listed below
	ResultAcquired                         // success
	ResultLocked                           // ErrLocked, for a call that does not queue
	ResultQueueFull                        // Limits.MaxWaiters was reached
	ResultNodeFull                         // Limits.MaxRequests or a fixed limit of the process was reached
	ResultOverQuota                        // any other ErrLimitExceeded: the members have refused the request because of a quota or policy
	ResultTimeout                          // the deadline or wait timeout passed, and the cluster was not at fault
	ResultCanceled                         // the context was canceled
	ResultUnavailable                      // ErrUnavailable
	ResultLost                             // ErrLeaseLost or ErrRevoked
	ResultDeadlock                         // ErrWouldDeadlock
	ResultClosed                           // ErrClosed
)

func (r AcquireResult) String() string {
	return enumName(r, "other", "acquired", "locked", "queue_full", "node_full", "over_quota", "timeout", "canceled", "unavailable", "lost", "deadlock", "closed")
}

// resultOf classifies err by its most specific cause.
func resultOf(err error) AcquireResult {
	switch {
	case err == nil:
		return ResultAcquired
	case errors.Is(err, ErrLocked) && !errors.Is(err, context.DeadlineExceeded):
		return ResultLocked
	case errors.Is(err, errNodeFull):
		return ResultNodeFull
	case errors.Is(err, errKeyFull):
		return ResultQueueFull
	case errors.Is(err, ErrLimitExceeded):
		return ResultOverQuota
	case errors.Is(err, ErrClosed):
		return ResultClosed
	case errors.Is(err, ErrWouldDeadlock):
		return ResultDeadlock
	case errors.Is(err, ErrLeaseLost), errors.Is(err, ErrRevoked):
		return ResultLost
	case errors.Is(err, ErrUnavailable):
		return ResultUnavailable
	case errors.Is(err, context.DeadlineExceeded):
		return ResultTimeout
	case errors.Is(err, context.Canceled):
		return ResultCanceled
	}
	return ResultOther
}

// LossReason is the reason that a lease was lost.
type LossReason uint8

// The loss reasons.
const (
	LossUnknown        LossReason = iota // the lease is missing from the group's state
	LossRenewalTimeout                   // no renewal succeeded within 0.9 × TTL
	LossMaxHold                          // the WithMaxHold limit was reached
	LossExpired                          // the group expired the lease
	LossRevoked                          // Coordinator.Revoke was called
	LossClusterChanged                   // the process moved to a recovered cluster
	LossStopped                          // the Coordinator had a fatal error; see Status.Err
	LossClosed                           // the Coordinator was closed
)

func (r LossReason) String() string {
	return enumName(r, "unknown", "renewal_timeout", "max_hold", "expired", "revoked", "cluster_changed", "stopped", "closed")
}

// description returns the error text for a loss detected by the session.
func (r LossReason) description() string {
	return enumName(r, "not found in the replicated state", "renewal timed out", "max hold reached", "expired by the leader")
}

func lossReasonOf(reason session.LossReason) LossReason {
	switch reason {
	case session.LostRenewalTimeout:
		return LossRenewalTimeout
	case session.LostMaxHold:
		return LossMaxHold
	case session.LostExpired:
		return LossExpired
	}
	return LossUnknown
}
