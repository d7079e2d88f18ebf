package integration

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/internal/testutil"
)

// The leader, node 2, crashes while node 1's request is partly replicated. The
// request must be granted exactly once.
func TestFailover_DuringAcquire(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	for _, phase := range []struct {
		name       string
		blackHoles [][2]int
		committed  bool
	}{
		{"appended by the leader", [][2]int{{2, 1}, {2, 3}}, false},
		{"appended by one follower", [][2]int{{2, 1}, {3, 2}}, false},
		{"committed but not returned", [][2]int{{2, 1}}, true},
	} {
		runInBubble(t, phase.name, func(t *testing.T) {
			c, ctx := harness.New(t, 3, harness.Layout(1, 0)), harness.Context(t)
			require.NoError(t, c.MoveLeader(ctx, "key", 2))
			require.NoError(t, c.WaitReady(ctx))
			first := c.Node(1).Acquire(t, "key")
			harness.Release(t, first)
			synctest.Wait()
			changes, lost := c.Stats().LeaderChanges, c.Traffic(2, 1).Dropped

			c.BlackHole(3, 1) // otherwise node 1 could learn the outcome through node 3
			for _, link := range phase.blackHoles {
				c.BlackHole(link[0], link[1])
			}
			pending := c.Node(1).StartAcquire(t, "key")
			time.Sleep(locktest.ElectionTimeout / 10)
			require.Equal(t, phase.committed, c.Node(2).GroupStatus("key").Leases == 1)
			pending.RequireBlocked()
			c.Node(2).Kill()
			c.Heal()

			lease := pending.Lease()
			require.Equal(t, first.Token()+1, lease.Token())
			require.Greater(t, c.Stats().LeaderChanges, changes)
			require.Greater(t, c.Traffic(2, 1).Dropped, lost)
			other := c.Node(3).Acquire(t, "{key}other")
			require.Equal(t, lease.Token()+1, other.Token())
			require.Empty(t, c.Node(3).Inspect(t, "key").Waiters)

			c.Node(2).Restart()
			require.NoError(t, c.WaitReady(ctx))
			require.NoError(t, c.WaitEqualDumps(ctx))
			harness.RequireHeld(t, lease)
			require.Equal(t, lease.Token(), c.Node(2).Inspect(t, "key").Holder.Token)
			harness.Release(t, lease)
			harness.Release(t, other)
			c.WaitIdle(t)
		})
	}
}

func TestFailover_PreservesQueueOrder(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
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
			require.NoError(t, c.WaitReady(ctx))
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
		count := testutil.ByTier(0, 40_000, 200_000)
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
			require.NoError(t, c.Node(node).WaitReady(ctx))
		}
		start, applied := time.Now(), c.Node(1).GroupStatus("key").AppliedIndex
		cpu := testutil.CPUTime()
		c.Node(3).Kill()
		harness.Release(t, c.Node(1).Acquire(t, "{key}after"))
		entries := c.Node(1).GroupStatus("key").AppliedIndex - applied
		t.Logf("%d leases: first Acquire after %v and %d entries", count, time.Since(start), entries)
		elections := waitElection(t, c, 1, "key", term)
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
		// This loose bound catches a leader that does quadratic work before it starts
		// expiring leases.
		require.Less(t, testutil.CPUTime()-cpu, 15*time.Second)
		require.Equal(t, elections, c.Node(1).GroupStatus("key").Term-term)
	})
}

// A leader rejects proposals during a leadership transfer. It must accept them
// again after the transfer fails, and after it loses and regains leadership.
func TestFailover_InterruptedLeadershipTransfer(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		ctx := harness.Context(t)
		const key = "key"
		leader := c.Node(1)
		requireAvailable := func(n *harness.Node, when string) {
			t.Helper()
			lease, err := n.Coordinator().Acquire(ctx, key)
			require.NoError(t, err, when)
			harness.Release(t, lease)
		}
		for round := range testutil.ByTier(0, 1, 3) {
			require.NoError(t, c.MoveLeader(ctx, key, 1))
			c.Isolate(3)
			for i := range 20 { // makes node 3 lag
				requireAvailable(leader, fmt.Sprintf("round %d, entry %d", round, i))
			}
			retries, term := leader.Counters().Retries, c.Node(1).GroupStatus(key).Term
			moving, cancel := context.WithCancel(ctx)
			moved := make(chan error, 1)
			go func() { moved <- c.MoveLeader(moving, key, 3) }() // retries until canceled
			poll(t, "a rejected proposal", func() bool {
				if leader.Counters().Retries > retries {
					return true
				}
				short, cancel := context.WithTimeout(ctx, locktest.ElectionTimeout/4)
				defer cancel()
				if lease, err := leader.Coordinator().Acquire(short, key); err == nil {
					require.NoError(t, lease.ReleaseAsync())
				}
				return false
			})
			cancel()
			require.ErrorIs(t, <-moved, context.Canceled)
			require.NotZero(t, c.Dropped(3))

			if round == 0 {
				requireAvailable(leader, "after the failed transfer")
				require.Equal(t, term, c.Node(1).GroupStatus(key).Term)
			}
			// Depose the leader during the next transfer.
			moving, cancel = context.WithCancel(ctx)
			go func() { moved <- c.MoveLeader(moving, key, 3) }()
			c.Heal()
			c.Isolate(1)
			c.WaitOtherLeader(t, key, 1)
			cancel()
			<-moved // may have succeeded
			c.Heal()
			require.NoError(t, c.MoveLeader(ctx, key, 1))
			require.Greater(t, c.Node(1).GroupStatus(key).Term, term+1)
			for _, n := range c.Nodes() {
				requireAvailable(n, fmt.Sprintf("round %d, node %d, after reelection", round, n.ID()))
			}
			c.WaitIdle(t)
		}
	})
}
