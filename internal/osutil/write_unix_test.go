//go:build unix

package osutil

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// onSync makes Sync call fn until the test ends.
func onSync(t *testing.T, fn func(*os.File) error) {
	original := syncFile
	syncFile = fn
	t.Cleanup(func() { syncFile = original })
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(data)
}

func TestWriteFile_SyncsBeforeAndAfterRename(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "file")
	temp := path + ".new"
	require.NoError(t, os.WriteFile(path, []byte("old"), 0o600))
	require.NoError(t, os.WriteFile(temp, []byte("left by a crash"), 0o600))
	var synced []string
	onSync(t, func(f *os.File) error {
		synced = append(synced, f.Name())
		if f.Name() == temp {
			require.Equal(t, "new", readFile(t, temp))
			require.Equal(t, "old", readFile(t, path))
		} else {
			require.Equal(t, "new", readFile(t, path))
		}
		return nil
	})
	require.NoError(t, WriteFile(path, []byte("new"), 0o600))
	require.Equal(t, []string{temp, dir}, synced)
}

func TestWriteFile_SyncFails(t *testing.T) {
	for failing, want := range map[string]string{"file.new": "old", ".": "new"} {
		t.Run(failing, func(t *testing.T) {
			dir := t.TempDir()
			path := filepath.Join(dir, "file")
			require.NoError(t, os.WriteFile(path, []byte("old"), 0o600))
			onSync(t, func(f *os.File) error {
				if f.Name() == filepath.Join(dir, failing) {
					return syscall.EIO
				}
				return nil
			})
			require.ErrorIs(t, WriteFile(path, []byte("new"), 0o600), syscall.EIO)
			require.Equal(t, want, readFile(t, path))
			require.NoFileExists(t, path+".new")
		})
	}
}
