package raftlog

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/internal/testutil"
)

// syncCountFS counts WAL syncs and can fail them.
type syncCountFS struct {
	vfs.FS
	syncs   atomic.Int64
	failing atomic.Bool
}

func newSyncCountFS(base vfs.FS) *syncCountFS {
	l := &syncCountFS{}
	l.FS = pebbletest.Inject(base, func(op errorfs.Op) error {
		if !strings.HasSuffix(op.Path, ".log") {
			return nil
		}
		switch op.Kind {
		case errorfs.OpFileSync, errorfs.OpFileSyncData, errorfs.OpFileSyncTo:
			l.syncs.Add(1)
			if l.failing.Load() {
				return syscall.EIO
			}
		}
		return nil
	})
	return l
}

func TestWrite_SyncsOnlyWhenRequired(t *testing.T) {
	fs := newSyncCountFS(vfs.NewMem())
	s := openStore(t, fs)
	other := raftpb.Update{ShardID: 2, ReplicaID: 1, State: raftpb.State{Term: 1}, EntriesToSave: entries(1, 1, 3)}
	state := raftpb.State{Term: 1, Vote: 1}
	for _, c := range []struct {
		name    string
		updates []raftpb.Update
		syncs   int64
	}{
		{"first term", []raftpb.Update{update(state)}, 1},
		{"entries", []raftpb.Update{update(raftpb.State{}, entries(1, 1, 9)...)}, 1},
		{"commit index only", []raftpb.Update{update(raftpb.State{Term: 1, Vote: 1, Commit: 3})}, 0},
		{"unchanged state", []raftpb.Update{update(raftpb.State{Term: 1, Vote: 1, Commit: 3})}, 0},
		{"empty update", []raftpb.Update{update(raftpb.State{})}, 0},
		{"no updates", nil, 0},
		{"new term", []raftpb.Update{update(raftpb.State{Term: 2, Vote: 1, Commit: 3})}, 1},
		{"new vote", []raftpb.Update{update(raftpb.State{Term: 2, Vote: 2, Commit: 3})}, 1},
		{"two replicas", []raftpb.Update{update(raftpb.State{}, entries(2, 10, 12)...), other}, 1},
		{"replaced tail", []raftpb.Update{update(raftpb.State{}, entries(2, 9, 12)...)}, 1},
		{"shorter tail", []raftpb.Update{update(raftpb.State{}, entries(2, 8, 9)...)}, 1},
		{"snapshot", []raftpb.Update{{ShardID: 1, ReplicaID: 1, Snapshot: snapshotAt(40, 2)}}, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			before := fs.syncs.Load()
			save(t, s, c.updates...)
			require.Equal(t, c.syncs, fs.syncs.Load()-before)
		})
	}
	for _, c := range []struct {
		name  string
		syncs int64
		call  func() error
	}{
		{"remove entries", 0, func() error { return s.RemoveEntriesTo(2, 1, 2) }},
		{"bootstrap", 1, func() error { return s.SaveBootstrapInfo(2, 1, raftpb.Bootstrap{Join: true}) }},
		{"remove replica", 1, func() error { return s.RemoveNodeData(1, 7) }},
		{"old snapshot", 0, func() error {
			return s.SaveSnapshots([]raftpb.Update{{ShardID: 1, ReplicaID: 1, Snapshot: snapshotAt(40, 2)}})
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			before := fs.syncs.Load()
			require.NoError(t, c.call())
			require.Equal(t, c.syncs, fs.syncs.Load()-before)
		})
	}
}

func TestWrite_SyncErrorIsPermanent(t *testing.T) {
	mem := vfs.NewCrashableMem()
	fs := newSyncCountFS(mem)
	s, err := open(testDir, Options{FS: fs}, smallMemTable)
	require.NoError(t, err)
	save(t, s, update(raftpb.State{Term: 1}, entries(1, 1, 3)...))

	fs.failing.Store(true)
	failed := s.SaveRaftState([]raftpb.Update{update(raftpb.State{}, entries(1, 4, 5)...)}, 1)
	require.ErrorIs(t, failed, syscall.EIO)
	require.ErrorContains(t, failed, testDir)
	fs.failing.Store(false)

	// The disk has recovered, but the WAL's contents are unknown.
	require.Equal(t, failed, s.SaveRaftState([]raftpb.Update{update(raftpb.State{}, entries(1, 6, 6)...)}, 1))
	require.Equal(t, failed, s.SaveRaftState([]raftpb.Update{update(raftpb.State{Term: 1, Commit: 2})}, 1))
	require.Equal(t, failed, s.SaveSnapshots(nil))
	require.Equal(t, failed, s.SaveBootstrapInfo(1, 1, raftpb.Bootstrap{}))
	require.Equal(t, failed, s.RemoveEntriesTo(1, 1, 1))
	require.Equal(t, failed, s.RemoveNodeData(1, 1))
	require.ErrorIs(t, s.Close(), syscall.EIO)

	s = openStore(t, mem.CrashClone(vfs.CrashCloneCfg{}))
	require.Equal(t, summarize(entries(1, 1, 3)), summarize(read(t, s, 1, 9)))
}

