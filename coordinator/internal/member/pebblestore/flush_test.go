package pebblestore

import (
	"bytes"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

// blockingFS blocks flushes at table creation while block is set.
type blockingFS struct {
	vfs.FS
	block   atomic.Bool
	started chan struct{} // receives a value for each blocked flush
	release chan struct{} // each value resumes one flush
}

func newBlockingFS(mem *vfs.MemFS) *blockingFS {
	g := &blockingFS{started: make(chan struct{}, 100), release: make(chan struct{})}
	g.FS = pebbletest.Inject(mem, func(op errorfs.Op) error {
		if pebbletest.CreatesTable(op) {
			if g.block.Load() {
				g.started <- struct{}{}
				<-g.release
			}
		}
		return nil
	})
	return g
}

func TestFlush(t *testing.T) {
	t.Run("no new commits", func(t *testing.T) {
		var ops atomic.Int64
		fs := pebbletest.Inject(vfs.NewMem(), func(op errorfs.Op) error {
			// Pebble reads statistics and removes obsolete files in the background.
			if pebbletest.IsWrite(op) && op.Kind != errorfs.OpRemove && op.Kind != errorfs.OpFileClose {
				ops.Add(1)
			}
			return nil
		})
		s := openStore(t, fs)
		commit(t, replicaState(t, s, 1, 1), set("a", "1"))
		require.NoError(t, s.Flush())
		ops.Store(0)
		for range 10 {
			require.NoError(t, s.Flush())
		}
		require.Zero(t, ops.Load())
		commit(t, replicaState(t, s, 1, 1), set("a", "2"))
		require.NoError(t, s.Flush())
		require.Positive(t, ops.Load())
	})
	t.Run("concurrent calls share a flush", func(t *testing.T) {
		fs := newBlockingFS(vfs.NewMem())
		s := openStore(t, fs)
		state := replicaState(t, s, 1, 1)
		commit(t, state, set("a", "1"))
		fs.block.Store(true)
		before := s.db.Metrics().Flush.Count

		var calls sync.WaitGroup
		call := func() { calls.Go(func() { assert.NoError(t, s.Flush()) }) }
		call()
		<-fs.started
		// The running flush does not cover this commit, so the 50 calls must share a
		// second flush.
		commit(t, state, set("a", "2"))
		for range 50 {
			call()
		}
		for {
			s.guard.mu.Lock()
			active := s.guard.mu.active
			s.guard.mu.Unlock()
			if active == 51 {
				break
			}
			runtime.Gosched()
		}
		fs.block.Store(false)
		fs.release <- struct{}{}
		calls.Wait()
		require.EqualValues(t, 2, s.db.Metrics().Flush.Count-before)
	})
	t.Run("earlier commits are durable", func(t *testing.T) {
		mem := vfs.NewCrashableMem()
		s, err := open(testDir, Options{FS: mem}, smallMemTable)
		require.NoError(t, err)
		var groups sync.WaitGroup
		for group := range uint64(8) {
			state := replicaState(t, s, group, 1)
			groups.Go(func() {
				for n := range testutil.ByTier(5, 5, 20) {
					value := fmt.Sprint(n)
					assert.NoError(t, state.Commit([]statemachine.Record{set("n", value)}))
					assert.NoError(t, s.Flush())
					got, err := openAndLoad(mem.CrashClone(vfs.CrashCloneCfg{}), group)
					assert.NoError(t, err)
					assert.Equal(t, value, got["n"])
				}
			})
		}
		groups.Wait()
		require.NoError(t, s.Close())
	})
}

// failingFS fails table writes while failing is set.
type failingFS struct {
	vfs.FS
	failing atomic.Bool
}

func newFailingFS(mem *vfs.MemFS) *failingFS {
	f := &failingFS{}
	f.FS = pebbletest.Inject(mem, func(op errorfs.Op) error {
		if f.failing.Load() && strings.HasSuffix(op.Path, ".sst") && pebbletest.IsWrite(op) {
			return syscall.ENOSPC
		}
		return nil
	})
	return f
}

func TestFailure_FlushErrorIsPermanent(t *testing.T) {
	mem := vfs.NewCrashableMem()
	fs := newFailingFS(mem)
	s, err := open(testDir, Options{FS: fs}, smallMemTable)
	require.NoError(t, err)
	state := replicaState(t, s, 1, 1)
	commit(t, state, set("a", "durable"))
	require.NoError(t, s.Flush())
	commit(t, state, set("a", "not durable"))
	fs.failing.Store(true)
	err = s.Flush()
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.ErrorContains(t, err, testDir)

	fs.failing.Store(false)
	require.ErrorIs(t, state.Commit([]statemachine.Record{set("a", "later")}), syscall.ENOSPC)
	require.ErrorIs(t, state.Restore(bytes.NewReader(nil), nil), syscall.ENOSPC)
	require.ErrorIs(t, state.Remove(), syscall.ENOSPC)
	require.ErrorIs(t, s.Close(), syscall.ENOSPC)
	require.ErrorIs(t, s.Close(), syscall.ENOSPC)

	s = openStore(t, mem.CrashClone(vfs.CrashCloneCfg{}))
	require.Contains(t, []string{"durable", "not durable"}, contents(t, replicaState(t, s, 1, 1))["a"])
}

func TestFailure_WakesAllFlushCalls(t *testing.T) {
	blocking := newBlockingFS(vfs.NewMem())
	fs := &failingFS{}
	fs.FS = pebbletest.Inject(blocking, func(op errorfs.Op) error {
		if fs.failing.Load() && strings.HasSuffix(op.Path, ".sst") && op.Kind == errorfs.OpFileWrite {
			return syscall.EIO
		}
		return nil
	})
	s, err := open(testDir, Options{FS: fs}, smallMemTable)
	require.NoError(t, err)
	state := replicaState(t, s, 1, 1)
	commit(t, state, set("a", "1"))
	blocking.block.Store(true)
	fs.failing.Store(true)
	results := make(chan error, 9)
	go func() { results <- s.Flush() }()
	<-blocking.started
	commit(t, state, set("a", "2"))
	for range 8 {
		go func() { results <- s.Flush() }()
	}
	blocking.block.Store(false)
	blocking.release <- struct{}{}
	for range 9 {
		require.ErrorIs(t, <-results, syscall.EIO)
	}
	require.ErrorIs(t, s.Close(), syscall.EIO)
}

// Pebble would retry the flush forever, and the writers would wait for it.
func TestFailure_BackgroundFlush(t *testing.T) {
	fs := newFailingFS(vfs.NewMem())
	s, err := open(testDir, Options{FS: fs}, smallMemTable)
	require.NoError(t, err)
	state := replicaState(t, s, 1, 1)
	fs.failing.Store(true)
	for err == nil {
		err = state.Commit([]statemachine.Record{set("a", strings.Repeat("x", smallMemTable/4))})
	}
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.Equal(t, err, s.Failure().Err())
	require.ErrorIs(t, s.Close(), syscall.ENOSPC)
}

func TestFailure_IgnoresDiskUsageErrors(t *testing.T) {
	fs := pebbletest.FailIf(vfs.NewMem(), syscall.EIO, func(op errorfs.Op) bool { return op.Kind == errorfs.OpGetDiskUsage })
	s, err := Open(testDir, Options{FS: fs})
	require.NoError(t, err)
	for range 3 {
		commit(t, replicaState(t, s, 1, 1), set("a", "1"))
		require.NoError(t, s.Flush())
	}
	require.NoError(t, s.Close())
}

// Even without a WAL, pebble.Open runs an empty flush that writes to the manifest. It
// would retry that flush forever.
func TestOpen_FullDisk(t *testing.T) {
	if !pebbletest.InSubprocess(t) {
		return
	}
	disk := vfs.NewMem()
	s, err := Open(testDir, Options{FS: disk})
	require.NoError(t, err)
	commit(t, replicaState(t, s, 1, 1), set("a", "1"))
	require.NoError(t, s.Close())
	_, err = Open(testDir, Options{FS: pebbletest.FailIf(disk, syscall.ENOSPC, func(op errorfs.Op) bool {
		return op.Kind == errorfs.OpCreate && strings.Contains(op.Path, "MANIFEST")
	})})
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.ErrorContains(t, err, testDir)
	s = openStore(t, disk)
	require.Equal(t, "1", contents(t, replicaState(t, s, 1, 1))["a"])
}
