package e2e

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/testing/syscallfault"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

// FailWrites makes disk writes fail until the process exits.
func (n *Node) FailWrites(errno syscall.Errno, _ *Empty) error {
	return syscallfault.FailWrites(n.config.Dir, errno)
}

// diskFixture is a cluster under load in which nodes 2 and 3 hold canary leases.
// Node 1 leads all groups and is the target of the disk faults.
type diskFixture struct {
	*cluster
	leases *canaries
}

func newDiskFixture(t *testing.T) diskFixture {
	c := newCluster(t)
	c.config.DiskFree = ampleDiskSpace
	c.start(c.ids...)
	c.waitReady(c.ids...)
	c.leadAll(1)
	leases := newCanaries(c, 2, 3)
	c.startWorkers(c.ids...)
	c.waitForWrites(c.ids...)
	return diskFixture{c, leases}
}

// fillDisk makes the writes of node 1 fail for lack of space, and later kills it. The node must
// wait. The other nodes must continue without losing a lease.
func (f diskFixture) fillDisk() {
	p := f.remove(1)
	p.call("FailWrites", syscall.ENOSPC, nil)
	defer p.kill() // fails if the process has exited
	f.waitReady(2, 3)
	f.leases.requireRenewable(2, 3)
	f.waitForWrites(2, 3)
	testutil.Poll(f.t, "new leaders", func() bool { return f.sample(2).GroupsLed+f.sample(3).GroupsLed == f.config.Groups })
}

// rejoin restarts node 1 on a working disk.
func (f diskFixture) rejoin() {
	f.start(1)
	f.startWorkers(1)
	f.leases.requireRenewable(2, 3)
	f.leases.acquire(1)
	f.waitForWrites(1)
}

// A leader that cannot write must stop sending heartbeats. They would keep it
// the leader of groups that cannot commit.
func TestDisk_FullLeaderIsReplaced(t *testing.T) {
	integration(t)
	f := newDiskFixture(t)
	f.fillDisk()
	f.rejoin()
	f.finish()
}

// churn acquires and releases keys until about the given number of bytes has been logged.
func churn(c *coordinator.Coordinator, bytes int) error {
	const workers, keys, keyBytes = 32, 16, 500
	var g errgroup.Group
	for w := range workers {
		var set []string
		for k := range keys {
			set = append(set, fmt.Sprintf("{%d}%0*d", w, keyBytes, k))
		}
		g.Go(func() (err error) {
			for i := 0; err == nil && i < bytes/(workers*keys*keyBytes); i++ {
				err = c.DoAll(context.Background(), set, func(context.Context, *coordinator.LeaseSet) error { return nil })
			}
			return err
		})
	}
	return g.Wait()
}

// ChurnWithoutDescriptors runs a single node that repeatedly cannot open any file.
func (*Node) ChurnWithoutDescriptors(dir string, _ *Empty) error {
	ctx := hooks.With(context.Background(), hooks.Env{SnapshotEntries: 50})
	c, err := member.Open(ctx, member.Config{Dir: dir, Size: 1, Groups: 2, TTL: time.Minute})
	var limit syscall.Rlimit
	if err := cmp.Or(err, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit)); err != nil {
		return err
	}
	done := make(chan error, 1)
	go func() { done <- churn(c, 32<<20) }()
	for len(done) == 0 {
		for _, files := range []uint64{0, limit.Cur} {
			if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: files, Max: limit.Max}); err != nil {
				return err
			}
			time.Sleep(50 * time.Millisecond)
		}
	}
	return errors.Join(<-done, c.Close())
}

func TestDisk_DescriptorShortage(t *testing.T) {
	integration(t)
	p := startStandalone(t, (*exec.Cmd).Start)
	p.call("ChurnWithoutDescriptors", t.TempDir(), nil)
	p.kill()
}

// LimitDescriptors sets the number of files that the process can have open.
func (*Node) LimitDescriptors(files uint64, _ *Empty) error {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return err
	}
	limit.Cur = files
	return syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit)
}

// A new member starts Raft after Open has returned. The limit rises in steps of one, so that
// the start fails at several points.
func TestDisk_DescriptorShortageDuringBootstrap(t *testing.T) {
	integration(t)
	c := newCluster(t)
	c.start(3)
	c.running[3].call("LimitDescriptors", uint64(0), nil)
	c.start(1, 2)
	ready, files := c.running[3].send("WaitAvailable", nil, nil), uint64(0)
	testutil.Poll(t, "node 3 to be ready", func() bool {
		files++
		c.running[3].call("LimitDescriptors", files, nil)
		time.Sleep(c.config.ElectionTimeout / 4)
		return len(ready.Done) > 0
	})
	require.NoError(t, ready.Error)
}

