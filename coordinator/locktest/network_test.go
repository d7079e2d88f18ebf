package locktest_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
)

func TestCluster_NetworkFaults(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := locktest.New(t, 3)
		ctx := testContext(t)
		// Most of the traffic is between a leader and the others.
		require.NoError(t, c.MoveLeader(ctx, "key", 1))
		awaitEffect := func(what string, from, to int, count func(locktest.Traffic) uint64) {
			t.Helper()
			before := count(c.Traffic(from, to))
			require.NoError(t, c.Await(ctx, what, func() bool { return count(c.Traffic(from, to)) > before }))
			c.Heal()
		}

		c.Partition(1, 2)
		require.NotZero(t, c.Traffic(1, 2).Resets)
		require.Zero(t, c.Traffic(2, 1).Resets)
		dials := c.Traffic(1, 2).Dials
		time.Sleep(member.DefaultElectionTimeout / 2)
		require.Equal(t, dials, c.Traffic(1, 2).Dials)
		c.Heal()
		awaitEffect("a new connection", 1, 2, func(s locktest.Traffic) uint64 { return s.Dials })

		c.BlackHole(2, 1)
		awaitEffect("a dropped frame", 2, 1, func(s locktest.Traffic) uint64 { return s.Dropped })

		c.Delay(1, 3, time.Millisecond, 2*time.Millisecond)
		awaitEffect("a delayed frame", 1, 3, func(s locktest.Traffic) uint64 { return s.Delayed })

		c.Drop(3, 1, 0.5)
		awaitEffect("a dropped frame", 3, 1, func(s locktest.Traffic) uint64 { return s.Dropped })

		c.Isolate(2)
		_, err := c.Node(2).Coordinator().TryAcquire(ctx, "key")
		require.ErrorIs(t, err, coordinator.ErrUnavailable)
		_, err = c.Node(1).Coordinator().Acquire(ctx, "key")
		require.NoError(t, err)

		c.Heal()
		require.NoError(t, c.WaitAvailable(ctx))
		require.NoError(t, c.WaitEqualDumps(ctx))

		// Unknown node.
		r := runWithFakeT(t, func(t testing.TB) { locktest.New(t, 1).Partition(1, 2) })
		require.Contains(t, r.text(), "no node 2 in a cluster of 1")
	})
}
