package driver

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// memoryDir returns a tmpfs directory or skips the test.
func memoryDir(t *testing.T) string {
	t.Helper()
	const shared = "/dev/shm"
	var stat unix.Statfs_t
	if err := unix.Statfs(shared, &stat); err != nil || stat.Type != unix.TMPFS_MAGIC {
		t.Skipf("%s is not a tmpfs", shared)
	}
	return shared
}

func TestCheckDisk_RejectsTmpfs(t *testing.T) {
	require.ErrorContains(t, CheckDisk(memoryDir(t)), "tmpfs")
}

func TestCheckDisk_AcceptsDisk(t *testing.T) {
	require.NoError(t, CheckDisk("/"))
	require.Error(t, CheckDisk(filepath.Join(t.TempDir(), "none")))
}
