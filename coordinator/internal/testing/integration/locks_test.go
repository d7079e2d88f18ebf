package integration

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/recovery"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/internal/tlstest"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/transport"
)

// Node 1 leads while the state is created. Node 3 leads afterwards and must run the timers.
func TestLockState_SurvivesFaults(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	for name, fault := range map[string]func(t *testing.T, c *harness.Cluster, populate func()){
		"failover": func(t *testing.T, c *harness.Cluster, populate func()) {
			populate()
			c.Node(1).Kill()
			c.WaitOtherLeader(t, "key", 1)
			c.Node(1).Restart()
		},
		"snapshot": func(t *testing.T, c *harness.Cluster, populate func()) {
			c.Node(3).Kill()
			populate()
			for before := c.Node(1).Stats().SnapshotsCreated; c.Node(1).Stats().SnapshotsCreated < before+3; {
				nextToken(t, c.Node(1).Coordinator())
			}
			c.Node(3).Restart()
			c.WaitFor(t, func() bool { return c.Node(3).Stats().SnapshotsInstalled > 0 })
		},
		"full restart": func(t *testing.T, c *harness.Cluster, populate func()) {
			populate()
			c.Node(3).Close() // it loads saved records, while the others replay their logs
			crashAndRestart(t, c)
		},
	} {
		runInBubble(t, name, func(t *testing.T) {
			c := harness.New(t, 3, harness.Layout(1, 3), locktest.WithSnapshotEntries(harness.SnapshotEntries))
			c.MoveAllLeaders(t, 1)
			client := c.AddClient()
			const timer = harness.TTL // outlasts the fault
			inspect := func(n *harness.Node) (infos []coordinator.KeyInfo) {
				for _, key := range []string{"shared", "permits", "revoked", "min hold", "lock-delay"} {
					info := n.Inspect(t, key)
					info.Remaining = 0 // changes between the calls
					infos = append(infos, info)
				}
				return infos
			}
			var (
				reader1, reader2, permits *coordinator.Lease
				writer                    *harness.Pending
				want                      []coordinator.KeyInfo
			)
			fault(t, c, func() {
				reader1, reader2 = client.Acquire(t, "shared", coordinator.WithShared()), client.Acquire(t, "shared", coordinator.WithShared())
				writer = client.StartAcquire(t, "shared")
				harness.Receive(t, reader1.Contended())
				permits = client.Acquire(t, "permits", coordinator.WithPermits(2, 3))
				require.NoError(t, revoke(t, c.Node(2), client.Acquire(t, "revoked", coordinator.WithTTL(timer))))
				harness.Release(t, client.Acquire(t, "min hold", coordinator.WithMinHold(timer)))
				require.Panics(t, func() {
					_ = client.Coordinator().Do(harness.Context(t), "lock-delay", func(context.Context, *coordinator.Lease) error {
						panic("unclean end")
					}, coordinator.WithLockDelay(timer))
				})
				c.WaitFor(t, func() bool { return len(client.Inspect(t, "lock-delay").Delayed) == 1 })
				want = inspect(client)
			})
			require.NoError(t, c.WaitReady(harness.Context(t)))
			c.MoveAllLeaders(t, 3)
			require.NoError(t, c.WaitEqualDumps(harness.Context(t))) // includes the Contended flags
			require.Equal(t, want, inspect(c.Node(3)))
			for _, n := range append(c.Nodes(), client) { // a late watch needs no log entries
				for _, info := range want {
					for set, err := range n.Coordinator().Watch(harness.Context(t), info.Key) {
						require.NoError(t, err)
						require.Equal(t, info.Holders, set.Holders)
						require.Equal(t, info.Delayed, set.Delayed)
						break
					}
				}
			}

			harness.Release(t, reader1)
			require.Len(t, client.Inspect(t, "shared").Waiters, 1)
			harness.Release(t, reader2)
			writer.Lease()

			client.Acquire(t, "permits", coordinator.WithPermits(1, 3))
			excess := client.StartAcquire(t, "permits", coordinator.WithPermits(1, 3))
			harness.Receive(t, permits.Contended())
			harness.Release(t, permits)
			excess.Lease()

			// The client renews its session, so the revoked lease cannot simply expire.
			var next []*harness.Pending
			for _, key := range []string{"lock-delay", "min hold", "revoked"} {
				next = append(next, client.StartAcquire(t, key))
				client.WaitQueueLen(t, key, 1)
			}
			for _, request := range next {
				request.Lease()
			}
		})
	}
}

