package pebbleutil

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMain(m *testing.M) { pebbletest.Main(m) }

func options(fs vfs.FS) *pebble.Options { return Options(fs, 4<<20) }

var errTestCorrupt = errors.New("corrupt")

func open(dir string, opts *pebble.Options) (*pebble.DB, error) {
	return Open(NewHealth("store", dir, errTestCorrupt, nil), opts)
}

func TestOpen_LocksDirectory(t *testing.T) {
	if dir := pebbletest.ChildArg(); dir != "" {
		_, err := open(dir, options(vfs.Default))
		require.True(t, IsLocked(err), "%v", err)
		return
	}
	for name, fs := range map[string]vfs.FS{"disk": vfs.Default, "memory": vfs.NewMem()} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			db, err := open(dir, options(fs))
			require.NoError(t, err)
			_, err = open(dir, options(fs))
			require.True(t, IsLocked(err), "%v", err)
			if fs == vfs.Default {
				out, err := pebbletest.ChildCommand(t, dir).CombinedOutput()
				require.NoError(t, err, "%s", out)
			}
			require.NoError(t, db.Close())
			db, err = open(dir, options(fs))
			require.NoError(t, err)
			require.NoError(t, db.Close())
		})
	}
	require.False(t, IsLocked(nil))
	require.False(t, IsLocked(&os.PathError{Op: "open", Path: "LOCK", Err: syscall.EACCES}), "permission error")
}

// Some of these faults make pebble.Open panic.
func TestOpen_FaultSweepOnCreate(t *testing.T) {
	failures := 0
	for n, reached := 1, true; reached; n++ {
		fault := &pebbletest.Fault{N: n, Persistent: true}
		fault.Arm()
		db, err := open("db", options(fault.Wrap(vfs.NewMem())))
		fault.Disarm()
		reached = fault.Hit()
		if err == nil { // Pebble tolerates errors in its last operations
			require.NoError(t, db.Close())
			continue
		}
		failures++
		require.True(t, reached)
		require.ErrorIs(t, err, syscall.EIO)
		require.Nil(t, db)
	}
	require.Greater(t, failures, 10)
}

// Pebble distinguishes corruption from the end of a WAL by the sync offsets in later
// records. The first WAL of a database must have them too.
func TestOpen_DetectsCorruptWAL(t *testing.T) {
	disk := vfs.NewCrashableMem()
	db, err := open("db", options(disk))
	require.NoError(t, err)
	for range 1000 {
		require.NoError(t, db.Set([]byte("key"), make([]byte, 100), pebble.Sync))
	}
	crash := disk.CrashClone(vfs.CrashCloneCfg{})
	require.NoError(t, db.Close())

	logs := pebbletest.Files(t, crash, "db", ".log")
	pebbletest.FlipBit(t, crash, slices.Max(logs), 5000)
	_, err = open("db", options(crash))
	require.ErrorIs(t, err, errTestCorrupt)
}

func TestOpen_FormatUpgradeKeepsWAL(t *testing.T) {
	disk := vfs.NewCrashableMem()
	db, err := pebble.Open("db", &pebble.Options{FS: disk, Logger: Logger{}})
	require.NoError(t, err)
	require.Less(t, db.FormatMajorVersion(), pebble.FormatWALSyncChunks)
	require.NoError(t, db.Set([]byte("key"), []byte("value"), pebble.Sync))
	crash := disk.CrashClone(vfs.CrashCloneCfg{})
	require.NoError(t, db.Close())

	db, err = open("db", options(crash))
	require.NoError(t, err)
	requireKey(t, db, "key", "after the upgrade")
	require.NoError(t, db.Close())
}

// crashedDisk returns a database whose WAL the next Open must replay and flush.
// It includes a range deletion, which makes Pebble read the table right after the
// flush.
func crashedDisk(t *testing.T) *vfs.MemFS {
	t.Helper()
	disk := vfs.NewCrashableMem()
	db, err := open("db", options(disk))
	require.NoError(t, err)
	for i := range 10 {
		require.NoError(t, db.Set(fmt.Append(nil, "key-", i), []byte("value"), pebble.Sync))
	}
	require.NoError(t, db.DeleteRange([]byte("a"), []byte("b"), pebble.Sync))
	after := disk.CrashClone(vfs.CrashCloneCfg{})
	require.NoError(t, db.Close())
	return after
}

