package coordinator

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

// million makes the tests of memory take a million keys, which takes about a
// minute on two processors.
var million = flag.Bool("million", false, "take a million keys in the tests of memory")

// What may stay behind when nothing is held, whatever was held before.
const (
	maxHeapGrowth = 8 << 20
	maxStoreBytes = 64 << 20
	// maxHeapGrowthOfFew is for the shorter run: with a fifth of the keys it
	// still fails for 20 bytes a key. Under the race detector the run is a
	// tenth of that and the engine's own buffers are still growing; there it
	// only has to be bounded.
	maxHeapGrowthOfFew = sample * 4 << 20
)

// A key that is free takes no memory and no disk.
func TestMillionKeysLeaveNothing(t *testing.T) {
	c := openSingle(t)
	keys, most := 200_000/sample, maxHeapGrowthOfFew
	if *million {
		keys, most = 1_000_000, maxHeapGrowth
	}
	pairs := func(from, to int) {
		eachOf(t, from, to, func(i int) error {
			lease, err := c.Acquire(context.Background(), fmt.Sprintf("customer/%08d/billing", i))
			if err != nil {
				return err
			}
			return lease.Release(context.Background())
		})
	}
	const warmUp = 30_000 / sample
	pairs(0, warmUp)
	before := heapInUse()
	pairs(warmUp, warmUp+keys)
	after := heapInUse()
	s := c.Status()
	require.Equal(t, uint64(warmUp+keys), s.Acquired)
	t.Logf("%d keys: heap %d KiB before and %d KiB after, store %d KiB", keys, before>>10, after>>10, c.store.DiskBytes()>>10)
	require.LessOrEqual(t, after, before+uint64(most), "heap in use: %d bytes before, %d bytes after %d keys", before, after, keys)
	requireNothingLeft(t, c)
}

// A try that finds a key taken takes no memory and no disk either.
func TestTriesOnHeldKeysLeaveNothing(t *testing.T) {
	c := openSingle(t)
	const held, tries = 100, 100_000 / sample
	key := func(i int) string { return fmt.Sprintf("held-%d", i%held) }
	var leases []*Lease
	for i := range held {
		lease, err := c.Acquire(context.Background(), key(i))
		require.NoError(t, err)
		leases = append(leases, lease)
	}
	try := func(from, to int) {
		eachOf(t, from, to, func(i int) error {
			var busy *LockedError
			if _, err := tryAnswered(c, key(i)); !errors.As(err, &busy) {
				return fmt.Errorf("a try on a held key: %w", err)
			}
			return nil
		})
	}
	const warmUp = 30_000 / sample
	try(0, warmUp)
	before := heapInUse()
	try(warmUp, warmUp+tries)
	after := heapInUse()
	require.Equal(t, uint64(warmUp+tries), c.Status().Locked)
	require.Equal(t, held, c.Status().Requests)
	t.Logf("%d tries: heap %d KiB before and %d KiB after, store %d KiB", tries, before>>10, after>>10, c.store.DiskBytes()>>10)
	require.LessOrEqual(t, after, before+maxHeapGrowthOfFew, "heap in use: %d bytes before, %d bytes after %d tries", before, after, tries)
	for _, lease := range leases {
		require.NoError(t, lease.Release(context.Background()))
	}
	requireNothingLeft(t, c)
}

// openSingle opens a cluster of one, in which nothing expires.
func openSingle(t testing.TB) *Coordinator {
	c, err := Open(context.Background(), Config{Dir: t.TempDir(), ElectionTimeout: time.Second, TTL: time.Hour})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	require.NoError(t, c.WaitReady(context.Background()))
	return c
}

// tryAnswered tries to get a key, again if a busy machine takes longer than a
// try waits. It returns how often that was, and the error in the end.
func tryAnswered(c *Coordinator, key string) (again int64, err error) {
	for ; ; again++ {
		if _, err = c.TryAcquire(context.Background(), key); !errors.Is(err, ErrUnavailable) {
			return again, err
		}
	}
}

// eachOf calls do for each number, from many goroutines: what is pending
// shares log entries.
func eachOf(t testing.TB, from, to int, do func(i int) error) {
	t.Helper()
	const workers = 256
	var next atomic.Int64
	next.Store(int64(from))
	failed := make(chan error, workers)
	var working sync.WaitGroup
	for range workers {
		working.Add(1)
		go func() {
			defer working.Done()
			for i := next.Add(1) - 1; i < int64(to); i = next.Add(1) - 1 {
				if err := do(int(i)); err != nil {
					failed <- err
					return
				}
			}
		}()
	}
	working.Wait()
	close(failed)
	for err := range failed {
		require.NoError(t, err)
	}
}

// heapInUse returns the bytes of reachable objects.
func heapInUse() uint64 { return uint64(testutil.HeapBytes()) }

// requireNothingLeft checks that no request is left in the coordinator, its
// groups or the machines, and that the store is small.
func requireNothingLeft(t *testing.T, c *Coordinator) {
	t.Helper()
	s := c.Status()
	require.Zero(t, s.Requests, "open requests")
	for _, g := range s.Groups {
		require.Zero(t, g.Leases, "leases of group %d", g.Group)
		require.Zero(t, g.Waiters, "waits of group %d", g.Group)
		require.Zero(t, g.Keys, "keys of group %d", g.Group)
	}
	require.LessOrEqual(t, c.store.DiskBytes(), uint64(maxStoreBytes), "bytes of the store")
}
