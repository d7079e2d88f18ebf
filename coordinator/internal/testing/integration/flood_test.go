package integration

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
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

// One name keeps 200 linearizable reads outstanding on each of its connections, for longer than a TTL.
// Another name uses only the leader, so the followers know of it only from the log.
//
// Work takes no virtual time, so the test counts the reads. The noisy workload of the benchmark
// measures what they would cost the other name. A name's share depends on GOMAXPROCS, so the test
// does not run in parallel.
func TestFlood_Reads(t *testing.T) {
	testutil.Integration(t)
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, func(t *testing.T) {
		const (
			members     = 3
			outstanding = 200
			delay       = time.Millisecond
			ttl         = 4 * time.Second
			// Each member lets the name start 500 reads a second. Unthrottled, each connection would
			// complete its 200 every few milliseconds.
			maxReads = 2 * members * 500 * int64(ttl/time.Second)
		)
		c := harness.New(t, members, locktest.WithConfig(func(_ int, cfg *member.Config) {
			cfg.ElectionTimeout, cfg.Groups = 0, 1
		}))
		quiet := c.AddClientAs("quiet")
		leases := []*coordinator.Lease{quiet.Acquire(t, "quiet", coordinator.WithTTL(ttl))}
		var noisy []*harness.Node
		for i := range members * testutil.ByTier(0, 10, 100) {
			seed := c.Node(1 + i%members)
			n := c.AddClientAs("noisy", func(cfg *coordinator.ClientConfig) { cfg.Seeds = []string{seed.Address()} })
			n.Inspect(t, "hot")
			for _, m := range c.Nodes() {
				c.Delay(n.ID(), m.ID(), delay, delay)
			}
			noisy = append(noisy, n)
		}
		leases = append(leases, noisy[0].Acquire(t, "noisy", coordinator.WithTTL(ttl)))
		harness.Release(t, quiet.Acquire(t, "pair"))

		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer cancel()
		var reads atomic.Int64
		for _, n := range noisy {
			for range outstanding {
				wg.Go(func() {
					for ctx.Err() == nil && reads.Load() <= maxReads {
						if _, err := n.Coordinator().Inspect(ctx, "hot"); err == nil {
							reads.Add(1)
						}
					}
				})
			}
		}
		for end := time.Now().Add(ttl + time.Second); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
			start := time.Now()
			lease := quiet.Acquire(t, "pair")
			require.NotNil(t, quiet.Inspect(t, "pair").Holder)
			harness.Release(t, lease)
			require.Less(t, time.Since(start), 10*delay)
		}
		for _, lease := range leases {
			harness.RequireHeld(t, lease)
		}
		require.Greater(t, reads.Load(), maxReads/10)
		require.LessOrEqual(t, reads.Load(), maxReads)
	})
}

// The processes of a throttled name have several TTLs' worth of acquires waiting. They keep their
// leases, and each of them makes progress.
func TestFlood_ThrottledNameKeepsItsLeases(t *testing.T) {
	testutil.Integration(t)
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, func(t *testing.T) {
		const (
			processes = 8
			callers   = 32 // in each process
			ttl       = 4 * time.Second
		)
		c := harness.New(t, 1, locktest.WithConfig(func(_ int, cfg *member.Config) {
			cfg.ElectionTimeout, cfg.Groups = time.Second, 1
		}))
		quiet := c.AddClientAs("quiet")
		var heavy []*harness.Node
		var leases []*coordinator.Lease
		for i := range processes {
			heavy = append(heavy, c.AddClientAs("heavy"))
			leases = append(leases, heavy[i].Acquire(t, fmt.Sprint("held", i), coordinator.WithTTL(ttl)))
		}
		harness.Release(t, quiet.Acquire(t, "pair"))

		var wg sync.WaitGroup
		var waiting atomic.Int32
		for i := range processes * callers {
			keys := make([]string, 64) // about 25 ms of the name's share
			for k := range keys {
				keys[k] = fmt.Sprintf("%d/%0500d", i, k)
			}
			waiting.Add(1)
			wg.Go(func() {
				defer waiting.Add(-1)
				if _, err := heavy[i%processes].Coordinator().AcquireAll(t.Context(), keys); err != nil {
					t.Error(err)
				}
			})
		}
		start := time.Now()
		for waiting.Load() > 0 {
			require.Less(t, time.Since(start), time.Minute)
			harness.Release(t, quiet.Acquire(t, "pair"))
			time.Sleep(50 * time.Millisecond)
		}
		wg.Wait()
		require.Greater(t, time.Since(start), time.Second/4, "the name was not throttled")
		for _, lease := range leases {
			harness.RequireHeld(t, lease)
		}
	})
}

func TestFlood_Watches(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const limit = 8
		c := harness.New(t, 1, locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.ClientLimits.MaxWatches = limit }))
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		// watch returns the error of a watch that ends within a second.
		watch := func(n *harness.Node, key string) error {
			ended := harness.Go(func() (err error) {
				for _, err = range n.Coordinator().Watch(ctx, key) {
				}
				return err
			})
			select {
			case err := <-ended:
				return err
			case <-time.After(time.Second):
				return nil
			}
		}
		noisy := c.AddClientAs("noisy")
		lease := noisy.Acquire(t, "held")
		for i := range limit / 2 {
			require.NoError(t, watch(noisy, fmt.Sprint(i)))
		}
		err := watch(noisy, "more")
		require.ErrorIs(t, err, coordinator.ErrQueueFull)
		require.ErrorContains(t, err, `4 for client "noisy"`)
		require.ErrorContains(t, err, "ClientLimits.MaxWatches")
		require.NoError(t, watch(c.AddClientAs("quiet"), "more"))
		harness.RequireHeld(t, lease)
	})
}
