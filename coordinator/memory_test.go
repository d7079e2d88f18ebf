package coordinator_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

// openForMeasurement opens a single node with one group, on which nothing times out.
func openForMeasurement(t *testing.T, dir string) *coordinator.Coordinator {
	if testutil.Race {
		t.Skip("too slow under the race detector")
	}
	c, err := member.Open(t.Context(), member.Config{Dir: dir, Size: 1, Groups: 1, TTL: time.Hour, MaxTTL: time.Hour})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	require.NoError(t, c.WaitAvailable(t.Context()))
	return c
}

// forEach calls fn(i) for each i in [from, to), concurrently so that requests share
// log entries.
func forEach(t *testing.T, from, to int, fn func(i int) error) {
	errs := make([]error, 256)
	var wg sync.WaitGroup
	for w := range errs {
		wg.Go(func() {
			for i := from + w; i < to && errs[w] == nil; i += len(errs) {
				errs[w] = fn(i)
			}
		})
	}
	wg.Wait()
	require.NoError(t, cmp.Or(errs...))
}

func customerKey(i int) string { return fmt.Sprintf("customer/%08d/billing", i) }

func TestMemory_FinishedRequestsAreFreed(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	heapBytes := testutil.HeapWithoutMemTables(t)
	c := openForMeasurement(t, dir)
	_, err := c.Acquire(ctx, "held")
	require.NoError(t, err)

	// Each iteration acquires and releases a new key, and fails to acquire "held".
	iteration := func(i int) error {
		lease, err := c.Acquire(ctx, customerKey(i))
		if err != nil {
			return err
		}
		if i%4 == 0 {
			_, err = c.Acquire(ctx, "held", coordinator.WithWaitTimeout(5*time.Millisecond))
		} else {
			_, err = c.TryAcquire(ctx, "held")
		}
		if err == nil {
			return errors.New("acquired a held key")
		}
		return lease.Release(ctx)
	}
	heapAfter := func(from, to int) int64 {
		forEach(t, from, to, iteration)
		require.Eventually(t, func() bool { return c.Status().Requests == 1 }, time.Minute, time.Millisecond)
		return heapBytes()
	}
	const warmup = 10_000
	before := heapAfter(0, warmup)
	after := heapAfter(warmup, warmup+testutil.ByTier(30_000, 200_000, 1_000_000))
	require.Less(t, after-before, testutil.ByTier[int64](4<<20, 4<<20, 8<<20))

	group := c.Status().Groups[0]
	require.Equal(t, 1, group.Keys)
	require.Zero(t, group.Waiters)
}

// The garbage collector of the host program pays for what a member allocates. A caller that makes
// one request at a time is the worst case, because its requests share nothing.
func TestMemory_BytesAllocatedPerPair(t *testing.T) {
	if testutil.Race {
		t.Skip("the race detector empties sync.Pools at random")
	}
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3, oneGroup, harness.Unchecked)
		ctx := harness.Context(t)
		require.NoError(t, c.MoveLeader(ctx, "key", 1))
		leader := c.Node(1).Coordinator()
		allocatedBy := func(pairs int) uint64 {
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			for range pairs {
				lease, err := leader.Acquire(ctx, "key")
				require.NoError(t, err)
				require.NoError(t, lease.Release(ctx))
			}
			runtime.ReadMemStats(&after)
			return after.TotalAlloc - before.TotalAlloc
		}
		const warmup, pairs = 100, 500
		allocatedBy(warmup)
		perPair := allocatedBy(pairs) / pairs
		t.Logf("%d bytes per pair", perPair)
		require.LessOrEqual(t, perPair, uint64(50_000))
	})
}

// A cluster must be able to hold a million leases. The limit covers the replica, the
// ordered index of its keys, the session, and the Lease with its copy of the key (32 bytes).
func TestMemory_BytesPerLease(t *testing.T) {
	heapBytes := testutil.HeapWithoutMemTables(t)
	c := openForMeasurement(t, t.TempDir())
	const count = 50_000
	keys, leases := make([]string, count), make([]*coordinator.Lease, count)
	for i := range keys {
		keys[i] = customerKey(i)
	}
	before := heapBytes()
	forEach(t, 0, count, func(i int) (err error) {
		leases[i], err = c.Acquire(t.Context(), keys[i])
		return err
	})
	perLease := (heapBytes() - before) / count
	t.Logf("%d bytes per lease", perLease)
	require.Less(t, perLease, int64(852))
	runtime.KeepAlive(keys)
	runtime.KeepAlive(leases)
}

// The check for leaked leases must not keep a closed Coordinator in memory.
func TestMemory_UnreleasedLeaseDoesNotRetainCoordinator(t *testing.T) {
	type job struct{ lease *coordinator.Lease }
	type jobKey struct{}
	var closed weak.Pointer[coordinator.Coordinator]
	synctest.Test(t, func(t *testing.T) {
		c, err := member.Open(t.Context(), member.Config{Dir: t.TempDir(), Size: 1, Groups: 1})
		require.NoError(t, err)
		// The request's context refers to the lease, so the result does not depend on when cleanups
		// run.
		j := new(job)
		j.lease, err = c.Acquire(context.WithValue(t.Context(), jobKey{}, j), "key")
		require.NoError(t, err)
		require.NoError(t, c.Close())
		closed = weak.Make(c)
	})
	runtime.GC()
	runtime.GC() // frees the contents of each sync.Pool
	require.True(t, closed.Value() == nil, "the Coordinator is still reachable")
}
