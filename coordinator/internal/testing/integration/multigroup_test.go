package integration

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/internal/testutil"
)

// wideLatency is the one-way delay between the nodes of a wide cluster.
const wideLatency = 15 * time.Millisecond

// keyInEachGroup returns one key of each of the first groups, in ascending group order.
func keyInEachGroup(c *harness.Cluster, groups int, name string) (keys []string) {
	for group := 1; group <= groups; group++ {
		keys = append(keys, c.KeyIn(group, name))
	}
	return keys
}

func elapsed(fn func()) time.Duration {
	start := time.Now()
	fn()
	return time.Since(start)
}

func TestAcquireAll_RoundTrips(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		const groups = 8
		c := harness.New(t, 3, harness.Layout(groups, 3))
		c.MoveAllLeaders(t, 1)
		client := c.AddClient()
		newClient := c.AddClient()
		require.NoError(t, c.WaitAvailable(harness.Context(t)))
		delayLinks(c, wideLatency)
		ctx := harness.Context(t)
		keys := keyInEachGroup(c, groups, "key")

		acquire := func(n *harness.Node, keys []string, opts ...coordinator.AcquireOption) *coordinator.LeaseSet {
			set, err := n.Coordinator().AcquireAll(ctx, keys, opts...)
			require.NoError(t, err)
			return set
		}
		requireWithin := func(name string, factor float64, base, got time.Duration) {
			t.Helper()
			t.Logf("%s: %v, against %v", name, got, base)
			require.LessOrEqual(t, float64(got), factor*float64(base), name)
		}

		var set *coordinator.LeaseSet
		firstUse := elapsed(func() { set = acquire(client, keys[:1]) })
		harness.Release(t, set)
		// Each client starts at a random member, and a follower adds half of the leader's time.
		requireWithin("first use", 2, firstUse, elapsed(func() { set = acquire(newClient, keys) }))
		harness.Release(t, set)
		harness.Release(t, acquire(client, keys))
		for _, key := range keys {
			client.UseLeader(t, key)
		}

		for name, n := range map[string]*harness.Node{"leader": c.Node(1), "follower": c.Node(2), "client": client} {
			one := elapsed(func() { set = acquire(n, keys[:1]) })
			harness.Release(t, set)
			requireWithin(name+" acquires", 1.2, one, elapsed(func() { set = acquire(n, keys) }))
			time.Sleep(harness.TTL / 10)
			requireWithin(name+" renews", 1.2, one, elapsed(func() { harness.RequireRenewal(t, set, harness.TTL) }))
			requireWithin(name+" releases", 1.2, one, elapsed(func() { harness.Release(t, set) }))
			requireWithin(name+" tries", 1.2, one, elapsed(func() {
				var err error
				set, err = n.Coordinator().TryAcquireAll(ctx, keys, coordinator.WithShared())
				require.NoError(t, err)
			}))
			harness.Release(t, set)

			// One commit finds the conflict, one waits, and one gets the remaining keys.
			blocker := c.Node(1).Acquire(t, keys[1])
			time.AfterFunc(one, func() { _ = blocker.ReleaseAsync() })
			requireWithin(name+" meets a conflict", 3.2, one, elapsed(func() { set = acquire(n, keys) }))
			harness.Release(t, set)

			// Calls that are spread over a round trip do not wait for each other's batches.
			const callers = 12
			waits := make([]time.Duration, callers)
			harness.Parallel(callers, func(i int) {
				time.Sleep(time.Duration(i) * one / callers)
				var lease *coordinator.Lease
				waits[i] = elapsed(func() { lease = n.Acquire(t, c.KeyIn(1, fmt.Sprint("light", i))) })
				time.Sleep(one)
				harness.Release(t, lease)
			})
			requireWithin(name+" under light load", 1.1, one, slices.Max(waits))
		}
	})
}

// Each process is the closest to one of the groups, so each gets one key first.
func TestAcquireAll_CollidingCallsMakeProgress(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		const groups = 3
		c := harness.New(t, groups, harness.Layout(groups, 3))
		ctx := harness.Context(t)
		for i, key := range keyInEachGroup(c, groups, "key") {
			require.NoError(t, c.MoveLeader(ctx, key, i+1))
		}
		require.NoError(t, c.WaitAvailable(ctx))
		delayLinks(c, wideLatency)
		nothing := func(context.Context, *coordinator.LeaseSet) error { return nil }

		keys := keyInEachGroup(c, groups, "wait")
		harness.Parallel(groups, func(i int) {
			for range 3 {
				require.NoError(t, c.Node(i+1).Coordinator().DoAll(ctx, keys, nothing))
			}
		})

		// try reports whether the node got the keys. It keeps them.
		try := func(node int, keys []string) bool {
			_, err := c.Node(node).Coordinator().TryAcquireAll(ctx, keys)
			if !errors.Is(err, coordinator.ErrLocked) {
				require.NoError(t, err)
			}
			return err == nil
		}
		keys = keyInEachGroup(c, groups, "try once")
		var winners atomic.Int32
		harness.Parallel(groups, func(i int) {
			if try(i+1, keys) {
				winners.Add(1)
			}
		})
		require.EqualValues(t, 1, winners.Load())

		keys = keyInEachGroup(c, groups, "try in a loop")
		var won atomic.Bool
		d := elapsed(func() {
			harness.Parallel(groups, func(i int) {
				for attempt := 0; attempt < 20 && !won.Load(); attempt++ {
					if try(i+1, keys) {
						won.Store(true)
					}
				}
			})
		})
		require.True(t, won.Load())
		require.Less(t, d, 30*wideLatency)
	})
}