func TestWrite_RejectsInvalidUpdates(t *testing.T) {
	s := openStore(t, vfs.NewMem())
	save(t, s, update(raftpb.State{Term: 3, Commit: 6}, entries(3, 1, 10)...))
	saveSnapshot(t, s, snapshotAt(5, 3))
	require.NoError(t, s.RemoveEntriesTo(1, 1, 4))
	ids := []replicaID{{1, 1}, {2, 1}}
	before, err := dump(s, ids)
	require.NoError(t, err)
	trySave := func(u raftpb.Update) error {
		// The valid update in the same call must not be written either.
		first := raftpb.Update{ShardID: 2, ReplicaID: 1, State: raftpb.State{Term: 1}}
		return s.SaveRaftState([]raftpb.Update{first, u}, 1)
	}
	for _, c := range []struct {
		name string
		err  error
	}{
		{"gap after last entry", trySave(update(raftpb.State{}, entries(3, 12, 13)...))},
		{"gap between entries", trySave(update(raftpb.State{}, append(entries(3, 11, 11), entries(3, 13, 13)...)...))},
		{"overwrites removed entry", trySave(update(raftpb.State{}, entries(3, 4, 12)...))},
		{"term decreases", trySave(update(raftpb.State{Term: 2, Commit: 6}))},
		{"commit beyond log", trySave(update(raftpb.State{Term: 3, Commit: 11}))},
		{"truncates committed entry", trySave(update(raftpb.State{}, entries(4, 5, 5)...))},
		{"snapshot beyond log", s.SaveSnapshots([]raftpb.Update{{ShardID: 1, ReplicaID: 1, Snapshot: snapshotAt(11, 3)}})},
		{"gap after snapshot", trySave(raftpb.Update{ShardID: 1, ReplicaID: 1, Snapshot: snapshotAt(20, 3), EntriesToSave: entries(3, 22, 22)})},
	} {
		t.Run(c.name, func(t *testing.T) { require.ErrorIs(t, c.err, ErrInvalidUpdate) })
	}
	after, err := dump(s, ids)
	require.NoError(t, err)
	require.Equal(t, before, after)
	save(t, s, update(raftpb.State{Term: 3, Commit: 11}, entries(3, 11, 11)...))
}

func TestSaveSnapshots_RaisesCommitIndex(t *testing.T) {
	mem := vfs.NewCrashableMem()
	s, err := open(testDir, Options{FS: mem}, smallMemTable)
	require.NoError(t, err)
	save(t, s, update(raftpb.State{Term: 1, Commit: 2}, entries(1, 1, 10)...))
	// Dragonboat applies entries before it saves their commit index.
	saveSnapshot(t, s, snapshotAt(8, 1))
	synced := mem.CrashClone(vfs.CrashCloneCfg{})
	require.NoError(t, s.Close())
	require.Equal(t, raftpb.State{Term: 1, Commit: 8}, readState(t, openStore(t, synced), 8).State)

	// A later update with a stale commit index must not lower it.
	s = openStore(t, mem)
	save(t, s, update(raftpb.State{Term: 2, Commit: 7}))
	require.Equal(t, raftpb.State{Term: 2, Commit: 8}, readState(t, s, 8).State)
}

// maxWALBytes bounds the WAL files, including those kept for recycling.
const maxWALBytes = (maxMemTables + 2) * memTableBytes

func openForSpace(t *testing.T) *Store {
	t.Helper()
	if testutil.Race {
		testutil.Nightly(t) // writes hundreds of megabytes
	}
	testutil.Integration(t)
	s, err := open(t.TempDir(), Options{FS: pebbleutil.NoSyncFS}, memTableBytes)
	require.NoError(t, err)
	return s
}

func TestRemoveEntriesTo_ReclaimsSpace(t *testing.T) {
	const groups, rounds, kept, bound = 3, 1000, 1000, maxWALBytes + 4*memTableBytes
	s := openForSpace(t)
	var written, peak uint64
	for n := uint64(1); n <= rounds; n++ {
		for group := uint64(1); group <= groups; group++ {
			last := n * 100
			fill(t, s, group, last-99, last)
			written += 100 * 1000
			if n%5 == 0 && last > kept {
				require.NoError(t, s.RemoveEntriesTo(group, 1, last-kept))
				done, err := s.CompactEntriesTo(group, 1, last-kept)
				require.NoError(t, err)
				<-done
			}
		}
		peak = max(peak, s.db.Metrics().DiskSpaceUsage())
	}
	require.NoError(t, s.Close())
	t.Logf("wrote %d KiB, at most %d KiB on disk", written>>10, peak>>10)
	live := uint64(groups * (kept + 500) * 1000)
	require.Greater(t, written, 3*(live+bound))
	require.Less(t, peak, live+bound)
}

func TestRemoveNodeData_ReclaimsSpace(t *testing.T) {
	const n = 20_000
	s := openForSpace(t)
	fill(t, s, 1, 1, n)
	require.NoError(t, s.db.Flush())
	tables := func() int64 { total := s.db.Metrics().Total(); return total.TablesSize }
	require.Greater(t, tables(), int64(n*1000))
	require.NoError(t, s.RemoveNodeData(1, 1))
	deadline := time.Now().Add(waitTimeout)
	throttle := time.NewTicker(10 * time.Millisecond)
	defer throttle.Stop()
	for first := uint64(1); tables() > n*1000/2; first += 100 {
		require.Less(t, time.Now(), deadline, "space was not reclaimed")
		fill(t, s, 2, first, first+99)
		require.NoError(t, s.RemoveEntriesTo(2, 1, first))
		if first > 2*n {
			// A compaction is now due. Slow down so that it can keep up on a loaded
			// machine.
			<-throttle.C
		}
	}
	require.NoError(t, s.Close())
}
