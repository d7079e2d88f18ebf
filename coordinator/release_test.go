package coordinator_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

func TestRelease(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup)
		require.NoError(t, c.MoveLeader(harness.Context(t), "key", 2))
		step(t, "idempotent", func() {
			lease := n.Acquire(t, "key")
			for range 3 {
				harness.Release(t, lease)
				require.Equal(t, coordinator.StateReleased, lease.State())
			}
		})
		step(t, "ends the lease before it commits", func() {
			lease := n.Acquire(t, "key")
			c.Isolate(n.ID())
			ctx, cancel := context.WithTimeout(context.Background(), time.Millisecond)
			defer cancel()
			err := lease.Release(ctx)
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.Equal(t, coordinator.OutcomeUnknown, harness.Outcome(t, err))
			require.False(t, lease.Held())
			<-lease.Done()
			<-lease.AtRisk()
			require.Equal(t, coordinator.StateReleasing, lease.State())
			require.NotNil(t, c.Node(2).Inspect(t, "key").Holder)
			c.Heal()
			harness.Release(t, lease)
			require.Equal(t, coordinator.StateReleased, lease.State())
			require.Nil(t, c.Node(2).Inspect(t, "key").Holder)
		})
		step(t, "accepts the lease context", func() {
			lease := n.Acquire(t, "key")
			require.NoError(t, lease.Release(lease.Context()))
			lease = n.Acquire(t, "key")
			bound, unbind := lease.Bind(harness.Context(t))
			defer unbind()
			require.NoError(t, lease.Release(bound))
			require.Nil(t, c.Node(2).Inspect(t, "key").Holder)
		})
	})
}

// Release cancels all contexts derived from the lease. It ignores that
// cancellation, but still honors their deadlines and the parents passed to Bind.
func TestRelease_DerivedContext(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3)
		parent, cancel := context.WithCancel(harness.Context(t))
		defer cancel()
		bind := func(parent context.Context, lease *coordinator.Lease) context.Context {
			ctx, unbind := lease.Bind(parent)
			t.Cleanup(unbind)
			return ctx
		}
		timed := n.Acquire(t, "timed")
		bound, nested, wrapped := n.Acquire(t, "bound"), n.Acquire(t, "nested"), n.Acquire(t, "wrapped")
		c.Isolate(n.ID())

		ctx, stop := context.WithTimeout(timed.Context(), harness.ElectionTimeout)
		defer stop()
		require.ErrorIs(t, harness.Call(t, func() error { return timed.Release(ctx) }), context.DeadlineExceeded)

		var results []<-chan error
		for lease, ctx := range map[*coordinator.Lease]context.Context{
			bound:   bind(parent, bound),
			nested:  bind(bind(parent, nested), nested),
			wrapped: bind(context.WithValue(bind(parent, wrapped), contextKey{}, 1), wrapped),
		} {
			results = append(results, harness.Go(func() error { return lease.Release(ctx) }))
			harness.Receive(t, lease.Done())
		}
		cancel()
		for _, result := range results {
			err := harness.Receive(t, result)
			require.ErrorIs(t, err, context.Canceled)
			require.Equal(t, coordinator.OutcomeUnknown, harness.Outcome(t, err))
		}
	})
}

func TestRelease_ProceedsWithCanceledContext(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup)
		lease := n.Acquire(t, "key")
		next := c.Node(2).StartAcquire(t, "key")
		c.Node(2).WaitQueueLen(t, "key", 1)
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		err := lease.Release(ctx)
		require.ErrorIs(t, err, context.Canceled)
		require.Equal(t, coordinator.OutcomeUnknown, harness.Outcome(t, err))
		require.False(t, lease.Held())
		harness.Release(t, next.Lease())
		require.NoError(t, lease.Release(harness.Context(t)))
		c.WaitIdle(t)
	})
}

func TestRelease_DoesNotAffectNextHolder(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup)
		released := n.Acquire(t, "key")
		harness.Release(t, released)
		lost := n.Acquire(t, "key")
		isolateFor(c, n, harness.TTL)
		require.False(t, lost.Held())
		current := n.Acquire(t, "key")

		harness.Release(t, released)
		require.NoError(t, released.ReleaseAsync())
		requireLost(t, lost)
		err := lost.Release(harness.Context(t))
		require.NotErrorIs(t, err, coordinator.ErrReleased)
		require.NotErrorIs(t, err, coordinator.ErrClosed)
		require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, err))

		harness.RequireHeld(t, current)
		require.Equal(t, current.Token(), n.Inspect(t, "key").Holder.Token)
	})
}

