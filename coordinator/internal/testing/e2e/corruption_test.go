//go:build unix

package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/topology"
)

// logFiles returns the files of the Raft log store in dir that match a pattern.
func logFiles(t *testing.T, dir, pattern string) []string {
	paths, err := filepath.Glob(filepath.Join(dir, "raft", "replicas", "*", "raftlog", pattern))
	require.NoError(t, err)
	return paths
}

// invertByte inverts the byte in the middle of a file.
func invertByte(t *testing.T, path string) {
	data, err := os.ReadFile(path)
	require.NoError(t, err)
	if len(data) > 0 {
		data[len(data)/2] ^= 0xff
	}
	require.NoError(t, os.WriteFile(path, data, 0o600))
}

func TestCorruption_MemberIsReplaced(t *testing.T) {
	integration(t)
	c := newCluster(t)
	c.start(c.ids...)
	c.waitReady(c.ids...)
	c.startAdmin()
	leases := newCanaries(c, 1, 2)
	c.stop("Close", 3)
	c.start(3) // turns the write-ahead log into a table
	c.stop("Close", 3)
	tables := logFiles(t, c.dataDir(3), "*.sst")
	require.NotEmpty(t, tables)
	for _, table := range tables {
		invertByte(t, table)
	}

	start := time.Now()
	c.start(3)
	archives, err := filepath.Glob(filepath.Join(c.dataDir(3), "archive-*", "identity.json"))
	require.NoError(t, err)
	require.Len(t, archives, 1)
	c.finishChange()
	t.Logf("replaced after %v", time.Since(start))

	c.kill(1) // the quorum needs node 3
	leases.requireRenewable(2)
	leases.acquire(3)
}

func TestCorruption_SoleMemberWithoutWALs(t *testing.T) {
	integration(t)
	for _, stop := range []string{"Close", "kill"} {
		t.Run(stop, func(t *testing.T) {
			cfg := NodeConfig{ID: 1, Dir: t.TempDir(), Groups: 1}
			p := startStandalone(t, (*exec.Cmd).Start)
			p.call("Open", cfg, nil)
			p.call("Acquire", "key", nil)
			if stop == "Close" {
				p.call("Close", nil, nil)
			}
			p.kill()
			for _, path := range logFiles(t, cfg.Dir, "*.log") {
				require.NoError(t, os.Remove(path))
			}
			p = startStandalone(t, (*exec.Cmd).Start)
			require.ErrorContains(t, p.try("Open", cfg, nil), member.ErrDirectoryCorrupt.Error())
			p.kill()
		})
	}
}

func TestDisk_MajorityRestartsWithLowSpace(t *testing.T) {
	integration(t)
	c := newCluster(t)
	c.config.DiskFree = ampleDiskSpace
	c.start(c.ids...)
	c.waitReady(c.ids...)
	c.startAdmin()
	leases := newCanaries(c, 1)
	waitForWarning := func(id nodeID, text string) {
		want := fmt.Sprintf("node %d %s", id, text)
		waitFor(t, want, func() bool {
			var info topology.Cluster
			return c.admin.try("Cluster", nil, &info) == nil && strings.Contains(fmt.Sprint(info.Warnings), want)
		})
	}
	c.stop("Close", 3)
	c.config.DiskFree = 900 << 20
	c.start(3)
	waitForWarning(3, "is running out of disk space")

	c.config.DiskFree = 200 << 20
	for _, id := range []nodeID{2, 3} {
		c.waitReady(1)
		c.kill(id)
		c.start(id)
		waitForWarning(id, "is in low-disk mode")
	}
	leases.requireRenewable(1)
	leases.acquire(2, 3) // through node 1

	// The two keep a quorum, and their leases, without the member that has space.
	c.kill(1)
	leases.requireRenewable(2, 3)
}

func TestDisk_RestartOnFullDisk(t *testing.T) {
	integration(t)
	// With 8 KiB, the identity file can be replaced, but the stores cannot open.
	for _, free := range []int64{0, 8 << 10} {
		t.Run(fmt.Sprint(free), func(t *testing.T) {
			c := newCluster(t)
			dir := c.nodeDir(3)
			if out, err := exec.Command("mount", "-t", "tmpfs", "-o", "size=64m,mode=700", "tmpfs", dir).CombinedOutput(); err != nil {
				t.Skipf("mount: %v: %s", err, out)
			}
			t.Cleanup(func() { assert.NoError(t, exec.Command("umount", dir).Run()) })
			c.config.DiskFree = ampleDiskSpace // as with a quota, only a write shows that the disk is full
			c.start(c.ids...)
			c.waitReady(c.ids...)
			c.kill(3)
			ballast := filepath.Join(dir, "ballast")
			require.ErrorIs(t, os.WriteFile(ballast, make([]byte, 64<<20), 0o600), syscall.ENOSPC)
			info, err := os.Stat(ballast)
			require.NoError(t, err)
			require.NoError(t, os.Truncate(ballast, info.Size()-free))

			c.start(3)
			leases := newCanaries(c, 3)
			require.NoError(t, os.Remove(ballast))
			waitFor(t, "node 3 to start its replicas", func() bool { return c.sample(3).MemberErr == "" })
			c.waitReady(3)
			c.kill(1) // the quorum needs node 3
			leases.requireRenewable(3)
		})
	}
}

// corruptMember restarts a member with a corrupt Raft log. It must archive its data and be replaced.
func (n *nemesis) corruptMember() fault {
	return n.replaceAfter(func(dir string) {
		for _, path := range logFiles(n.t, dir, "MANIFEST-*") {
			invertByte(n.t, path)
		}
	})
}
