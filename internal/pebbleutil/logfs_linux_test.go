package pebbleutil

import (
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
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
