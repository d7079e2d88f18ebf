package integration

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/internal/testutil"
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
			require.NoError(t, c.WaitAvailable(harness.Context(t)))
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

func revoke(t *testing.T, n *harness.Node, lease *coordinator.Lease) error {
	return n.Coordinator().Revoke(harness.Context(t), lease.Key(), lease.Token(), "stuck")
}
