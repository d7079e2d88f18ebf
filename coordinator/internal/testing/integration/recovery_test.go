package integration

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/seeds"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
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
	require.ErrorIs(t, c.Available(), coordinator.ErrUnavailable)
	require.Contains(t, fmt.Sprint(waitCluster(t, c, confirmed).Pending), "leases of an earlier cluster may still be valid")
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
					// A seed that does not answer keeps the empty processes from starting a cluster
					// by themselves.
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
				require.Less(t, time.Since(start), recoveryWait+10*harness.ElectionTimeout)
				require.False(t, lease.Held())
				require.NoError(t, c.WaitAvailable(harness.Context(t)))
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
		// While node 1 still reports that it leads, the command would only resume the previous
		// recovery.
		waitCluster(t, n.Coordinator(), func(info admin.Cluster) bool { return info.Stale })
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
	testutil.Integration(t)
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
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, err := member.Open(harness.Context(t), member.Config{Dir: t.TempDir(), Size: 1, TTL: 4 * time.Second, MaxTTL: 4 * time.Second})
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

// A justCanceled context has an error once canceled is set, but has not woken those who wait for it
// yet.
type justCanceled struct {
	context.Context
	canceled atomic.Bool
}

func (c *justCanceled) Err() error {
	if c.canceled.Load() {
		return context.Canceled
	}
	return nil
}

// A recovery ends an outer lease, and so cancels a nested Acquire at the moment at which its
// request fails.
func TestRecovery_CanceledAcquireIsNoOutage(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newRecoveryCluster(t)
		n := c.Node(1)
		n.Acquire(t, "key")
		ctx := &justCanceled{Context: context.Background()}
		result := harness.Go(func() error {
			_, err := n.Coordinator().Acquire(ctx, "key")
			return err
		})
		n.WaitQueueLen(t, "key", 1)
		ctx.canceled.Store(true)
		harness.Recover(t, n.Coordinator(), replace)
		err := <-result
		require.ErrorIs(t, err, context.Canceled)
		require.NotErrorIs(t, err, coordinator.ErrUnavailable)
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

func TestPlanRecovery_CopiesAddresses(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newRecoveryCluster(t)
		c.AddNode()
		c.AddNode()
		c.Node(3).Restart() // with seeds that list the spares
		separate(c, c.Nodes()[2:], c.Nodes()[:2])
		var reused testutil.ReusedStrings
		stopped := []string{reused.New(c.Node(1).Address()), reused.New(c.Node(2).Address())}
		plan, err := admin.PlanRecovery(harness.Context(t), c.Node(3).Coordinator(), admin.RecoveryOptions{Stopped: stopped})
		require.NoError(t, err)
		reused.Overwrite()
		require.NoError(t, plan.Execute(harness.Context(t), nil))
	})
}

// The operator wrongly names two members as stopped, which run behind a partition.
func TestRecovery_BehindPartition(t *testing.T) {
	testutil.Integration(t)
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
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newRecoveryCluster(t)
		client := c.AddClient()
		lease := client.Acquire(t, "key")
		id := client.Status().ClusterID
		stray := c.Node(3)
		stray.Wipe()
		stray.Restart(func(cfg *member.Config) { cfg.Size, cfg.Seeds = 1, []string{stray.Address()} })
		require.NoError(t, stray.Coordinator().WaitAvailable(harness.Context(t)))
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
	testutil.Integration(t)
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
		old := protocoltest.StorePath(dir)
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
	testutil.Integration(t)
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
	testutil.Integration(t)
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
			time.Sleep(harness.ElectionTimeout)
			members = append(members, admin.DescribeLocal(n.Coordinator()).Members...)
		}
		require.Contains(t, fmt.Sprint(members), "conflict in group 1")
	})
}

// sendOrder orders one process to retire from its present cluster.
func sendOrder(t *testing.T, c *harness.Cluster, from transport.Identity, to *harness.Node, stopped ...string) error {
	t.Helper()
	endpoint, err := netstream.New(t.Context(), netstream.Config{Identity: from, TLS: transport.Insecure, Version: protocol.Version, Network: c.Network.Host("operator")})
	require.NoError(t, err)
	defer endpoint.Close()
	client := seeds.Client{Endpoint: endpoint}
	order := &catalog.Order{Clusters: []catalog.ClusterID{catalog.ClusterID(to.Status().ClusterID)}, Stopped: stopped}
	_, err = client.Ask(t.Context(), to.Address(), seeds.Question{Order: order})
	return err
}

var adminIdentity = transport.Identity{Cluster: "locktest", Client: "admin", Admin: true}

