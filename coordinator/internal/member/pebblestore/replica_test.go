package pebblestore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math/bits"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

func TestCommit(t *testing.T) {
	t.Run("size limits", func(t *testing.T) {
		s := openStore(t, vfs.NewMem())
		state := replicaState(t, s, 1, 1)
		long := statemachine.Record{Key: make([]byte, MaxKeyBytes+1), Value: []byte{}}
		big := statemachine.Record{Key: []byte("b"), Value: make([]byte, MaxValueBytes+1)}
		require.ErrorIs(t, state.Commit([]statemachine.Record{set("a", "1"), long}), ErrTooLarge)
		require.ErrorIs(t, state.Commit([]statemachine.Record{set("a", "1"), big}), ErrTooLarge)
		require.True(t, state.Empty())

		long.Key, big.Value = long.Key[:MaxKeyBytes], big.Value[:MaxValueBytes]
		commit(t, state, long, big)
		other := replicaState(t, s, 1, 2)
		require.NoError(t, other.Restore(bytes.NewReader(image(t, state)), nil))
		require.Equal(t, contents(t, state), contents(t, other))
	})
	t.Run("copies its input", func(t *testing.T) {
		s := openStore(t, vfs.NewMem())
		state := replicaState(t, s, 1, 1)
		record := set("key", "value")
		commit(t, state, record)
		copy(record.Key, "xxx")
		copy(record.Value, "xxxxx")
		require.Equal(t, map[string]string{"key": "value"}, contents(t, state))
	})
	t.Run("last record wins", func(t *testing.T) {
		s := openStore(t, vfs.NewMem())
		state := replicaState(t, s, 1, 1)
		commit(t, state, set("a", "1"), del("a"), set("a", "2"), set("b", "1"), del("b"))
		require.Equal(t, map[string]string{"a": "2"}, contents(t, state))
	})
	t.Run("empty commit", func(t *testing.T) {
		s := openStore(t, vfs.NewMem())
		commit(t, replicaState(t, s, 1, 1))
		require.Len(t, rawKeys(t, s), 1, "only the format record")
	})
}

func TestForEach(t *testing.T) {
	s := openStore(t, vfs.NewMem())
	state := replicaState(t, s, 1, 1)
	for _, key := range []string{"c", "a", "d", "b"} {
		commit(t, state, set(key, "v"+key))
	}
	t.Run("key order", func(t *testing.T) {
		var keys, values [][]byte
		require.NoError(t, state.ForEach(func(key, value []byte) error {
			keys, values = append(keys, bytes.Clone(key)), append(values, bytes.Clone(value))
			return nil
		}))
		require.Equal(t, "a b c d", string(bytes.Join(keys, []byte(" "))))
		require.Equal(t, "va vb vc vd", string(bytes.Join(values, []byte(" "))))
	})
	t.Run("callback error", func(t *testing.T) {
		errStop, calls := errors.New("stop"), 0
		require.ErrorIs(t, state.ForEach(func([]byte, []byte) error {
			calls++
			return errStop
		}), errStop)
		require.Equal(t, 1, calls)
	})
	t.Run("consistent view", func(t *testing.T) {
		calls := 0
		require.NoError(t, state.ForEach(func(key, _ []byte) error {
			calls++
			return state.Commit([]statemachine.Record{set(string(key)+"2", "new"), del("d")})
		}))
		require.Equal(t, 4, calls)
		require.Len(t, contents(t, state), 7)
	})
	t.Run("callback panic", func(t *testing.T) {
		require.PanicsWithValue(t, "existing", func() {
			_ = state.ForEach(func([]byte, []byte) error { panic("existing") })
		})
		commit(t, state, set("z", "1"))
	})
}

const maxDiskBytes = 64 << 20

// dirBytes returns the total size of the files in dir.
func dirBytes(t testing.TB, dir string) uint64 {
	var total uint64
	require.NoError(t, filepath.WalkDir(dir, func(_ string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		info, err := entry.Info()
		if err != nil {
			return nil // deleted concurrently by Pebble
		}
		total += uint64(info.Size())
		return nil
	}))
	return total
}

// leaseRecords returns the commits that acquire and release lease n. Each also
// updates a metadata record.
func leaseRecords(key func(n uint64) []byte, n uint64, value []byte) (acquire, release []statemachine.Record) {
	meta := func(index uint64) statemachine.Record {
		return statemachine.Record{Key: []byte("m"), Value: binary.BigEndian.AppendUint64(nil, index)}
	}
	return []statemachine.Record{meta(2 * n), {Key: key(n), Value: value}},
		[]statemachine.Record{meta(2*n + 1), {Key: key(n)}}
}

