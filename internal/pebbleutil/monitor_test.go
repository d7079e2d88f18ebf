package pebbleutil

import (
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
)

// If its memtables cannot be flushed, Pebble would stall the writer forever.
func TestMonitoredDB_FailureWakesStalledWriter(t *testing.T) {
	if !pebbletest.InSubprocess(t) {
		return
	}
	disk, stalled := vfs.NewMem(), make(chan struct{})
	var tables atomic.Int64
	opts := options(pebbletest.Inject(disk, func(op errorfs.Op) error {
		if !pebbletest.CreatesTable(op) {
			return nil
		}
		tables.Add(1)
		<-stalled
		return syscall.ENOSPC
	}))
	opts.MemTableSize = 64 << 10
	opts.EventListener = &pebble.EventListener{
		WriteStallBegin: func(pebble.WriteStallBeginInfo) { close(stalled) },
	}
	db, err := OpenMonitored("db", opts)
	require.NoError(t, err)
	for err == nil {
		err = db.Do(func() error { return db.Set([]byte("key"), make([]byte, 1000), pebble.Sync) })
	}
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.ErrorIs(t, db.Failure(), syscall.ENOSPC)
	require.ErrorIs(t, db.Do(func() error { panic("called after failure") }), syscall.ENOSPC)
	require.ErrorIs(t, db.Close(), syscall.ENOSPC)
	reopened, err := Open("db", options(disk))
	require.NoError(t, err)
	require.NoError(t, reopened.Close())
	require.EqualValues(t, 1, tables.Load(), "the flush was retried")
}

func TestMonitoredDB_NoWritesAfterFailure(t *testing.T) {
	if !pebbletest.InSubprocess(t) {
		return
	}
	disk := vfs.NewMem()
	var writes atomic.Int64
	opts := options(pebbletest.Inject(disk, func(op errorfs.Op) error {
		if pebbletest.CreatesTable(op) {
			return syscall.ENOSPC
		}
		if pebbletest.IsWrite(op) {
			writes.Add(1)
		}
		return nil
	}))
	opts.MemTableSize = 64 << 10
	db, err := OpenMonitored("db", opts)
	require.NoError(t, err)
	require.ErrorIs(t, db.Do(func() error {
		for { // WAL writes still succeed
			if err := db.Set([]byte("key"), []byte("value"), pebble.Sync); err != nil {
				return err
			}
		}
	}), syscall.ENOSPC)
	require.ErrorIs(t, db.Close(), syscall.ENOSPC)
	before := writes.Load()
	for range 10 {
		reopened, err := Open("db", options(disk))
		require.NoError(t, err)
		require.NoError(t, reopened.Close())
	}
	require.Equal(t, before, writes.Load())
	require.False(t, db.monitor.disk.TryRLock(), "disk writes are not blocked")
}

// A failing disk may reject some operations and hang on others.
func TestMonitoredDB_HungWriteDoesNotHideFailure(t *testing.T) {
	if !pebbletest.InSubprocess(t) {
		return
	}
	disk := vfs.NewMem()
	hung, release := make(chan struct{}), make(chan struct{})
	var fails atomic.Bool
	db, err := OpenMonitored("db", options(pebbletest.Inject(disk, func(op errorfs.Op) error {
		switch {
		case pebbletest.CreatesTable(op):
			close(hung)
			<-release
		case op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, ".log") && fails.Load():
			return syscall.EIO
		}
		return nil
	})))
	require.NoError(t, err)
	set := func() error { return db.Set([]byte("key"), []byte("value"), pebble.Sync) }
	require.NoError(t, db.Do(set))
	require.NoError(t, db.Do(func() error {
		_, err := db.AsyncFlush()
		return err
	}))
	<-hung
	fails.Store(true)
	require.ErrorIs(t, db.Do(set), syscall.EIO)
	db.monitor.unlockTimeout = 0
	require.ErrorIs(t, db.Close(), syscall.EIO)
	_, err = Open("db", options(disk))
	require.True(t, IsLocked(err), "unlocked during an in-flight write: %v", err)
	close(release)
	<-db.monitor.unlocked
	reopened, err := Open("db", options(disk))
	require.NoError(t, err)
	require.NoError(t, reopened.Close())
}

