package integration

import (
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

// waitDiskLow waits until the node's low disk space status equals low.
func waitDiskLow(t *testing.T, c *harness.Cluster, n *harness.Node, low bool) {
	t.Helper()
	c.WaitFor(t, func() bool {
		return (n.Status().Member.DiskErr != nil) == low
	})
}

func groupsLed(c *harness.Cluster, n *harness.Node) (led int) {
	for group := 1; group <= harness.Groups; group++ {
		if c.Leader(c.KeyIn(group, "any")) == n.ID() {
			led++
		}
	}
	return led
}

// A node runs low on disk space while it leads all groups, holds leases and has a
// queued request.
func TestDiskSpace_OneNodeLow(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var output testutil.Buffer
		c := harness.New(t, 3, locktest.WithLogger(slog.New(slog.NewTextHandler(&output, &slog.HandlerOptions{Level: slog.LevelWarn}))))
		low, other := c.Node(1), c.Node(2)
		node := low.Coordinator()
		c.MoveAllLeaders(t, low.ID())
		client := c.AddClient()
		harness.Release(t, client.Acquire(t, "new"))
		held := low.Acquire(t, c.KeyIn(1, "held"))
		released := low.Acquire(t, c.KeyIn(2, "released"))
		remote := other.Acquire(t, c.KeyIn(3, "theirs"))
		waiting := low.StartAcquire(t, remote.Key())
		other.WaitQueueLen(t, remote.Key(), 1)

		low.SetDiskFree(member.MinFreeDiskBytes - 1)
		waitDiskLow(t, c, low, true)

		// It transfers leadership.
		c.WaitFor(t, func() bool { return groupsLed(c, low) == 0 })

		// It and its client use another member.
		for _, n := range []*harness.Node{low, client} {
			testutil.Poll(t, "a switch of members", func() bool {
				for group := 1; group <= harness.Groups; group++ {
					harness.Release(t, n.Acquire(t, c.KeyIn(group, "new")))
				}
				return servedBy(n, low) == 0
			})
		}

		// It stays low below the resume threshold.
		low.SetDiskFree(member.ResumeFreeDiskBytes - 1)
		c.WaitFor(t, func() bool {
			return node.Status().Member.DiskFreeBytes == member.ResumeFreeDiskBytes-1
		})
		require.ErrorIs(t, node.Status().Member.DiskErr, coordinator.ErrDiskSpace)
		require.NoError(t, node.WaitAvailable(harness.Context(t)))
		require.NoError(t, node.Live())

		// It renews and releases.
		time.Sleep(harness.TTL / 4)
		harness.RequireRenewal(t, held, harness.TTL)
		harness.Release(t, released)
		require.Nil(t, other.Inspect(t, released.Key()).Holder)

		// It keeps its queued request.
		waiting.RequireBlocked()
		harness.Release(t, remote)
		lease := waiting.Lease()
		require.Greater(t, lease.Token(), remote.Token())
		harness.Release(t, lease)

		// Other nodes are unaffected.
		require.NoError(t, other.Coordinator().WaitAvailable(harness.Context(t)))
		harness.Release(t, other.Acquire(t, "new"))
		require.NoError(t, other.Status().Member.DiskErr)
		require.NoError(t, other.Coordinator().Available())

		// It transfers leadership again if it is elected.
		key := c.KeyIn(1, "any")
		before := low.Stats().LeaderChanges
		leader, err := c.WaitLeader(harness.Context(t), key)
		require.NoError(t, err)
		require.NotEqual(t, low.ID(), leader)
		require.NoError(t, c.MoveLeader(harness.Context(t), key, low.ID()))
		c.WaitFor(t, func() bool {
			leader := c.Leader(key)
			return leader != 0 && leader != low.ID()
		})
		require.Greater(t, low.Stats().LeaderChanges, before+1)

		// It recovers without a restart.
		low.SetDiskFree(member.ResumeFreeDiskBytes)
		waitDiskLow(t, c, low, false)
		c.WaitFor(t, func() bool { return servedBy(low, low) == harness.Groups })
		harness.Release(t, low.Acquire(t, "new"))
		require.True(t, held.Held())
		harness.Release(t, held)
		require.NoError(t, c.MoveLeader(harness.Context(t), held.Key(), low.ID()))

		// It logs each transition once.
		c.WaitFor(t, func() bool { return strings.Contains(output.String(), "disk space recovered") })
		require.Equal(t, 1, strings.Count(output.String(), "low disk space; "), "%v", &output)
		require.Equal(t, 1, strings.Count(output.String(), "disk space recovered"), "%v", &output)
		c.WaitIdle(t)
	})
}