func TestDisk_LogIsBounded(t *testing.T) {
	integration(t)
	dir := t.TempDir()
	// Only the size may trigger a truncation.
	c, err := member.Open(hooks.With(t.Context(), hooks.Env{SnapshotEntries: 1 << 30}), member.Config{Dir: dir, Size: 1, Groups: 2, TTL: time.Minute})
	require.NoError(t, err)
	defer c.Close()
	mebibytes := func() (total int64) {
		// Files can disappear during the walk.
		_ = filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
			if err == nil {
				total += info.Size()
			}
			return nil
		})
		return total >> 20
	}
	var peak int64
	for range testutil.ByTier(0, 8, 256) {
		require.NoError(t, churn(c, 8<<20))
		peak = max(peak, mebibytes())
	}
	require.Less(t, peak, int64(256))
	testutil.Poll(t, "a snapshot", func() bool {
		snapshots, _ := filepath.Glob(filepath.Join(dir, "*/raft/replicas/*/*/*/*/*.gbsnap"))
		return len(snapshots) > 0
	})
	t.Logf("peak %d MiB", peak)
}

// OpenAndClose opens and closes a single node. It stores the text of a
// permission error in denied, and returns any other error.
func (*Node) OpenAndClose(dir string, denied *string) error {
	c, err := member.Open(context.Background(), member.Config{Dir: dir, Size: 1, Groups: 2})
	if err == nil {
		err = c.Close()
	}
	if errors.Is(err, fs.ErrPermission) {
		*denied = err.Error()
		return nil
	}
	return err
}

// Open must return fs.ErrPermission and name the path, not panic or hang.
func TestOpen_PermissionDenied(t *testing.T) {
	integration(t)
	// open calls OpenAndClose on dir while path has the given mode.
	open := func(t *testing.T, dir, path string, mode fs.FileMode) (denied string) {
		t.Helper()
		info, err := os.Stat(path)
		require.NoError(t, err)
		require.NoError(t, os.Chmod(path, mode))
		defer func() { _ = os.Chmod(path, info.Mode()) }() // Open may have deleted path
		p := startStandalone(t, startUnprivileged)
		require.NoError(t, p.try("OpenAndClose", dir, &denied), "%s with mode %v", path, mode)
		p.kill()
		return denied
	}
	t.Run("read-only parent", func(t *testing.T) {
		parent := t.TempDir()
		require.Contains(t, open(t, filepath.Join(parent, "node"), parent, 0o500), parent)
	})
	t.Run("inaccessible parent", func(t *testing.T) {
		parent := t.TempDir()
		require.NoError(t, os.Mkdir(filepath.Join(parent, "node"), 0o700))
		require.Contains(t, open(t, filepath.Join(parent, "node"), parent, 0), parent)
	})
	t.Run("read-only empty directory", func(t *testing.T) {
		dir := t.TempDir()
		require.Contains(t, open(t, dir, dir, 0o500), dir)
		require.Empty(t, listTree(t, dir))
	})
	t.Run("each existing file", func(t *testing.T) {
		dir := t.TempDir()
		require.Empty(t, open(t, dir, dir, 0o700))
		denials := 0
		for _, path := range listTree(t, dir) {
			for _, mask := range []fs.FileMode{0o500, 0} {
				info, err := os.Stat(path)
				if errors.Is(err, fs.ErrNotExist) {
					continue // deleted by an earlier Open
				}
				require.NoError(t, err)
				// Open succeeds if it does not need the file or can replace it.
				if denied := open(t, dir, path, info.Mode()&mask); denied != "" {
					denials++
					require.Contains(t, denied, dir, path)
				}
			}
		}
		require.NotZero(t, denials)
		require.Empty(t, open(t, dir, dir, 0o700))
	})
}

// listTree returns the files and directories under dir, without symbolic links.
func listTree(t *testing.T, dir string) (paths []string) {
	t.Helper()
	require.NoError(t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && path != dir && entry.Type() != fs.ModeSymlink {
			paths = append(paths, path)
		}
		return err
	}))
	return paths
}
