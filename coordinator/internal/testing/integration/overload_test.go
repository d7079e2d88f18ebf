package integration

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// Each call costs real time, so most of these tests make few and large ones.
var fullMetadata = coordinator.WithMetadata(strings.Repeat("m", statemachine.MaxMetadataBytes))

// A loadedCluster has the production defaults, and members that each have one disk for all their
// groups.
type loadedCluster struct {
	*harness.Cluster
	syncTime       atomic.Int64 // a time.Duration
	bytesPerSecond atomic.Int64 // 0 for no limit
	written        atomic.Int64 // by node 1
}

func newLoadedCluster(t *testing.T, members int, opts ...locktest.Option) *loadedCluster {
	c := &loadedCluster{}
	defaults := locktest.WithConfig(func(_ int, cfg *member.Config) {
		cfg.Groups = member.DefaultGroups
		cfg.TTL = coordinator.DefaultTTL
		cfg.ElectionTimeout = member.DefaultElectionTimeout
	})
	disks := harness.Prepare(func(node int, p *testcluster.Process) {
		busy := make(chan struct{}, 1)
		applyFaults := p.Env.OnLogWrite
		p.Env.OnLogWrite = func(bytes int, syncs bool) {
			applyFaults(bytes, syncs)
			if !syncs {
				return
			}
			if rate := c.bytesPerSecond.Load(); rate > 0 {
				busy <- struct{}{}
				time.Sleep(time.Duration(bytes) * time.Second / time.Duration(rate))
				<-busy
			}
			time.Sleep(time.Duration(c.syncTime.Load()))
			if node == 1 {
				c.written.Add(int64(bytes))
			}
		}
	})
	c.Cluster = harness.New(t, members, append([]locktest.Option{defaults, disks}, opts...)...)
	c.MoveAllLeaders(t, 1) // as the members would in time
	return c
}

// addCallers starts that many clients of one tenant. With 0, it returns the members instead. Each
// caller holds a lease, which must still be held when the test ends.
func (c *loadedCluster) addCallers(t *testing.T, clients int) []*harness.Node {
	var callers []*harness.Node
	for range clients {
		callers = append(callers, c.AddClientAs("app", func(cfg *coordinator.ClientConfig) { cfg.TTL = 0 }))
	}
	if clients == 0 {
		callers = c.Nodes()
	}
	for i, n := range callers {
		lease := n.Acquire(t, fmt.Sprint("held/", i))
		t.Cleanup(func() { assert.NoError(t, lease.Err()) })
	}
	return callers
}

// burst acquires count keys at once, and returns how long that takes. No lease may be lost
// meanwhile.
func burst(t *testing.T, callers []*harness.Node, count int, prefix string, opts ...coordinator.AcquireOption) time.Duration {
	ctx := harness.Context(t)
	leases := make([]*coordinator.Lease, count)
	errs := make([]error, count)
	start := time.Now()
	harness.Parallel(count, func(i int) {
		leases[i], errs[i] = callers[i%len(callers)].Coordinator().Acquire(ctx, fmt.Sprint(prefix, i), opts...)
	})
	elapsed := time.Since(start)
	t.Logf("%d acquires took %v", count, elapsed)
	for i, lease := range leases {
		require.NoError(t, errs[i])
		require.NoError(t, lease.ReleaseAsync())
	}
	return elapsed
}

func TestOverload_PastStallDelaysNothing(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const (
			syncTime = 10 * time.Millisecond
			stall    = 2 * time.Second
		)
		c := newLoadedCluster(t, 1, harness.Layout(1, 0))
		rare := c.AddClient(func(cfg *coordinator.ClientConfig) { cfg.TTL = 0 })
		harness.Release(t, rare.Acquire(t, "first"))
		for range 300 {
			harness.Release(t, c.Node(1).Acquire(t, "busy"))
		}
		c.syncTime.Store(int64(syncTime))
		c.Delay(rare.ID(), 1, stall, stall)
		stalled := rare.StartAcquire(t, "stalled")
		time.Sleep(stall / 2)
		stalled.RequireBlocked()
		c.Heal()
		stalled.Lease()
		time.Sleep(10 * syncTime) // until the copies of the stalled batch are written too

		start := time.Now()
		_, err := rare.TryAcquire(t, "next")
		require.NoError(t, err)
		require.Equal(t, syncTime, time.Since(start))
	})
}

