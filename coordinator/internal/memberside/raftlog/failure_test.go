package raftlog

import (
	"errors"
	"math"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/internal/pebbleutil"
)

func TestFailure_IsPermanent(t *testing.T) {
	isWAL := func(op errorfs.Op) bool { return strings.HasSuffix(op.Path, ".log") }
	for name, fails := range map[string]func(errorfs.Op) bool{
		"write":          func(op errorfs.Op) bool { return isWAL(op) && op.Kind == errorfs.OpFileWrite },
		"sync":           func(op errorfs.Op) bool { return isWAL(op) && op.Kind == errorfs.OpFileSyncData },
		"rotation":       func(op errorfs.Op) bool { return isWAL(op) && op.Kind == errorfs.OpCreate },
		"directory sync": func(op errorfs.Op) bool { return op.Path == testStoreDir && op.Kind == errorfs.OpFileSync },
		"flush":          pebbletest.CreatesTable,
		"manifest":       func(op errorfs.Op) bool { return strings.Contains(op.Path, "MANIFEST") && pebbletest.IsWrite(op) },
	} {
		t.Run(name, func(t *testing.T) {
			var failing atomic.Bool
			disk := vfs.NewCrashableMem()
			fs := pebbletest.FailIf(disk, syscall.EIO, func(op errorfs.Op) bool {
				return fails(op) && failing.Swap(false) // the disk works again after one error
			})
			s, err := open(testDir, Options{FS: fs}, smallMemTable)
			require.NoError(t, err)
			failing.Store(true)
			var saved uint64
			for {
				list := entries(1, saved+1, saved+1)
				list[0].Cmd = make([]byte, smallMemTable/16)
				err = s.SaveRaftState([]raftpb.Update{update(raftpb.State{Term: 1}, list...)}, 1)
				if err != nil {
					break
				}
				saved++
			}
			require.ErrorIs(t, err, syscall.EIO)
			requirePermanent(t, s)
			require.ErrorIs(t, s.Close(), syscall.EIO)

			u := update(raftpb.State{})
			s = openStore(t, disk.CrashClone(vfs.CrashCloneCfg{}))
			found, _, err := s.IterateEntries(nil, 0, u.ShardID, u.ReplicaID, 1, saved+1, math.MaxUint64)
			require.NoError(t, err)
			require.Len(t, found, int(saved), "entries that were reported as saved")
		})
	}
}

func TestFailure_DeletedWAL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem()
		s, err := open(testDir, Options{FS: disk}, memTableBytes)
		require.NoError(t, err)
		save := func(term uint64) error {
			return s.SaveRaftState([]raftpb.Update{update(raftpb.State{Term: term})}, 1)
		}
		require.NoError(t, save(1))
		require.NoError(t, disk.RemoveAll(testDir))
		require.NoError(t, save(2), "the file must not be checked after every sync")

		time.Sleep(fileCheckInterval)
		require.ErrorIs(t, save(3), os.ErrNotExist)
		require.ErrorIs(t, s.Close(), os.ErrNotExist)
	})
}

func TestFailure_TruncatedWAL(t *testing.T) {
	for name, entryBytes := range map[string]int{"within the padding": 1, "beyond the padding": walPadding} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir := t.TempDir()
				s, err := open(dir, Options{FS: vfs.Default}, 8*walPadding)
				require.NoError(t, err)
				require.NoError(t, s.SaveRaftState([]raftpb.Update{update(raftpb.State{Term: 1})}, 1))
				logs, err := filepath.Glob(filepath.Join(dir, "*", "*.log"))
				require.NoError(t, err)
				require.NotEmpty(t, logs)
				for _, log := range logs {
					require.NoError(t, os.Truncate(log, 0))
				}

				time.Sleep(fileCheckInterval)
				entry := raftpb.Entry{Term: 1, Index: 1, Cmd: make([]byte, entryBytes)}
				err = s.SaveRaftState([]raftpb.Update{update(raftpb.State{Term: 1}, entry)}, 1)
				closeErr := s.Close()
				require.ErrorContains(t, err, "was truncated")
				require.ErrorContains(t, closeErr, "was truncated")
			})
		})
	}
}