// requireRecovered waits until the nodes are ready in a cluster of generation 1.
func requireRecovered(t *testing.T, c *harness.Cluster, nodes ...*harness.Node) {
	t.Helper()
	for _, n := range nodes {
		c.WaitFor(t, func() bool { return n.Status().Generation == 1 && testcluster.CheckCaughtUp(n.Coordinator()) == nil })
	}
}

// The command reaches one node, which then restarts. The others still have a quorum.
func TestRecovery_OrderSpreads(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newRecoveryCluster(t)
		application := transport.Identity{Cluster: "locktest", Client: "app"}
		require.ErrorIs(t, sendOrder(t, c, application, c.Node(1)), netstream.ErrRejected)
		require.NoError(t, sendOrder(t, c, adminIdentity, c.Node(1)))
		c.Node(1).Restart()
		requireRecovered(t, c, c.Nodes()...)
	})
}

func TestRecovery_FailedStoreMustBeNamed(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newRecoveryCluster(t)
		require.NoError(t, admin.SetAutoRepair(harness.Context(t), c.Node(1).Coordinator(), false))
		spare := c.Node(c.AddNode().ID())
		crashAndRestart(t, c) // with seeds that list the spare
		failed := c.Node(2)
		store := protocoltest.StorePath(failed.Dir())
		require.NoError(t, os.Rename(store, store+".hidden"))
		c.WaitFor(t, func() bool { return failed.Status().Member.StorageErr != nil })

		require.NoError(t, sendOrder(t, c, adminIdentity, c.Node(1)))
		time.Sleep(2 * harness.TTL)
		require.Contains(t, c.Node(3).Status().Outage.String(), "node-2 at "+failed.Address()+" has stopped using its store")

		require.NoError(t, sendOrder(t, c, adminIdentity, c.Node(1), failed.Address()))
		requireRecovered(t, c, c.Node(1), c.Node(3), spare)
	})
}

// maxHealingTime is the time within which locks return with the default settings.
const maxHealingTime = 150 * time.Second

func defaultMaxTTL(cfg *member.Config) { cfg.MaxTTL = member.DefaultMaxTTL }

func logTo(log *testutil.Buffer) func(*member.Config) {
	return func(cfg *member.Config) { cfg.Logger = slog.New(slog.NewTextHandler(log, nil)) }
}

// Package clustersim has the losses that Kubernetes causes by itself: bad releases, crash loops and
// recreations.
func TestRecovery_WithoutCommand(t *testing.T) {
	for name, loss := range map[string]func(*deployment){
		"two deleted with force": func(d *deployment) {
			d.kill(2)
			d.create(2, defaultMaxTTL)
			survivor := d.pods[0].Coordinator()
			go func() {
				_, err := survivor.Acquire(d.t.Context(), "key", coordinator.WithWaitTimeout(10*time.Second))
				assert.ErrorContains(d.t, err, "locks return in about")
			}()
		},
		"the only successor crashes": func(d *deployment) {
			successor := d.create(1, defaultMaxTTL)[0]
			d.requireSettled(3, gracePeriod)
			successor.Kill()
			harness.Parallel(3, func(i int) { d.pods[i].Close() })
			d.kill(3)
			successor.Restart()
			d.create(2, defaultMaxTTL)
		},
	} {
		runInBubble(t, name, func(t *testing.T) {
			if name != "two deleted with force" {
				testutil.Integration(t)
			}
			d := newDeployment(t)
			d.create(3, defaultMaxTTL)
			client := d.connect()
			held, err := client.Acquire(harness.Context(t), "key", coordinator.WithTTL(member.DefaultMaxTTL))
			require.NoError(t, err)

			loss(d)
			start := time.Now()
			ctx, cancel := context.WithTimeout(t.Context(), maxHealingTime)
			defer cancel()
			for _, c := range []*coordinator.Coordinator{d.pods[0].Coordinator(), client} {
				lease, err := c.Acquire(ctx, "key")
				require.NoError(t, err)
				require.False(t, held.Held())
				require.Greater(t, lease.Token(), held.Token())
				harness.Release(t, lease)
			}
			t.Logf("healed after %v", time.Since(start))
			d.requireSettled(3, gracePeriod)
		})
	}
}

