package diskstore

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
	"github.com/palisade-go/palisade/token/httpfence/internal/storetest"
)

type save struct {
	resource string
	change   httpfence.Change
}

// maxKeys is small enough that the workload causes evictions.
const maxKeys = 3

// workload returns saves that create, complete, delete and evict records of two
// resources.
func workload() []save {
	var saves []save
	for i := range 12 {
		resource, id, t := fmt.Sprint("resource-", i%2), token.IdempotencyKey(fmt.Sprint("op-", i)), token.Token(1+i)
		begin := httpfence.Change{Highest: t, IdempotencyKey: id, Record: storetest.Pending(t, byte(i))}
		saves = append(saves, save{resource, begin})
		switch i % 4 {
		case 0, 1:
			saves = append(saves, save{resource, httpfence.Change{IdempotencyKey: id, Record: storetest.Completed(t, byte(i))}})
		case 2:
			saves = append(saves, save{resource, httpfence.Change{IdempotencyKey: id}})
		}
	}
	return saves
}

// states returns the expected state after each prefix of the workload, using
// MemoryStore as the model.
func states(t *testing.T) []map[string]httpfence.ResourceState {
	t.Helper()
	m, err := httpfence.NewMemoryStore(httpfence.MemoryConfig{MaxIdempotencyKeys: maxKeys})
	require.NoError(t, err)
	all := []map[string]httpfence.ResourceState{state(t, m)}
	for _, s := range workload() {
		require.NoError(t, m.Save(t.Context(), s.resource, s.change))
		all = append(all, state(t, m))
	}
	for i := range all[1:] {
		require.NotEqual(t, all[i], all[i+1], "save %d must change the state", i)
	}
	return all
}

// state loads every key that the workload uses.
func state(t *testing.T, store httpfence.Store) map[string]httpfence.ResourceState {
	t.Helper()
	got := map[string]httpfence.ResourceState{}
	for _, s := range workload() {
		loaded, err := store.Load(t.Context(), s.resource, s.change.IdempotencyKey)
		require.NoError(t, err)
		got[s.resource+" "+string(s.change.IdempotencyKey)] = loaded
	}
	return got
}

// requireState checks that store holds the state after n saves for some n in
// [low, high], and returns n.
func requireState(t *testing.T, store httpfence.Store, low, high int, at string) int {
	t.Helper()
	got, all := state(t, store), states(t)
	for n := low; n <= high; n++ {
		if assert.ObjectsAreEqual(all[n], got) {
			return n
		}
	}
	require.Equal(t, all[low], got, "%s: want the state after %d to %d saves", at, low, high)
	return 0
}

func TestCrash_SaveIsAtomic(t *testing.T) {
	disk := pebbletest.NewCrashFS(testDir, pebbletest.Rand(t))
	s, err := Open(testDir, Config{MaxIdempotencyKeys: maxKeys, fs: disk})
	require.NoError(t, err)
	disk.Capture("after Open")
	disk.Record(pebbletest.Stride(3))
	for i, w := range workload() {
		disk.Started.Add(1)
		require.NoError(t, s.Save(t.Context(), w.resource, w.change), "save %d", i)
		disk.Durable.Add(1)
		disk.Capture("after a save")
	}
	require.NoError(t, s.Close())

	seen := map[int]bool{}
	crashes := disk.Drain(func(crash pebbletest.Crash) {
		reopened, err := Open(testDir, Config{MaxIdempotencyKeys: maxKeys, fs: crash.FS})
		require.NoError(t, err, crash.At)
		seen[requireState(t, reopened, crash.Durable, crash.Started, crash.At)] = true
		require.NoError(t, reopened.Save(t.Context(), "resource-0", httpfence.Change{Highest: 100}))
		require.NoError(t, reopened.Close())
	})
	require.Len(t, seen, len(workload())+1)
	require.Greater(t, crashes, 2*len(workload())+2*len(workload())/pebbletest.Stride(3))
}

