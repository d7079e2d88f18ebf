package partition

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/token"
)

// Bounds of the exponential backoff before work that has failed is called again.
const (
	minRestartDelay = 50 * time.Millisecond
	maxRestartDelay = 5 * time.Second
)

// lossDelay is how long a claim outlasts a lease that was lost, revoked, or released by work. It
// keeps a lease that always ends at once from causing a busy loop.
const lossDelay = 500 * time.Millisecond

// stopTimeout is how long work may take to return after a cancellation, before a warning is logged.
const stopTimeout = 5 * time.Second

// errorLogsPerMinute keeps thousands of partitions that fail together from filling the log.
const errorLogsPerMinute = 10

var errReturnedEarly = errors.New("work returned nil before its context was canceled")

// A claim is a partition that counts toward this process's share. It ends when its context is
// canceled, even if work has not returned yet.
type claim struct {
	partition int
	ctx       context.Context
	stop      context.CancelCauseFunc
}

func (c *claim) ended() bool { return c.ctx.Err() != nil }

// start starts to work on partition p. It signals ended when the claim ends.
func (r *runner) start(ctx context.Context, p int, lease *coordinator.Lease, ended chan<- struct{}) *claim {
	c := &claim{partition: p}
	c.ctx, c.stop = context.WithCancelCause(ctx)
	context.AfterFunc(c.ctx, func() { wait.Notify(ended) })
	r.process.Partitions().Moves.Add(1)
	r.workers.Go(func() { r.keep(c, lease) })
	return c
}

// keep calls work until the claim ends, each time with a new lease.
//
// It holds the old lease during the backoff. Suppose that work always fails on partition 1, and
// that A released the key meanwhile. B, which lacks one partition, could then take 1 instead of the
// free 2. A and B would take turns on 1, each would count it as its own, and nobody would take 2.
// For the same reason, a claim whose lease has ended is given up.
func (r *runner) keep(c *claim, lease *coordinator.Lease) {
	defer c.stop(nil)
	backoff := wait.Backoff{Base: minRestartDelay, Limit: maxRestartDelay}
	for {
		began := time.Now()
		r.call(c, lease)
		if time.Since(began) > maxRestartDelay { // after a long run, this is a new failure
			backoff.Reset()
		}
		wait.For(c.ctx, lease.Done(), backoff.Next())
		held := lease.Held()
		_ = lease.Release(c.ctx) // an unconfirmed release continues in the background
		if !held {
			wait.Sleep(c.ctx, lossDelay)
			return
		}

		// If this fails, balance looks for a free partition, and handles any error that persists.
		var err error
		lease, err = r.c.TryAcquire(c.ctx, lease.Key(), r.partitionOpts...)
		if err != nil {
			return
		}
	}
}

// call calls work once, and reports any failure. It releases the lease only if work panics.
func (r *runner) call(c *claim, lease *coordinator.Lease) {
	counters := r.process.Partitions()
	counters.Owned.Add(1)
	context.AfterFunc(lease.Context(), func() { counters.Owned.Add(-1) })

	ctx, cancel := lease.Bind(c.ctx)
	defer cancel()
	working, finish := context.WithCancel(context.Background())
	defer finish()
	stopWatching := context.AfterFunc(ctx, func() {
		if wait.Sleep(working, stopTimeout) {
			r.c.Logger().Warn("the work on a partition has not returned, although its context is canceled",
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

	if ctx.Err() != nil && r.process.IsCancellation(ctx, err) {
		err = nil
	}
	if !c.ended() {
		err = cmp.Or(err, lease.Err(), errReturnedEarly)
	}
	if err == nil {
		return
	}
	counters.Failures.Add(1)
	if errors.Is(err, token.ErrStale) && lease.Held() {
		r.process.Elections().StaleTerms.Add(1)
	}
	r.logError("the work on a partition has failed", "key", lease.Key(), "partition", c.partition, "token", lease.Token(), "cause", err)
}

// logError logs an error, unless too many were logged recently. The next record counts those.
func (r *runner) logError(message string, args ...any) {
	if !r.errorLogs.Allow() {
		r.unloggedErrors.Add(1)
		return
	}
	if n := r.unloggedErrors.Swap(0); n > 0 {
		args = append(args, "suppressed", n)
	}
	r.c.Logger().Error(message, args...)
}
