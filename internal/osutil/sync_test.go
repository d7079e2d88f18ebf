package osutil

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDisableSync_AffectsOnlyItsDirectory(t *testing.T) {
	root := t.TempDir()
	// Syncing a closed file fails, which shows whether Sync tried.
	syncs := func(name string) bool {
		path := filepath.Join(root, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		f, err := os.Create(path)
		require.NoError(t, err)
		require.NoError(t, f.Close())
		return Sync(f) != nil
	}
	enable := DisableSync(filepath.Join(root, "dir"))
	require.False(t, syncs("dir/nested/file"))
	require.True(t, syncs("dir2/file"))
	require.True(t, syncs("file"))
	enable()
	require.True(t, syncs("dir/nested/file"))
}