func TestRecovery_ServiceSwitchesToNewPods(t *testing.T) {
	testutil.Integration(t)
	use := func(storage member.Storage) func(*member.Config) {
		return func(cfg *member.Config) { cfg.Storage = storage }
	}
	for name, storage := range map[string]struct{ old, next member.Storage }{
		"ephemeral":  {member.Ephemeral, member.Ephemeral},
		"persistent": {member.Persistent, member.Persistent},
		"mixed":      {member.Persistent, member.Ephemeral}, // the old cluster stays, and must not prolong the wait
	} {
		runInBubble(t, name, func(t *testing.T) {
			var log testutil.Buffer
			d := newDeployment(t)
			old := d.create(3, use(storage.old), logTo(&log))[0]
			first := d.requireSettled(3, gracePeriod).ID
			held, err := d.connect().Acquire(harness.Context(t), "key")
			require.NoError(t, err)
			d.listed.Clear()
			next := d.create(3, use(storage.next))[0]

			time.Sleep(gracePeriod / 2)
			for _, pod := range []*harness.Node{old, next} {
				require.Contains(t, fmt.Sprint(admin.DescribeLocal(pod.Coordinator()).Warnings), "another cluster of this name")
			}
			second := next.Status().ClusterID
			if storage.old == member.Ephemeral {
				// One slow answer delays the yield past the last question that announces it.
				const delay = 2 * time.Second
				for _, pod := range d.pods[:3] {
					d.Network.Delay(d.pods[5].Address(), pod.Address(), delay, delay)
				}
				lostQuorum := func() bool { return strings.Count(log.String(), "cause=yield") >= catalog.Quorum(3) }
				require.Eventually(t, lostQuorum, maxHealingTime, 100*time.Millisecond)
				yielded := time.Now()
				ctx, cancel := context.WithTimeout(t.Context(), gracePeriod)
				defer cancel()
				lease, err := next.Coordinator().Acquire(ctx, "key")
				require.NoError(t, err)
				require.Greater(t, time.Since(yielded), coordinator.DefaultTTL)
				require.False(t, held.Held())
				require.Greater(t, lease.Token(), held.Token())
				d.Heal()
				require.Equal(t, second, d.requireSettled(3, gracePeriod).ID)
				return
			}
			time.Sleep(catalog.RetireAfter + gracePeriod)
			harness.RequireHeld(t, held)
			require.NoError(t, testcluster.CheckCaughtUp(next.Coordinator()))
			require.Equal(t, first, old.Status().ClusterID)
			require.Equal(t, second, next.Status().ClusterID)
		})
	}
}

// longLeases sets a TTL that outlasts a commit among starved members.
func longLeases(cfg *member.Config) {
	cfg.TTL = member.DefaultMaxTTL
	cfg.MaxTTL = member.DefaultMaxTTL
}

// The Service switches to new pods, and then also lists a dead address. The old members are
// starved, and learn of the switch only when their DNS cache expires. See gossip.Gate.makeRound.
func TestRecovery_StarvedMembersDelayNewCluster(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	for name, delay := range map[string]time.Duration{
		"round waits for the dead address": 2 * time.Second,
		"answers arrive too late":          8 * time.Second,
	} {
		runInBubble(t, name, func(t *testing.T) {
			const (
				dnsCache = 30 * time.Second
				deadHost = "dead"
			)
			d := newDeployment(t)
			old := d.create(3, longLeases)
			d.requireSettled(3, 2*member.DefaultMaxTTL)
			held := old[0].Acquire(t, "key")
			setSchedulingDelay(delay, old...)
			time.Sleep(member.DefaultMaxTTL) // the members measure the delay

			cacheExpires := time.Now().Add(dnsCache)
			d.Network.SetLookup(func(ctx context.Context, from, host string) ([]string, error) {
				isOld := slices.ContainsFunc(old, func(n *harness.Node) bool { return n.Address() == from })
				if host == serviceHost && isOld && time.Now().Before(cacheExpires) {
					return []string{hostOf(old[0]), hostOf(old[1]), hostOf(old[2])}, nil
				}
				return d.lookup(ctx, from, host)
			})
			d.listed.Clear()
			next := d.create(3, longLeases)[0].Coordinator()
			time.Sleep(dnsCache / 2) // the new pods bootstrap a cluster, and its wait begins
			d.Network.Isolate(deadHost + ":7400")
			d.listed.Store(deadHost, true)

			ctx, cancel := context.WithTimeout(t.Context(), 3*member.DefaultMaxTTL)
			defer cancel()
			_, err := next.Acquire(ctx, "key")
			require.True(t, held.Held(), "the old cluster cannot yield while an address is silent")
			require.ErrorIs(t, err, context.DeadlineExceeded, "the key has two holders")

			d.listed.Delete(deadHost)
			setSchedulingDelay(2*starvedDelay, old...)
			ctx, cancel = context.WithTimeout(t.Context(), 3*member.DefaultMaxTTL)
			defer cancel()
			_, err = next.Acquire(ctx, "key")
			require.NoError(t, err)
			require.False(t, held.Held())
		})
	}
}

