package partition

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/token"
)

// ErrNotOwner means that a call did not run, because the process does not serve its key.
// [Router.DoLocal] returns it, and the forward function of [Router.Do] passes it on.
var ErrNotOwner = errors.New("partition: not the owner")

var errNestedCall = fmt.Errorf("partition: %w: a routed call cannot make another one: "+
	"make it after this one has returned, with the caller's context", coordinator.ErrWouldDeadlock)

// A Router runs each call in the process that owns its key's partition, on that partition's state
// of type S. Calls for one key take turns, and need no request to the cluster.
//
// You carry the calls between the processes, by the [rules for a transport]. A [Service] does that
// for you, so use a Router only if the owners are clients, or if you need another transport.
//
// Calls for different keys overlap even within a partition, so what they share of the state needs a
// mutex. Keep the partition's lease in the state, and fence every write with it. A call does not
// exclude a holder of the lock that has its key's name.
//
// A Router is safe for concurrent use. Make one for each set, and keep it: from its first call for
// a partition that it does not serve, it watches the roster until the Coordinator shuts down.
//
// [rules for a transport]: https://github.com/palisade-go/palisade/blob/main/docs/reference/router.md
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

// Format implements [fmt.Formatter]. It prints only the type, whatever the verb, so that
// r can be printed while it is in use.
func (r *Router[S]) Format(f fmt.State, _ rune) { _, _ = fmt.Fprint(f, "partition.Router") }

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
	if local == nil || forward == nil {
		return invalidf("local or forward is nil")
	}
	if err := r.checkCall(ctx); err != nil {
		return err
	}
	return r.route(ctx, key, &funcCarrier[S]{key: key, local: local, remote: forward})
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
	if local == nil {
		return invalidf("local is nil")
	}
	if err := r.checkCall(ctx); err != nil {
		return err
	}
	s := r.servers[r.set.Of(key)].Load()
	if s == nil {
		return ErrNotOwner
	}
	return s.do(ctx, key, 0, local)
}

// checkCall returns the error of a call that must not begin.
func (r *Router[S]) checkCall(ctx context.Context) error {
	switch {
	case r.err != nil:
		return r.err
	case ctx == nil:
		return invalidf("context is nil")
	case ctx.Value(callKey{}) != nil:
		return errNestedCall
	}
	return ctx.Err()
}

var errOwnerLeft = fmt.Errorf("partition: %w: the owner has not answered within %v of leaving the roster",
	token.ErrUnknownOutcome, leaveTimeout)

// A carrier takes one call to its owner. Its methods return an error that matches ErrNotOwner only
// if the call has certainly not run.
type carrier[S any] interface {
	runHere(context.Context, *server[S]) error
	forward(context.Context, Owner) error
}

// A funcCarrier is the carrier of one call of Do.
type funcCarrier[S any] struct {
	key    string
	local  func(context.Context, S) error
	remote func(context.Context, Owner) error
}

func (c *funcCarrier[S]) runHere(ctx context.Context, s *server[S]) error {
	return s.do(ctx, c.key, 0, c.local)
}

func (c *funcCarrier[S]) forward(ctx context.Context, owner Owner) error { return c.remote(ctx, owner) }

// A routedCall is the state of one call of route.
type routedCall[S any] struct {
	*Router[S]
	carrier[S]
	partition int
}

// route sends a call until it is accepted, and waits at its partition's gate in between.
func (r *Router[S]) route(ctx context.Context, key string, via carrier[S]) error {
	c := routedCall[S]{Router: r, carrier: via, partition: r.set.Of(key)}
	g, err := c.try(ctx, nil)
	for g != nil {
		g, err = c.retry(ctx, g)
	}
	return err
}