func TestSave_FaultSweep(t *testing.T) {
	failures := 0
	for fault := range pebbletest.Faults(t, pebbletest.Stride(5)) {
		// Pebble removes obsolete files in the background and tolerates errors there.
		fault.Match = func(op errorfs.Op) bool { return pebbletest.IsWrite(op) && op.Kind != errorfs.OpRemove }
		mem := vfs.NewMem()
		s, err := Open(testDir, Config{MaxIdempotencyKeys: maxKeys, fs: fault.Wrap(mem)})
		require.NoError(t, err)
		fault.Arm()
		acknowledged, started := 0, 0
		for _, w := range workload() {
			started++
			if err = s.Save(t.Context(), w.resource, w.change); err != nil {
				break
			}
			acknowledged++
		}
		fault.Disarm()
		if !fault.Hit() {
			require.NoError(t, err)
			require.NoError(t, s.Close())
			continue
		}
		failures++
		require.ErrorIs(t, err, ErrFailed)
		require.ErrorIs(t, err, syscall.EIO)
		// Reads fail too, because visible data may not be durable.
		_, err = s.Load(t.Context(), "resource-0", "")
		require.ErrorIs(t, err, ErrFailed)
		require.ErrorIs(t, s.Save(t.Context(), "resource-0", httpfence.Change{Highest: 99}), ErrFailed)
		if closeErr := s.Close(); closeErr != nil {
			require.True(t, errors.Is(closeErr, syscall.EIO), "%v", closeErr)
		}
		reopened, err := Open(testDir, Config{MaxIdempotencyKeys: maxKeys, fs: mem})
		require.NoError(t, err)
		requireState(t, reopened, acknowledged, started, fault.String())
		require.NoError(t, reopened.Close())
	}
	require.Positive(t, failures)
}

// After a failed first Open, the next one finds an empty store.
func TestOpen_FaultSweep(t *testing.T) {
	failures := 0
	for fault := range pebbletest.Faults(t, pebbletest.Stride(5)) {
		mem := vfs.NewMem()
		fault.Match = pebbletest.IsWrite
		fault.Arm()
		s, err := Open(testDir, Config{fs: fault.Wrap(mem)})
		if err == nil {
			if closeErr := s.Close(); closeErr != nil {
				require.ErrorIs(t, closeErr, syscall.EIO)
			}
		} else {
			failures++
			require.ErrorIs(t, err, syscall.EIO)
			require.ErrorContains(t, err, testDir)
		}
		reopened := openStore(t, testDir, Config{fs: mem})
		requireState(t, reopened, 0, 0, fault.String())
		require.NoError(t, reopened.Close())
	}
	require.Greater(t, failures, 3)
}

// large returns a change that fills a hundredth of a memtable.
func large(n int) httpfence.Change {
	record := storetest.Completed(token.Token(n), 1)
	record.Response.Body = make([]byte, memTableBytes/100)
	return httpfence.Change{Highest: token.Token(n), IdempotencyKey: "op", Record: record}
}

