package locktest_test

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
)

func TestNode_Kill(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := locktest.New(t, 3)
		ctx := testContext(t)
		require.NoError(t, c.MoveLeader(ctx, "key", 2))
		killed := c.Node(1).Coordinator()
		lease, err := killed.Acquire(ctx, "key")
		require.NoError(t, err)

		c.Node(1).Kill()
		require.False(t, c.Node(1).Running())
		require.ErrorIs(t, lease.Err(), coordinator.ErrLeaseLost)
		require.ErrorIs(t, lease.Err(), coordinator.ErrClosed)
		require.Same(t, killed, c.Node(1).Coordinator())
		_, err = killed.Acquire(ctx, "other")
		require.ErrorIs(t, err, coordinator.ErrClosed)
		c.Node(1).Kill()

		// Peers are not notified.
		_, err = c.Node(2).Coordinator().TryAcquire(ctx, "key")
		require.ErrorIs(t, err, coordinator.ErrLocked)

		// Lease expires.
		next, err := c.Node(2).Coordinator().Acquire(ctx, "key")
		require.NoError(t, err)
		require.Greater(t, next.Token(), lease.Token())
		require.NotZero(t, c.Stats().ExpiriesProposed)
	})
}

func TestNode_Close(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := locktest.New(t, 3)
		ctx := testContext(t)
		lease, err := c.Node(1).Coordinator().Acquire(ctx, "key")
		require.NoError(t, err)
		require.NoError(t, lease.ReleaseAsync())
		c.Node(1).Close()
		_, err = c.Node(2).Coordinator().Acquire(ctx, "key")
		require.NoError(t, err)
		require.Zero(t, c.Stats().ExpiriesProposed)
		c.Node(1).Close()
	})
}

// Close waits for a timer when it cannot reach a leader. The second call must not keep
// virtual time from advancing.
func TestNode_ConcurrentClose(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := locktest.New(t, 3)
		_, err := c.Node(1).Coordinator().Acquire(testContext(t), "key")
		require.NoError(t, err)
		c.Isolate(1)
		var closing sync.WaitGroup
		closing.Go(c.Node(1).Close)
		closing.Go(c.Node(1).Close)
		closing.Wait()
		require.False(t, c.Node(1).Running())
	})
}

func TestNode_Restart(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		ctx := testContext(t)
		node := locktest.New(t, 1).Node(1)

		// Stopped node.
		node.Kill()
		before := node.Coordinator().Status().Member.Incarnation
		node.Restart()
		require.Equal(t, before+1, node.Coordinator().Status().Member.Incarnation)
		require.NoError(t, node.Coordinator().WaitAvailable(ctx))

		// Running node.
		running := node.Coordinator()
		node.Restart()
		_, err := running.Acquire(ctx, "key")
		require.ErrorIs(t, err, coordinator.ErrClosed)

		// Config changes persist.
		node.Restart(func(cfg *member.Config) { cfg.Limits.MaxKeys = 1 })
		node.Restart()
		_, err = node.Coordinator().AcquireAll(ctx, []string{"a", "b"})
		require.ErrorIs(t, err, coordinator.ErrInvalid)

		// Stats persist.
		require.NoError(t, node.Coordinator().WaitAvailable(ctx))
		stats := node.Stats()
		require.NotZero(t, stats.LeaderChanges)
		node.Kill()
		require.GreaterOrEqual(t, node.Stats().LeaderChanges, stats.LeaderChanges)
		node.Restart()
		require.GreaterOrEqual(t, node.Stats().LeaderChanges, stats.LeaderChanges)

		// Invalid config.
		r := runWithFakeT(t, func(t testing.TB) {
			locktest.New(t, 1).Node(1).Restart(func(cfg *member.Config) { cfg.Cluster = "other" })
		})
		require.True(t, r.Failed())
		require.Contains(t, r.text(), "open node 1")
	})
}

func TestNode_WaitVoter(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, ctx := locktest.New(t, 3), testContext(t)
		spare := c.AddNode()
		short, cancel := context.WithTimeout(ctx, coordinator.DefaultTTL)
		defer cancel()
		err := spare.WaitVoter(short)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "not a voting member")

		c.Node(1).Kill()
		require.NoError(t, spare.WaitVoter(ctx))
		c.Node(2).Kill() // every quorum now needs the former spare
		require.NoError(t, c.WaitAvailable(ctx))
	})
}

func TestNode_Client(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, ctx := locktest.New(t, 1), testContext(t)
		client := c.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Name = "worker" })
		require.True(t, client.IsClient())
		require.Same(t, client, c.Node(2))
		require.Len(t, c.Nodes(), 1)
		require.Len(t, c.Clients(), 1)

		client.Kill()
		require.ErrorIs(t, client.WaitAvailable(ctx), coordinator.ErrClosed)
		client.Restart()
		require.NoError(t, client.WaitAvailable(ctx))
		require.Equal(t, "worker", client.Coordinator().Status().Client)

		c.Isolate(client.ID())
		_, err := client.Coordinator().Acquire(ctx, "key", coordinator.WithWaitTimeout(member.DefaultElectionTimeout))
		require.ErrorIs(t, err, coordinator.ErrUnavailable)
	})
}

func TestNode_SetDiskFree(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := locktest.New(t, 1)
		n := c.Node(1)
		await := func(what string, free uint64, short bool) {
			require.NoError(t, c.Await(testContext(t), what, func() bool {
				s := n.Coordinator().Status()
				return s.Member.DiskFreeBytes == free && (s.Member.DiskErr != nil) == short
			}))
		}
		require.NotZero(t, n.Coordinator().Status().Member.DiskFreeBytes)
		n.SetDiskFree(member.MinFreeDiskBytes - 1)
		await("low disk space", member.MinFreeDiskBytes-1, true)
		n.SetDiskFree(member.ResumeFreeDiskBytes)
		await("recovery", member.ResumeFreeDiskBytes, false)

		n.Restart()
		await("the override to apply after a restart", member.ResumeFreeDiskBytes, false)
	})
}
