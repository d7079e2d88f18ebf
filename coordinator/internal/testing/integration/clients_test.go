package integration

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
)

// The clocks advance by more than a TTL in total, so the requests survive only if
// the clients renew them while a member is down.
func TestClients_RollingKill(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	testRollingKill(t, 30, harness.TTL, func(c *harness.Cluster, leases []*coordinator.Lease) {
		for range 2 {
			for _, n := range append(c.Clients(), c.Cluster.Nodes()...) {
				n.Clock().Advance(harness.TTL / 5)
			}
			for _, lease := range leases {
				require.NoError(t, lease.EnsureRemaining(harness.Context(t), harness.TTL*8/10))
			}
		}
	})
}

// With the default settings, failover is fast enough to keep every lease. That
// requires an otherwise idle machine, so the test does not run in parallel.
func TestClients_RollingKillRealTime(t *testing.T) {
	testutil.Nightly(t)
	testRollingKill(t, 500, coordinator.DefaultTTL, func(_ *harness.Cluster, leases []*coordinator.Lease) {
		lowest := coordinator.DefaultTTL
		for killed := time.Now(); time.Since(killed) < coordinator.DefaultTTL; time.Sleep(50 * time.Millisecond) {
			for _, lease := range leases {
				lowest = min(lowest, lease.Remaining())
			}
		}
		t.Logf("lowest remaining validity: %v", lowest)
	})
}

// testRollingKill starts count clients that each hold one key and wait for another.
// It kills each member in turn, calls whileDown and restarts the member.
func testRollingKill(t *testing.T, count int, ttl time.Duration, whileDown func(*harness.Cluster, []*coordinator.Lease)) {
	const queues = 10
	c := harness.New(t, 3, locktest.WithTCP(), locktest.WithConfig(func(_ int, cfg *coordinator.Config) {
		cfg.ElectionTimeout, cfg.Groups = 0, 0
	}))
	key := func(i int) string { return fmt.Sprint("key-", i) }
	var (
		clients []*harness.Node
		leases  []*coordinator.Lease
		waiters []*harness.Pending
	)
	for i := range count {
		clients = append(clients, c.AddClient(func(cfg *coordinator.ClientConfig) { cfg.TTL = ttl }))
		leases = append(leases, clients[i].Acquire(t, key(i)))
	}
	for i, client := range clients {
		waiters = append(waiters, client.StartAcquire(t, key(i%queues)))
		client.WaitQueueLen(t, key(i%queues), i/queues+1)
	}
	queued := func(n *harness.Node) (all []coordinator.Waiter) {
		for i := range queues {
			all = append(all, n.Inspect(t, key(i)).Waiters...)
		}
		return all
	}
	before, start := queued(c.Node(1)), time.Now()

	for _, member := range c.Nodes() {
		require.NoError(t, c.MoveLeader(harness.Context(t), key(0), member.ID()))
		member.Kill()
		whileDown(c, leases)
		member.Restart()
		require.NoError(t, c.WaitReady(harness.Context(t)))
		require.Equal(t, before, queued(member))
	}

	var switches, retries uint64
	for i, client := range clients {
		harness.RequireHeld(t, leases[i])
		require.Zero(t, client.Status().Requeues)
		switches += client.Status().MemberSwitches
		retries += client.Status().Retries
	}
	require.Zero(t, c.Stats().ExpiriesProposed)
	t.Logf("%d clients for %v: %d member switches, %d retries", count, time.Since(start), switches, retries)
	for i, waiter := range waiters {
		waiter.RequireBlocked()
		harness.Release(t, leases[i%queues])
		require.Greater(t, waiter.Lease().Token(), leases[i%queues].Token())
		leases[i%queues] = waiter.Lease()
	}
}

