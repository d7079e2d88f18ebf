package coordinator_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestClose_UnblocksCallsWithoutQuorum(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3)
		co := n.Coordinator()
		ctx := harness.Context(t)
		holder := c.Node(2).Acquire(t, "held")
		lease := n.Acquire(t, "mine")
		c.Isolate(n.ID())
		time.Sleep(2 * time.Second) // forces EnsureRemaining to renew
		calls := []func() error{
			func() error { _, err := co.Acquire(ctx, "held"); return err },
			func() error { _, err := co.Acquire(ctx, "free"); return err },
			func() error { _, err := co.Acquire(ctx, "free", coordinator.WithRequestID("id")); return err },
			func() error { _, err := co.AcquireAll(ctx, []string{"a", "b", "c"}); return err },
			func() error { return co.WaitAvailable(ctx) },
			func() error { return lease.EnsureRemaining(ctx, harness.TTL*9/10-time.Second) },
			func() error {
				return co.Do(ctx, "held", func(context.Context, *coordinator.Lease) error { return nil })
			},
		}
		const callers = 15
		errs := make(chan error, callers*len(calls))
		for range callers {
			for _, call := range calls {
				go func() { errs <- call() }()
			}
		}
		c.WaitFor(t, func() bool {
			return co.Status().Requests >= 3*callers+2
		})
		closed := make(chan struct{})
		go func() {
			defer close(closed)
			n.Close()
		}()
		for range cap(errs) {
			err := harness.Receive(t, errs)
			require.ErrorIs(t, err, coordinator.ErrClosed)
		}
		<-closed
		harness.RequireClosed(t, co)
		require.ErrorIs(t, lease.Err(), coordinator.ErrClosed)
		harness.RequireHeld(t, holder)
	})
}

// A holder may still rely on an earlier result of Remaining, so only its keys stay locked.
func TestClose_KeepsOnlyHeldKeys(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup)
		require.NoError(t, c.MoveLeader(harness.Context(t), "key", 1))
		co := n.Coordinator()
		lease := n.Acquire(t, "key")
		set, err := co.AcquireAll(harness.Context(t), []string{"a", "b"})
		require.NoError(t, err)
		next := c.Node(2).StartAcquire(t, "key")
		c.Node(2).WaitQueueLen(t, "key", 1)
		finishing := n.Acquire(t, "finishing")
		time.AfterFunc(time.Second/2, func() { _ = finishing.ReleaseAsync() })
		validUntil := time.Now().Add(lease.Remaining())

		results := make([]error, 8)
		harness.Parallel(len(results), func(i int) { results[i] = co.Close() })
		for _, err := range results {
			require.NoError(t, err)
		}
		require.NoError(t, co.Close())
		for _, l := range []harness.Handle{lease, set} {
			require.False(t, l.Held())
			<-l.Done()
			require.ErrorIs(t, l.Err(), coordinator.ErrLeaseLost)
			require.ErrorIs(t, l.Err(), coordinator.ErrClosed)
			require.ErrorIs(t, context.Cause(l.Context()), coordinator.ErrClosed)
			require.ErrorIs(t, l.Release(harness.Context(t)), coordinator.ErrLeaseLost)
		}
		require.Equal(t, coordinator.StateReleased, finishing.State())
		require.Nil(t, c.Node(2).Inspect(t, "finishing").Holder)
		require.Greater(t, next.Lease().Token(), lease.Token())
		require.False(t, time.Now().Before(validUntil), "the key passed on before its TTL")
		c.WaitOtherLeader(t, "key", n.ID())
		harness.RequireClosed(t, co)
		require.NoError(t, co.Shutdown(harness.Context(t)))
		require.NoError(t, co.Status().Err)
	})
}

func TestClose_CompletesPendingReleases(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		_, n := r.setup(t, 1)
		for range testutil.ByTier(3, 10, 10) {
			lease := n.Acquire(t, "key")
			released := make(chan error, 1)
			go func() { released <- lease.Release(harness.Context(t)) }()
			harness.Receive(t, lease.Done())
			n.Close()
			if err := <-released; err != nil {
				require.ErrorIs(t, err, coordinator.ErrLeaseLost) // Close won the race
			}
			n.Restart()
		}
	})
}

