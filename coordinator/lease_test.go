package coordinator_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestLease_Context(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		_, n := r.setup(t, 1, oneGroup)
		type valueKey struct{}
		ctx := context.WithValue(harness.Context(t), valueKey{}, "from Acquire")
		newLease := func(t *testing.T) *coordinator.Lease {
			t.Helper()
			lease, err := n.Coordinator().Acquire(ctx, "key")
			require.NoError(t, err)
			return lease
		}
		step(t, "inherits values but no deadline", func() {
			lease := newLease(t)
			require.Equal(t, "from Acquire", lease.Context().Value(valueKey{}))
			_, has := lease.Context().Deadline()
			require.False(t, has)
			harness.Release(t, lease)
		})
		step(t, "canceled by release", func() {
			lease := newLease(t)
			require.NoError(t, context.Cause(lease.Context()))
			harness.Release(t, lease)
			<-lease.Context().Done()
			require.ErrorIs(t, lease.Context().Err(), context.Canceled)
			require.ErrorIs(t, context.Cause(lease.Context()), coordinator.ErrReleased)
		})
		step(t, "canceled as soon as a suspended process resumes", func() {
			lease := newLease(t)
			n.Clock().Advance(harness.TTL)
			require.Error(t, lease.Context().Err())
			require.ErrorIs(t, context.Cause(lease.Context()), coordinator.ErrLeaseLost)
			require.ErrorContains(t, context.Cause(lease.Context()), "renewal timed out")
		})
		step(t, "Bind follows the parent", func() {
			lease := newLease(t)
			reason := errors.New("custom cause")
			parent, cancel := context.WithCancelCause(context.WithValue(harness.Context(t), valueKey{}, "from parent"))
			bound, unbind := lease.Bind(parent)
			defer unbind()
			require.Equal(t, "from parent", bound.Value(valueKey{}))
			require.NoError(t, bound.Err())
			cancel(reason)
			<-bound.Done()
			require.ErrorIs(t, context.Cause(bound), reason)
			harness.RequireHeld(t, lease)
			harness.Release(t, lease)
		})
		step(t, "Bind follows the lease", func() {
			lease := newLease(t)
			released, unbind := lease.Bind(harness.Context(t))
			defer unbind()
			harness.Release(t, lease)
			<-released.Done()
			require.ErrorIs(t, context.Cause(released), coordinator.ErrReleased)

			lease = newLease(t)
			lost, unbind := lease.Bind(harness.Context(t))
			defer unbind()
			n.Clock().Advance(harness.TTL)
			require.Error(t, lost.Err())
			require.ErrorIs(t, context.Cause(lost), coordinator.ErrLeaseLost)
		})
		step(t, "unbind keeps the lease", func() {
			lease := newLease(t)
			bound, unbind := lease.Bind(harness.Context(t))
			unbind()
			<-bound.Done()
			require.ErrorIs(t, context.Cause(bound), context.Canceled)
			harness.RequireHeld(t, lease)
			harness.Release(t, lease)
		})
	})
}

func TestLease_EnsureRemaining(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup)
		ctx := harness.Context(t)
		lease := n.Acquire(t, "key")
		const validity = harness.TTL * 9 / 10
		step(t, "enough time left", func() {
			before := n.Status().Batches
			require.NoError(t, lease.EnsureRemaining(ctx, validity/2))
			require.NoError(t, lease.EnsureRemaining(ctx, -1))
			require.Equal(t, before, n.Status().Batches)
		})
		step(t, "renews", func() {
			time.Sleep(validity / 10)
			require.Less(t, lease.Remaining(), validity*95/100)
			before := n.Status().Batches
			require.NoError(t, lease.EnsureRemaining(ctx, validity*95/100))
			require.Greater(t, n.Status().Batches, before)
			require.GreaterOrEqual(t, lease.Remaining(), validity*95/100)
			require.LessOrEqual(t, lease.Remaining(), validity)
		})
		step(t, "exceeds the validity period", func() {
			require.NoError(t, lease.EnsureRemaining(ctx, validity-time.Second))
			err := lease.EnsureRemaining(ctx, validity)
			require.ErrorIs(t, err, coordinator.ErrInvalid)
			harness.RequireHeld(t, lease)
		})
		step(t, "exceeds max hold", func() {
			limited := n.Acquire(t, "limited", coordinator.WithMaxHold(harness.TTL/2))
			require.LessOrEqual(t, limited.Remaining(), validity/2)
			require.ErrorIs(t, limited.EnsureRemaining(ctx, validity*3/4), coordinator.ErrInvalid)
			harness.Release(t, limited)
		})
		step(t, "no quorum", func() {
			c.Isolate(n.ID())
			time.Sleep(validity / 2)
			short, cancel := context.WithTimeout(ctx, time.Millisecond)
			defer cancel()
			err := lease.EnsureRemaining(short, validity*95/100)
			require.ErrorIs(t, err, coordinator.ErrUnavailable)
			require.ErrorIs(t, err, context.DeadlineExceeded)
			harness.RequireHeld(t, lease)
		})
		step(t, "lease ends", func() {
			waiting := make(chan error, 1)
			go func() { waiting <- lease.EnsureRemaining(ctx, validity*95/100) }()
			time.Sleep(validity / 2)
			require.False(t, lease.Held())
			require.ErrorIs(t, <-waiting, coordinator.ErrLeaseLost)
			c.Heal()
			other := n.Acquire(t, "key")
			harness.Release(t, other)
			require.ErrorIs(t, other.EnsureRemaining(ctx, 1), coordinator.ErrReleased)
		})
	})
}