func TestOverload_SlowDiskIsNotOverloaded(t *testing.T) {
	testutil.Integration(t)
	for name, tt := range map[string]struct {
		members, clients int
		prefix           string
		syncTime         time.Duration
	}{
		"one member":    {1, 0, "key/", 150 * time.Millisecond},
		"one group":     {1, 0, "{key}/", 150 * time.Millisecond},
		"client":        {1, 1, "key/", 150 * time.Millisecond},
		"three members": {3, 0, "key/", 150 * time.Millisecond},
		"many clients":  {3, 20, "key/", 150 * time.Millisecond},
		"slower":        {1, 0, "key/", 500 * time.Millisecond},
	} {
		runInBubble(t, name, func(t *testing.T) {
			c := newLoadedCluster(t, tt.members)
			callers := c.addCallers(t, tt.clients)
			c.syncTime.Store(int64(tt.syncTime))
			// Under a light load, some calls arrive during a sync, and so take twice as long.
			harness.Parallel(40, func(i int) {
				time.Sleep(time.Duration(i) * tt.syncTime / 10)
				callers[0].Acquire(t, fmt.Sprint(tt.prefix, "light/", i))
			})
			const maxSyncs = 33 // 5 seconds at 150 ms
			require.LessOrEqual(t, burst(t, callers, 10_000, tt.prefix), maxSyncs*tt.syncTime)
		})
	}
}

func TestOverload_FloodOfCancelsFailsNoTry(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		const bytesPerSecond, tries = 2_000_000, 200
		c := newLoadedCluster(t, 3, harness.NewPolicyFile(t, `"flood": {}`).Option())
		callers := c.addCallers(t, 50)
		c.bytesPerSecond.Store(bytesPerSecond)
		self := transport.Identity{Cluster: "locktest", Client: "flood"}
		endpoint := protocoltest.NewEndpoint(t, c.Network.Network, "flood", self)
		for _, n := range c.Nodes() {
			go harness.FloodCancels(t.Context(), endpoint, n.Address(), protocol.MaxBatchCommands, bytesPerSecond/2)
		}
		time.Sleep(10 * time.Second)

		var failed atomic.Int64
		start, written := time.Now(), c.written.Load()
		harness.Parallel(len(callers), func(caller int) {
			for i := range tries / len(callers) { // in the group that this caller has used before the flood
				if _, err := callers[caller].TryAcquire(t, fmt.Sprintf("{held/%d}/%d", caller, i)); err != nil {
					failed.Add(1)
				}
			}
		})
		elapsed := time.Since(start)
		t.Logf("a try took %v", elapsed*time.Duration(len(callers))/tries)
		require.Zero(t, failed.Load())
		require.Greater(t, float64(c.written.Load()-written)/elapsed.Seconds(), bytesPerSecond/2.0, "the flood was too weak")
	})
}

// The connections together send more than the disk can write.
func TestOverload_EmptyBatchesDelayNoOtherTenant(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		const (
			connections    = 3000
			bytesPerSecond = 500_000
			syncTime       = 5 * time.Millisecond
		)
		c := newLoadedCluster(t, 1)
		caller := c.addCallers(t, 1)[0]
		c.syncTime.Store(int64(syncTime))
		c.bytesPerSecond.Store(bytesPerSecond)
		self := transport.Identity{Cluster: "locktest", Client: "flood"}
		endpoint := protocoltest.NewEndpoint(t, c.Network.Network, "flood", self)
		for range connections {
			go harness.FloodCancels(t.Context(), endpoint, c.Node(1).Address(), 0, 2*bytesPerSecond/connections)
			time.Sleep(time.Second / connections)
		}
		time.Sleep(time.Second)

		written := c.written.Load()
		pairs := make([]time.Duration, 9)
		for i := range pairs {
			start := time.Now()
			harness.Release(t, caller.Acquire(t, "key"))
			pairs[i] = time.Since(start)
		}
		slices.Sort(pairs)
		t.Logf("the pairs took %v", pairs)
		require.Less(t, pairs[len(pairs)/2], 6*syncTime, "each of two commits may wait for one sync")
		require.Greater(t, c.written.Load()-written, int64(4<<10), "the flood has ended")
		c.AddClientAs("new", func(cfg *coordinator.ClientConfig) { cfg.TTL = 0 }).Acquire(t, "new")
	})
}

