package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/testing/forge"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

// recoveryWait is the wait of a recovery after newRecoveryCluster.
const recoveryWait = harness.TTL * 105 / 100

var replace = admin.RecoveryOptions{Replace: true}

// newRecoveryCluster starts three members with one group, whose default TTL is MaxTTL.
func newRecoveryCluster(t *testing.T) *harness.Cluster {
	return harness.New(t, 3, locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.Groups, cfg.MaxTTL = 1, harness.TTL }))
}

// crashAndRestart kills all members, starts them again and waits for their replicas.
func crashAndRestart(t *testing.T, c *harness.Cluster, changes ...func(*member.Config)) {
	t.Helper()
	for _, n := range c.Nodes() {
		n.Kill()
	}
	for _, n := range c.Nodes() {
		n.Restart(changes...)
	}
	c.WaitFor(t, func() bool {
		return !slices.ContainsFunc(c.Nodes(), func(n *harness.Node) bool { return len(n.Status().Groups) == 0 }) && len(c.Dumps(1)) == 3
	})
}

// loseDisks wipes the given members at once, and starts them again.
func loseDisks(c *harness.Cluster, lost ...coordinator.NodeID) {
	for _, id := range lost {
		c.Node(int(id)).Wipe()
	}
	for _, id := range lost {
		c.Node(int(id)).Restart()
	}
}

// startRecovery runs a recovery until the new cluster begins its wait.
func startRecovery(t *testing.T, via *coordinator.Coordinator, opts admin.RecoveryOptions) *admin.RecoveryPlan {
	t.Helper()
	plan, err := admin.PlanRecovery(harness.Context(t), via, opts)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(harness.Context(t))
	defer cancel()
	err = plan.Execute(ctx, func(state string) {
		if strings.Contains(state, "grants locks") {
			cancel()
		}
	})
	require.ErrorIs(t, err, context.Canceled)
	return plan
}

// requireRecovering asserts that the cluster has a leader but does not grant locks.
func requireRecovering(t *testing.T, c *coordinator.Coordinator) {
	t.Helper()
	waitCluster(t, c, confirmed)
	requireBlocks(t, func(ctx context.Context) error {
		_, err := c.Acquire(ctx, "key")
		return err
	})
	_, err := c.TryAcquire(harness.Context(t), "key")
	require.ErrorIs(t, err, coordinator.ErrUnavailable)
	require.ErrorIs(t, c.Ready(), coordinator.ErrUnavailable)
	require.Contains(t, fmt.Sprint(waitCluster(t, c, confirmed).Pending), "finish recovery")
}

// The holder's clock runs 5% slow and the members' clocks 5% fast. The only survivor
// has never seen the lease.
func TestRecovery_OutlastsPartitionedHolder(t *testing.T) {
	t.Parallel()
	for name, lost := range map[string]nodeIDs{"one survivor": {2, 3}, "no survivor": {1, 2, 3}} {
		t.Run(name, func(t *testing.T) {
			if len(lost) == 3 {
				testutil.Integration(t)
			}
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newRecoveryCluster(t)
				n, holder := c.Node(1), c.AddClient()
				holder.Clock().SetRate(0.95)
				for _, member := range c.Nodes() {
					member.Clock().SetRate(1.05)
				}
				n.Close()
				lease := holder.Acquire(t, "key")
				c.Isolate(holder.ID())
				var opts admin.RecoveryOptions
				if len(lost) == 3 {
					// A seed that does not answer keeps the empty processes from starting a cluster by themselves.
					silent := c.AddNode()
					silent.Kill()
					opts.Stopped = []string{silent.Address()}
				}
				loseDisks(c, lost...)
				n.Restart()
				start := time.Now()
				next := n.StartAcquire(t, "key")
				plan := startRecovery(t, c.AddClient().Coordinator(), opts)
				require.Equal(t, recoveryWait, plan.Wait)
				require.Equal(t, len(lost) == 3, plan.Generation == 0)
				requireRecovering(t, n.Coordinator())
				require.True(t, lease.Held())

				require.Greater(t, next.Lease().Token(), lease.Token())
				require.GreaterOrEqual(t, time.Since(start), harness.TTL)
				require.Less(t, time.Since(start), recoveryWait+10*locktest.ElectionTimeout)
				require.False(t, lease.Held())
				require.NoError(t, c.WaitReady(harness.Context(t)))
			})
		})
	}
}

// The members have run for longer than the wait, which must not count.
func TestRecovery_WaitStartsAfterLastSurvivorRetires(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newRecoveryCluster(t)
		n := c.Node(1)
		time.Sleep(recoveryWait)
		lease := n.Acquire(t, "key")
		startRecovery(t, n.Coordinator(), replace)
		requireRecovering(t, n.Coordinator())
		require.Greater(t, nextToken(t, n.Coordinator()), lease.Token())
	})
}

