package partition

import (
	"context"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// Bounds of the exponential backoff before work that has failed runs again.
const (
	minRestartDelay = 50 * time.Millisecond
	maxRestartDelay = 5 * time.Second
	// maxReloadDelay applies if a routed call has failed. The load has then succeeded, and the
	// calls for all other keys of the partition are waiting.
	maxReloadDelay = 500 * time.Millisecond
)

// lossDelay is how long a claim outlasts a lease that was lost, revoked, or released by work. It
// keeps a lease that always ends at once from causing a busy loop.
const lossDelay = 500 * time.Millisecond

// A claim is a partition that counts toward this process's share. It ends when its context is
// canceled, even if work has not returned yet.
type claim struct {
	partition int
	ctx       context.Context
	stop      context.CancelCauseFunc
	failing   failingKeys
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

// keep runs terms until the claim ends, each with a new lease.
//
// It holds the old lease during the backoff. Suppose that work always fails on partition 1, and
// that A released the key meanwhile. B, which lacks one partition, could then take 1 instead of the
// free 2. A and B would take turns on 1, each would count it as its own, and nobody would take 2.
// For the same reason, a claim whose lease has ended is given up.
func (r *runner) keep(c *claim, lease *coordinator.Lease) {
	defer c.stop(nil)
	backoff := wait.Backoff{Base: minRestartDelay}
	var next trial
	for {
		began := time.Now()
		t := r.runTerm(c, lease, next.length)
		lasted := time.Since(began)
		next.update(t, lasted)
		delay := restartDelay(&backoff, t, lasted)
		wait.For(c.ctx, lease.Done(), delay)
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

// restartDelay returns the delay after a term that has just ended.
func restartDelay(backoff *wait.Backoff, t *term, lasted time.Duration) time.Duration {
	backoff.Limit = maxRestartDelay
	isNewFailure := lasted > maxRestartDelay
	if t.err() != nil {
		// A key that keeps failing is held back for holdTime after each load. So the partition
		// loads no more often than with the longest delay, but serves its other keys meanwhile.
		backoff.Limit = maxReloadDelay
		isNewFailure = time.Since(t.loaded) >= holdTime
	}
	if isNewFailure {
		backoff.Reset()
	}
	return backoff.Next()
}
