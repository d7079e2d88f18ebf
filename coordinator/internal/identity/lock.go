package identity

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/gofrs/flock"
	"golang.org/x/sys/unix"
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

// checkAccess verifies the permissions that the stores need under dir: all files
// readable, and directories and lock files writable. The stores would hit a
// permission error only later, in the background, and then panic or misreport it.
func checkAccess(dir string) error {
	return filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return fmt.Errorf("data directory: %w", err)
		}
		var needed uint32 = unix.R_OK
		switch {
		case entry.IsDir():
			needed |= unix.W_OK | unix.X_OK
		case entry.Name() == lockFile: // each store has its own
			needed |= unix.W_OK
		case !entry.Type().IsRegular():
			return nil
		}
		if err := unix.Faccessat(unix.AT_FDCWD, path, needed, unix.AT_EACCESS); err != nil {
			return fmt.Errorf("data directory: %w", &fs.PathError{Op: "access", Path: path, Err: err})
		}
		return nil
	})
}