// The new clusters have a short MaxTTL, but must wait for the leases of the first.
func TestRecovery_InterruptedWait(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newRecoveryCluster(t)
		n := c.Node(1)
		lease := n.Acquire(t, "key")
		const pastShortWait = shortTTL*105/100 + time.Second
		crashAndRestart(t, c, func(cfg *member.Config) { cfg.TTL, cfg.MaxTTL = shortTTL, shortTTL })
		startRecovery(t, n.Coordinator(), replace)

		crashAndRestart(t, c)
		time.Sleep(pastShortWait)
		requireRecovering(t, n.Coordinator())
		repeated := startRecovery(t, n.Coordinator(), replace)
		require.True(t, repeated.Resumed)
		require.EqualValues(t, 1, repeated.Generation)

		loseDisks(c, 2, 3)
		startRecovery(t, n.Coordinator(), admin.RecoveryOptions{})
		time.Sleep(pastShortWait)
		requireRecovering(t, n.Coordinator())

		require.Greater(t, nextToken(t, n.Coordinator()), lease.Token())
		require.EqualValues(t, 2, n.Status().Generation)
	})
}

// A member's callers lose their leases and keep waiting, with more groups and with fewer.
func TestRecovery_ChangesSettings(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newRecoveryCluster(t)
		n := c.Node(1)
		for _, groups := range []int{4, 2} {
			crashAndRestart(t, c, func(cfg *member.Config) { cfg.Groups, cfg.MaxTTL = groups, 2*harness.TTL })
			lease := n.Acquire(t, "held")
			waiter := n.StartAcquire(t, "held")
			n.WaitQueueLen(t, "held", 1)
			harness.Recover(t, c.Node(2).Coordinator(), replace)
			require.Greater(t, waiter.Lease().Token(), lease.Token())
			require.ErrorIs(t, lease.Err(), coordinator.ErrClusterChanged)
			require.Len(t, n.Status().Groups, groups)
			harness.Release(t, waiter.Lease())
		}
		harness.Release(t, c.Node(3).Acquire(t, "long", coordinator.WithTTL(2*harness.TTL)))
	})
}

func TestRecovery_ReturnsToOneMember(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newRecoveryCluster(t)
		client := c.AddClient().Coordinator()
		before := nextToken(t, client)
		crashAndRestart(t, c, func(cfg *member.Config) { cfg.Size = 1 })
		harness.Recover(t, client, replace)
		info := waitCluster(t, client, func(info admin.Cluster) bool { return len(info.Spares) == 2 })
		for _, spare := range info.Spares {
			c.Node(int(spare.ID)).Kill()
		}
		require.Greater(t, nextToken(t, client), before)
	})
}

func TestRecovery_SoleMemberWithoutNetwork(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, err := member.Open(harness.Context(t), member.Config{Dir: t.TempDir(), Size: 1, TTL: time.Second, MaxTTL: time.Second})
		require.NoError(t, err)
		defer func() { require.NoError(t, c.Close()) }()
		before := nextToken(t, c)
		_, err = admin.PlanRecovery(harness.Context(t), c, admin.RecoveryOptions{})
		require.ErrorIs(t, err, admin.ErrUnsafeChange)
		harness.Recover(t, c, replace)
		require.Greater(t, nextToken(t, c), before)
		require.EqualValues(t, 1, c.Status().Generation)
	})
}

// Members that have all lost their disks form a cluster of generation 0.
func TestRecovery_TokensRiseAfterLaterRebuild(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newRecoveryCluster(t)
		client := c.AddClient()
		harness.Recover(t, c.Node(1).Coordinator(), replace)
		before := nextToken(t, client.Coordinator())
		for _, n := range c.Nodes() {
			n.Wipe()
		}
		for _, n := range c.Nodes() {
			n.Restart()
		}
		require.Greater(t, nextToken(t, c.Node(1).Coordinator()), before)
		require.Greater(t, nextToken(t, client.Coordinator()), before)
	})
}