func TestLease_MaxHold(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup)
		ctx := harness.Context(t)
		require.NoError(t, c.MoveLeader(ctx, "key", 2))
		step(t, "enforced by the holder", func() {
			lease := n.Acquire(t, "key", coordinator.WithTTL(2*harness.TTL), coordinator.WithMaxHold(harness.TTL))
			time.Sleep(harness.TTL / 2)
			require.NoError(t, lease.EnsureRemaining(ctx, harness.TTL/10))
			require.True(t, lease.Held())
			time.Sleep(harness.TTL * 4 / 10)
			require.False(t, lease.Held())
			require.ErrorIs(t, lease.Err(), coordinator.ErrLeaseLost)
			require.ErrorContains(t, lease.Err(), "max hold")
			require.EqualValues(t, 1, n.Counters().LostMaxHold)
			c.WaitIdle(t)
		})
		step(t, "enforced by the leader", func() {
			waitPreferredMember(t, c, n, "key") // a switch could replace the event that has the reason
			lease := n.Acquire(t, "key", coordinator.WithTTL(2*harness.TTL), coordinator.WithMaxHold(harness.TTL))
			next := c.Node(3).StartAcquire(t, "key")
			c.Node(3).WaitQueueLen(t, "key", 1)
			proposed := c.Stats().ExpiriesProposed
			pauseUntil(t, n, next.Done())
			require.Greater(t, next.Lease().Token(), lease.Token())
			require.Greater(t, c.Stats().ExpiriesProposed, proposed)
			harness.Receive(t, lease.Done())
			require.ErrorContains(t, lease.Err(), "max hold")
		})
	})
}

func requireLost(t *testing.T, h harness.Handle) {
	t.Helper()
	require.False(t, h.Held())
	require.Equal(t, coordinator.StateLost, h.State())
	require.Zero(t, h.Remaining())
	require.ErrorIs(t, h.Err(), coordinator.ErrLeaseLost)
	<-h.Done()
	<-h.AtRisk()
	<-h.Context().Done()
	require.ErrorIs(t, context.Cause(h.Context()), coordinator.ErrLeaseLost)
	bound, unbind := h.Bind(harness.Context(t))
	defer unbind()
	<-bound.Done()
	require.ErrorIs(t, context.Cause(bound), coordinator.ErrLeaseLost)
	require.ErrorIs(t, h.EnsureRemaining(harness.Context(t), 1), coordinator.ErrLeaseLost)
	require.ErrorIs(t, h.Release(harness.Context(t)), coordinator.ErrLeaseLost)
	err := h.ReleaseAsync()
	require.ErrorIs(t, err, coordinator.ErrLeaseLost)
	require.ErrorContains(t, err, "ReleaseAsync")
	require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, err))
}

func TestLease_ConcurrentUse(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1, oneGroup)
		co := n.Coordinator()
		var shared atomic.Pointer[coordinator.Lease]
		harness.Parallel(8, func(i int) {
			for range testutil.ByTier(15, 75, 1500) {
				lease, err := co.Acquire(harness.Context(t), "key")
				if err != nil || lease == nil {
					t.Errorf("acquire: %v, %v", lease, err)
					return
				}
				tok := lease.Token()
				shared.Store(lease)
				// This may be another goroutine's lease by now.
				other := shared.Load()
				_, _, _, _ = other.Held(), other.Token(), other.Remaining(), other.State()
				if i%2 == 0 {
					_ = other.Release(harness.Context(t))
				}
				if lease.Token() != tok {
					t.Error("token changed")
				}
				if err := lease.Release(harness.Context(t)); err != nil {
					t.Errorf("release: %v", err)
				}
			}
		})
		c.WaitIdle(t)
	})
}

