//go:build unix

package testutil

import (
	"io/fs"
	"path/filepath"
	"syscall"
	"testing"
)

// ClearUmask makes new files get exactly the mode that their creator asks for, until the test ends.
// The test must not be parallel.
func ClearUmask(t testing.TB) {
	previous := syscall.Umask(0)
	t.Cleanup(func() { syscall.Umask(previous) })
}

// RequirePrivate fails the test if other users have any permission for a file or directory below
// dir, or if there is none. It returns their paths.
func RequirePrivate(t testing.TB, dir string) (paths []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || path == dir || entry.Type() == fs.ModeSymlink { // the mode of a link is unused
			return err
		}
		paths = append(paths, path)
		info, err := entry.Info()
		if err == nil && info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s has mode %v", path, info.Mode())
		}
		return err
	})
	if err != nil || len(paths) == 0 {
		t.Fatalf("found %d files in %s, with error %v", len(paths), dir, err)
	}
	return paths
}
