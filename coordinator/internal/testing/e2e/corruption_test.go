//go:build unix

package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/internal/testutil"
)

// logFiles returns the files of the Raft log store in dir that match a pattern.
func logFiles(t *testing.T, dir, pattern string) []string {
	paths, err := filepath.Glob(filepath.Join(protocoltest.StorePath(dir), "raft", "replicas", "*", "raftlog", pattern))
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

func TestDisk_RestartOnFullDisk(t *testing.T) {
	integration(t)
	// With 8 KiB, the identity file can be replaced, but the log store cannot open.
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
			testutil.Poll(t, "node 3 to start its replicas", func() bool { return c.sample(3).MemberErr == "" })
			c.waitReady(3)
			c.kill(1) // the quorum needs node 3
			leases.requireRenewable(3)
		})
	}
}

// corruptMember restarts a member with a corrupt Raft log. It must be replaced.
func (n *nemesis) corruptMember() fault {
	return n.replaceAfter(func(dir string) {
		for _, path := range logFiles(n.t, dir, "MANIFEST-*") {
			invertByte(n.t, path)
		}
	})
}
