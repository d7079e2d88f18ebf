package pebbleutil

import (
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
)

// Package durability checks that the data of a successful sync survives a power loss.
func TestLogFS_SyncReturnsErrorOfKernel(t *testing.T) {
	for _, free := range []bool{false, true} {
		fs := NewLogFS(func() bool { return free })
		dir := t.TempDir()
		file, err := fs.Create(filepath.Join(dir, "file"), vfs.WriteCategoryUnspecified)
		require.NoError(t, err)
		require.NoError(t, file.SyncData())
		require.NoError(t, file.Close())

		// A pipe cannot be synced.
		path := filepath.Join(dir, "pipe")
		require.NoError(t, syscall.Mkfifo(path, 0o600))
		pipe, err := fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
		require.NoError(t, err)
		require.ErrorIs(t, pipe.SyncData(), syscall.EINVAL)
		require.NoError(t, pipe.Close())
	}
}

// Package durability cannot tell SyncData from SyncTo. Its files are on tmpfs, where both are a
// full sync. On ext4, SyncTo only starts to write the data.
func TestLogFS_KeptProcessorUsesSyncData(t *testing.T) {
	failSyncData := errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileSyncData {
			return syscall.EIO
		}
		return nil
	})
	fs := logFS{FS: errorfs.Wrap(vfs.NewMem(), failSyncData), freeProcessor: func() bool { return false }}
	file, err := fs.Create("file", vfs.WriteCategoryUnspecified)
	require.NoError(t, err)
	require.ErrorIs(t, file.SyncData(), syscall.EIO)
	require.NoError(t, file.Close())
}
