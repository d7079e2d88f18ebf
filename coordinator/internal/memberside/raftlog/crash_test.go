package raftlog

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/internal/testutil"
)

// A crash leaves a prefix of the operations that includes all synced ones.
func TestCrash_KeepsSyncedPrefix(t *testing.T) {
	rng, stride := pebbletest.Rand(t), pebbletest.Stride(15)
	disk := pebbletest.NewCrashFS(testStoreDir, rng)
	disk.Record(stride)
	s, err := open(testDir, Options{FS: disk}, smallMemTable)
	require.NoError(t, err)

	h := newHistory(rng, 500, 2000)
	crashes, lost, kept, unsynced := 0, 0, 0, 0
	checkCrashes := func() {
		disk.Drain(func(crash pebbletest.Crash) {
			crashes++
			requireIntact(t, crash)
			s, err := open(testDir, Options{FS: crash.FS}, smallMemTable)
			require.NoError(t, err, crash.At)
			n := h.requirePrefix(t, s, crash.Durable, crash.Started, crash.At)
			if n < crash.Started {
				lost++
			}
			if n > crash.Durable {
				kept++
			}
			requireUsable(t, s)
			require.NoError(t, s.Close(), crash.At)
		})
	}
	for n, op := range h.ops {
		disk.Started.Store(int64(n + 1))
		require.NoError(t, op.call(s), op.name)
		if op.synced {
			disk.Durable.Store(int64(n + 1))
		} else {
			unsynced++
			if unsynced%stride == 0 {
				disk.Capture("after " + op.name)
			}
		}
		checkCrashes()
	}
	rotations := s.db.Metrics().Flush.Count
	require.NoError(t, s.Close())
	disk.Durable.Store(int64(len(h.ops)))
	disk.Capture("after Close")
	checkCrashes()

	t.Logf("%d crashes: %d lost writes, %d kept unacknowledged writes; %d unsynced operations, %d flushes", crashes, lost, kept, unsynced, rotations)
	// Check that the run covered the relevant cases.
	require.Greater(t, crashes, 1000/stride)
	require.Greater(t, lost, 100/stride)
	if stride == 1 {
		require.Greater(t, kept, 20)
	}
	require.Greater(t, unsynced, 20)
	require.Greater(t, rotations, int64(5))
}

// requireIntact checks that Verify does not take the effects of a crash for corruption.
func requireIntact(t *testing.T, crash pebbletest.Crash) {
	t.Helper()
	_, _, err := Verify(testDir, Options{FS: crash.FS})
	require.NoError(t, err, crash.At)
}

// requireUsable checks that a recovered store accepts writes.
func requireUsable(t *testing.T, s *Store) {
	t.Helper()
	const group = 77 // not used by the generator
	for index := uint64(1); index <= 3; index++ {
		u := raftpb.Update{
			ShardID: group, ReplicaID: 1, State: raftpb.State{Term: index, Commit: index - 1},
			EntriesToSave: entries(index, index, index),
		}
		require.NoError(t, s.SaveRaftState([]raftpb.Update{u}, 1))
	}
	list, _, err := s.IterateEntries(nil, 0, group, 1, 1, 9, 1<<40)
	require.NoError(t, err)
	require.Len(t, list, 3)
}

func TestCrash_DuringFirstOpen(t *testing.T) {
	disk := pebbletest.NewCrashFS(testStoreDir, pebbletest.Rand(t))
	disk.Record(pebbletest.Stride(5))
	s, err := open(testDir, Options{FS: disk}, smallMemTable)
	require.NoError(t, err)
	disk.Capture("after Open")
	synced := disk.Synced()
	require.NoError(t, s.Close())

	key, err := openStore(t, synced).firstKey(nil)
	require.NoError(t, err)
	require.Equal(t, []byte{spaceFormat}, key, "Open returned before the format was on disk")

	crashes := disk.Drain(func(crash pebbletest.Crash) {
		requireIntact(t, crash)
		s, err := open(testDir, Options{FS: crash.FS}, smallMemTable)
		require.NoError(t, err, crash.At)
		require.NoError(t, s.SaveBootstrapInfo(1, 1, raftpb.Bootstrap{Join: true}))
		require.NoError(t, s.Close())
		s, err = open(testDir, Options{FS: crash.FS}, smallMemTable)
		require.NoError(t, err, crash.At)
		list, err := s.ListNodeInfo()
		require.NoError(t, err)
		require.Len(t, list, 1, crash.At)
		require.NoError(t, s.Close())
	})
	require.Greater(t, crashes, 60/pebbletest.Stride(5))
}