// The operator wrongly names two members as stopped, which run behind a partition.
func TestRecovery_BehindPartition(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newRecoveryCluster(t)
		c.AddNode()
		c.AddNode()
		c.Node(3).Restart() // with seeds that list the spares
		client := c.AddClient()
		nextToken(t, client.Coordinator())
		separate(c, c.Nodes()[2:], []*harness.Node{c.Node(1), c.Node(2), client})
		harness.Recover(t, c.Node(3).Coordinator(), admin.RecoveryOptions{Stopped: []string{c.Node(1).Address(), c.Node(2).Address()}})
		highest := nextToken(t, c.Node(3).Coordinator())

		c.Heal()
		time.Sleep(time.Minute)
		for _, n := range append(c.Nodes(), client) {
			require.EqualValues(t, 1, n.Status().Generation, "node %d", n.ID())
		}
		require.Greater(t, nextToken(t, client.Coordinator()), highest)
	})
}

// separate drops all traffic between two sets of nodes.
func separate(c *harness.Cluster, left, right []*harness.Node) {
	for _, a := range left {
		for _, b := range right {
			c.Network.BlackHole(a.Address(), b.Address())
			c.Network.BlackHole(b.Address(), a.Address())
		}
	}
}

func TestRecovery_StrayMemberLeavesClusterAlone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newRecoveryCluster(t)
		client := c.AddClient()
		lease := client.Acquire(t, "key")
		id := client.Status().ClusterID
		stray := c.Node(3)
		stray.Wipe()
		stray.Restart(func(cfg *member.Config) { cfg.Size, cfg.Seeds = 1, []string{stray.Address()} })
		require.NoError(t, stray.Coordinator().WaitReady(harness.Context(t)))
		harness.Recover(t, stray.Coordinator(), replace)
		c.Node(2).Restart() // so that the client looks for other members

		time.Sleep(catalog.RetireAfter + time.Minute/2)
		harness.RequireHeld(t, lease)
		for _, n := range []*harness.Node{c.Node(1), c.Node(2), client} {
			require.Equal(t, id, n.Status().ClusterID, "node %d", n.ID())
		}
	})
}

// The application's files have the names of those in a store.
func TestRecovery_LeavesApplicationFiles(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		files := fstest.MapFS{"raft/log": {}, "identity.json": {}}
		require.NoError(t, os.CopyFS(dir, files))
		c := harness.New(t, 3, locktest.WithConfig(func(node int, cfg *member.Config) {
			cfg.MaxTTL = harness.TTL
			if node == 1 {
				cfg.Dir = dir
			}
		}))
		old := forge.Store(dir)
		harness.Recover(t, c.Node(1).Coordinator(), replace)
		require.NoError(t, c.Node(1).WaitVoter(harness.Context(t)))
		synctest.Wait()
		require.NoDirExists(t, old)
		for name := range files {
			require.FileExists(t, filepath.Join(dir, name))
		}
	})
}

func TestRecovery_OutdatedPlan(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newRecoveryCluster(t)
		c.AddNode()
		operator := c.AddNode().Coordinator()
		c.Node(1).Restart() // with seeds that list the spares
		c.Node(2).Kill()
		c.Node(3).Kill()
		time.Sleep(harness.TTL)
		plan, err := admin.PlanRecovery(harness.Context(t), operator, admin.RecoveryOptions{Stopped: []string{c.Node(2).Address(), c.Node(3).Address()}})
		require.NoError(t, err)
		c.Node(2).Restart()
		require.ErrorIs(t, plan.Execute(harness.Context(t), nil), admin.ErrUnsafeChange, "the cluster has healed")

		c.Node(2).Kill()
		require.NoError(t, plan.Execute(harness.Context(t), nil))
		lease := c.Node(1).Acquire(t, "key")
		require.NoError(t, plan.Execute(harness.Context(t), nil))
		harness.RequireRenewal(t, lease, harness.TTL)
	})
}

// A copy of member 2 forms a quorum with 3. The members then restart in isolation, so that none can
// find the conflict again.
func TestRecovery_ConflictOutlastsRestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3, harness.Layout(1, 3))
		c.Network.Monitor.SetSplit(true)
		copied := c.Node(2)
		backup := t.TempDir()
		synctest.Wait()
		require.NoError(t, os.CopyFS(backup, os.DirFS(copied.Dir())))
		c.Node(3).Kill()
		nextToken(t, c.Node(1).Coordinator())
		c.Isolate(1)
		copied.Wipe()
		require.NoError(t, os.CopyFS(copied.Dir(), os.DirFS(backup)))
		copied.Restart()
		c.Node(3).Restart()
		nextToken(t, c.Node(3).Coordinator())
		c.Heal()
		time.Sleep(harness.TTL)

		var members []admin.Member
		for _, n := range c.Nodes() {
			c.Isolate(n.ID())
			n.Restart()
			time.Sleep(locktest.ElectionTimeout)
			members = append(members, admin.DescribeLocal(n.Coordinator()).Members...)
		}
		require.Contains(t, fmt.Sprint(members), "conflict in group 1")
	})
}
