package pebblestore

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

func openCrash(t *testing.T, crash pebbletest.Crash) *Store {
	t.Helper()
	require.NoError(t, Verify(testDir, Options{FS: crash.FS}), crash.At)
	s, err := open(testDir, Options{FS: crash.FS}, smallMemTable)
	require.NoError(t, err, "after a crash at %s", crash.At)
	return s
}

// requireNoOrphans checks that every record belongs to the current generation of
// a replica that has not been removed.
func requireNoOrphans(t *testing.T, s *Store, at string) {
	t.Helper()
	for _, key := range rawKeys(t, s) {
		if key[0] == kindFormat || key[0] == kindRemoved {
			continue
		}
		id, err := parseReplicaKey(key)
		require.NoError(t, err)
		_, removed, err := s.get(replicaKey(kindRemoved, id))
		require.NoError(t, err)
		require.False(t, removed, "%s: key %x of a removed replica", at, key)
		if key[0] == kindRecord {
			_, gen, err := parseGenerationPrefix(key)
			require.NoError(t, err)
			current, err := s.readGeneration(id)
			require.NoError(t, err)
			require.Equal(t, current, gen, "%s: key %x is not in the current generation", at, key)
		}
	}
}

// rawDiskKeys returns the keys with the given prefix, bypassing Open's cleanup.
func rawDiskKeys(t *testing.T, fs vfs.FS, prefix []byte) [][]byte {
	t.Helper()
	db, err := pebble.Open(testDir, &pebble.Options{FS: fs, ReadOnly: true, Logger: pebbleutil.Logger{}})
	require.NoError(t, err)
	defer db.Close()
	return pebbletest.Keys(t, db, prefix)
}

// history is a random sequence of commits to several replicas. Each commit stores
// its position under the key "n".
type history struct {
	replicas int
	commits  []replicaCommit
}

type replicaCommit struct {
	replica int
	records []statemachine.Record
}

func newHistory(rng *rand.Rand, replicas, commits int) history {
	h := history{replicas: replicas}
	for n := range commits {
		c := replicaCommit{replica: rng.IntN(replicas), records: []statemachine.Record{set("n", fmt.Sprint(n+1))}}
		for range rng.IntN(8) {
			key := fmt.Sprintf("key-%02d", rng.IntN(40))
			if rng.IntN(3) == 0 {
				c.records = append(c.records, del(key))
				continue
			}
			size := rng.IntN(200)
			switch rng.IntN(40) {
			case 0:
				size = smallMemTable / 2 // queued as its own memtable
			case 1:
				size = 2 * smallMemTable // larger than a memtable
			case 2:
				size = smallMemTable / 8
			}
			value := make([]byte, size)
			for i := range value {
				value[i] = byte(rng.Uint32())
			}
			c.records = append(c.records, statemachine.Record{Key: []byte(key), Value: value})
		}
		h.commits = append(h.commits, c)
	}
	return h
}

// after returns the contents of every replica after the first n commits.
func (h history) after(n int) []map[string]string {
	state := make([]map[string]string, h.replicas)
	for i := range state {
		state[i] = map[string]string{}
	}
	for _, c := range h.commits[:n] {
		for _, r := range c.records {
			if r.Value == nil {
				delete(state[c.replica], string(r.Key))
			} else {
				state[c.replica][string(r.Key)] = string(r.Value)
			}
		}
	}
	return state
}

func TestCrash_KeepsCommitPrefix(t *testing.T) {
	rng := pebbletest.Rand(t)
	for range testutil.ByTier(1, 1, 4) {
		disk := pebbletest.NewCrashFS(testDir, rng)
		disk.Record(11 * pebbletest.Stride(3))
		s, err := open(testDir, Options{FS: disk}, smallMemTable)
		require.NoError(t, err)

		h := newHistory(rng, 3, 300)
		for n, c := range h.commits {
			state := replicaState(t, s, uint64(c.replica), 1)
			disk.Started.Store(int64(n + 1))
			commit(t, state, c.records...)
			if rng.IntN(25) == 0 {
				disk.Capture(fmt.Sprintf("commit %d", n+1))
			}
			if rng.IntN(40) == 0 {
				require.NoError(t, s.Flush())
				disk.Durable.Store(int64(n + 1))
				disk.Capture(fmt.Sprintf("flush after commit %d", n+1))
			}
		}
		require.NoError(t, s.Close())
		disk.Durable.Store(int64(len(h.commits)))
		disk.Capture("close")

		partial, lost := 0, 0
		disk.Drain(func(crash pebbletest.Crash) {
			s := openCrash(t, crash)
			defer func() { require.NoError(t, s.Close()) }()
			got := make([]map[string]string, h.replicas)
			prefix := 0
			for i := range got {
				got[i] = contents(t, replicaState(t, s, uint64(i), 1))
				var n int
				_, _ = fmt.Sscan(got[i]["n"], &n)
				prefix = max(prefix, n)
			}
			require.GreaterOrEqual(t, prefix, crash.Durable, "crash at %s: durable commits are lost", crash.At)
			require.LessOrEqual(t, prefix, crash.Started, crash.At)
			require.True(t, equalStates(h.after(prefix), got), "crash at %s: not the state after commit %d", crash.At, prefix)
			if prefix > crash.Durable && prefix < crash.Started {
				partial++
			}
			if prefix < crash.Started {
				lost++
			}
		})
		// Check that some crashes lost commits and some kept unflushed ones.
		require.Greater(t, lost, 10/pebbletest.Stride(3))
		require.Positive(t, partial)
	}
}

