package integration

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

// The leases of a crashed node expire after at least one TTL and at most two.
func TestExpiry_Bounds(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		var keys []string
		for group := 1; group <= locktest.Groups; group++ {
			keys = append(keys, c.KeyIn(group, "key"))
		}
		c.MoveAllLeaders(t, 2)
		start := time.Now()
		var dead []*coordinator.Lease
		var next []*harness.Pending
		for _, key := range keys {
			dead = append(dead, c.Node(1).Acquire(t, key))
			next = append(next, c.Node(2).StartAcquire(t, key))
			c.Node(2).WaitQueueLen(t, key, 1)
		}
		before := c.Stats().ExpiriesProposed
		c.Node(1).Kill()

		requireGrantedByExpiry(t, start, next...)
		for i, l := range next {
			require.Greater(t, l.Lease().Token(), dead[i].Token())
			harness.Release(t, l.Lease())
		}
		require.Greater(t, c.Stats().ExpiriesProposed, before)
	})
}

// Repeated leader changes must not postpone the expiry of a crashed node's lease
// indefinitely.
func TestExpiry_DespiteFrequentElections(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		ctx := harness.Context(t)
		dead := c.Node(1).Acquire(t, "key")
		next := c.Node(2).StartAcquire(t, "key")
		c.Node(2).WaitQueueLen(t, "key", 1)
		require.NoError(t, c.MoveLeader(ctx, "key", 2))
		c.Node(1).Kill()
		changes := c.Stats().LeaderChanges
		for round, leader := range []int{3, 2, 3} {
			require.NoError(t, c.MoveLeader(ctx, "key", leader))
			if round == 0 {
				require.Equal(t, dead.Token(), c.Node(2).Inspect(t, "key").Holder.Token)
			}
			time.Sleep(harness.TTL * 7 / 10)
		}
		require.True(t, next.Returned())
		require.Greater(t, next.Lease().Token(), dead.Token())
		require.Greater(t, c.Stats().LeaderChanges, changes+2)
		require.NotZero(t, c.Stats().ExpiriesProposed)
	})
}

func TestExpiry_LeaderlessPeriodKeepsLeases(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		ctx := harness.Context(t)
		var leases []*coordinator.Lease
		for _, n := range c.Nodes() {
			for group := 1; group <= 3; group++ {
				leases = append(leases, n.Acquire(t, c.KeyIn(group, "key-"+string(rune('a'+n.ID())))))
			}
		}
		for _, lease := range leases {
			harness.RequireRenewal(t, lease, harness.TTL)
		}
		for i := 1; i <= 3; i++ {
			c.Isolate(i)
		}
		c.WaitFor(t, func() bool {
			for _, lease := range leases {
				if c.Leader(lease.Key()) != 0 {
					return false
				}
			}
			return true
		})
		time.Sleep(harness.TTL / 4)
		c.Heal()
		require.NoError(t, c.WaitReady(ctx))
		for _, lease := range leases {
			harness.RequireRenewal(t, lease, harness.TTL)
		}
		require.Zero(t, c.Stats().ExpiriesProposed)
		for _, n := range c.Nodes() {
			require.Zero(t, n.Counters().LostRenewalTimeout)
		}
	})
}

// Each request has its own TTL. A node's lease and queued request with a short
// TTL expire without affecting its lease with a long TTL in the same group.
func TestExpiry_MixedTTLs(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		const outerTTL = 3 * harness.TTL
		outer := c.Node(1).Acquire(t, "key", coordinator.WithTTL(outerTTL))
		left := outer.Remaining()
		short := c.Node(1).Acquire(t, "{key}beside")
		require.Greater(t, outer.Remaining(), left-harness.TTL)
		inner := c.Node(1).StartAcquire(t, "key")
		c.Node(1).WaitQueueLen(t, "key", 1)
		next := c.Node(2).StartAcquire(t, "key")
		c.Node(2).WaitQueueLen(t, "key", 2)
		successor := c.Node(2).StartAcquire(t, "{key}beside")
		c.Node(2).WaitQueueLen(t, "{key}beside", 1)

		// The holder's view.
		c.Isolate(1)
		harness.Receive(t, short.Done())
		require.ErrorIs(t, short.Err(), coordinator.ErrLeaseLost)
		c.WaitFor(t, func() bool { return c.Node(1).Status().Requeues > 0 })
		inner.RequireBlocked()
		harness.RequireHeld(t, outer)

		// The group's view.
		require.Greater(t, successor.Lease().Token(), short.Token())
		c.Node(2).WaitQueueLen(t, "key", 1) // node 1's waiter has expired too
		require.Equal(t, outer.Token(), c.Node(3).Inspect(t, "key").Holder.Token)
		next.RequireBlocked()
		harness.Receive(t, outer.Done())
		next.RequireBlocked()
		require.Greater(t, next.Lease().Token(), outer.Token())
		require.NotZero(t, c.Stats().ExpiriesProposed)
	})
}

