package pebbleutil

import (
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

// Pebble holds a writer back while its memtables are full, and would do so for ever
// when it can't flush them.
func TestAWriterThatIsHeldBackReturnsWithTheFailure(t *testing.T) {
	if !pebbletest.Apart(t) {
		return
	}
	disk, held := vfs.NewMem(), make(chan struct{})
	var tables atomic.Int64
	opts := formatted(errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind != errorfs.OpCreate || !strings.HasSuffix(op.Path, ".sst") {
			return nil
		}
		tables.Add(1)
		<-held
		return syscall.ENOSPC
	})))
	opts.MemTableSize = 64 << 10
	opts.EventListener = &pebble.EventListener{
		WriteStallBegin: func(pebble.WriteStallBeginInfo) { close(held) },
	}
	db, err := OpenWatched("db", opts)
	require.NoError(t, err)
	for err == nil {
		err = db.Do(func() error { return db.Set([]byte("key"), make([]byte, 1000), pebble.Sync) })
	}
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.ErrorIs(t, db.Failure(), syscall.ENOSPC)
	require.ErrorIs(t, db.Do(func() error { panic("it is used after its failure") }), syscall.ENOSPC)
	require.ErrorIs(t, db.Close(), syscall.ENOSPC)
	again, err := Open("db", formatted(disk))
	require.NoError(t, err)
	require.NoError(t, again.Close())
	require.EqualValues(t, 1, tables.Load(), "it was tried again")
}

// Whoever opens the directory next must be alone with it.
func TestWhatIsLeftBehindChangesNothing(t *testing.T) {
	if !pebbletest.Apart(t) {
		return
	}
	disk := vfs.NewMem()
	var changes atomic.Int64
	opts := formatted(errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst") {
			return syscall.ENOSPC
		}
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			changes.Add(1)
		}
		return nil
	})))
	opts.MemTableSize = 64 << 10
	db, err := OpenWatched("db", opts)
	require.NoError(t, err)
	require.ErrorIs(t, db.Do(func() error {
		for { // the log is well
			if err := db.Set([]byte("key"), []byte("value"), pebble.Sync); err != nil {
				return err
			}
		}
	}), syscall.ENOSPC)
	require.ErrorIs(t, db.Close(), syscall.ENOSPC)
	before := changes.Load()
	for range 10 {
		again, err := Open("db", formatted(disk))
		require.NoError(t, err)
		require.NoError(t, again.Close())
	}
	require.Equal(t, before, changes.Load())
}

// A disk that dies answers some operations with an error, and others not at all.
func TestAChangeThatHangsHidesNoFailure(t *testing.T) {
	if !pebbletest.Apart(t) {
		return
	}
	disk := vfs.NewMem()
	hangs, free := make(chan struct{}), make(chan struct{})
	var fails atomic.Bool
	db, err := OpenWatched("db", formatted(errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		switch {
		case op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst"):
			close(hangs)
			<-free
		case op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, ".log") && fails.Load():
			return syscall.EIO
		}
		return nil
	}))))
	require.NoError(t, err)
	set := func() error { return db.Set([]byte("key"), []byte("value"), pebble.Sync) }
	require.NoError(t, db.Do(set))
	require.NoError(t, db.Do(func() error {
		_, err := db.AsyncFlush()
		return err
	}))
	<-hangs
	fails.Store(true)
	require.ErrorIs(t, db.Do(set), syscall.EIO)
	db.watch.patience = 0
	require.ErrorIs(t, db.Close(), syscall.EIO)
	_, err = Open("db", formatted(disk))
	require.True(t, IsLocked(err), "it would meet the change that hangs: %v", err)
	close(free)
	<-db.watch.unlocked
	again, err := Open("db", formatted(disk))
	require.NoError(t, err)
	require.NoError(t, again.Close())
}

// When it opens a database, pebble begins to read its tables, and begins again when it
// can't. Open does without; then it is a failure of the database that is open.
func TestATableThatCanNotBeReadFailsTheDatabaseThatIsOpen(t *testing.T) {
	if !pebbletest.Apart(t) {
		return
	}
	disk := killed(t)
	db, err := Open("db", formatted(disk)) // makes the table
	require.NoError(t, err)
	require.NoError(t, db.Close())
	unreadable := errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileReadAt && strings.HasSuffix(op.Path, ".sst") {
			return syscall.EIO
		}
		return nil
	}))
	t.Run("WhichIsTold", func(t *testing.T) {
		told := make(chan error, 1)
		opts := formatted(unreadable)
		opts.EventListener = &pebble.EventListener{BackgroundError: func(err error) {
			select {
			case told <- err:
			default:
			}
		}}
		db, err := Open("db", opts)
		require.NoError(t, err)
		require.ErrorIs(t, <-told, syscall.EIO)
		require.NoError(t, db.Close())
	})
	t.Run("WhichIsWatched", func(t *testing.T) {
		db, err := OpenWatched("db", formatted(unreadable))
		require.NoError(t, err)
		<-db.watch.left
		require.ErrorIs(t, db.Failure(), syscall.EIO)
		require.ErrorIs(t, db.Close(), syscall.EIO)
	})
}
