package partition

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

// stopTimeout is how long work may take to return after a cancellation, before a warning is logged.
const stopTimeout = 5 * time.Second

var (
	errReturnedEarly = errors.New("work returned nil before its context was canceled")
	errCallFailed    = errors.New("partition: a routed call has failed")
)

// A workCall is what a [Router] needs of a running call of work.
type workCall struct {
	set       *Set
	partition int
	ctx       context.Context // as passed to work
	cancel    context.CancelCauseFunc

	served  atomic.Bool           // Serve has been called with the lease
	failure atomic.Pointer[error] // of the first routed call that has failed
}

// workCalls maps the leaseID of each running call of work to its *workCall.
var workCalls sync.Map

type leaseID struct {
	c     *coordinator.Coordinator
	key   string
	token token.Token
}

// workCallOf returns the running call of work that has the given lease of this process, or nil.
func (s *Set) workCallOf(key string, tok token.Token) *workCall {
	value, _ := workCalls.Load(leaseID{s.c, key, tok})
	call, _ := value.(*workCall)
	return call
}

// fail records the failure of a routed call, and cancels work.
//
// The cause is not err. Serve returns err, and work passes it on. errors.Is would then compare err
// with itself, which panics if it contains a map.
func (w *workCall) fail(err error) {
	w.failure.CompareAndSwap(nil, &err)
	w.cancel(errCallFailed)
}

// err returns the first error that was passed to fail, or nil.
func (w *workCall) err() error {
	if failure := w.failure.Load(); failure != nil {
		return *failure
	}
	return nil
}

// call calls work once, and reports any failure. It releases the lease only if work panics. The
// metrics count the partition as idle until the call has lasted for trial.
func (r *runner) call(c *claim, lease *coordinator.Lease, trial time.Duration) *workCall {
	counters := r.process.Partitions()
	counters.Owned.Add(1)
	context.AfterFunc(lease.Context(), func() { counters.Owned.Add(-1) })

	parent, cancel := context.WithCancelCause(c.ctx)
	defer cancel(nil)
	ctx, unbind := lease.Bind(parent)
	defer unbind()

	call := &workCall{set: r.Set, partition: c.partition, ctx: ctx, cancel: cancel}
	id := leaseID{r.c, lease.Key(), lease.Token()}
	workCalls.Store(id, call)
	defer workCalls.Delete(id)

	passed := time.AfterFunc(trial, func() {
		r.gauges.Working.Add(1)
		context.AfterFunc(ctx, func() { r.gauges.Working.Add(-1) })
	})
	defer passed.Stop()

	working, finish := context.WithCancel(context.Background())
	defer finish()
	stopWatching := context.AfterFunc(ctx, func() {
		if wait.Sleep(working, stopTimeout) {
			r.warnings.log("the work on a partition has not returned, although its context is canceled",
				"key", lease.Key(), "partition", c.partition, "waited", stopTimeout)
			c.stop(nil) // if the lease is lost, the partition must not wait for this call
		}
	})
	defer stopWatching()

	returned := false
	defer func() {
		if !returned {
			lease.MarkInterrupted()
			_ = lease.Release(c.ctx)
		}
	}()
	err := r.work(ctx, c.partition, lease)
	returned = true
	r.report(c, call, lease, err)
	return call
}

// report logs and counts the failure of a call of work that has returned err, if it has failed.
func (r *runner) report(c *claim, call *workCall, lease *coordinator.Lease, err error) {
	if call.ctx.Err() != nil && (r.process.IsCancellation(call.ctx, err) || guard.Interrupted(call.ctx, err)) {
		err = nil
	}
	message := "the work on a partition has failed"
	if routed := call.err(); routed != nil {
		message = "a routed call has failed, so its partition loads again; if a call has changed nothing, return partition.Unchanged(err)"
		err = cmp.Or(err, routed)
	}
	if !c.ended() {
		err = cmp.Or(err, lease.Err(), errReturnedEarly)
	}
	if err == nil {
		return
	}
	r.process.Partitions().Failures.Add(1)
	if errors.Is(err, token.ErrStale) && lease.Held() {
		r.process.Elections().StaleTerms.Add(1)
	}
	r.errors.log(message, "key", lease.Key(), "partition", c.partition, "token", lease.Token(), "cause", err)
}