// A crash during the first write can leave a WAL that contains only padding. Pebble
// accepts that only in the newest WAL, so the store is reopened several times.
func TestCrash_WALWithOnlyPadding(t *testing.T) {
	rng := pebbletest.Rand(t)
	crashes, rounds := 0, testutil.ByTier(2, 2, 20)
	for range rounds {
		disk := pebbletest.NewCrashFS(testStoreDir, rng)
		s, err := open(testDir, Options{FS: disk}, smallMemTable)
		require.NoError(t, err)
		save(t, s, update(raftpb.State{Term: 1}, entries(1, 1, 3)...))
		require.NoError(t, s.Close())
		s, err = open(testDir, Options{FS: disk}, smallMemTable)
		require.NoError(t, err)
		disk.Record(1)
		save(t, s, update(raftpb.State{}, entries(1, 4, 300)...))
		disk.Drain(func(crash pebbletest.Crash) {
			crashes++
			for range 3 {
				requireIntact(t, crash)
				s, err := open(testDir, Options{FS: crash.FS}, smallMemTable)
				require.NoError(t, err, crash.At)
				require.Len(t, read(t, s, 1, 4), 3, crash.At)
				require.NoError(t, s.Close())
			}
		})
		require.NoError(t, s.Close())
	}
	require.Greater(t, crashes, 4*rounds)
}

// With concurrent workers, a crash leaves a prefix of each worker's operations that
// includes all its synced ones.
func TestCrash_ConcurrentWorkers(t *testing.T) {
	const workers, operations, minCrashes = 4, 120, 3
	rng := pebbletest.Rand(t)
	mem := vfs.NewCrashableMem()
	s, err := open(testDir, Options{FS: mem}, smallMemTable)
	require.NoError(t, err)

	var mu sync.Mutex // guards durable and started
	var durable, started [workers]int
	histories := make([]history, workers)
	for w := range workers {
		gen := newGenerator(rand.New(rand.NewPCG(rng.Uint64(), 0)))
		gen.ids = []replicaID{{uint64(10 + w), 1}, {uint64(10 + w), 2}, {uint64(20 + w), 1}}
		histories[w] = generateHistory(gen, operations)
	}
	// Workers wait for each of the first minCrashes simulated crashes, so that those
	// occur mid-run.
	var captured [minCrashes]chan struct{}
	for i := range captured {
		captured[i] = make(chan struct{})
	}
	var wg sync.WaitGroup
	for w := range workers {
		wg.Go(func() {
			for n, op := range histories[w].ops {
				if share := operations / (minCrashes + 1); n > 0 && n%share == 0 && n/share <= minCrashes {
					<-captured[n/share-1]
				}
				mu.Lock()
				started[w] = n + 1
				mu.Unlock()
				if err := op.call(s); err != nil {
					t.Errorf("worker %d: %s: %v", w, op.name, err)
					return
				}
				if op.synced {
					mu.Lock()
					durable[w] = n + 1
					mu.Unlock()
				}
			}
		})
	}
	finished := make(chan struct{})
	go func() {
		wg.Wait()
		close(finished)
	}()
	crashes := 0
	for running := true; running; crashes++ {
		select {
		case <-finished:
			running = false
		default:
		}
		mu.Lock()
		low := durable
		mu.Unlock()
		crashed := mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: rng.IntN(100), RNG: rng})
		mu.Lock()
		high := started
		mu.Unlock()
		if crashes < minCrashes {
			close(captured[crashes])
		}
		if pebbletest.DanglingManifest(crashed, testStoreDir) {
			continue
		}
		c, err := open(testDir, Options{FS: crashed}, smallMemTable)
		require.NoError(t, err)
		for w := range workers {
			histories[w].requirePrefix(t, c, low[w], high[w], fmt.Sprintf("worker %d, crash %d", w, crashes))
		}
		require.NoError(t, c.Close())
	}
	t.Logf("%d crashes", crashes)
	require.GreaterOrEqual(t, crashes, minCrashes)
	for w := range workers {
		require.Equal(t, operations, histories[w].requirePrefix(t, s, operations, operations, "at the end"))
	}
	require.NoError(t, s.Close())
}

// SaveSnapshots rewrites the status record and must not undo a concurrent update.
func TestSaveSnapshots_ConcurrentWithSaveRaftState(t *testing.T) {
	const last = 300
	fs := vfs.NewMem()
	s, err := open(testDir, Options{FS: fs}, smallMemTable)
	require.NoError(t, err)
	saved := make(chan uint64, last)
	snapshots := make(chan error, 1)
	count := 0
	go func() {
		for index := range saved {
			count++
			if err := s.SaveSnapshots([]raftpb.Update{{ShardID: 1, ReplicaID: 1, Snapshot: snapshotAt(index, index)}}); err != nil {
				snapshots <- err
				return
			}
		}
		snapshots <- nil
	}()
	for index := uint64(1); index <= last; index++ {
		u := update(raftpb.State{Term: index, Vote: index, Commit: index - 1}, entries(index, index, index)...)
		save(t, s, u)
		if index%3 == 0 {
			saved <- index // ahead of the saved commit index
			require.NoError(t, s.RemoveEntriesTo(1, 1, index-3))
		}
		state := readState(t, s, 0).State
		require.Equal(t, index, state.Term)
		require.Equal(t, index, state.Vote)
		require.GreaterOrEqual(t, state.Commit, index-1)
	}
	close(saved)
	require.NoError(t, <-snapshots)
	require.Equal(t, last/3, count)
	require.NoError(t, s.Close())
	s = openStore(t, fs)
	require.Equal(t, raftpb.State{Term: last, Vote: last, Commit: last}, readState(t, s, last).State)
	require.Len(t, read(t, s, last-2, last+1), 3)
}