// Pebble reads table statistics in the background. An error there does not fail Open,
// but is reported afterward.
func TestOpen_BackgroundReadError(t *testing.T) {
	if !pebbletest.InSubprocess(t) {
		return
	}
	disk := crashedDisk(t)
	db, err := Open("db", options(disk)) // flushes the WAL to a table
	require.NoError(t, err)
	require.NoError(t, db.Close())
	unreadable := pebbletest.Inject(disk, func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileReadAt && strings.HasSuffix(op.Path, ".sst") {
			return syscall.EIO
		}
		return nil
	})
	t.Run("listener", func(t *testing.T) {
		reported := make(chan error, 1)
		opts := options(unreadable)
		opts.EventListener = &pebble.EventListener{BackgroundError: func(err error) {
			select {
			case reported <- err:
			default:
			}
		}}
		db, err := Open("db", opts)
		require.NoError(t, err)
		require.ErrorIs(t, <-reported, syscall.EIO)
		require.NoError(t, db.Close())
	})
	t.Run("monitored", func(t *testing.T) {
		db, err := OpenMonitored("db", options(unreadable))
		require.NoError(t, err)
		<-db.monitor.failure.Done()
		require.ErrorIs(t, db.Failure(), syscall.EIO)
		require.ErrorIs(t, db.Close(), syscall.EIO)
	})
}

// A restart loop on a full disk must not consume the space that becomes free.
func TestOpen_FailureLeaksNoFiles(t *testing.T) {
	if !pebbletest.InSubprocess(t) {
		return
	}
	dir := t.TempDir()
	_, err := vfs.Clone(crashedDisk(t), vfs.Default, "db", dir)
	require.NoError(t, err)
	names := func(dir string) (list []string) {
		entries, err := os.ReadDir(dir)
		require.NoError(t, err)
		for _, entry := range entries {
			list = append(list, entry.Name())
		}
		return list
	}
	files, descriptors := names(dir), names("/dev/fd")
	for range 3 {
		_, err := Open(dir, options(pebbletest.Inject(vfs.Default, func(op errorfs.Op) error {
			if op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, ".sst") {
				return syscall.ENOSPC
			}
			return nil
		})))
		require.ErrorIs(t, err, syscall.ENOSPC)
		require.Equal(t, files, names(dir))
		require.Len(t, names("/dev/fd"), len(descriptors))
	}
}

// Cleanup after a failed flush or compaction must not remove a table that the manifest
// refers to.
func TestMonitoredDB_FaultSweep(t *testing.T) {
	if !pebbletest.InSubprocess(t) {
		return
	}
	failures, stride := 0, pebbletest.Stride(3)
	for fault := range pebbletest.Faults(t, stride) {
		disk := vfs.NewMem()
		db, err := OpenMonitored("db", options(fault.Wrap(disk)))
		require.NoError(t, err)
		fault.Arm()
		written := 0
		for err == nil && written < 4 {
			err = db.Do(func() error { return db.Set(fmt.Append(nil, written), []byte("value"), pebble.Sync) })
			if err != nil {
				break
			}
			written++
			err = db.Do(db.Flush)
			if err == nil && written%2 == 0 {
				err = db.Do(func() error { return db.Compact(t.Context(), []byte("0"), []byte("9"), false) })
			}
		}
		if closeErr := db.Close(); err == nil {
			err = closeErr
		}
		fault.Disarm()
		if err != nil {
			failures++
			require.ErrorIs(t, err, syscall.EIO)
		}
		reopened, err := Open("db", options(disk))
		require.NoError(t, err, fault.String())
		for i := range written {
			requireKey(t, reopened, fmt.Sprint(i), fault.String())
		}
		require.NoError(t, reopened.Close())
	}
	require.Greater(t, failures, 100/stride)
}