// Identical nodes fill their disks at the same time. They must keep renewing
// leases instead of passing leadership around forever.
func TestDiskSpace_AllNodesLow(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		client := c.AddClient()
		all := append(c.Nodes(), client)
		var leases []*coordinator.Lease
		for i, n := range all {
			leases = append(leases, n.Acquire(t, c.KeyIn(i%harness.Groups+1, fmt.Sprint("held", i))))
		}
		for _, n := range c.Nodes() {
			n.SetDiskFree(0)
		}
		for _, n := range c.Nodes() {
			waitDiskLow(t, c, n, true)
		}
		for _, n := range []*harness.Node{c.Node(1), client} {
			node, ctx := n.Coordinator(), harness.Context(t)
			// Requests succeed until the process has checked all members.
			testutil.Poll(t, "a refusal", func() bool {
				lease, err := node.Acquire(ctx, "new")
				if err == nil {
					harness.Release(t, lease)
				}
				return err != nil
			})
			errs := map[string]error{"WaitAvailable": node.WaitAvailable(ctx)}
			_, errs["Acquire"] = node.Acquire(ctx, "new")
			_, errs["TryAcquire"] = node.TryAcquire(ctx, "new")
			_, errs["AcquireAll"] = node.AcquireAll(ctx, []string{"new", "{new}2"})
			_, errs["TryAcquireAll"] = node.TryAcquireAll(ctx, []string{"new"})
			for name, err := range errs {
				require.ErrorIs(t, err, coordinator.ErrUnavailable, name)
				require.ErrorIs(t, err, coordinator.ErrDiskSpace, name)
				require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, err), name)
			}
			require.ErrorIs(t, node.Available(), coordinator.ErrUnavailable)
			require.Nil(t, n.Inspect(t, "new").Holder)
		}
		time.Sleep(harness.TTL)
		for _, lease := range leases {
			harness.RequireHeld(t, lease)
		}
		// One member with free space can serve all processes.
		c.Node(2).SetDiskFree(member.ResumeFreeDiskBytes)
		waitDiskLow(t, c, c.Node(2), false)
		for _, n := range all {
			c.WaitFor(t, func() bool { return n.Coordinator().Available() == nil && n.GroupStatus("new").Via == 2 })
			harness.Release(t, n.Acquire(t, "new"))
		}
		for _, lease := range leases {
			harness.Release(t, lease)
		}
		c.WaitIdle(t)
	})
}

// If a disk space check fails, the node keeps running with the previous result.
func TestDiskSpace_CheckFails(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var output testutil.Buffer
		results := make(chan error)
		done := make(chan struct{})
		calls := 0
		ctx := hooks.With(harness.Context(t), hooks.Env{Gauge: func(string) (uint64, error) {
			if calls++; calls <= 2 { // the checks in Open
				return member.MinFreeDiskBytes, nil
			}
			select {
			case err := <-results:
				return 0, err
			case <-done:
				return 0, nil
			}
		}})
		c, err := member.Open(ctx, member.Config{Dir: t.TempDir(), Size: 1, Logger: slog.New(slog.NewTextHandler(&output, nil))})
		require.NoError(t, err)
		for range 2 {
			results <- os.ErrDeadlineExceeded
		}
		// Each result is sent twice. The second send returns only after the first result
		// has been processed.
		results <- nil // zero bytes free
		results <- nil
		require.ErrorIs(t, c.Status().Member.DiskErr, coordinator.ErrDiskSpace)
		results <- os.ErrDeadlineExceeded
		results <- os.ErrDeadlineExceeded
		require.ErrorIs(t, c.Status().Member.DiskErr, coordinator.ErrDiskSpace)
		_, err = c.Acquire(ctx, "key")
		var space *protocol.DiskSpaceError
		require.ErrorAs(t, err, &space)
		require.EqualValues(t, member.ResumeFreeDiskBytes, space.NeededBytes)
		require.DirExists(t, space.Dir)
		close(done)
		require.NoError(t, c.Close())
		synctest.Wait()
		require.Equal(t, 2, strings.Count(output.String(), "cannot determine free disk space"), "%v", &output)
	})
}