// requireIntact checks that a crashedDisk still has all its keys.
func requireIntact(t *testing.T, disk vfs.FS, at string) {
	t.Helper()
	db, err := open("db", options(disk))
	require.NoError(t, err, at)
	for i := range 10 {
		requireKey(t, db, fmt.Sprint("key-", i), at)
	}
	require.NoError(t, db.Close(), at)
}

func requireKey(t *testing.T, db *pebble.DB, key, at string) {
	t.Helper()
	value, _, err := Get(db, []byte(key))
	require.NoError(t, err, at)
	require.Equal(t, "value", string(value), at)
}

// Open must return the error from a failed flush, which Pebble would retry
// forever.
func TestOpen_FullDisk(t *testing.T) {
	disk := crashedDisk(t)
	var tables, writes atomic.Int64
	_, err := open("db", options(pebbletest.Inject(disk, func(op errorfs.Op) error {
		if pebbletest.IsWrite(op) {
			writes.Add(1)
		}
		if pebbletest.CreatesTable(op) {
			tables.Add(1)
			return syscall.ENOSPC
		}
		return nil
	})))
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.EqualValues(t, 1, tables.Load())
	before := writes.Load()
	requireIntact(t, disk, "after freeing space")
	require.Equal(t, before, writes.Load(), "the failed database wrote to disk")
}

// Open must return an error that occurs after a flush has started. Pebble's own
// error handling would close resources that the flush goroutines still use.
func TestOpen_FaultSweepAfterFlush(t *testing.T) {
	failures := 0
	for fault := range pebbletest.Faults(t, 1) {
		disk := crashedDisk(t)
		db, err := open("db", options(pebbletest.Inject(fault.Wrap(disk), func(op errorfs.Op) error {
			if pebbletest.CreatesTable(op) {
				fault.Arm()
			}
			return nil
		})))
		fault.Disarm()
		if err == nil { // Pebble tolerates some errors
			require.NoError(t, db.Close())
		} else {
			failures++
			require.ErrorIs(t, err, syscall.EIO)
		}
		requireIntact(t, disk, fault.String())
	}
	require.Greater(t, failures, 20)
}

// Flushes, compactions and manifest rotations sync the directory through separate
// handles, and a failed sync can lose the files of any of them.
func TestFailStopFS_DirectorySyncErrorIsPermanent(t *testing.T) {
	var syncs atomic.Int32
	reached, release := make(chan struct{}), make(chan struct{})
	opts := options(pebbletest.Inject(vfs.NewMem(), func(op errorfs.Op) error {
		if op.Kind != errorfs.OpFileSync || syncs.Add(1) != 1 {
			return nil
		}
		close(reached)
		<-release
		return syscall.EIO
	}))
	health := NewHealth("store", "db", errTestCorrupt, nil)
	health.configure(opts)
	fs := opts.FS
	require.NoError(t, fs.MkdirAll("db", 0o700))
	var dirs [3]vfs.File
	for i := range dirs {
		dir, err := fs.OpenDir("db")
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, dir.Close()) })
		dirs[i] = dir
	}
	compaction, flush := make(chan error, 1), make(chan error, 1)
	go func() { compaction <- dirs[0].Sync() }()
	<-reached
	go func() { flush <- dirs[1].Sync() }() // overlaps the first sync
	close(release)
	require.NoError(t, <-flush)
	require.ErrorIs(t, health.Err(), syscall.EIO)
	require.NoError(t, errors.Join(<-compaction, dirs[0].Sync(), dirs[2].Sync()))
	require.EqualValues(t, 1, syncs.Load(), "the sync was retried")
}

// A restart loop on a full disk must not consume the space that becomes free.
func TestOpen_FailureLeaksNoFiles(t *testing.T) {
	dir := t.TempDir()
	_, err := vfs.Clone(crashedDisk(t), vfs.Default, "db", dir)
	require.NoError(t, err)
	names := func() (list []string) {
		entries, err := os.ReadDir(dir)
		require.NoError(t, err)
		for _, entry := range entries {
			list = append(list, entry.Name())
		}
		return list
	}
	countDescriptors := func() int {
		descriptors, err := testutil.Descriptors()
		require.NoError(t, err)
		return len(descriptors)
	}
	files, descriptors := names(), countDescriptors()
	for range 3 {
		_, err := open(dir, options(pebbletest.Inject(vfs.Default, func(op errorfs.Op) error {
			if op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, ".sst") {
				return syscall.ENOSPC
			}
			return nil
		})))
		require.ErrorIs(t, err, syscall.ENOSPC)
		require.Equal(t, files, names())
		require.Equal(t, descriptors, countDescriptors())
	}
}