// Released keys use no disk space (G11). With short leases, most records are deleted in
// the memtable and only tombstones are flushed. With long leases, all records are flushed.
func TestDiskUsage_BoundedUnderLeaseChurn(t *testing.T) {
	largeTest(t)
	const leases = 500_000
	sequential := func(n uint64) []byte { return binary.BigEndian.AppendUint64([]byte("l"), n) }
	scattered := func(n uint64) []byte { return binary.BigEndian.AppendUint64([]byte("l"), bits.Reverse64(n)) }
	for name, c := range map[string]struct {
		key  func(n uint64) []byte
		held uint64 // concurrent leases
	}{
		"short leases, sequential keys": {sequential, 1},
		"long leases, scattered keys":   {scattered, 30_000},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			s, err := Open(dir, Options{})
			require.NoError(t, err)
			state := replicaState(t, s, 1, 1)
			value := bytes.Repeat([]byte("v"), 100)
			var peak, peakDir uint64
			for n := range leases + c.held {
				acquire, _ := leaseRecords(c.key, n, value)
				if n < leases {
					commit(t, state, acquire...)
				}
				if n >= c.held {
					_, release := leaseRecords(c.key, n-c.held, value)
					commit(t, state, release...)
				}
				if n%20_000 == 0 {
					require.NoError(t, s.Flush())
				}
				if n%5_000 == 0 {
					peak = max(peak, s.DiskBytes())
					peakDir = max(peakDir, dirBytes(t, dir))
				}
			}
			require.Len(t, contents(t, state), 1, "only the metadata record should remain")
			require.NoError(t, s.Flush())
			t.Logf("peak %d KiB by DiskBytes, %d KiB by file size; %d KiB at the end", peak>>10, peakDir>>10, s.DiskBytes()>>10)
			require.Less(t, peak, uint64(maxDiskBytes))
			require.Less(t, peakDir, uint64(maxDiskBytes))
			require.NoError(t, s.Close())
			require.Less(t, dirBytes(t, dir), uint64(maxDiskBytes))
		})
	}
}

// largeTest restricts a test that writes more than maxDiskBytes to the
// integration tier, or to the nightly tier under the race detector.
func largeTest(t *testing.T) {
	testutil.Integration(t)
	if testutil.Race {
		testutil.Nightly(t)
	}
}

func TestDiskUsage_BoundedUnderRestores(t *testing.T) {
	largeTest(t)
	dir := t.TempDir()
	s, err := Open(dir, Options{})
	require.NoError(t, err)
	source, state := replicaState(t, s, 1, 1), replicaState(t, s, 1, 2)
	rng := pebbletest.Rand(t)
	for n := range 1000 {
		value := make([]byte, 2000)
		for i := range value {
			value[i] = byte(rng.Uint32()) // incompressible
		}
		commit(t, source, set(fmt.Sprintf("key-%04d", n), string(value)))
	}
	data := image(t, source)
	var peak uint64
	for range 60 { // 120 MB in total
		require.NoError(t, state.Restore(bytes.NewReader(data), nil))
		peak = max(peak, dirBytes(t, dir), s.DiskBytes())
	}
	require.NoError(t, s.Flush())
	requireNoOrphans(t, s, "after Restore")
	t.Logf("snapshot %d KiB, peak %d KiB", len(data)>>10, peak>>10)
	require.Less(t, peak, uint64(maxDiskBytes))
	require.NoError(t, s.Close())
}

func TestPebbleOptions_DisablesWAL(t *testing.T) {
	require.True(t, pebbleOptions(nil, pebbleutil.NewHealth("store", testDir, nil), memTableBytes).DisableWAL)
}

func BenchmarkCommit(b *testing.B) {
	s, err := Open(b.TempDir(), Options{})
	require.NoError(b, err)
	defer s.Close()
	state, err := s.ReplicaState(1, 1)
	require.NoError(b, err)
	key := func(n uint64) []byte { return binary.BigEndian.AppendUint64([]byte("l"), n) }
	value := bytes.Repeat([]byte("v"), 100)
	b.ReportAllocs()
	b.ResetTimer()
	for n := range uint64(b.N) {
		acquire, release := leaseRecords(key, n, value)
		if state.Commit(acquire) != nil || state.Commit(release) != nil {
			b.Fatal("commit failed")
		}
	}
}

// BenchmarkStart simulates restarting a node that held many leases. It reads them
// all, then deletes them in commits of 1000, alternating between groups.
func BenchmarkStart(b *testing.B) {
	const groups, batches, batchSize = 8, 40, 1000
	const leases = groups * batches * batchSize
	value := bytes.Repeat([]byte("v"), 64)
	commitBatch := func(state *ReplicaState, n int, value []byte) {
		records := make([]statemachine.Record, batchSize)
		for i := range records {
			key := make([]byte, 17) // the length of a lease key
			binary.BigEndian.PutUint64(key[9:], uint64(n*batchSize+i))
			records[i] = statemachine.Record{Key: key, Value: value}
		}
		require.NoError(b, state.Commit(records))
	}
	var read, deleted, compacted float64
	for range b.N {
		s, err := Open(b.TempDir(), Options{})
		require.NoError(b, err)
		replicas := make([]*ReplicaState, groups)
		for i := range replicas {
			replicas[i] = replicaState(b, s, uint64(i+1), 1)
		}
		for n := range batches {
			for _, state := range replicas {
				commitBatch(state, n, value)
			}
		}
		require.NoError(b, s.Flush())

		start, found := testutil.CPUTime(), 0
		for _, state := range replicas {
			require.NoError(b, state.ForEach(func([]byte, []byte) error { found++; return nil }))
		}
		require.Equal(b, leases, found)
		read += float64(testutil.CPUTime() - start)

		start = testutil.CPUTime()
		before := s.db.Metrics()
		for n := range batches {
			for _, state := range replicas {
				commitBatch(state, n, nil)
			}
		}
		require.NoError(b, s.Flush())
		after := s.db.Metrics()
		require.NoError(b, s.Close())
		deleted += float64(testutil.CPUTime() - start)
		written := func(level int) uint64 {
			return after.Levels[level].TableBytesCompacted - before.Levels[level].TableBytesCompacted
		}
		for level := range after.Levels {
			compacted += float64(written(level))
		}
	}
	per := float64(b.N) * leases
	b.ReportMetric(read/per, "cpu-ns/read")
	b.ReportMetric(deleted/per, "cpu-ns/deleted")
	b.ReportMetric(compacted/per, "B-compacted/deleted")
}