func TestWatch_ResumesAndNeverGoesBackwards(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	// The watch is served by n, and other stays healthy.
	for name, fault := range map[string]func(t *testing.T, c *harness.Cluster, n, other *harness.Node){
		"killed": func(_ *testing.T, _ *harness.Cluster, n, _ *harness.Node) { n.Kill() },
		"partitioned": func(_ *testing.T, c *harness.Cluster, n, other *harness.Node) { // only from its peers
			for _, peer := range []int{other.ID(), other.ID()%3 + 1} {
				c.BlackHole(n.ID(), peer)
				c.BlackHole(peer, n.ID())
			}
		},
		"removed": func(t *testing.T, c *harness.Cluster, n, other *harness.Node) {
			c.AddMember(t, other.Coordinator())
			require.NoError(t, other.Coordinator().WaitReconciled(harness.Context(t)))
			require.NoError(t, other.Coordinator().RemoveMember(harness.Context(t), coordinator.NodeID(n.ID())))
			require.NoError(t, other.Coordinator().WaitReconciled(harness.Context(t)))
		},
		"recovered": func(t *testing.T, c *harness.Cluster, n, _ *harness.Node) {
			harness.Recover(t, n.Coordinator(), recovery.Options{Epoch: 1, HoldersStopped: true})
		},
	} {
		runInBubble(t, name, func(t *testing.T) {
			c := newRecoveryCluster(t)
			client := c.AddClient()
			// Readers are only added, so the newest token identifies the state.
			states, ctx := make(chan token.Token, 16), harness.Context(t)
			done := harness.Go(func() error {
				defer close(states)
				for set, err := range client.Coordinator().Watch(ctx, "key") {
					if err != nil {
						return err
					}
					if n := len(set.Holders); n > 0 {
						states <- set.Holders[n-1].Token
					}
				}
				return nil
			})
			addReaders := func(n *harness.Node) {
				for range 3 {
					require.Equal(t, n.Acquire(t, "key", coordinator.WithShared()).Token(), harness.Receive(t, states))
				}
			}
			addReaders(c.Node(1))
			n := c.Node(int(client.GroupStatus("key").Via))
			other := c.Node(n.ID()%3 + 1)
			fault(t, c, n, other)
			addReaders(other)

			// Offer the watch only the member that is behind.
			if name == "partitioned" {
				c.Partition(client.ID(), other.ID())
				c.Partition(client.ID(), other.ID()%3+1)
				c.WaitFor(t, func() bool { return client.Coordinator().Ready() != nil })
				c.Heal()
				addReaders(other)
			}
			client.Close()
			require.ErrorIs(t, harness.Receive(t, done), coordinator.ErrClosed)
			require.Empty(t, states)
		})
	}
}

// Interrupted acquires and dead holders leaked permits in Curator (CURATOR-315, 462 and 595).
func TestSemaphore_NoPermitLeaks(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, rng, permit := newRecoveryCluster(t), harness.Rand(t), coordinator.WithPermits(1, 3)
		client, dead := c.AddClient(), c.AddClient()
		dead.Acquire(t, "key", permit, coordinator.WithTTL(locktest.MinTTL))
		dead.Kill()
		client.Acquire(t, "renewed")
		harness.Release(t, client.Acquire(t, "key", permit))
		delayLinks(c, time.Millisecond)
		var timeouts [8][25]time.Duration
		for i := range 200 {
			timeouts[i%8][i/8] = 10 * time.Microsecond << rng.IntN(13)
		}
		harness.Parallel(len(timeouts), func(i int) {
			for _, timeout := range timeouts[i] {
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				if lease, err := client.Coordinator().Acquire(ctx, "key", permit); err == nil {
					_ = lease.ReleaseAsync()
				}
				cancel()
			}
		})
		crashAndRestart(t, c)
		// The live client renews its session, so expiry cannot hide a permit that it leaked.
		client.Acquire(t, "key", coordinator.WithPermits(3, 3))
	})
}

func TestRevoke_ClientNeedsAdminCertificate(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ca := tlstest.NewCA(t)
		issue := func(spec tlstest.CertSpec) transport.TLS {
			spec.Cluster = "locktest"
			return ca.Issue(t, t.TempDir(), spec)
		}
		c := harness.New(t, 3, locktest.WithConfig(func(_ int, cfg *member.Config) {
			cfg.TLS = issue(tlstest.CertSpec{Node: uint64(cfg.NodeID)})
		}))
		app := c.AddClient(func(cfg *coordinator.ClientConfig) { cfg.TLS = issue(tlstest.CertSpec{Client: "app"}) })
		admin := c.AddClient(func(cfg *coordinator.ClientConfig) {
			cfg.TLS = issue(tlstest.CertSpec{Client: "ops", Admin: true})
			cfg.Instance = "pod"
		})
		lease := c.Node(1).Acquire(t, "key")
		require.ErrorIs(t, revoke(t, app, lease), coordinator.ErrPermissionDenied)
		require.False(t, app.Inspect(t, "key").Holder.Revoked)
		require.NoError(t, revoke(t, admin, lease))
		harness.Receive(t, lease.Done())
		require.ErrorContains(t, lease.Err(), "by client ops/pod: stuck")
	})
}

func revoke(t *testing.T, n *harness.Node, lease *coordinator.Lease) error {
	return n.Coordinator().Revoke(harness.Context(t), lease.Key(), lease.Token(), "stuck")
}