// One batch per group renews all leases every TTL/4, whether or not the
// application reads their channels.
func TestLease_RenewalsAreBatched(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3)
		const count, ttl, quarters = 100, harness.ShortTTL, 12
		type channels struct{ done, atRisk <-chan struct{} }
		var unread []channels
		var leases []*coordinator.Lease
		for i := range count {
			lease := n.Acquire(t, fmt.Sprintf("key-%d", i), coordinator.WithTTL(ttl))
			leases = append(leases, lease)
			unread = append(unread, channels{lease.Done(), lease.AtRisk()})
		}
		require.NoError(t, c.WaitEqualDumps(harness.Context(t)))
		for _, g := range c.Node(1).Status().Groups {
			require.NotZero(t, g.Leases)
		}
		time.Sleep(ttl + ttl/8) // a client renews once more when it switches to the leader
		before := n.Status().Batches
		time.Sleep(quarters * ttl / 4)
		require.Equal(t, before+quarters*harness.Groups, n.Status().Batches)
		for _, lease := range leases {
			harness.RequireHeld(t, lease)
		}
		isolateFor(c, n, ttl)
		for _, u := range unread {
			<-u.done
			<-u.atRisk
		}
		for _, lease := range leases {
			require.ErrorIs(t, lease.Err(), coordinator.ErrLeaseLost)
		}
		harness.Release(t, n.Acquire(t, "key-0"))
		c.WaitIdle(t)
	})
}

func TestLease_RenewalStopsAfterRelease(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1)
		ctx := harness.Context(t)
		unrelated := n.Acquire(t, c.KeyIn(2, "unrelated"))
		harness.Parallel(16, func(i int) {
			for j := range 20 {
				lease, err := n.Coordinator().Acquire(ctx, fmt.Sprintf("{%s}%d-%d", c.KeyIn(1, "tag"), i, j))
				if err != nil {
					t.Errorf("acquire: %v", err)
					return
				}
				if err := lease.Release(ctx); err != nil {
					t.Errorf("release: %v", err)
				}
			}
		})
		group := func(i int) coordinator.GroupStatus { return c.Node(1).Status().Groups[i-1] }
		require.Zero(t, group(1).Leases)
		require.Zero(t, group(1).Keys)
		require.Equal(t, 1, n.Status().Requests)
		idle, renewing := group(1).AppliedIndex, group(2).AppliedIndex
		time.Sleep(2*harness.TTL + harness.TTL/8) // eight renewals
		require.True(t, unrelated.Held())
		require.GreaterOrEqual(t, group(2).AppliedIndex, renewing+8)
		require.Equal(t, idle, group(1).AppliedIndex)
	})
}

// When a set loses one key, it keeps the others until Release, so that the caller
// can finish cleaning up before another holder starts.
func TestLeaseSet_PartialLoss(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3)
		ctx := harness.Context(t)
		kept, lost := c.KeyIn(1, "kept"), c.KeyIn(2, "lost")
		require.NoError(t, c.MoveLeader(ctx, kept, 2))
		require.NoError(t, c.MoveLeader(ctx, lost, 3))
		set, err := n.Coordinator().AcquireAll(ctx, []string{kept, lost})
		require.NoError(t, err)
		next := c.Node(2).StartAcquire(t, kept)
		c.Node(2).WaitQueueLen(t, kept, 1)

		// The holder renews every half TTL, which is 1.5 TTLs on the clock of node 3. A still
		// faster clock would look like a pause, after which a leader extends all deadlines.
		n.Clock().SetRate(0.5)
		c.Node(3).Clock().SetRate(3)
		harness.Receive(t, set.Done())
		n.Clock().SetRate(1)
		c.Node(3).Clock().SetRate(1)
		require.ErrorIs(t, set.Err(), coordinator.ErrLeaseLost)
		require.False(t, set.Held())
		require.Equal(t, coordinator.StateLost, set.State())
		require.Zero(t, set.Remaining())
		require.ErrorIs(t, context.Cause(set.Context()), coordinator.ErrLeaseLost)
		harness.Release(t, c.Node(3).Acquire(t, lost))
		require.Len(t, c.Node(2).Inspect(t, kept).Waiters, 1)
		next.RequireBlocked()

		err = set.Release(ctx)
		require.ErrorIs(t, err, coordinator.ErrLeaseLost)
		require.NotNil(t, next.Lease())
	})
}
