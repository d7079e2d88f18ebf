package raftlog

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/internal/pebbleutil"
)

// TestOpenOnAFullDiskReturns: pebble's Open would try to flush what it replays for
// ever.
func TestOpenOnAFullDiskReturns(t *testing.T) {
	if !pebbletest.Apart(t) {
		return
	}
	dir := t.TempDir()
	s, err := open(dir, Options{FS: newUnsynced()}, memTableBytes)
	require.NoError(t, err)
	fill(t, s, 1, 1, 1000) // one memtable, which is several of the next open
	require.NoError(t, s.Close())

	var fulls atomic.Int64
	full := errorfs.Wrap(newUnsynced(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst") {
			fulls.Add(1)
			return syscall.ENOSPC
		}
		return nil
	}))
	_, err = open(dir, Options{FS: full}, smallMemTable)
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.ErrorContains(t, err, dir)
	tried := fulls.Load()
	require.Positive(t, tried)

	// There is room again, and the directory is not locked.
	s, err = open(dir, Options{FS: newUnsynced()}, smallMemTable)
	require.NoError(t, err)
	require.Len(t, readOf(t, s, 1, 1, 1001), 1000)
	require.NoError(t, s.Close())
	require.Equal(t, tried, fulls.Load(), "what was left behind goes on")
}

// TestOpenThatFailsAfterAFlushReturns: pebble's Open would close what the
// goroutines of the flush still use. Every file operation fails that comes after
// the first table was begun.
func TestOpenThatFailsAfterAFlushReturns(t *testing.T) {
	if !pebbletest.Apart(t) {
		return
	}
	dir := t.TempDir()
	base := filepath.Join(dir, "base")
	s, err := open(base, Options{FS: newUnsynced()}, memTableBytes)
	require.NoError(t, err)
	fill(t, s, 1, 1, 300)
	require.NoError(t, s.Close())
	for n := int64(1); ; n += sample {
		work := filepath.Join(dir, fmt.Sprint(n))
		require.NoError(t, os.CopyFS(work, os.DirFS(base)))
		var count atomic.Int64
		fs := errorfs.Wrap(newUnsynced(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			begun := op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst")
			if (begun || count.Load() > 0) && count.Add(1) > n {
				return syscall.EIO
			}
			return nil
		}))
		s, err := open(work, Options{FS: fs}, smallMemTable)
		if err == nil {
			require.Greater(t, n, int64(30), "nothing was tested")
			_ = s.Close()
			return
		}
		require.ErrorIs(t, err, syscall.EIO)
		s, err = open(work, Options{FS: newUnsynced()}, smallMemTable)
		require.NoError(t, err, "after fault %d", n)
		require.Len(t, readOf(t, s, 1, 1, 301), 300)
		require.NoError(t, s.Close())
		require.NoError(t, os.RemoveAll(work))
	}
}

// TestALogThatCanNotBeChangedEndsTheProcess: pebble would end it too, without a
// word of why.
func TestALogThatCanNotBeChangedEndsTheProcess(t *testing.T) {
	const childEnv = "RAFTLOG_TEST_ROTATE"
	if dir := os.Getenv(childEnv); dir != "" {
		var failing atomic.Bool
		fs := errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if failing.Load() && (op.Kind == errorfs.OpCreate || op.Kind == errorfs.OpReuseForWrite) && strings.HasSuffix(op.Path, ".log") {
				return syscall.ENOSPC
			}
			return nil
		}))
		s, err := open(dir, Options{FS: fs}, smallMemTable)
		require.NoError(t, err)
		failing.Store(true)
		fill(t, s, 1, 1, 10_000)
		return
	}
	child := exec.Command(os.Args[0], "-test.run=^TestALogThatCanNotBeChangedEndsTheProcess$", "-test.timeout=2m")
	dir := t.TempDir()
	child.Env = append(os.Environ(), childEnv+"="+dir)
	out, err := child.CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(out), "panic: log store "+dir)
	require.Contains(t, string(out), syscall.ENOSPC.Error())
	require.NotContains(t, string(out), "fatal error")
}

