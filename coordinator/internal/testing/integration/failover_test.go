package integration

import (
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestFailover_PreservesQueueOrder(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3, harness.ConsecutiveTokens)
		ctx := harness.Context(t)
		lease := c.Node(1).Acquire(t, "key")
		var waiters []*harness.Pending
		for i, node := range []int{2, 1, 2} {
			waiters = append(waiters, c.Node(node).StartAcquire(t, "key"))
			c.Node(1).WaitQueueLen(t, "key", i+1)
		}
		for range 2 {
			require.NoError(t, c.MoveLeader(ctx, "key", 3))
			changes := c.Stats().LeaderChanges
			c.Node(3).Kill()
			_, err := c.WaitLeader(ctx, "key")
			require.NoError(t, err)
			require.Greater(t, c.Stats().LeaderChanges, changes)
			c.Node(3).Restart()
			require.NoError(t, c.WaitAvailable(ctx))
		}
		require.Len(t, c.Node(3).Inspect(t, "key").Waiters, 3)
		for i, l := range waiters {
			for _, later := range waiters[i:] {
				later.RequireBlocked()
			}
			harness.Release(t, lease)
			next := l.Lease()
			require.Equal(t, lease.Token()+1, next.Token())
			lease = next
		}
		harness.Release(t, lease)
		c.WaitIdle(t)
	})
}

// The cost of a failover must not grow with the number of leases.
func TestFailover_ManyLeases(t *testing.T) {
	testutil.Integration(t) // CPU-bound, so not parallel
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		ctx := harness.Context(t)
		count := testutil.ByTier(0, 40_000, 130_000)
		if testutil.Race {
			count /= 4
		}
		require.NoError(t, c.MoveLeader(ctx, "key", 3))
		ttl := func(i int) time.Duration { return harness.TTL + time.Duration(i%1000)*time.Second }
		var leases []*coordinator.Lease
		for node := 1; node <= 2; node++ {
			leases = append(leases, acquireMany(t, c.Node(node), "key", count/2, ttl)...)
		}
		c.WaitFor(t, func() bool { return c.Node(1).GroupStatus("key").Leases == count })
		require.Equal(t, 3, c.Leader("key"))
		term := c.Node(1).GroupStatus("key").Term

		for _, node := range []int{1, 2} {
			require.NoError(t, c.Node(node).WaitAvailable(ctx))
		}
		start, applied := time.Now(), c.Node(1).GroupStatus("key").AppliedIndex
		cpu := testutil.CPUTime()
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		c.Node(3).Kill()
		harness.Release(t, c.Node(1).Acquire(t, "{key}after"))
		entries := c.Node(1).GroupStatus("key").AppliedIndex - applied
		t.Logf("%d leases: first Acquire after %v and %d entries", count, time.Since(start), entries)
		c.WaitFor(t, func() bool { return c.Node(1).GroupStatus("key").Term > term })
		elections := c.Node(1).GroupStatus("key").Term - term
		require.LessOrEqual(t, elections, uint64(2))
		// One batch renews all of a node's leases.
		require.Less(t, entries, uint64(count/200))

		// The new leader keeps the live leases and enforces max hold.
		require.Zero(t, c.Stats().ExpiriesProposed)
		for _, lease := range leases {
			require.NoError(t, lease.Err())
		}
		limited := c.Node(1).Acquire(t, "{key}limited", coordinator.WithMaxHold(harness.TTL/2))
		next := c.Node(2).StartAcquire(t, "{key}limited")
		c.Node(2).WaitQueueLen(t, "{key}limited", 1)
		require.Greater(t, next.Lease().Token(), limited.Token())
		// These loose bounds catch a leader that does quadratic work before it starts
		// expiring leases.
		require.Less(t, testutil.CPUTime()-cpu, 15*time.Second)
		runtime.ReadMemStats(&after)
		allocated := after.TotalAlloc - before.TotalAlloc
		t.Logf("%d bytes allocated for each lease", allocated/uint64(count))
		require.Less(t, allocated/uint64(count), uint64(4<<10))
		require.Equal(t, elections, c.Node(1).GroupStatus("key").Term-term)
	})
}