// The members' memory does not grow with the number of clients that have come and
// gone. The test measures the whole process, so it does not run in parallel.
func TestClients_Churn(t *testing.T) {
	testutil.Integration(t)
	const workers = 50
	rounds, perRound := testutil.ByTier(0, 4, 10), testutil.ByTier(0, 200, 5000)
	maxSessions := testutil.ByTier(0, 150, 4096)
	var seeds []string
	c := harness.New(t, 3, harness.StableLeaders(), locktest.WithTCP(), locktest.WithLogger(slog.New(slog.DiscardHandler)),
		locktest.WithConfig(func(_ int, cfg *coordinator.Config) {
			cfg.Groups, cfg.ClientLimits.MaxSessions = 1, maxSessions
			seeds = []string{cfg.Peers[1], cfg.Peers[2], cfg.Peers[3]}
		}))

	var heap, goroutines []int64
	for round := range rounds {
		ctx := harness.Context(t)
		harness.Parallel(workers, func(worker int) {
			for i := worker; i < perRound && !t.Failed(); i += workers {
				assert.NoError(t, runShortLivedClient(ctx, seeds, round*perRound+i))
			}
		})
		require.False(t, t.Failed())
		require.NoError(t, c.WaitReady(ctx))
		left := c.Node(1).Status().Groups[0]
		require.GreaterOrEqual(t, left.Leases, perRound/6*2)
		require.GreaterOrEqual(t, left.Waiters, perRound/6)
		c.SyncAndAdvance(t, 2*harness.TTL, 1, 2, 3)
		c.WaitFor(t, func() bool {
			return !slices.ContainsFunc(c.Nodes(), func(n *harness.Node) bool {
				s := n.Status()
				return s.Clients > 0 || s.Groups[0].Keys > 0
			})
		})
		c.WaitIdle(t)

		sessions := c.Node(1).Status().Groups[0].OpenSessions
		require.LessOrEqual(t, sessions, maxSessions+len(c.Nodes()))
		heap, goroutines = append(heap, testutil.HeapBytes()), append(goroutines, int64(runtime.NumGoroutine()))
		t.Logf("%d clients: heap %d KiB, %d goroutines, %d sessions, state dump %d KiB",
			(round+1)*perRound, heap[round]>>10, goroutines[round], sessions, len(c.Dumps(1)[0].Text)>>10)
	}
	// The session table is full in the first half of the run.
	growth := func(samples []int64) int64 { return slices.Min(samples[rounds-2:]) - slices.Max(samples[:rounds/2]) }
	require.Less(t, growth(heap), int64(2<<20))
	require.Less(t, growth(goroutines), int64(20))
}

// runShortLivedClient takes a lock and stops while it is idle, holding or also
// waiting. Every second client crashes. It avoids AddClient, because locktest
// retains stopped clients.
func runShortLivedClient(ctx context.Context, seeds []string, i int) (err error) {
	var stop func() error
	env := hooks.Env{OnOpen: func(c hooks.Controls) { stop = c.Kill }}
	key := fmt.Sprint("client-", i)
	client, err := coordinator.Connect(hooks.With(ctx, env), coordinator.ClientConfig{
		Cluster: "locktest", Name: key, Seeds: seeds, TLS: transport.Insecure, TTL: harness.TTL,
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
			info, err = client.Inspect(ctx, key)
		}
	}
	return err
}

// Idle clients cause no reads or proposals, which would keep a group active.
func TestClients_IdleGroupsQuiesce(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := harness.New(t, 3)
	client, unused := c.AddClient(), c.AddClient()
	require.NoError(t, unused.WaitReady(harness.Context(t)))
	for group := 1; group <= locktest.Groups; group++ {
		harness.Release(t, client.Acquire(t, c.KeyIn(group, "key")))
	}
	// In five election timeouts, an active group sends about 190 frames and a
	// quiesced group at most 4.
	sent, since := framesSent(c), time.Now()
	c.WaitFor(t, func() bool {
		if now := framesSent(c); now > sent+4*locktest.Groups {
			sent, since = now, time.Now()
		}
		return time.Since(since) > 5*locktest.ElectionTimeout
	})
	for _, n := range []*harness.Node{client, unused} {
		require.True(t, slices.ContainsFunc(n.Status().Peers, func(p coordinator.PeerStatus) bool { return p.Reachable }))
		require.NoError(t, n.Coordinator().Ready())
		harness.Release(t, n.Acquire(t, "key"))
	}
}