func TestShutdown_WaitsForHolders(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3)
		ctx := harness.Context(t)
		require.NoError(t, c.MoveLeader(ctx, "key", 1))
		co := n.Coordinator()
		lease := n.Acquire(t, "key")
		lost := n.Acquire(t, "limited", coordinator.WithMaxHold(5*harness.TTL))
		other := c.Node(2).Acquire(t, "other")
		waiter := n.StartAcquire(t, "other")
		c.Node(2).WaitQueueLen(t, "other", 1)

		stopped := harness.Go(func() error { return co.Shutdown(ctx) })
		require.ErrorIs(t, waiter.Err(), coordinator.ErrClosed)
		harness.RequireClosed(t, co)
		harness.RequireHeld(t, lease)
		// Held leases are still renewed.
		time.Sleep(2 * harness.TTL)
		harness.RequireHeld(t, lease)
		harness.RequireHeld(t, lost)
		// Shutdown does not wait for lost leases.
		isolateFor(c, n, harness.TTL)
		require.False(t, lost.Held())
		require.False(t, lease.Held())

		require.NoError(t, harness.Receive(t, stopped))
		n.Close()
		require.True(t, other.Held())
		c.WaitOtherLeader(t, "key", n.ID())
	})
}

func TestShutdown_WaitsForRevokedHolder(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1)
		ctx := harness.Context(t)
		lease := n.Acquire(t, "key")
		time.Sleep(harness.TTL) // the limit on the wait counts from the revocation, not from the grant
		require.NoError(t, c.Node(1).Coordinator().Revoke(ctx, "key", lease.Token(), "test"))
		harness.Receive(t, lease.Done())

		stopped := harness.Go(func() error { return n.Coordinator().Shutdown(ctx) })
		time.Sleep(harness.TTL / 2)
		require.Empty(t, stopped, "Shutdown did not wait")
		released := time.Now()
		require.ErrorIs(t, lease.Release(ctx), coordinator.ErrRevoked)
		require.NoError(t, harness.Receive(t, stopped))
		require.Less(t, time.Since(released), harness.TTL/4, "Shutdown went on waiting after the release")
	})
}

func TestShutdown_ReturnsAfterLastRelease(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		_, n := r.setup(t, 1)
		ctx := harness.Context(t)
		co := n.Coordinator()
		lease := n.Acquire(t, "key")
		done := make(chan error, 1)
		go func() { done <- co.Shutdown(ctx) }()
		time.Sleep(2 * harness.TTL)
		select {
		case err := <-done:
			require.FailNow(t, "Shutdown did not wait", "%v", err)
		default:
		}
		require.NoError(t, lease.Release(ctx))
		require.NoError(t, <-done)
		require.ErrorIs(t, lease.Err(), coordinator.ErrReleased)
	})
}

func TestShutdown_WaitsForReleaseAsync(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup)
		lease := n.Acquire(t, "key")
		require.NoError(t, lease.ReleaseAsync())
		require.NoError(t, n.Coordinator().Shutdown(harness.Context(t)))
		require.Equal(t, coordinator.StateReleased, lease.State())
		_, err := c.Node(2).TryAcquire(t, "key")
		require.NoError(t, err)
	})
}

// The holder may still rely on an earlier result of Remaining, so its key must stay locked.
func TestShutdown_StopsWhenContextExpires(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup)
		co := n.Coordinator()
		lease := n.Acquire(t, "key")
		next := c.Node(2).StartAcquire(t, "key")
		c.Node(2).WaitQueueLen(t, "key", 1)
		c.Node(2).Acquire(t, "other")
		n.StartAcquire(t, "other")
		c.Node(2).WaitQueueLen(t, "other", 1)
		validUntil := time.Now().Add(lease.Remaining())

		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		err := co.Shutdown(canceled)
		require.ErrorIs(t, err, context.Canceled)
		require.ErrorContains(t, err, "still held")
		require.ErrorIs(t, lease.Err(), coordinator.ErrLeaseLost)
		require.ErrorIs(t, lease.Err(), coordinator.ErrClosed)
		require.Empty(t, c.Node(2).Inspect(t, "other").Waiters)

		require.NoError(t, co.Close()) // as a deferred call would; it must not free the key
		require.Greater(t, next.Lease().Token(), lease.Token())
		require.False(t, time.Now().Before(validUntil), "the key passed on before its TTL")
	})
}

func TestShutdown_ReleasedLeaseIsNoError(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, n := clientRole.setup(t, 3, oneGroup)
		lease := n.Acquire(t, "key")
		for member := 1; member <= 3; member++ {
			c.Delay(n.ID(), member, time.Millisecond, time.Millisecond)
		}
		require.NoError(t, lease.ReleaseAsync())
		expired, cancel := context.WithCancel(t.Context())
		cancel()
		require.NoError(t, n.Coordinator().Shutdown(expired))
		_, err := c.Node(1).Coordinator().TryAcquire(harness.Context(t), "key")
		require.NoError(t, err)
	})
}