func equalStates(a, b []map[string]string) bool {
	return slices.EqualFunc(a, b, maps.Equal)
}

func TestCrash_RestoreIsAtomic(t *testing.T) {
	rng := pebbletest.Rand(t)
	source := openStore(t, vfs.NewMem())
	next := replicaState(t, source, 1, 1)
	want := map[string]string{}
	for n := range 400 { // three Restore batches
		key, value := fmt.Sprintf("new-%03d", n), fmt.Sprintf("%03000d", rng.Uint32())
		commit(t, next, set(key, value), set("both", "new"))
		want[key], want["both"] = value, "new"
	}
	good := image(t, next)

	for _, c := range []struct {
		name    string
		data    []byte
		succeed bool
	}{
		{"valid image", good, true},
		{"bad checksum", append(bytes.Clone(good[:len(good)-1]), good[len(good)-1]^1), false},
		{"truncated image", good[:len(good)*2/3], false},
	} {
		t.Run(c.name, func(t *testing.T) {
			disk := pebbletest.NewCrashFS(testDir, rng)
			s, err := open(testDir, Options{FS: disk}, smallMemTable)
			require.NoError(t, err)
			state, other := replicaState(t, s, 1, 1), replicaState(t, s, 1, 2)
			old := []map[string]string{}
			commit(t, state, set("both", "old"), set("old", "0"))
			commit(t, other, set("other", "1"))
			require.NoError(t, s.Flush())
			old = append(old, contents(t, state))
			commit(t, state, set("old", "1"))
			old = append(old, contents(t, state))

			disk.Capture("before Restore")
			disk.Record(pebbletest.Stride(9))
			err = state.Restore(bytes.NewReader(c.data), nil)
			require.Equal(t, c.succeed, err == nil, "%v", err)
			requireNoOrphans(t, s, "after Restore")
			if c.succeed {
				disk.Durable.Store(1)
			}
			disk.Capture("after Restore")
			require.NoError(t, s.Flush())
			disk.Capture("after Flush")
			require.NoError(t, s.Close())

			oldCount, newCount := 0, 0
			disk.Drain(func(crash pebbletest.Crash) {
				s := openCrash(t, crash)
				defer func() { require.NoError(t, s.Close()) }()
				requireNoOrphans(t, s, crash.At)
				got := contents(t, replicaState(t, s, 1, 1))
				require.Equal(t, map[string]string{"other": "1"}, contents(t, replicaState(t, s, 1, 2)))
				switch {
				case maps.Equal(got, want):
					newCount++
					require.True(t, c.succeed, crash.At)
				case maps.Equal(got, old[0]), maps.Equal(got, old[1]):
					oldCount++
					require.Zero(t, crash.Durable, "crash at %s: a successful Restore was lost", crash.At)
				default:
					t.Fatalf("crash at %s: partial state with %d records", crash.At, len(got))
				}
				// The recovered store must accept a new Restore.
				state := replicaState(t, s, 1, 1)
				require.NoError(t, state.Restore(bytes.NewReader(good), nil))
				require.Equal(t, want, contents(t, state))
			})
			require.Positive(t, oldCount)
			require.Equal(t, c.succeed, newCount > 0)
		})
	}
}

func TestCrash_RemoveIsAtomic(t *testing.T) {
	rng := pebbletest.Rand(t)
	disk := pebbletest.NewCrashFS(testDir, rng)
	s, err := open(testDir, Options{FS: disk}, smallMemTable)
	require.NoError(t, err)
	state, other := replicaState(t, s, 1, 1), replicaState(t, s, 1, 2)
	for n := range 200 {
		commit(t, state, set(fmt.Sprintf("key-%03d", n), fmt.Sprintf("%0500d", n)))
	}
	commit(t, other, set("other", "1"))
	require.NoError(t, s.Flush())
	old := contents(t, state)

	disk.Capture("before Remove")
	disk.Record(pebbletest.Stride(3))
	require.NoError(t, state.Remove())
	require.NoError(t, state.Remove())
	disk.Durable.Store(1)
	disk.Capture("after Remove")
	synced := disk.Synced()
	require.Empty(t, rawDiskKeys(t, synced, replicaKey(kindRecord, state.id)), "deletion is not durable")
	require.ErrorIs(t, state.Commit([]statemachine.Record{set("a", "1")}), ErrRemoved)
	require.ErrorIs(t, state.Restore(bytes.NewReader(nil), nil), ErrRemoved)
	require.ErrorIs(t, state.ForEach(nil), ErrRemoved)
	_, err = s.ReplicaState(1, 1)
	require.ErrorIs(t, err, ErrRemoved)
	require.ErrorContains(t, err, "group 1 replica 1")
	requireNoOrphans(t, s, "after Remove")
	require.NoError(t, s.Close())

	kept, removed := 0, 0
	disk.Drain(func(crash pebbletest.Crash) {
		for range 2 { // the second Open checks the first one's cleanup
			s := openCrash(t, crash)
			requireNoOrphans(t, s, crash.At)
			require.Equal(t, map[string]string{"other": "1"}, contents(t, replicaState(t, s, 1, 2)))
			state, err := s.ReplicaState(1, 1)
			switch {
			case err == nil:
				kept++
				require.Equal(t, old, contents(t, state), crash.At)
				require.Zero(t, crash.Durable, "crash at %s: a successful Remove was lost", crash.At)
			default:
				removed++
				require.True(t, errors.Is(err, ErrRemoved), "crash at %s: %v", crash.At, err)
			}
			require.NoError(t, s.Close())
		}
	})
	require.Positive(t, kept)
	require.Positive(t, removed)
}

