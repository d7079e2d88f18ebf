package locktest_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestNode_Kill(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := locktest.New(t, 3)
	ctx := testContext(t)
	require.NoError(t, c.MoveLeader(ctx, "key", 2))
	killed := c.Node(1).Coordinator()
	lease, err := killed.Acquire(ctx, "key", coordinator.WithTTL(longTTL))
	require.NoError(t, err)

	c.Node(1).Kill()
	require.False(t, c.Node(1).Running())
	require.ErrorIs(t, lease.Err(), coordinator.ErrLeaseLost)
	require.ErrorIs(t, lease.Err(), coordinator.ErrClosed)
	require.Same(t, killed, c.Node(1).Coordinator())
	_, err = killed.Acquire(ctx, "other")
	require.ErrorIs(t, err, coordinator.ErrClosed)
	c.Node(1).Kill()

	t.Run("peers are not notified", func(t *testing.T) {
		requireLocked(t, c.Node(2), "key")
	})
	t.Run("lease expires", func(t *testing.T) {
		c.Node(2).Clock().Advance(2 * longTTL)
		c.Node(3).Clock().Advance(2 * longTTL)
		next, err := c.Node(2).Coordinator().Acquire(ctx, "key")
		require.NoError(t, err)
		require.Greater(t, next.Token(), lease.Token())
		require.NotZero(t, c.Stats().ExpiriesProposed)
	})
}

func TestNode_Close(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := locktest.New(t, 3, withLongTimeouts())
	ctx := testContext(t)
	_, err := c.Node(1).Coordinator().Acquire(ctx, "key")
	require.NoError(t, err)
	c.Node(1).Close()
	_, err = c.Node(2).Coordinator().Acquire(ctx, "key")
	require.NoError(t, err)
	require.Zero(t, c.Stats().ExpiriesProposed)
	c.Node(1).Close()
}

func TestNode_Restart(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	ctx := testContext(t)
	node := locktest.New(t, 1).Node(1)

	t.Run("stopped node", func(t *testing.T) {
		node.Kill()
		before := node.Coordinator().Status().Incarnation
		node.Restart()
		require.Equal(t, before+1, node.Coordinator().Status().Incarnation)
		require.NoError(t, node.Coordinator().WaitReady(ctx))
	})
	t.Run("running node", func(t *testing.T) {
		running := node.Coordinator()
		node.Restart()
		_, err := running.Acquire(ctx, "key")
		require.ErrorIs(t, err, coordinator.ErrClosed)
	})
	t.Run("config changes persist", func(t *testing.T) {
		node.Restart(func(cfg *coordinator.Config) { cfg.Limits.MaxKeys = 1 })
		node.Restart()
		_, err := node.Coordinator().AcquireAll(ctx, []string{"a", "b"})
		require.ErrorIs(t, err, coordinator.ErrInvalid)
	})
	t.Run("stats persist", func(t *testing.T) {
		require.NoError(t, node.Coordinator().WaitReady(ctx))
		before := node.Stats()
		require.NotZero(t, before.LeaderChanges)
		node.Kill()
		require.GreaterOrEqual(t, node.Stats().LeaderChanges, before.LeaderChanges)
		node.Restart()
		require.GreaterOrEqual(t, node.Stats().LeaderChanges, before.LeaderChanges)
	})
	t.Run("invalid config", func(t *testing.T) {
		r := runWithFakeT(t, func(t testing.TB) {
			locktest.New(t, 1).Node(1).Restart(func(cfg *coordinator.Config) { cfg.Cluster = "other" })
		})
		require.True(t, r.Failed())
		require.Contains(t, r.text(), "open node 1")
	})
}

func TestNode_Client(t *testing.T) {
	t.Parallel()
	c, ctx := locktest.New(t, 1), testContext(t)
	client := c.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Name = "worker" })
	require.True(t, client.IsClient())
	require.Same(t, client, c.Node(2))
	require.Len(t, c.Nodes(), 1)
	require.Len(t, c.Clients(), 1)

	client.Kill()
	require.ErrorIs(t, client.WaitReady(ctx), coordinator.ErrClosed)
	client.Restart()
	require.NoError(t, client.WaitReady(ctx))
	require.Equal(t, "worker", client.Coordinator().Status().Client)

	c.Isolate(client.ID())
	_, err := client.Coordinator().Acquire(ctx, "key", coordinator.WithWaitTimeout(locktest.ElectionTimeout/2))
	require.ErrorIs(t, err, coordinator.ErrUnavailable)
}

func TestNode_SetDiskFree(t *testing.T) {
	t.Parallel()
	c := locktest.New(t, 1)
	n := c.Node(1)
	await := func(what string, free uint64, short bool) {
		require.NoError(t, c.Await(testContext(t), what, func() bool {
			s := n.Coordinator().Status()
			return s.DiskFreeBytes == free && (s.DiskErr != nil) == short
		}))
	}
	require.NotZero(t, n.Coordinator().Status().DiskFreeBytes)
	n.SetDiskFree(coordinator.MinFreeDiskBytes - 1)
	await("low disk space", coordinator.MinFreeDiskBytes-1, true)
	n.SetDiskFree(coordinator.ResumeFreeDiskBytes)
	await("recovery", coordinator.ResumeFreeDiskBytes, false)

	n.Restart()
	await("the override to apply after a restart", coordinator.ResumeFreeDiskBytes, false)
}