// On these errors Pebble would retry forever, stall Save forever or crash the process.
func TestSave_MemtableRotationFailure(t *testing.T) {
	for name, fails := range map[string]func(errorfs.Op) bool{
		"table": pebbletest.CreatesTable,
		"WAL":   func(op errorfs.Op) bool { return op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".log") },
		"manifest": func(op errorfs.Op) bool {
			return op.Kind == errorfs.OpFileWrite && strings.Contains(op.Path, "MANIFEST")
		},
	} {
		t.Run(name, func(t *testing.T) {
			disk := vfs.NewMem()
			var armed atomic.Bool
			var failures atomic.Int64
			s, err := Open(testDir, Config{fs: pebbletest.Inject(disk, func(op errorfs.Op) error {
				if !armed.Load() || !fails(op) {
					return nil
				}
				failures.Add(1)
				return syscall.ENOSPC
			})})
			require.NoError(t, err)
			armed.Store(true)
			saved := 0
			for err == nil {
				if err = s.Save(t.Context(), "a", large(saved+1)); err == nil {
					saved++
				}
			}
			require.ErrorIs(t, err, ErrFailed)
			require.ErrorIs(t, err, syscall.ENOSPC)
			_, err = s.Load(t.Context(), "a", "")
			require.ErrorIs(t, err, ErrFailed)
			require.ErrorIs(t, s.Close(), syscall.ENOSPC)
			require.NoError(t, s.Close())

			reopened := openStore(t, testDir, Config{fs: disk})
			loaded, err := reopened.Load(t.Context(), "a", "op")
			require.NoError(t, err)
			require.Contains(t, []int{saved, saved + 1}, int(loaded.Highest))
			require.EqualValues(t, 1, failures.Load(), "the operation was retried")
		})
	}
}

// All concurrent saves must return, including one that is rotating the WAL when another
// hits the error.
func TestSave_ConcurrentFailure(t *testing.T) {
	const savers = 8
	rng := pebbletest.Rand(t)
	for range testutil.ByTier(3, 5, 40) {
		disk := vfs.NewMem()
		fault := &pebbletest.Fault{N: 1 + rng.IntN(300), Persistent: true}
		s, err := Open(testDir, Config{fs: fault.Wrap(disk)})
		require.NoError(t, err)
		fault.Arm()
		var saved [savers]int
		results := make(chan error, savers)
		for i := range savers {
			go func() {
				for {
					change := large(saved[i] + 1)
					err := s.Save(t.Context(), fmt.Sprint(i), change)
					clear(change.Record.Response.Body) // races if the store still uses it
					if err != nil {
						results <- err
						return
					}
					saved[i]++
				}
			}()
		}
		for range savers {
			require.ErrorIs(t, <-results, syscall.EIO)
		}
		require.ErrorIs(t, s.Close(), syscall.EIO)
		reopened, err := Open(testDir, Config{fs: disk})
		require.NoError(t, err)
		for i := range savers {
			loaded, err := reopened.Load(t.Context(), fmt.Sprint(i), "op")
			require.NoError(t, err)
			require.Contains(t, []int{saved[i], saved[i] + 1}, int(loaded.Highest))
		}
		require.NoError(t, reopened.Close())
	}
}

func TestStore_CorruptBlockFailsOnlyItsReaders(t *testing.T) {
	const bodyBytes = 6000 // larger than a table block
	ctx, disk, rng := t.Context(), vfs.NewMem(), pebbletest.Rand(t)
	s, err := Open(testDir, Config{fs: disk})
	require.NoError(t, err)
	for _, resource := range []string{"a", "b", "c"} {
		record := storetest.Completed(1, 1)
		record.Response.Body = make([]byte, bodyBytes)
		for i := range record.Response.Body {
			record.Response.Body[i] = byte(rng.Uint32()) // incompressible
		}
		require.NoError(t, s.Save(ctx, resource, httpfence.Change{Highest: 1, IdempotencyKey: "op", Record: record}))
	}
	require.NoError(t, s.db.Flush())
	require.NoError(t, s.Close())
	tables := pebbletest.Files(t, disk, testDir, ".sst")
	require.Len(t, tables, 1)
	pebbletest.FlipBit(t, disk, tables[0], bodyBytes*3/2)

	s = openStore(t, testDir, Config{fs: disk})
	for range 2 {
		_, err = s.Load(ctx, "b", "op")
		require.ErrorIs(t, err, ErrCorrupt)
		require.ErrorIs(t, s.Save(ctx, "b", large(2)), ErrCorrupt)
		for _, resource := range []string{"a", "c"} {
			_, err = s.Load(ctx, resource, "op")
			require.NoError(t, err)
			require.NoError(t, s.Save(ctx, resource, large(2)))
		}
	}
}
