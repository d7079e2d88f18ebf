package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
)

// generateLoad runs a mix of tasks on the nodes and clients until ctx is done.
func generateLoad(ctx context.Context, nodes []*node, billing, search *node) {
	var wg sync.WaitGroup
	repeat := func(workers int, task func() error) {
		for range workers {
			wg.Go(func() {
				for ctx.Err() == nil {
					// Errors are expected here, and the observers report them.
					if err := task(); err != nil {
						sleep(ctx, 500*time.Millisecond)
					}
				}
			})
		}
	}
	guard := token.NewGuard()
	for _, n := range nodes {
		repeat(2, func() error { return n.hold(ctx, randomKey("order", 40), 100*time.Millisecond) })
		repeat(4, func() error { return n.hold(ctx, "report/daily", 400*time.Millisecond) })
		repeat(1, func() error { return n.hold(ctx, fmt.Sprintf("shift/%d", n.Status().NodeID), 24*time.Hour) })
		repeat(1, func() error { return n.transfer(ctx) })
		repeat(1, func() error { return n.tryReport(ctx) })
		repeat(1, func() error { return n.writeLate(ctx, guard) })
		repeat(1, func() error { return n.hold(ctx, "cron/cleanup", time.Second, coordinator.WithMinHold(8*time.Second)) })
	}
	repeat(4, func() error { return search.hold(ctx, "catalog", 2*time.Second, coordinator.WithShared()) })
	repeat(1, func() error {
		return search.hold(ctx, "index/shard-1", time.Second, coordinator.WithCache(time.Minute))
	})
	repeat(5, func() error { return billing.hold(ctx, "api/payments", time.Second, coordinator.WithPermits(2, 6)) })
	wg.Wait()
}

// hold holds key for a random time with the given mean.
func (n *node) hold(ctx context.Context, key string, mean time.Duration, opts ...coordinator.AcquireOption) error {
	return n.Do(ctx, key, func(ctx context.Context, _ *coordinator.Lease) error {
		sleep(ctx, mean/2+rand.N(mean))
		return nil
	}, append(opts, coordinator.WithWaitTimeout(10*time.Second))...)
}

// transfer holds two keys at once.
func (n *node) transfer(ctx context.Context) error {
	keys := []string{randomKey("account", 6), randomKey("account", 6)}
	return n.DoAll(ctx, keys, func(ctx context.Context, _ *coordinator.LeaseSet) error {
		sleep(ctx, 200*time.Millisecond)
		return nil
	})
}

// tryReport tries a contended key and usually fails with ErrLocked.
func (n *node) tryReport(ctx context.Context) error {
	lease, err := n.TryAcquire(ctx, "report/daily")
	if err != nil {
		return err
	}
	return lease.Release(ctx)
}

// writeLate is deliberately faulty: it keeps working after its lease has expired.
// Another node holds the key by then, so the guard rejects the second write.
func (n *node) writeLate(ctx context.Context, guard *token.Guard) error {
	const maxHold = 1500 * time.Millisecond
	return n.Do(ctx, "nightly/close", func(_ context.Context, lease *coordinator.Lease) error {
		if err := guard.Accept("ledger", lease.Token()); err != nil {
			return err
		}
		sleep(ctx, maxHold+500*time.Millisecond)
		return n.metrics.RecordStale(guard.Accept("ledger", lease.Token()))
	}, coordinator.WithMaxHold(maxHold))
}

func randomKey(prefix string, n int) string { return fmt.Sprintf("%s/%d", prefix, rand.IntN(n)) }

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}