// An iterator reports a failed read only by ending early. Dragonboat would take that for the end of
// the entries.
func TestFailure_ReadErrorDoesNotShortenRange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const last = 100 // the entries fill many blocks of a table
		disk := vfs.NewMem()
		s, err := open(testDir, Options{FS: disk}, memTableBytes)
		require.NoError(t, err)
		fill(t, s, 1, 1, last)
		require.NoError(t, s.db.Flush())
		require.NoError(t, s.Close())

		for fault := range pebbletest.Faults(t, 1) {
			fault.Match = func(op errorfs.Op) bool { return op.Kind == errorfs.OpFileReadAt }
			s, err := open(testDir, Options{FS: fault.Wrap(disk)}, memTableBytes) // with an empty cache
			require.NoError(t, err)
			synctest.Wait() // Pebble reads its tables in the background at first
			fault.Arm()
			found, _, err := s.IterateEntries(nil, 0, 1, 1, 1, last+1, math.MaxUint64)
			fault.Disarm()
			require.NoError(t, s.Close())
			if !fault.Hit() {
				require.NoError(t, err)
				require.Equal(t, last, len(found))
				require.Greater(t, fault.N, 5, "the range has too few blocks")
				continue
			}
			require.ErrorIs(t, err, syscall.EIO, "%v returned %d entries", fault, len(found))
		}
	})
}

// The workload reopens a populated store and runs 40 more operations.
func TestStore_FaultSweep(t *testing.T) {
	const prepared = 50
	h := newHistory(pebbletest.Rand(t), prepared+40, 6000)
	mustOpen := func(t *testing.T, dir string, memTable uint64) *Store {
		s, err := open(dir, Options{FS: pebbleutil.NoSyncFS}, memTable)
		require.NoError(t, err)
		return s
	}
	// With a large memtable, the next Open has to replay and flush everything.
	base := t.TempDir()
	s := mustOpen(t, base, memTableBytes)
	for _, op := range h.ops[:prepared] {
		require.NoError(t, op.call(s), op.name)
	}
	require.NoError(t, s.Close())

	// workload returns how many operations are durable, and how many have started.
	workload := func(dir string, fault *pebbletest.Fault) (durable, started int, err error) {
		fault.Arm()
		s, err := open(dir, Options{FS: fault.Wrap(pebbleutil.NoSyncFS)}, smallMemTable)
		if err != nil {
			require.ErrorContains(t, err, dir)
			return 0, 0, err
		}
		for _, op := range h.ops[prepared:] {
			started++
			if err := op.call(s); err != nil {
				requirePermanent(t, s)
				return durable, started, errors.Join(err, s.Close())
			}
			if op.synced {
				durable = started
			}
		}
		return durable, started, s.Close()
	}
	dir := t.TempDir()
	for fault := range pebbletest.Faults(t, pebbletest.Stride(31)) {
		require.NoError(t, os.RemoveAll(dir))
		require.NoError(t, os.CopyFS(dir, os.DirFS(base)))
		durable, started, err := workload(dir, fault)
		if err != nil {
			require.ErrorIs(t, err, syscall.EIO, fault)
		}
		if !fault.Hit() {
			require.Greater(t, fault.N, 150, "the workload has too few file operations")
		}
		s := mustOpen(t, dir, smallMemTable)
		h.requirePrefix(t, s, prepared+durable, prepared+started, "first open after "+fault.String())
		requireUsable(t, s)
		require.NoError(t, s.Close())
		s = mustOpen(t, dir, smallMemTable)
		h.requirePrefix(t, s, prepared+durable, prepared+started, "second open after "+fault.String())
		require.NoError(t, s.Close())
	}
}

// requirePermanent checks that a failed store rejects further writes.
func requirePermanent(t *testing.T, s *Store) {
	t.Helper()
	failure := s.failure.Err()
	if failure == nil {
		return // a read error does not fail the store
	}
	u := raftpb.Update{ShardID: 78, ReplicaID: 1, State: raftpb.State{Term: 1}}
	require.Equal(t, failure, s.SaveRaftState([]raftpb.Update{u}, 1))
	require.Equal(t, failure, s.SaveBootstrapInfo(78, 1, raftpb.Bootstrap{}))
	require.Equal(t, failure, s.RemoveEntriesTo(78, 1, 1))
}
