package coordinator_test

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
)

func TestRequestID(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1)
		co := n.Coordinator()
		id := coordinator.WithRequestID("id")
		step(t, "joins an existing request", func() {
			holder := n.Acquire(t, "key")
			one := n.StartAcquire(t, "key", id)
			n.WaitQueueLen(t, "key", 1)
			two := n.StartAcquire(t, "key", id)
			three := n.StartAcquire(t, "key", coordinator.WithRequestID("another"))
			n.WaitQueueLen(t, "key", 2)
			harness.Release(t, holder)
			first, second := one.Lease(), two.Lease()
			require.Equal(t, first.Token(), second.Token())
			three.RequireBlocked()

			joined := n.Acquire(t, "key", id) // a granted request can be joined too
			require.Equal(t, first.Token(), joined.Token())
			harness.Release(t, second)
			for _, l := range []*coordinator.Lease{first, second, joined} {
				require.ErrorIs(t, l.Err(), coordinator.ErrReleased)
				require.NoError(t, l.Release(harness.Context(t)))
			}
			harness.Release(t, three.Lease())
			c.WaitIdle(t)
		})
		step(t, "joins a lease set", func() {
			one, err := co.AcquireAll(harness.Context(t), []string{"b", "a"}, id)
			require.NoError(t, err)
			two, err := co.AcquireAll(harness.Context(t), []string{"a", "b", "a"}, id)
			require.NoError(t, err)
			require.NoError(t, one.Release(harness.Context(t)))
			require.ErrorIs(t, two.Err(), coordinator.ErrReleased)
		})
		step(t, "rejects different parameters", func() {
			lease := n.Acquire(t, "key", id)
			before := n.Status().Batches
			for _, call := range []func() error{
				func() error { _, err := co.Acquire(harness.Context(t), "other", id); return err },
				func() error { _, err := co.AcquireAll(harness.Context(t), []string{"key", "other"}, id); return err },
				func() error {
					_, err := co.Acquire(harness.Context(t), "key", id, coordinator.WithTTL(harness.LongTTL))
					return err
				},
				func() error {
					_, err := co.Acquire(harness.Context(t), "key", id, coordinator.WithMaxHold(harness.TTL))
					return err
				},
			} {
				err := call()
				require.ErrorIs(t, err, coordinator.ErrInvalid)
				require.ErrorContains(t, err, `"id"`)
				require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, err))
			}
			require.Equal(t, before, n.Status().Batches)
			harness.Release(t, lease)
		})
		step(t, "withdrawn when the last caller cancels", func() {
			holder := n.Acquire(t, "key")
			one, two := n.StartAcquire(t, "key", id), n.StartAcquire(t, "key", id)
			n.WaitQueueLen(t, "key", 1)
			one.Cancel()
			require.ErrorIs(t, one.Err(), context.Canceled)
			require.Len(t, n.Inspect(t, "key").Waiters, 1)
			two.RequireBlocked()
			two.Cancel()
			require.ErrorIs(t, two.Err(), context.Canceled)
			n.WaitQueueLen(t, "key", 0)
			harness.Release(t, holder)
			c.WaitIdle(t)
		})
		step(t, "does not join a released request", func() {
			first := n.Acquire(t, "key", id)
			ended, cancel := context.WithCancel(harness.Context(t))
			cancel()
			_ = first.Release(ended) // continues in the background
			second := n.Acquire(t, "key", id)
			require.Greater(t, second.Token(), first.Token())
			harness.Release(t, second)
		})
		step(t, "TryAcquire does not join a queued request", func() {
			holder := n.Acquire(t, "key")
			one := n.StartAcquire(t, "key", id)
			n.WaitQueueLen(t, "key", 1)
			_, err := n.TryAcquire(t, "key", id)
			require.ErrorIs(t, err, coordinator.ErrLocked)
			one.RequireBlocked()
			harness.Release(t, holder)
			lease := one.Lease()
			same, err := n.TryAcquire(t, "key", id)
			require.NoError(t, err)
			require.Equal(t, lease.Token(), same.Token())
			harness.Release(t, lease)
		})
		step(t, "Acquire survives a concurrent TryAcquire", func() {
			holder := n.Acquire(t, "key")
			for range 20 {
				tried := make(chan error, 1)
				go func() {
					_, err := co.TryAcquire(harness.Context(t), "key", id)
					tried <- err
				}()
				waiter := n.StartAcquire(t, "key", id)
				if err := <-tried; err != nil {
					require.ErrorIs(t, err, coordinator.ErrLocked)
				}
				n.WaitQueueLen(t, "key", 1)
				waiter.Cancel()
				require.ErrorIs(t, waiter.Err(), context.Canceled)
			}
			harness.Release(t, holder)
			c.WaitIdle(t)
		})
		step(t, "visible in Inspect", func() {
			lease := n.Acquire(t, "key", id)
			waiter := n.StartAcquire(t, "key", coordinator.WithRequestID("next"), coordinator.WithMetadata("nightly"))
			n.WaitQueueLen(t, "key", 1)
			info := n.Inspect(t, "key")
			require.Equal(t, "id", info.Holder.RequestID)
			require.Equal(t, "next", info.Waiters[0].RequestID)
			require.Equal(t, "nightly", info.Waiters[0].Metadata)
			harness.Release(t, lease)
			harness.Release(t, waiter.Lease())
		})
	})
}

func TestRequestID_DeadlockIsDetectedPerCaller(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		_, n := r.setup(t, 1)
		co := n.Coordinator()
		held := n.Acquire(t, "key")
		waiter := n.StartAcquire(t, "key", coordinator.WithRequestID("id"))
		n.WaitQueueLen(t, "key", 1)
		_, err := co.Acquire(held.Context(), "key", coordinator.WithRequestID("id"))
		require.ErrorIs(t, err, coordinator.ErrWouldDeadlock)
		harness.Release(t, held)
		harness.Release(t, waiter.Lease())

		// Joining a granted request does not wait, so it cannot deadlock.
		lease := n.Acquire(t, "key", coordinator.WithRequestID("again"))
		joined, err := co.Acquire(lease.Context(), "key", coordinator.WithRequestID("again"))
		require.NoError(t, err)
		require.Equal(t, lease.Token(), joined.Token())
		harness.Release(t, lease)
	})
}

// Acquire must not return a lease that another caller with the same ID has already released.
func TestRequestID_DoesNotReturnReleasedLease(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		_, n := r.setup(t, 1, oneGroup)
		co := n.Coordinator()
		ctx := harness.Context(t)
		var ended atomic.Int32
		harness.Parallel(4, func(int) {
			for range 50 {
				lease, err := co.Acquire(ctx, "key", coordinator.WithRequestID("id"))
				if err != nil {
					t.Errorf("acquire: %v", err)
					return
				}
				if !lease.Held() {
					ended.Add(1)
				}
				_ = lease.Release(ctx)
			}
		})
		// Another caller can still release between Acquire and Held, so tolerate some
		// ended leases. The bug affected nearly every call.
		require.Less(t, ended.Load(), int32(100))
	})
}