func TestRelease_LostLeaseDoesNotBlock(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3)
		co := n.Coordinator()
		lease := n.Acquire(t, "key")
		set, err := co.AcquireAll(harness.Context(t), []string{c.KeyIn(1, "a"), c.KeyIn(2, "b"), c.KeyIn(3, "c")})
		require.NoError(t, err)
		running, errs := make(chan struct{}), make(chan error, 3)
		go func() {
			errs <- co.Do(context.Background(), "do", func(ctx context.Context, _ *coordinator.Lease) error {
				close(running)
				<-ctx.Done()
				return nil
			})
		}()
		<-running
		c.Isolate(n.ID())
		time.Sleep(harness.TTL)

		// These calls have no deadline and cannot commit.
		for _, h := range []harness.Handle{lease, set} {
			go func() { errs <- h.Release(context.Background()) }()
		}
		for range cap(errs) {
			err := harness.Receive(t, errs)
			require.ErrorIs(t, err, coordinator.ErrLeaseLost)
		}
		require.Equal(t, 3, co.Status().Requests) // the releases are still pending
		c.Heal()
		c.WaitIdle(t)
	})
}

func TestReleaseAsync_DoesNotBlock(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3)
		lease := n.Acquire(t, "key")
		set, err := n.Coordinator().AcquireAll(harness.Context(t), []string{"one", "two"})
		require.NoError(t, err)
		c.Isolate(n.ID())
		require.NoError(t, lease.ReleaseAsync())
		require.ErrorIs(t, lease.Err(), coordinator.ErrReleased)
		require.Equal(t, coordinator.StateReleasing, lease.State())
		<-lease.Done()
		require.NoError(t, set.ReleaseAsync())
		require.Equal(t, coordinator.StateReleasing, set.State())
		require.NoError(t, lease.ReleaseAsync())

		c.Heal()
		c.WaitFor(t, func() bool {
			return lease.State() == coordinator.StateReleased && set.State() == coordinator.StateReleased
		})
		require.NoError(t, lease.Release(harness.Context(t)))
		c.WaitIdle(t)
	})
}

// A node's TryAcquire is ordered after its own ReleaseAsync, even across a leader
// change.
func TestReleaseAsync_PreservesOrder(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup)
		var last token.Token
		for i := range testutil.ByTier(30, 100, 100) {
			lease, err := n.TryAcquire(t, "key")
			require.NoError(t, err, "round %d", i)
			require.Greater(t, lease.Token(), last)
			last = lease.Token()
			require.NoError(t, lease.ReleaseAsync())
			if i%10 == 0 {
				require.NoError(t, c.MoveLeader(harness.Context(t), "key", 1+i/10%3))
			}
		}
	})
}

// A caller may defer a release before it checks the error of the call that returned nil.
func TestRelease_NilReceiver(t *testing.T) {
	var (
		lease *coordinator.Lease
		set   *coordinator.LeaseSet
		c     *coordinator.Coordinator
	)
	ctx := t.Context()
	for name, release := range map[string]func() error{
		"Lease.Release":                     func() error { return lease.Release(ctx) },
		"Lease.Release with its Context":    func() error { return lease.Release(lease.Context()) },
		"Lease.ReleaseAsync":                func() error { return lease.ReleaseAsync() },
		"LeaseSet.Release":                  func() error { return set.Release(ctx) },
		"LeaseSet.Release with its Context": func() error { return set.Release(set.Context()) },
		"LeaseSet.ReleaseAsync":             func() error { return set.ReleaseAsync() },
		"Coordinator.Close":                 func() error { return c.Close() },
		"Coordinator.Shutdown":              func() error { return c.Shutdown(ctx) },
		"Lease.Detach": func() error {
			_, err := lease.Detach(ctx, time.Minute)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			var err error
			require.NotPanics(t, func() { err = release() })
			require.ErrorIs(t, err, coordinator.ErrInvalid)
			require.ErrorContains(t, err, "is nil: first check the error")
			require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, err))
		})
	}
	t.Run("Lease.Context is canceled", func(t *testing.T) {
		require.NotPanics(t, func() { ctx = lease.Context() })
		require.ErrorIs(t, context.Cause(ctx), coordinator.ErrInvalid)
	})
}