// retry waits at g, and then tries again. Its results are those of try.
func (c *routedCall[S]) retry(ctx context.Context, g *gate) (waitAt *gate, err error) {
	c.counters.WaitingForOwner.Add(1)
	isProbe, err := g.wait(ctx)
	c.counters.WaitingForOwner.Add(-1)
	switch {
	case ctx.Err() != nil:
		return nil, c.noOwnerErr(ctx, g)
	case err != nil:
		return nil, fmt.Errorf("partition: look up the owner of %q: %w", c.set.key(c.partition), err)
	case !isProbe:
		return c.try(ctx, nil)
	}

	known, _ := c.table().route(c.partition) // try returns any error
	overdue := time.AfterFunc(g.probeTimeout(known.owner), g.probeIsOverdue)
	defer overdue.Stop()
	waitAt, err = c.try(ctx, g)
	if waitAt == nil && ctx.Err() == nil { // a probe whose caller has given up proves nothing
		c.table().accept(g)
	}
	return waitAt, err
}

// try runs or forwards the call once. If the call has not run and must wait, try returns the gate.
// Otherwise err is the result of route. probed is the gate that has chosen the call as a probe, or
// nil.
func (c *routedCall[S]) try(ctx context.Context, probed *gate) (waitAt *gate, err error) {
	if s := c.servers[c.partition].Load(); s != nil {
		if err := c.runHere(ctx, s); !errors.Is(err, ErrNotOwner) {
			return nil, err
		}
	}
	t := c.table()
	to, err := t.route(c.partition)
	switch {
	case err != nil:
		return nil, err
	case to.gate != nil && to.gate != probed:
		return to.gate, nil
	case to.entry == nil || c.awaitsServe(to.owner):
		return t.closeGate(c.partition), nil
	}

	began := time.Now()
	err = c.send(ctx, to)
	if !errors.Is(err, ErrNotOwner) {
		c.counters.ForwardedCalls.Add(1)
		return nil, err
	}
	c.counters.RepeatedCalls.Add(1)
	waitAt = t.closeGate(c.partition)
	waitAt.setRefusal(refusal{owner: to.owner, err: err, took: time.Since(began)}, waitAt == probed)
	return waitAt, nil
}

// send calls forward, and cancels it if the owner has left the roster and does not answer.
func (c *routedCall[S]) send(ctx context.Context, to route) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stop := context.AfterFunc(to.entry.ctx, func() { cancel(errOwnerLeft) })
	defer stop()

	err := c.forward(ctx, to.owner)
	if err == nil || errors.Is(err, ErrNotOwner) || !errors.Is(context.Cause(ctx), errOwnerLeft) {
		return err
	}
	// err is not wrapped, because it would match context.Canceled although the caller has not
	// canceled.
	return fmt.Errorf("%w; the forward to %q returned: %v", errOwnerLeft, to.owner.Value, err)
}

// awaitsServe reports whether owner is this router's own Run, so that forwarding the call would be
// in vain. That is not so if another router of the same Set serves the partition.
func (c *routedCall[S]) awaitsServe(owner Owner) bool {
	if owner.Process != c.table().self || c.set.running.runs.Load() == 0 {
		return false
	}
	if c.counters.Calls(bridge.RunID{Name: c.set.name, Value: owner.Value}) == 0 {
		return false
	}
	c.adding.Lock()
	defer c.adding.Unlock()
	t := c.set.running.find(c.set.key(c.partition), owner.Token)
	isServed := t != nil && t.served.Load() && t.ctx.Err() == nil
	return !isServed || c.servers[c.partition].Load() != nil
}

// noOwnerErr returns the error of a call whose context has ended while it waited at g.
func (c *routedCall[S]) noOwnerErr(ctx context.Context, g *gate) error {
	cause := errors.Join(ctx.Err(), c.set.c.Available())
	err := fmt.Errorf("%w serves %q: %w", ErrNoOwner, c.set.key(c.partition), cause)
	known, _ := c.table().route(c.partition)
	last := g.lastRefusal()
	const hint = "may be loading the partition, or failing to: see its log"
	switch {
	case last.err != nil:
		// The refusal is not wrapped, so that the caller cannot mistake this for ErrNotOwner.
		return fmt.Errorf("%w; the last forward returned: %v; the owner %q may be unreachable at that address, or %s",
			err, last.err, last.owner.Value, hint)
	case known.entry != nil:
		return fmt.Errorf("%w; its lease belongs to %q, which %s", err, known.owner.Value, hint)
	case known.owner.Token != 0:
		return fmt.Errorf("%w; its last known holder, %v, is not on the roster", err, known.owner.Process)
	}
	return err
}
