package osutil

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
)

// unsyncedDirs is the set of directories passed to DisableSync.
var unsyncedDirs sync.Map

// syncFile is replaced by tests of this package.
var syncFile = (*os.File).Sync

// Sync is f.Sync, unless a test has called DisableSync for the file's directory.
func Sync(f *os.File) error {
	const separator = string(filepath.Separator)
	for dir := range unsyncedDirs.Range {
		if strings.HasPrefix(f.Name()+separator, dir.(string)+separator) {
			return nil
		}
	}
	return syncFile(f)
}

// DisableSync makes Sync skip dir and everything under it until enable is called.
// It is for the temporary directories of tests.
func DisableSync(dir string) (enable func()) {
	dir = filepath.Clean(dir)
	unsyncedDirs.Store(dir, nil)
	return func() { unsyncedDirs.Delete(dir) }
}
