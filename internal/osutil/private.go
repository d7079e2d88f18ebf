package osutil

import (
	"errors"
	"io"
	"io/fs"
	"os"
)

// The modes of everything in a data directory.
const (
	PrivateFileMode fs.FileMode = 0o600
	PrivateDirMode  fs.FileMode = 0o700
)

// CreatePrivate creates an empty file with PrivateFileMode, unless it exists. Call it before a
// library that would create the file with a wider mode. Changing the mode afterward would be too
// late, because another user could open the file in between and read all that is written later.
func CreatePrivate(name string) error {
	file, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, PrivateFileMode)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return file.Close()
}

// LockPrivate calls lock, which creates and locks an empty file, and then gives that file
// PrivateFileMode.
//
// It cannot use CreatePrivate. Closing any descriptor of a file releases the fcntl lock of the
// whole process, which another goroutine may have just taken.
func LockPrivate(name string, lock func(string) (io.Closer, error)) (io.Closer, error) {
	closer, err := lock(name)
	if err == nil {
		_ = os.Chmod(name, PrivateFileMode) // some file systems have no modes
	}
	return closer, err
}
