package locktest_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
)

func TestCluster_Leader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := locktest.New(t, 3)
		ctx := testContext(t)
		key := c.KeyIn(2, "key")
		require.Equal(t, 2, c.Group(key))

		// Move to each node.
		for _, to := range []int{1, 2, 3, 3, 1} {
			require.NoError(t, c.MoveLeader(ctx, key, to))
			require.Equal(t, to, c.Leader(key))
		}

		// Move to stopped node.
		require.NoError(t, c.MoveLeader(ctx, key, 1))
		c.Node(3).Kill()
		short, cancel := context.WithTimeout(ctx, member.DefaultElectionTimeout)
		defer cancel()
		require.ErrorIs(t, c.MoveLeader(short, key, 3), context.DeadlineExceeded)
		c.Node(3).Restart()
		require.NoError(t, c.WaitAvailable(ctx))

		// Isolated leader.
		require.NoError(t, c.MoveLeader(ctx, key, 1))
		before := c.Stats().LeaderChanges
		c.Isolate(1)
		require.NoError(t, c.Await(ctx, "another leader", func() bool {
			l := c.Leader(key)
			return l != 0 && l != 1
		}))
		require.Greater(t, c.Stats().LeaderChanges, before)
		c.Heal()
		leader, err := c.WaitLeader(ctx, key)
		require.NoError(t, err)
		require.NotEqual(t, 1, leader)

		// No majority.
		c.Node(1).Kill()
		c.Node(2).Kill()
		require.Zero(t, c.Leader(key))
		canceled, cancel := context.WithCancel(ctx)
		cancel()
		_, err = c.WaitLeader(canceled, key)
		require.ErrorIs(t, err, context.Canceled)
		require.ErrorContains(t, err, key)
	})
}

func TestCluster_GroupLookupFailures(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		r := runWithFakeT(t, func(t testing.TB) { locktest.New(t, 1).KeyIn(member.DefaultGroups+1, "key") })
		require.Contains(t, r.text(), "no key belongs to group 5")
		r = runWithFakeT(t, func(t testing.TB) {
			c := locktest.New(t, 1)
			c.Node(1).Kill()
			c.Group("key")
		})
		require.Contains(t, r.text(), "no node is running")
	})
}

func TestCluster_Await(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := locktest.New(t, 1)

		// Canceled context.
		canceled, cancel := context.WithCancel(context.Background())
		cancel()
		require.NoError(t, c.Await(canceled, "nothing", func() bool { return true }))

		// Timeout.
		short, cancel := context.WithTimeout(context.Background(), time.Millisecond)
		defer cancel()
		err := c.Await(short, "the condition", func() bool { return false })
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "the condition")
		require.ErrorContains(t, err, "node 1 running")

		// Applied entry.
		ctx := testContext(t)
		before := c.Dumps(c.Group("key"))[0].Index
		go c.Node(1).Coordinator().Acquire(ctx, "key")
		require.NoError(t, c.Await(ctx, "the acquire", func() bool { return c.Dumps(c.Group("key"))[0].Index > before }))
	})
}
