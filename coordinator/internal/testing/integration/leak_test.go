package integration

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

// The tests in this file measure the whole process, so they do not run in parallel.

// Repeatedly stopping a TCP cluster leaks no goroutine, file or port.
func TestLeak_CloseAndShutdown(t *testing.T) {
	testutil.Integration(t)
	rounds := testutil.ByTier(0, 2, 20)
	cluster := newTCPCluster(t, harness.Stopped)
	baseline := goleak.IgnoreCurrent()
	files := openFiles(t)
	for round := range rounds {
		var nodes []*coordinator.Coordinator
		for _, n := range cluster.Nodes() {
			nodes = append(nodes, n.Start())
		}
		var leases []*coordinator.Lease
		for _, c := range nodes {
			// The last node to close has no quorum, so its key stays locked.
			lease, err := c.Acquire(harness.Context(t), fmt.Sprintf("key %d of node %d", round, c.Status().NodeID))
			require.NoError(t, err, "round %d", round)
			leases = append(leases, lease)
		}
		require.Greater(t, len(openFiles(t)), len(files))
		stop := (*coordinator.Coordinator).Close
		if round%2 == 1 {
			for _, lease := range leases {
				require.NoError(t, lease.Release(harness.Context(t)), "round %d", round)
			}
			stop = func(c *coordinator.Coordinator) error { return c.Shutdown(harness.Context(t)) }
		}
		harness.Parallel(len(nodes), func(i int) { assert.NoError(t, stop(nodes[i])) })
		require.NoError(t, goleak.Find(baseline), "goroutines after round %d", round)
		requireFiles(t, files, "round %d", round)
		for _, n := range cluster.Nodes() {
			l, err := net.Listen("tcp", n.Address())
			require.NoError(t, err, "the port of node %d after round %d", n.ID(), round)
			require.NoError(t, l.Close())
		}
	}
}

// Restarts, canceled requests and failed Open calls leak no goroutine, file or
// memory.
func TestLeak_FailedAndCanceledCalls(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		dir, inUse := t.TempDir(), t.TempDir()
		open := func() *coordinator.Coordinator {
			c, err := member.Open(harness.Context(t), member.Config{Dir: dir, Size: 1, Groups: 2})
			require.NoError(t, err)
			return c
		}
		other, err := member.Open(harness.Context(t), member.Config{Dir: inUse, Size: 1, Groups: 2})
		require.NoError(t, err)
		defer func() { require.NoError(t, other.Close()) }()
		require.NoError(t, other.WaitAvailable(harness.Context(t)))
		held, err := other.Acquire(harness.Context(t), "held")
		require.NoError(t, err)

		restart := func(n int) {
			for range n {
				c := open()
				_, err := c.Acquire(harness.Context(t), "key")
				require.NoError(t, err)
				require.NoError(t, c.Close())
			}
		}
		cancelRequests := func(n int) {
			const workers = 50
			harness.Parallel(workers, func(w int) {
				for i := range n / workers {
					ctx, cancel := context.WithCancel(context.Background())
					done := make(chan error, 1)
					go func() {
						_, err := other.Acquire(ctx, "held", coordinator.WithMetadata(fmt.Sprint(w, i)))
						done <- err
					}()
					cancel()
					if err := <-done; !errors.Is(err, context.Canceled) {
						t.Errorf("got %v, want context.Canceled", err)
					}
				}
			})
		}
		canceled, cancel := context.WithCancel(context.Background())
		cancel()
		failOpens := func(n int) {
			for i := range n {
				ctx, cfg := context.Background(), member.Config{Dir: dir, Size: 1, Groups: 2}
				switch i % 4 {
				case 0:
					cfg.Dir = inUse
				case 1:
					cfg.Cluster = "other" // differs from the data directory
				case 2:
					cfg.Groups = -1
				case 3:
					ctx = canceled
				}
				c, err := member.Open(ctx, cfg)
				require.Error(t, err)
				require.Nil(t, c)
			}
		}
		// Warm up pools and caches.
		restart(3)
		cancelRequests(500)
		failOpens(20)
		harness.Release(t, held)
		held, err = other.Acquire(harness.Context(t), "held")
		require.NoError(t, err)

		goroutines, files, heap := goleak.IgnoreCurrent(), openFiles(t), testutil.HeapBytes()
		restart(20)
		cancelRequests(2000)
		failOpens(200)
		require.NoError(t, other.WaitAvailable(harness.Context(t)))
		require.NoError(t, goleak.Find(goroutines))
		requireFiles(t, files)
		after := testutil.HeapBytes()
		t.Logf("heap %d KiB before and %d KiB after", heap>>10, after>>10)
		require.LessOrEqual(t, after, heap+8<<20)
		harness.Release(t, held)
	})
}

// requireFiles asserts that the same files are open as before. It waits for extra
// sockets to close, because a connection accepted during shutdown may stay open
// until it is garbage collected.
func requireFiles(t *testing.T, before []string, msgAndArgs ...any) {
	t.Helper()
	ticker := time.NewTicker(10 * time.Millisecond)
	defer ticker.Stop()
	timeout := harness.Context(t).Done()
	for {
		after := openFiles(t)
		if slices.Equal(before, after) {
			return
		}
		require.Equal(t, withoutSockets(before), withoutSockets(after), msgAndArgs...)
		runtime.GC()
		select {
		case <-ticker.C:
		case <-timeout:
			require.Equal(t, before, after, msgAndArgs...)
		}
	}
}

func withoutSockets(files []string) []string {
	return slices.DeleteFunc(slices.Clone(files), func(name string) bool { return strings.HasPrefix(name, "socket:") })
}

// openFiles returns the sorted targets of the process's file descriptors. On macOS, where the
// entries are not symbolic links, it returns their kinds and numbers.
func openFiles(t *testing.T) []string {
	names, err := testutil.Descriptors()
	require.NoError(t, err)
	var open []string
	for _, name := range names {
		path := filepath.Join(testutil.DescriptorDir, name)
		if target, err := os.Readlink(path); err == nil {
			open = append(open, target)
			continue
		}
		info, err := os.Stat(path)
		switch {
		case err != nil: // the descriptor that read the names, or a kqueue on macOS
		case info.Mode().Type() == fs.ModeSocket:
			open = append(open, "socket:"+name)
		default:
			open = append(open, "file:"+name)
		}
	}
	slices.Sort(open)
	return open
}