func TestCrash_DuringOpen(t *testing.T) {
	rng := pebbletest.Rand(t)
	t.Run("new directory", func(t *testing.T) {
		disk := pebbletest.NewCrashFS(testDir, rng)
		disk.Record(pebbletest.Stride(5))
		s, err := open(testDir, Options{FS: disk}, smallMemTable)
		require.NoError(t, err)
		disk.Capture("after Open")
		synced := disk.Synced()
		require.Len(t, rawDiskKeys(t, synced, []byte{kindFormat}), 1, "Open returned before the format was on disk")
		require.NoError(t, s.Close())
		disk.Drain(func(crash pebbletest.Crash) {
			s := openCrash(t, crash)
			require.Equal(t, [][]byte{{kindFormat}}, rawKeys(t, s), crash.At)
			commit(t, replicaState(t, s, 1, 1), set("a", "1"))
			require.NoError(t, s.Close())
			s = openCrash(t, crash)
			require.Equal(t, map[string]string{"a": "1"}, contents(t, replicaState(t, s, 1, 1)))
			require.NoError(t, s.Close())
		})
	})
	t.Run("with cleanup", func(t *testing.T) {
		disk := pebbletest.NewCrashFS(testDir, rng)
		prepareOrphans(t, testDir, disk, rng)
		disk.Record(pebbletest.Stride(5))
		s, err := open(testDir, Options{FS: disk}, smallMemTable)
		require.NoError(t, err)
		disk.Capture("after Open")
		synced := disk.Synced()
		require.Empty(t, rawDiskKeys(t, synced, replicaKey(kindRecord, replicaID{9, 9})), "cleanup is not durable")
		require.NoError(t, s.Close())
		disk.Drain(func(crash pebbletest.Crash) {
			s := openCrash(t, crash)
			requireCleanedUp(t, s, crash.At)
			require.NoError(t, s.Close())
		})
	})
}

// prepareOrphans creates a store with two interrupted restores and two
// interrupted removals, one of which has already deleted its current-generation
// record.
func prepareOrphans(t *testing.T, dir string, fs vfs.FS, rng *rand.Rand) {
	t.Helper()
	s, err := open(dir, Options{FS: fs}, smallMemTable)
	require.NoError(t, err)
	for replica := range uint64(4) {
		state := replicaState(t, s, 1, replica)
		for n := range 30 {
			commit(t, state, set(fmt.Sprintf("key-%02d", n), fmt.Sprintf("%0200d", rng.Uint32())), set("replica", fmt.Sprint(replica)))
		}
	}
	for _, id := range []replicaID{{1, 0}, {9, 9}} {
		state := &ReplicaState{store: s, id: id}
		require.NoError(t, state.write(7, []statemachine.Record{set("half", "loaded"), set("of", "it")}))
	}
	require.NoError(t, replicaState(t, s, 1, 1).markRemoved())
	require.NoError(t, replicaState(t, s, 1, 2).markRemoved())
	require.NoError(t, s.update(func(b *pebble.Batch) error { return b.Delete(replicaKey(kindCurrent, replicaID{1, 2}), nil) }))
	require.NoError(t, s.Close())
}

// requireCleanedUp checks that Open repaired the store from prepareOrphans.
func requireCleanedUp(t *testing.T, s *Store, at string) {
	t.Helper()
	requireNoOrphans(t, s, at)
	for _, replica := range []uint64{0, 3} {
		got := contents(t, replicaState(t, s, 1, replica))
		require.Len(t, got, 31, at)
		require.Equal(t, fmt.Sprint(replica), got["replica"], at)
	}
	require.True(t, replicaState(t, s, 9, 9).Empty(), at)
	for _, replica := range []uint64{1, 2} {
		_, err := s.ReplicaState(1, replica)
		require.ErrorIs(t, err, ErrRemoved, at)
	}
}
