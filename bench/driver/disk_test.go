package driver_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/palisade-go/palisade/bench/driver"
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
	require.ErrorContains(t, driver.CheckDisk(memoryDir(t)), "tmpfs")
}

func TestCheckDisk_AcceptsDisk(t *testing.T) {
	require.NoError(t, driver.CheckDisk("/"))
	require.Error(t, driver.CheckDisk(filepath.Join(t.TempDir(), "none")))
}

func TestBytesWritten_CountsWrites(t *testing.T) {
	dir := t.TempDir()
	if err := driver.CheckDisk(dir); err != nil {
		t.Skipf("requires a disk: %v", err)
	}
	before, err := driver.BytesWritten(dir)
	if err != nil {
		t.Skip(err)
	}
	const size = 3 << 20
	require.NoError(t, os.WriteFile(filepath.Join(dir, "file"), make([]byte, size), 0o600))
	after, err := driver.BytesWritten(dir)
	require.NoError(t, err)
	require.GreaterOrEqual(t, after-before, uint64(size))
}

func TestBytesWritten_NoDevice(t *testing.T) {
	_, err := driver.BytesWritten(memoryDir(t))
	require.ErrorContains(t, err, "no block device statistics")
	_, err = driver.BytesWritten(filepath.Join(t.TempDir(), "none"))
	require.ErrorIs(t, err, fs.ErrNotExist)
}
