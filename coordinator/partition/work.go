package partition

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

// stopTimeout is how long work may take to return after a cancellation, before a warning is logged.
const stopTimeout = 5 * time.Second

var errReturnedEarly = errors.New("work returned nil before its context was canceled")

// call calls work once, and reports any failure. It releases the lease only if work panics. The
// metrics count the partition as idle until the call has lasted for trial, or a routed call has
// succeeded.
func (r *runner) call(c *claim, lease *coordinator.Lease, trial time.Duration) *workCall {
	counters := r.process.Partitions()
	counters.Owned.Add(1)
	context.AfterFunc(lease.Context(), func() { counters.Owned.Add(-1) })

	parent, cancel := context.WithCancelCause(c.ctx)
	defer cancel(nil)
	ctx, unbind := lease.Bind(parent)
	defer unbind()

	markWorking := sync.OnceFunc(func() {
		r.gauges.Working.Add(1)
		context.AfterFunc(ctx, func() { r.gauges.Working.Add(-1) })
	})
	passed := time.AfterFunc(trial, markWorking)
	defer passed.Stop()

	call := &workCall{partition: c.partition, ctx: ctx, cancel: cancel, failing: &c.failing, markWorking: markWorking}
	r.running.add(lease, call)
	defer r.running.remove(lease)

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