func TestExpiry_PartitionedWaiterIsRemoved(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		lease := c.Node(1).Acquire(t, "key")
		partitioned := c.Node(2).StartAcquire(t, "key")
		c.Node(1).WaitQueueLen(t, "key", 1)
		next := c.Node(3).StartAcquire(t, "key")
		c.Node(1).WaitQueueLen(t, "key", 2)
		// Node 2 must see its request queued.
		c.Node(2).WaitQueueLen(t, "key", 2)
		c.Node(2).LookupRequest(t, "key", "nothing")

		c.Isolate(2)
		c.WaitFor(t, func() bool { return c.Node(2).Status().Requeues > 0 })
		c.Node(1).WaitQueueLen(t, "key", 1)
		require.NotZero(t, c.Stats().ExpiriesProposed)

		// The waiter rejoins at the end of the queue.
		c.Heal()
		c.Node(1).WaitQueueLen(t, "key", 2)
		for _, waiter := range []*harness.Pending{next, partitioned} {
			waiter.RequireBlocked()
			harness.Release(t, lease)
			require.Greater(t, waiter.Lease().Token(), lease.Token())
			lease = waiter.Lease()
		}
	})
}

func TestExpiry_LiveWaitersKeepTheirPositions(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		lease := c.Node(1).Acquire(t, "key")
		var waiters []*harness.Pending
		for i, node := range []int{2, 3, 1} {
			waiters = append(waiters, c.Node(node).StartAcquire(t, "key"))
			c.Node(1).WaitQueueLen(t, "key", i+1)
		}
		time.Sleep(3 * harness.TTL)
		require.Len(t, c.Node(2).Inspect(t, "key").Waiters, len(waiters))
		for i, l := range waiters {
			for _, later := range waiters[i:] {
				later.RequireBlocked()
			}
			harness.Release(t, lease)
			require.Greater(t, l.Lease().Token(), lease.Token())
			lease = l.Lease()
		}
		require.Zero(t, c.Stats().ExpiriesProposed)
	})
}

// A mass expiry is split into bounded log entries, and spares the leases of other nodes.
func TestExpiry_ManyLeasesAtOnce(t *testing.T) {
	testutil.Integration(t) // CPU-bound, so not parallel
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		ctx := harness.Context(t)
		const count, ttl = 4 * statemachine.MaxExpiriesPerEntry, harness.TTL
		require.NoError(t, c.MoveLeader(ctx, "key", 3))
		live := c.Node(2).Acquire(t, "{key}living")
		acquireMany(t, c.Node(1), "key", count, func(int) time.Duration { return ttl })
		c.WaitFor(t, func() bool { return c.Node(3).GroupStatus("key").Leases == count+1 })
		c.Node(1).Kill()
		term := c.Node(3).GroupStatus("key").Term

		// Each expiry entry triggers the next one, without waiting for a timer.
		remaining := func() int { return c.Node(3).GroupStatus("key").Leases }
		c.WaitFor(t, func() bool { return remaining() <= count })
		synctest.Wait()
		require.Equal(t, 1, remaining())
		harness.RequireHeld(t, live)
		require.Equal(t, term, c.Node(3).GroupStatus("key").Term)
		// One proposal per MaxExpiriesPerEntry leases, plus retries.
		proposed := c.Stats().ExpiriesProposed
		require.GreaterOrEqual(t, proposed, uint64(count/statemachine.MaxExpiriesPerEntry))
		require.LessOrEqual(t, proposed, uint64(3*count/statemachine.MaxExpiriesPerEntry))
	})
}
