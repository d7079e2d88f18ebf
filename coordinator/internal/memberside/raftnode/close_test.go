package raftnode

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lni/vfs"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

func TestClose(t *testing.T) {
	t.Run("concurrent with other calls", func(t *testing.T) {
		for range testutil.ByTier(1, 5, 50) {
			c := start(t, 1, withGroups(2))
			p := c.peers[1]
			p.send(1)
			data := p.encode(1)
			var proposed, completed atomic.Int64
			var callers sync.WaitGroup
			stop := make(chan struct{})
			began := make(chan struct{}, 16)
			call := func(one func()) {
				callers.Go(func() {
					began <- struct{}{}
					for {
						select {
						case <-stop:
							return
						default:
							one()
						}
					}
				})
			}
			for range 4 {
				call(func() {
					proposed.Add(1)
					p.node.Propose(1, data, election, func(error) { completed.Add(1) })
				})
			}
			ctx, cancel := context.WithCancel(context.Background())
			call(func() { _ = p.node.Read(ctx, 1, func(*statemachine.Machine) {}) })
			call(func() { _ = p.node.View(2, func(*statemachine.Machine) {}) })
			call(func() { _ = p.node.Transfer(1, 1) })
			call(func() { _ = p.node.Leader(1); _ = p.node.Stats(2) })
			for range 8 {
				<-began
			}
			require.NoError(t, p.node.Close())
			close(stop)
			cancel()
			callers.Wait()
			require.Equal(t, proposed.Load(), completed.Load(), "done is called exactly once")
		}
	})

	t.Run("idempotent", func(t *testing.T) {
		p := start(t, 1).peers[1]
		p.send(1)
		var closers sync.WaitGroup
		for range 4 {
			closers.Go(func() {
				require.NoError(t, p.node.Close())
				require.False(t, p.node.replica(1).running.Load(), "Close returned before Dragonboat stopped")
			})
		}
		closers.Wait()
		require.NoError(t, p.node.Close())
	})

	t.Run("during snapshot install", func(t *testing.T) {
		testutil.Integration(t)
		c := start(t, 3, shortLog())
		lagging := c.other(c.leader(1))
		lagging.stop()
		leader := c.leader(1)
		leader.compactLog()
		for i := range time.Duration(8) {
			require.NoError(t, lagging.start())
			time.Sleep(i * election / 20) // vary the point of interruption
			lagging.stop()
		}
		require.NoError(t, lagging.start())
		lagging.send(1)
		require.Equal(t, leader.read(1), lagging.read(1))
	})
}

func TestClose_LeaksNoGoroutines(t *testing.T) {
	c := start(t, 1, withGroups(2))
	p := c.peers[1]
	p.send(1)
	p.stop()
	ignore := goleak.IgnoreCurrent()
	for range testutil.ByTier(2, 10, 50) {
		require.NoError(t, p.start())
		p.stop()
		require.NoError(t, goleak.Find(ignore))
	}
}

// slowSnapshots is a file system that blocks the creation of snapshot files.
type slowSnapshots struct {
	vfs.FS
	begun   chan struct{} // signaled when Create blocks
	held    chan struct{} // closed to unblock Create
	unblock func()        // closes held
}

func newSlowSnapshots() *slowSnapshots {
	held := make(chan struct{})
	return &slowSnapshots{vfs.Default, make(chan struct{}, 1), held, sync.OnceFunc(func() { close(held) })}
}

// Create implements vfs.FS.
func (f *slowSnapshots) Create(name string) (vfs.File, error) {
	if strings.HasSuffix(name, ".gbsnap") {
		wait.Notify(f.begun)
		<-f.held
	}
	return f.FS.Create(name)
}

// noFaults is an injector that injects nothing.
type noFaults struct{}

// MaybeError implements vfs.Injector.
func (noFaults) MaybeError(vfs.Op) error { return nil }

// Close must wait for a snapshot that is blocked on the disk, and lose no state.
func TestClose_DuringSnapshot(t *testing.T) {
	var disk *slowSnapshots // replaced at each start
	c := newCluster(t, 1, withConfig(func(cfg *Config) {
		disk = newSlowSnapshots()
		cfg.SnapshotEntries, cfg.FS = 1, vfs.Wrap(disk, noFaults{})
	}))
	t.Cleanup(func() { disk.unblock() })
	p := c.peers[1]
	require.NoError(t, p.start())
	held := 0
	for range testutil.ByTier(1, 5, 5) {
		for len(disk.begun) == 0 {
			p.acquire(1, fmt.Sprintf("key %d of start %d", held, p.incarnation), time.Hour)
			held++
		}
		require.Equal(t, held, strings.Count(p.read(1), "\nlease "))

		node := p.node
		closed := make(chan error, 1)
		go func() { closed <- node.Close() }()
		require.Eventually(t, func() bool { return errors.Is(node.Transfer(1, 1), ErrClosed) },
			testTimeout, time.Millisecond)
		require.Empty(t, closed, "Close returned during the snapshot")
		disk.unblock()
		require.NoError(t, <-closed)
		p.stop()
		require.NoError(t, p.start())
		require.Equal(t, held, strings.Count(p.read(1), "\nlease "))
	}
}
