package integration

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
)

// The members' memory does not grow with the number of clients that have come and
// gone. The test measures the whole process, so it does not run in parallel.
func TestClients_Churn(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		// A round must end before its first lease expires. Close takes a second on a client that
		// holds a lease, so perRound/workers seconds must be less than the TTL.
		const workers, perRound = 50, 200
		rounds := testutil.ByTier(0, 4, 100)
		maxSessions := testutil.ByTier(0, 150, 4096)
		heapBytes := testutil.HeapWithoutMemTables(t)
		m := harness.New(t, 3, harness.Unchecked, locktest.WithConfig(func(_ int, cfg *member.Config) {
			cfg.Groups, cfg.ClientLimits.MaxSessions = 1, maxSessions
		}))
		members := m.Nodes()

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
			testutil.Poll(t, "expiries", func() bool {
				return !slices.ContainsFunc(members, func(n *harness.Node) bool {
					s := n.Status()
					return s.Member.Clients > 0 || s.Groups[0].Keys > 0
				})
			})

			sessions := members[0].Status().Groups[0].OpenSessions
			require.LessOrEqual(t, sessions, maxSessions+len(members))
			heap, goroutines = append(heap, heapBytes()), append(goroutines, int64(runtime.NumGoroutine()))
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
func runShortLivedClient(ctx context.Context, m *harness.Cluster, address string, i int) (err error) {
	key := fmt.Sprint("client-", i)
	cfg := coordinator.ClientConfig{Cluster: "locktest", Name: key, TLS: transport.Insecure}
	for _, n := range m.Nodes() {
		cfg.Seeds = append(cfg.Seeds, n.Address())
	}
	p := testcluster.NewNode(m.Network, testcluster.Disk{}).NewProcess(address)
	if err := p.Connect(cfg); err != nil {
		return err
	}
	client, stop := p.Coordinator, p.Kill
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
