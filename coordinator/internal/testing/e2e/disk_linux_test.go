package e2e

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/syscallfault"
)

// SetDiskFree changes the simulated free disk space, in bytes. The node must have
// been opened with NodeConfig.DiskFree set.
func (n *Node) SetDiskFree(free uint64, _ *Empty) error {
	n.diskFree.Store(free)
	return nil
}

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
	waitFor(t, "node 1 to lead all groups", func() bool {
		for _, id := range c.except(1) {
			c.running[id].call("TransferLeadership", nodeID(1), nil)
		}
		return c.sample(1).GroupsLed == c.config.Groups
	})
	leases := newCanaries(c, 2, 3)
	c.startWorkers(c.ids...)
	c.waitForWrites(c.ids...)
	return diskFixture{c, leases}
}

// lowerDiskSpace makes node 1 see low disk space and waits until it has
// transferred its leaderships.
func (f diskFixture) lowerDiskSpace() {
	f.running[1].call("SetDiskFree", uint64(coordinator.MinFreeDiskBytes-1), nil)
	waitFor(f.t, "node 1 to lead no group", func() bool {
		s := f.sample(1)
		return s.DiskLow && s.GroupsLed == 0
	})
}

// failWrites breaks the disk of node 1. The node must exit and print the cause,
// and the other nodes must continue without losing a lease.
func (f diskFixture) failWrites(errno syscall.Errno) {
	p := f.remove(1)
	if err := p.try("FailWrites", errno, nil); err != nil {
		require.ErrorIs(f.t, err, io.ErrUnexpectedEOF) // exited before replying
	}
	require.Positive(f.t, p.wait().ExitCode())
	require.Contains(f.t, p.output(), errno.Error())
	f.waitReady(2, 3)
	f.leases.requireRenewable(2, 3)
	f.waitForWrites(2, 3)
	waitFor(f.t, "new leaders", func() bool { return f.sample(2).GroupsLed+f.sample(3).GroupsLed == f.config.Groups })
}

// rejoin restarts node 1 on a working disk.
func (f diskFixture) rejoin() {
	f.start(1)
	f.startWorkers(1)
	f.leases.requireRenewable(2, 3)
	f.leases.acquire(1)
	f.waitForWrites(1)
}

// A node that is low on disk space transfers leadership and takes locks
// through another member. It returns to its own replicas when space is freed.
func TestDisk_LowSpace(t *testing.T) {
	integration(t)
	f := newDiskFixture(t)
	f.leases.acquire(1)
	f.lowerDiskSpace()
	f.token(1, "Acquire", "new")
	f.leases.requireRenewable(f.ids...)
	f.waitForWrites(f.ids...)

	f.running[1].call("SetDiskFree", ampleDiskSpace, nil)
	f.waitReady(1)
	f.waitForWrites(1)
	f.leases.requireHeld(1)
	f.finish()
}

func TestDisk_FullFollowerExitsAndRejoins(t *testing.T) {
	integration(t)
	f := newDiskFixture(t)
	f.lowerDiskSpace()
	f.failWrites(syscall.ENOSPC)

	cfg := f.nodeConfig(1)
	cfg.DiskFree = 1
	require.ErrorContains(t, f.spawn(1).try("Open", cfg, nil), coordinator.ErrDiskSpace.Error())
	f.remove(1).kill()
	f.rejoin()
	f.finish()
}

// A leader that cannot write must exit. Otherwise its heartbeats would keep it
// the leader of groups that cannot commit.
func TestDisk_FailingLeaderExitsAndRejoins(t *testing.T) {
	integration(t)
	for _, errno := range []syscall.Errno{syscall.ENOSPC, syscall.EROFS, syscall.EIO} {
		t.Run(unix.ErrnoName(errno), func(t *testing.T) {
			f := newDiskFixture(t)
			f.failWrites(errno)
			f.rejoin()
			f.finish()
		})
	}
}

// OpenAndClose opens and closes a single node. It stores the text of a
// permission error in denied, and returns any other error.
func (*Node) OpenAndClose(dir string, denied *string) error {
	c, err := coordinator.Open(context.Background(), coordinator.Config{Dir: dir, Groups: 2})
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