// A member and two spares are cut off, and a rollout replaces the other members.
func TestRecovery_NotBehindPartition(t *testing.T) {
	testutil.Integration(t)
	for _, dns := range []string{"works", "fails"} {
		runInBubble(t, "DNS "+dns, func(t *testing.T) {
			d := newDeployment(t)
			d.add(3)
			d.add(2)
			id := d.requireSettled(3, gracePeriod).ID
			cutOff := slices.Clone(d.pods[2:])
			separate(d.Cluster, cutOff, d.pods[:2])
			if dns == "fails" {
				// The last answer, which a process remembers, lists only the side that is cut off.
				failsAt := time.Now().Add(gracePeriod)
				d.Network.SetLookup(func(ctx context.Context, from, host string) ([]string, error) {
					if host != serviceHost || !slices.ContainsFunc(cutOff, func(n *harness.Node) bool { return n.Address() == from }) {
						return d.lookup(ctx, from, host)
					}
					if time.Now().After(failsAt) {
						return nil, dnsFailures["nxdomain"].err
					}
					return []string{hostOf(cutOff[0]), hostOf(cutOff[1]), hostOf(cutOff[2])}, nil
				})
			}
			successors := d.create(3)
			separate(d.Cluster, cutOff, successors)
			time.Sleep(2 * gracePeriod)
			d.terminate(2)
			lease := successors[0].Acquire(t, "key")
			time.Sleep(catalog.RetireAfter + gracePeriod)

			_, err := admin.PlanRecovery(harness.Context(t), cutOff[0].Coordinator(), admin.RecoveryOptions{})
			require.ErrorIs(t, err, admin.ErrUnsafeChange)
			silent := map[string]string{"works": successors[1].Address(), "fails": serviceSeed}
			require.ErrorContains(t, err, silent[dns])
			require.Zero(t, cutOff[0].Status().Member.StoresReplaced)
			d.Heal()
			d.Network.SetLookup(d.lookup)
			require.Equal(t, id, d.requireSettled(3, time.Minute).ID)
			harness.RequireHeld(t, lease)
		})
	}
}

func TestRecovery_SparesExplainOutage(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var log testutil.Buffer
		d := newDeployment(t)
		d.add(3)
		spare := d.create(3, logTo(&log))[0]
		d.requireSettled(3, gracePeriod)
		silent := d.pods[0]
		for _, pod := range d.pods[:3] {
			pod.Kill()
		}
		synctest.Wait()
		d.kill(3)
		d.listed.Store(hostOf(silent), true)

		time.Sleep(4 * time.Second)
		synctest.Wait() // the spares' first round can end at this very instant
		client := d.connect()
		time.Sleep(time.Second)
		want := "the data of node-2, node-3, node-4 is lost or unreachable; no answer from " + silent.Address() + ".*someone must act"
		for _, text := range []string{log.String(), spare.Status().Outage.String(), client.Status().Outage.String(), client.Available().Error()} {
			require.Regexp(t, want, text)
		}

		t.Log("No process remembers the cluster.")
		d.kill(3)
		d.create(2)
		time.Sleep(4 * time.Second)
		client = d.connect()
		time.Sleep(time.Second)
		require.Regexp(t, "no process has the data.*no answer from "+silent.Address(), client.Status().Outage.String())
	})
}

// Once the members return, the client stops dialing the spare, so nothing replaces its diagnosis.
func TestRecovery_ClientForgetsEndedOutage(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const diagnosis = "is lost or unreachable"
		c := newRecoveryCluster(t)
		members := c.Nodes()
		spare := c.AddNode()
		require.NoError(t, spare.WaitAvailable(harness.Context(t)))
		client := c.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Seeds = append(cfg.Seeds, spare.Address()) })
		require.NoError(t, client.WaitAvailable(harness.Context(t)))

		for _, n := range members {
			n.Kill()
		}
		c.WaitFor(t, func() bool { return strings.Contains(client.Status().Outage.String(), diagnosis) })
		for _, n := range members {
			n.Restart()
		}
		require.NoError(t, client.WaitAvailable(harness.Context(t)))

		c.Isolate(client.ID())
		_, err := client.TryAcquire(t, "key")
		require.ErrorIs(t, err, coordinator.ErrUnavailable)
		require.NotContains(t, err.Error(), diagnosis)
	})
}

// A database may be restored under another cluster than the one whose tokens are in its fences.
func TestTokens_OlderClusterPassesNewerOne(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		staging := harness.New(t, 3).Node(1)
		time.Sleep(10 * time.Second) // until the leaders have settled
		harness.Release(t, staging.Acquire(t, "key"))

		production := harness.New(t, 3).Node(1)
		time.Sleep(time.Second)
		dumped := production.Acquire(t, "key")
		harness.Release(t, dumped)

		time.Sleep(10 * time.Second)
		lease := staging.Acquire(t, "key")
		require.Greater(t, lease.Token(), dumped.Token())
		harness.Release(t, lease)
	})
}
