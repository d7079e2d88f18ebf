package identity

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// CheckFree returns ErrInUse if another node has the directory open, and nil if
// nobody has or there is no such directory. It changes nothing.
func CheckFree(dir string) error {
	f, err := os.Open(filepath.Join(dir, lockFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	return errors.Join(lockFor(f, dir), unlock(f))
}

// lockDir takes the directory's lock, or fails at once with ErrInUse. The
// lock is flock's, which belongs to the open file: it excludes a second open
// in this process too, and the kernel drops it with the process.
func lockDir(dir string) (*os.File, error) {
	path := filepath.Join(dir, lockFile)
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	if err := lockFor(f, dir); err != nil {
		return nil, errors.Join(err, unlock(f))
	}
	return f, nil
}

// lockFor locks an open file until unlock.
func lockFor(f *os.File, dir string) error {
	err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		err = ErrInUse
	}
	if err != nil {
		return fmt.Errorf("%s: %w", dir, err)
	}
	return nil
}

// unlock unlocks and closes a file. Closing it would not be enough: a process that
// this one is just starting has a copy of every open file until it is on its own,
// and the lock is that of all copies.
func unlock(f *os.File) error {
	return errors.Join(unix.Flock(int(f.Fd()), unix.LOCK_UN), f.Close())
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