// flushFails opens a store on a disk that is full, and begins a flush. That goes on when
// goes is closed.
func flushFails(t *testing.T, dir string, goes chan struct{}) *Store {
	t.Helper()
	var full atomic.Bool
	s, err := open(dir, Options{FS: errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if full.Load() && op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst") {
			<-goes
			return syscall.ENOSPC
		}
		return nil
	}))}, memTableBytes)
	require.NoError(t, err)
	full.Store(true)
	_, err = s.db.AsyncFlush()
	require.NoError(t, err)
	return s
}

// TestAFlushThatFailsEndsTheProcess: also when nobody writes any more. Pebble would try
// again for ever.
func TestAFlushThatFailsEndsTheProcess(t *testing.T) {
	const childEnv = "RAFTLOG_TEST_FLUSH"
	if dir := os.Getenv(childEnv); dir != "" {
		goes := make(chan struct{})
		close(goes)
		flushFails(t, dir, goes)
		select {}
	}
	child := exec.Command(os.Args[0], "-test.run=^TestAFlushThatFailsEndsTheProcess$", "-test.timeout=2m")
	dir := t.TempDir()
	child.Env = append(os.Environ(), childEnv+"="+dir)
	out, err := child.CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(out), "panic: log store "+dir)
	require.Contains(t, string(out), syscall.ENOSPC.Error())
}

func TestTheFirstFailureIsKept(t *testing.T) {
	f := newFailure("/here", orDiscard(nil))
	_ = f.set(syscall.ENOSPC)
	_ = f.set(syscall.EIO)
	require.ErrorIs(t, f.get(), syscall.ENOSPC)
}

func TestCloseReturnsTheFailureOfAFlush(t *testing.T) {
	goes := make(chan struct{})
	s := flushFails(t, t.TempDir(), goes)
	closed := make(chan error, 1)
	go func() { closed <- s.Close() }()
	for s.failure.open.Load() {
		runtime.Gosched()
	}
	close(goes)
	require.ErrorIs(t, <-closed, syscall.ENOSPC)
}

// What a failed sync of the directory was to make durable is lost, though the next
// one succeeds. A flush that came with the next would be done, and its write-ahead
// log be gone.
func TestAFailedSyncOfTheDirectoryIsFinal(t *testing.T) {
	mem := vfs.NewMem()
	require.NoError(t, mem.MkdirAll(testStoreDir, 0o700))
	syncs := 0
	disk := newFailure(testStoreDir, orDiscard(nil))
	disk.opened()
	fs := pebbleutil.NewFS(databaseFS{errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind != errorfs.OpFileSync {
			return nil
		}
		if syncs++; syncs == 1 {
			return syscall.EIO
		}
		return nil
	})), disk})
	for range 2 { // a compaction's handle, and a flush's
		dir, err := fs.OpenDir(testStoreDir)
		require.NoError(t, err)
		require.ErrorIs(t, dir.Sync(), syscall.EIO)
		require.NoError(t, dir.Close())
	}
	require.Equal(t, 1, syncs)
	require.ErrorIs(t, disk.get(), syscall.EIO)
}

// TestNothingIsWrittenOnceTheLogHasFailed: also not by a call that was let in before.
// Pebble could begin a new log for it, and end the process without a word of why.
func TestNothingIsWrittenOnceTheLogHasFailed(t *testing.T) {
	s, err := open(t.TempDir(), Options{}, memTableBytes)
	require.NoError(t, err)
	key := []byte{spaceFormat + 1}
	err = s.alone(func(c *change) error {
		_ = s.failure.ofLog(syscall.EIO)
		return c.batch.Set(key, nil, nil)
	})
	require.ErrorIs(t, err, syscall.EIO)
	_, _, err = s.db.Get(key)
	require.ErrorIs(t, err, pebble.ErrNotFound)
	_ = s.Close()
}