func TestOverload_FirstBurstCostsNoLease(t *testing.T) {
	testutil.Integration(t)
	for _, clients := range []int{0, 1, 100} {
		runInBubble(t, fmt.Sprint(clients, " clients"), func(t *testing.T) {
			const bytesPerSecond, calls = 300_000, 8000
			c := newLoadedCluster(t, 3)
			callers := c.addCallers(t, clients)
			c.bytesPerSecond.Store(bytesPerSecond)
			elapsed := burst(t, callers, calls, "key/", fullMetadata)
			rate := calls * statemachine.MaxMetadataBytes / elapsed.Seconds()
			require.Greater(t, rate, 0.7*bytesPerSecond, "metadata alone")
		})
	}
}

func TestOverload_BurstOnNarrowLinkCostsNoLease(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		c := newLoadedCluster(t, 3)
		callers := c.addCallers(t, 1)
		for _, n := range c.Nodes() {
			c.Limit(callers[0].ID(), n.ID(), 125_000)
		}
		impatient := harness.Go(func() error {
			time.Sleep(time.Second)
			_, err := callers[0].TryAcquire(t, "impatient")
			return err
		})
		burst(t, callers, 4000, "key/", fullMetadata)
		require.ErrorIs(t, <-impatient, coordinator.ErrUnavailable)
	})
}

func TestOverload_ThroughputStaysNearPeak(t *testing.T) {
	testutil.Integration(t)
	for _, clients := range []int{0, 1, 100} {
		runInBubble(t, fmt.Sprint(clients, " clients"), func(t *testing.T) {
			const (
				peakWorkers = 64
				factor      = 4
				timeout     = 5 * time.Second
			)
			c := newLoadedCluster(t, 3)
			callers := c.addCallers(t, clients)
			c.bytesPerSecond.Store(500_000)
			var started, completed atomic.Int64
			pair := func(ctx context.Context) {
				n := int(started.Add(1))
				keys := []string{c.KeyIn(1, fmt.Sprint(n, "/")), c.KeyIn(2, fmt.Sprint(n, "/"))}
				ctx, cancel := context.WithTimeout(ctx, timeout)
				defer cancel()
				if set, err := callers[n%len(callers)].Coordinator().AcquireAll(ctx, keys, fullMetadata); err == nil {
					assert.NoError(t, set.ReleaseAsync())
					completed.Add(1)
				}
			}
			var wg sync.WaitGroup
			// measure returns the pairs per second under load.
			measure := func(warmup time.Duration, load func(context.Context)) float64 {
				ctx, cancel := context.WithCancel(t.Context())
				defer wg.Wait()
				defer cancel()
				wg.Go(func() { load(ctx) })
				time.Sleep(warmup)
				before := completed.Load()
				time.Sleep(2 * timeout)
				return float64(completed.Load()-before) / (2 * timeout).Seconds()
			}

			peak := measure(time.Second, func(ctx context.Context) {
				harness.Parallel(peakWorkers, func(int) {
					for ctx.Err() == nil {
						pair(ctx)
					}
				})
			})
			overloaded := measure(2*timeout, func(ctx context.Context) {
				for wait.Sleep(ctx, time.Second/time.Duration(factor*peak)) {
					wg.Go(func() { pair(ctx) })
				}
			})
			t.Logf("%.0f pairs per second at the peak, and %.0f under overload", peak, overloaded)
			require.GreaterOrEqual(t, overloaded, 0.8*peak)
		})
	}
}
