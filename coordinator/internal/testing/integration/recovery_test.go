package integration

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

const (
	maxLockDelay = harness.TTL // limited by MaxTTL
	// recoveryWait is the default Recovery.Wait after newRecoveryCluster.
	recoveryWait = (harness.TTL + maxLockDelay) * 105 / 100
)

// newRecoveryCluster starts three members with one group, whose default TTL is MaxTTL.
func newRecoveryCluster(t *testing.T) *harness.Cluster {
	return harness.New(t, 3, locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.Groups, cfg.MaxTTL = 1, harness.TTL }))
}

// recoverFrom returns the configuration that replaces the cluster that n is in.
func recoverFrom(n *harness.Node, lost ...coordinator.NodeID) func(*member.Config) {
	s := n.Status()
	return func(cfg *member.Config) {
		cfg.Epoch, cfg.Recover = s.Epoch+1, &member.Recovery{From: s.ClusterID, Lost: lost}
	}
}

func holdersStopped(cfg *member.Config) { cfg.Recover.HoldersStopped = true }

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
				for _, id := range lost {
					c.Node(int(id)).Wipe()
				}
				start := time.Now()
				crashAndRestart(t, c, recoverFrom(n, lost...))
				next := n.StartAcquire(t, "key")
				requireRecovering(t, n.Coordinator())
				require.True(t, lease.Held())

				require.Greater(t, next.Lease().Token(), lease.Token())
				require.GreaterOrEqual(t, time.Since(start), harness.TTL+maxLockDelay)
				require.Less(t, time.Since(start), recoveryWait+10*locktest.ElectionTimeout)
				require.False(t, lease.Held())
				require.NoError(t, c.WaitReady(harness.Context(t)))
			})
		})
	}
}

func TestRecovery_WaitStartsAfterLastSurvivorRetires(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newRecoveryCluster(t)
		recovery := recoverFrom(c.Node(1))
		c.Node(1).Restart(recovery)
		time.Sleep(recoveryWait)
		lease := c.Node(2).Acquire(t, "key") // the old cluster still has a quorum
		c.Node(2).Kill()
		c.Node(3).Kill()
		c.Node(2).Restart(recovery)
		c.Node(3).Restart(recovery)
		c.MoveAllLeaders(t, 1)
		requireRecovering(t, c.Node(1).Coordinator())
		require.Greater(t, nextToken(t, c.Node(1).Coordinator()), lease.Token())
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
		const pastShortWait = 2*shortTTL*105/100 + time.Second
		crashAndRestart(t, c, recoverFrom(n), func(cfg *member.Config) { cfg.TTL, cfg.MaxTTL = shortTTL, shortTTL })

		crashAndRestart(t, c)
		time.Sleep(pastShortWait)
		requireRecovering(t, n.Coordinator())

		c.Node(2).Wipe()
		c.Node(3).Wipe()
		crashAndRestart(t, c, recoverFrom(n, 2, 3))
		time.Sleep(pastShortWait)
		requireRecovering(t, n.Coordinator())

		require.Greater(t, nextToken(t, n.Coordinator()), lease.Token())
		require.EqualValues(t, 2, n.Status().Epoch)
	})
}

func TestRecovery_ChangesGroups(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newRecoveryCluster(t)
		n := c.Node(1)
		before := nextToken(t, n.Coordinator())
		crashAndRestart(t, c, recoverFrom(n), holdersStopped, func(cfg *member.Config) { cfg.Groups = 3 })
		for group := 1; group <= 3; group++ {
			require.Greater(t, n.Acquire(t, c.KeyIn(group, "key")).Token(), before)
		}
	})
}

func TestRecovery_SettingIsHarmlessAfterwards(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newRecoveryCluster(t)
		n := c.Node(1)
		crashAndRestart(t, c, recoverFrom(n))
		lease, id := n.Acquire(t, "held"), n.Status().ClusterID

		crashAndRestart(t, c)
		c.Node(3).Wipe()
		c.Node(3).Restart()
		replaceNode3(t, c)
		require.Equal(t, id, c.Node(3).Status().ClusterID)
		require.Equal(t, lease.Token(), n.Inspect(t, "held").Holder.Token)
	})
}

func TestRecovery_ReturningMemberStops(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newRecoveryCluster(t)
		n, old := c.Node(1), c.Node(2)
		for _, n := range c.Nodes() {
			n.Kill()
		}
		n.Restart(recoverFrom(n, 2, 3), holdersStopped, func(cfg *member.Config) {
			maps.DeleteFunc(cfg.Peers, func(id coordinator.NodeID, _ string) bool { return id != 1 })
		})
		lease := n.Acquire(t, "key")

		old.Restart()
		harness.Receive(t, old.Coordinator().Done())
		require.ErrorIs(t, old.Status().Err, coordinator.ErrClusterChanged)
		require.ErrorIs(t, reopenErr(t, old), coordinator.ErrClusterChanged)

		// With empty directories and their old configuration, the lost members can join.
		for _, old := range c.Nodes()[1:] {
			old.Wipe()
			old.Restart()
			require.NoError(t, n.Coordinator().AddMember(harness.Context(t), coordinator.NodeID(old.ID()), old.Address()))
		}
		requireVoters(t, n.Coordinator(), 1, 2, 3)
		harness.Release(t, lease)
	})
}

func TestRecovery_OneNodeCannotStopHealthyCluster(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newRecoveryCluster(t)
		n, lease := c.Node(3), c.Node(1).Acquire(t, "held")
		n.Restart(recoverFrom(n, 1, 2), holdersStopped)
		for _, healthy := range c.Nodes()[:2] {
			c.WaitFor(t, func() bool { return strings.Contains(fmt.Sprint(healthy.Status().Peers[1].Err), "Epoch") })
			nextToken(t, healthy.Coordinator())
		}
		requireBlocks(t, n.WaitReady)

		n.Wipe() // its directory has left the cluster permanently
		n.Restart(func(cfg *member.Config) { cfg.Epoch, cfg.Recover = 0, nil })
		replaceNode3(t, c)
		harness.Release(t, lease)
	})
}
