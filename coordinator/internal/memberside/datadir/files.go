package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/gofrs/flock"

	"github.com/palisade-go/palisade/internal/osutil"
)

// CheckFree returns ErrInUse if another node has the directory open. It creates
// nothing, and returns nil if the directory does not exist.
func CheckFree(dir string) error {
	lock, err := lockDir(dir, os.O_RDONLY)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return lock.Unlock()
}

// lockDir opens the lock file with flag and locks it, or fails with ErrInUse
// without waiting. Unlike an fcntl lock, flock also excludes other nodes in this
// process.
func lockDir(dir string, flag int) (*flock.Flock, error) {
	lock := flock.New(filepath.Join(dir, lockFile), flock.SetFlag(flag))
	locked, err := lock.TryLock()
	if err != nil {
		return nil, fmt.Errorf("lock data directory %s: %w", dir, err)
	}
	if !locked {
		return nil, fmt.Errorf("%s: %w", dir, ErrInUse)
	}
	return lock, nil
}

// checkAccess verifies the permissions that Pebble and Dragonboat need in a store: all files
// readable, and directories and lock files writable. They would hit a permission error only later,
// in the background, and then panic or misreport it.
func checkAccess(dir string) error {
	err := cmp.Or(osutil.CheckAccess(filepath.Dir(dir), true, true), osutil.CheckAccess(dir, true, true))
	err = cmp.Or(err, filepath.WalkDir(filepath.Join(dir, RaftDir), checkEntry))
	if err != nil {
		return fmt.Errorf("data directory: %w; check Dir (PALISADE_DIR)", err)
	}
	return nil
}

func checkEntry(path string, entry fs.DirEntry, err error) error {
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case entry.IsDir() && entry.Name() == "lost+found": // RaftDir can be on its own volume
		return fs.SkipDir
	case entry.IsDir(), entry.Name() == "LOCK": // Pebble and Dragonboat have their own
		return osutil.CheckAccess(path, entry.IsDir(), true)
	case entry.Type().IsRegular():
		return osutil.CheckAccess(path, false, false)
	}
	return nil
}

// maxFileBytes is far above the size of any valid file.
const maxFileBytes = 8 << 20

// makeDir is like os.MkdirAll but syncs each new directory entry. Otherwise a
// crash could lose the directory along with its synced files.
func makeDir(dir string) error {
	parent := filepath.Dir(dir)
	_, err := os.Stat(dir)
	switch {
	case err == nil:
		return os.MkdirAll(dir, osutil.PrivateDirMode) // a no-op unless dir is a file
	case !errors.Is(err, fs.ErrNotExist) || parent == dir:
		return err
	}
	if err := makeDir(parent); err != nil {
		return err
	}
	if err := os.Mkdir(dir, osutil.PrivateDirMode); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return osutil.SyncDir(parent)
}

// readBounded reads a file of at most maxFileBytes.
func readBounded(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	data, err := io.ReadAll(io.LimitReader(f, maxFileBytes+1))
	err = errors.Join(err, f.Close())
	if err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	if len(data) > maxFileBytes {
		return nil, fmt.Errorf("%w: %s has more than %d bytes", ErrCorrupt, path, maxFileBytes)
	}
	return data, nil
}
