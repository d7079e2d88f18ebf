package integration

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/topology"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
)

// Each client holds one key and waits for another. With the default settings, all keep
// their leases and queue positions while each member in turn is down for a TTL.
func TestClients_RollingKill(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const count, queues = 9, 3
		c := harness.New(t, 3, locktest.WithConfig(func(_ int, cfg *member.Config) {
			cfg.ElectionTimeout, cfg.Groups = 0, 0
		}))
		key := func(i int) string { return fmt.Sprint("key-", i) }
		var (
			clients []*harness.Node
			leases  []*coordinator.Lease
			waiters []*harness.Pending
		)
		for i := range count {
			clients = append(clients, c.AddClient())
			leases = append(leases, clients[i].Acquire(t, key(i)))
		}
		for i, client := range clients {
			waiters = append(waiters, client.StartAcquire(t, key(i%queues)))
			client.WaitQueueLen(t, key(i%queues), i/queues+1)
		}
		queued := func(n *harness.Node) (all []coordinator.Request) {
			for i := range queues {
				all = append(all, n.Inspect(t, key(i)).Waiters...)
			}
			return all
		}
		before := queued(c.Node(1))

		for _, member := range c.Nodes() {
			require.NoError(t, c.MoveLeader(harness.Context(t), key(0), member.ID()))
			member.Kill()
			time.Sleep(harness.TTL)
			member.Restart()
			require.NoError(t, c.WaitReady(harness.Context(t)))
			require.Equal(t, before, queued(member))
		}

		for i, client := range clients {
			harness.RequireHeld(t, leases[i])
			require.Zero(t, client.Status().Requeues)
		}
		require.Zero(t, c.Stats().ExpiriesProposed)
		for i, waiter := range waiters {
			waiter.RequireBlocked()
			harness.Release(t, leases[i%queues])
			require.Greater(t, waiter.Lease().Token(), leases[i%queues].Token())
			leases[i%queues] = waiter.Lease()
		}
	})
}

// The members' memory does not grow with the number of clients that have come and
// gone. The test measures the whole process, so it does not run in parallel.
func TestClients_Churn(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		const workers = 50
		rounds, perRound := testutil.ByTier(0, 4, 10), testutil.ByTier(0, 200, 5000)
		maxSessions := testutil.ByTier(0, 150, 4096)
		m := newManualCluster(t, false)
		var members []*coordinator.Coordinator
		for id := range m.peers {
			members = append(members, m.open(id, hooks.Env{}, func(cfg *member.Config) {
				cfg.Groups, cfg.ClientLimits.MaxSessions = 1, maxSessions
			}))
		}
		defer stopAll(t, members, (*coordinator.Coordinator).Close)
		for _, member := range members {
			require.NoError(t, member.WaitReady(harness.Context(t)))
		}

		var heap, goroutines []int64
		for round := range rounds {
			ctx := harness.Context(t)
			harness.Parallel(workers, func(worker int) {
				for i := worker; i < perRound && !t.Failed(); i += workers {
					assert.NoError(t, runShortLivedClient(ctx, m, fmt.Sprint("worker-", worker), round*perRound+i))
				}
			})
			require.False(t, t.Failed())
			synctest.Wait()
			left := members[0].Status().Groups[0]
			require.GreaterOrEqual(t, left.Leases, perRound/6*2)
			require.GreaterOrEqual(t, left.Waiters, perRound/6)
			poll(t, "expiries", func() bool {
				return !slices.ContainsFunc(members, func(n *coordinator.Coordinator) bool {
					s := n.Status()
					return s.Member.Clients > 0 || s.Groups[0].Keys > 0
				})
			})

			sessions := members[0].Status().Groups[0].OpenSessions
			require.LessOrEqual(t, sessions, maxSessions+len(members))
			heap, goroutines = append(heap, testutil.HeapBytes()), append(goroutines, int64(runtime.NumGoroutine()))
			t.Logf("%d clients: heap %d KiB, %d goroutines, %d sessions", (round+1)*perRound, heap[round]>>10, goroutines[round], sessions)
		}
		// The session table is full in the first half of the run.
		growth := func(samples []int64) int64 { return slices.Min(samples[rounds-2:]) - slices.Max(samples[:rounds/2]) }
		require.Less(t, growth(heap), int64(2<<20))
		require.Less(t, growth(goroutines), int64(20))
	})
}

// runShortLivedClient takes a lock and stops while it is idle, holding or also
// waiting. Every second client crashes. It avoids AddClient, because locktest
// retains stopped clients.
func runShortLivedClient(ctx context.Context, m *manualCluster, address string, i int) (err error) {
	var stop func() error
	env := hooks.Env{
		Network: m.network.Host(address),
		OnOpen:  func(c hooks.Controls) { stop = c.Kill },
	}
	key := fmt.Sprint("client-", i)
	client, err := coordinator.Connect(hooks.With(ctx, env), coordinator.ClientConfig{
		Cluster: "manual", Name: key, Seeds: slices.Collect(maps.Values(m.peers)), TLS: transport.Insecure,
	})
	if err != nil {
		return err
	}
	if i%2 == 0 {
		stop = client.Close
	}
	defer func() { err = errors.Join(err, stop()) }()
	lease, err := client.Acquire(ctx, key)
	switch {
	case err != nil:
	case i%3 == 0:
		err = lease.Release(ctx)
	case i%3 == 1:
		go func() { _, _ = client.Acquire(ctx, key) }() // fails when the client stops
		for info := (coordinator.KeyInfo{}); len(info.Waiters) == 0 && ctx.Err() == nil; {
			time.Sleep(time.Millisecond)
			info, err = client.Inspect(ctx, key)
		}
	}
	return err
}

// Idle clients cause no reads or proposals, which would keep a group active.
func TestClients_IdleGroupsQuiesce(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		client, unused := c.AddClient(), c.AddClient()
		require.NoError(t, unused.WaitReady(harness.Context(t)))
		for group := 1; group <= locktest.Groups; group++ {
			harness.Release(t, client.Acquire(t, c.KeyIn(group, "key")))
		}
		// In five election timeouts, an active group sends about 190 frames and a
		// quiesced group at most 4. The transport adds a heartbeat every 2 seconds at both ends of
		// twelve streams.
		const heartbeats = uint64(24 * (1 + 5*locktest.ElectionTimeout/(2*time.Second)))
		sent, since := framesSent(c), time.Now()
		c.WaitFor(t, func() bool {
			if now := framesSent(c); now > sent+4*locktest.Groups+heartbeats {
				sent, since = now, time.Now()
			}
			return time.Since(since) > 5*locktest.ElectionTimeout
		})
		for _, n := range []*harness.Node{client, unused} {
			require.True(t, slices.ContainsFunc(n.Status().Peers, func(p topology.PeerStatus) bool { return p.Reachable }))
			require.NoError(t, n.Coordinator().Ready())
			harness.Release(t, n.Acquire(t, "key"))
		}
	})
}
