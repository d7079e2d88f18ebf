package partition

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
)

// ErrNotOwner means that a call did not run, because the process does not serve its key.
// [Router.DoLocal] returns it, and the forward function of [Router.Do] passes it on.
var ErrNotOwner = errors.New("partition: not the owner")

var errNestedCall = fmt.Errorf("partition: %w: a routed call cannot make another one: "+
	"make it after this one has returned, with the caller's context", coordinator.ErrWouldDeadlock)

// A Router runs each call in the process that owns its key's partition, on that partition's state
// of type S. Calls for one key take turns, and need no request to the cluster.
//
// Calls for different keys overlap even within a partition, so what they share of the state needs a
// mutex. Keep the partition's lease in the state, and fence every write with it. A call does not
// exclude a holder of the lock that has its key's name.
//
// A Router is safe for concurrent use. Make one for each set, and keep it: from its first call for
// a partition that it does not serve, it watches the roster until the Coordinator shuts down.
type Router[S any] struct {
	set      *Set
	err      error // why set is invalid; the other fields are then zero
	counters *bridge.Partitions
	table    func() *table // starts the table at its first call

	adding  sync.Mutex
	servers []atomic.Pointer[server[S]] // by partition
}

// NewRouter returns a Router for set. It does no I/O. If set is invalid, the methods return
// [coordinator.ErrInvalid]. In a process that owns partitions, set must be the Set whose [Set.Run]
// it calls. A process that only routes needs neither Run nor [Router.Serve].
func NewRouter[S any](set *Set) *Router[S] {
	if set == nil {
		return &Router[S]{err: invalidf("set is nil")}
	}
	if err := set.validate(); err != nil {
		return &Router[S]{err: err}
	}
	return &Router[S]{
		set:      set,
		counters: bridge.AdminOf(set.c).Partitions(),
		table:    sync.OnceValue(func() *table { return startTable(set) }),
		servers:  make([]atomic.Pointer[server[S]], set.count),
	}
}

// Do runs a call for key once. If this process serves the key, Do is like [Router.DoLocal].
// Otherwise it calls forward, which must send the call to the owner, where DoLocal runs it.
//
// forward must return an error that matches [ErrNotOwner] only if the call has certainly not run:
// DoLocal has refused it, or nothing was sent. Do then looks for the owner again. It returns any
// other result of forward as it is. After such an error, the call may have run, or may still run.
//
// The context of forward ends when forward returns, so forward must read its whole answer first. It
// also ends 5 seconds after the owner has left the roster, as a frozen process does after one TTL.
// If forward then fails, Do returns [token.ErrUnknownOutcome].
//
// While the partition has no owner or is loading, Do blocks. After a crash, that takes up to one
// TTL. The calls that have waited go on in any order, normally within about 100 milliseconds of the
// load's end. If ctx is done first, the call has not run. The error then matches both the context's
// error and [ErrNoOwner], and quotes the owner's value and the last refusal.
//
// Do asks the cluster only if it does not know the owner, so it goes on working during an outage
// that the leases outlast. If it must ask, it can fail with:
//   - [ErrCountMismatch]: the owners have another count.
//   - [coordinator.ErrPermissionDenied]: the client's policy does not allow it to read the keys.
//   - [coordinator.ErrLimitExceeded]: a quota has refused the watch of the roster.
//   - [coordinator.ErrClosed]: the Coordinator has started to shut down.
func (r *Router[S]) Do(
	ctx context.Context, key string, local func(context.Context, S) error, forward func(context.Context, Owner) error,
) error {
	if forward == nil {
		return invalidf("forward is nil")
	}
	if err := r.checkCall(ctx, local); err != nil {
		return err
	}
	c := routedCall[S]{Router: r, partition: r.set.Of(key), key: key, local: local, forward: forward}
	return c.run(ctx)
}

// DoLocal calls local with the state of key's partition, and returns its error. It blocks until the
// earlier calls for key have returned, and then until local has. It returns [ErrNotOwner] without
// calling local if this process does not serve the partition, or stops serving it first.
//
// ctx limits only the wait. The context of local has its values, but is canceled only when the
// lease is lost, or 3 seconds after [Router.Serve] has begun to stop. So give each write a timeout.
//
// If local returns an error or panics, memory may differ from what is stored. No further call then
// starts on that state, and the partition loads again. A panic continues. To return an error
// without that, use [Unchanged]. If a call fails within 5 seconds of a load, the calls for its key
// wait for about half a second after the next load, so that other keys are served meanwhile. They
// wait longer if other keys keep failing too.
//
// If the lease is lost during the call, DoLocal returns the lease's error even if local returns
// nil. The error of a call that has run never matches ErrNotOwner or [ErrNoOwner].
//
// Without calling local, DoLocal can also return the context's error, or one of these:
//   - [coordinator.ErrLimitExceeded]: [MaxWaitingCalls] calls are already waiting for the key.
//   - [coordinator.ErrWouldDeadlock]: ctx derives from the context of a local function, even
//     through context.WithoutCancel. Two such calls could wait for each other's keys.
//   - [coordinator.ErrInvalid]: the set is invalid, or an argument is nil.
func (r *Router[S]) DoLocal(ctx context.Context, key string, local func(context.Context, S) error) error {
	if err := r.checkCall(ctx, local); err != nil {
		return err
	}
	s := r.servers[r.set.Of(key)].Load()
	if s == nil {
		return ErrNotOwner
	}
	return s.do(ctx, key, local)
}

// checkCall returns the error of a call that must not begin.
func (r *Router[S]) checkCall(ctx context.Context, local func(context.Context, S) error) error {
	switch {
	case r.err != nil:
		return r.err
	case ctx == nil || local == nil:
		return invalidf("context or function is nil")
	case ctx.Value(callKey{}) != nil:
		return errNestedCall
	}
	return ctx.Err()
}
