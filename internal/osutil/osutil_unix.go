//go:build unix

package osutil

import (
	"errors"
	"io/fs"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// Socket errors. On Windows, the constants in package syscall never match them.
const (
	ErrAddrInUse   = syscall.EADDRINUSE
	ErrConnRefused = syscall.ECONNREFUSED
)

var diskFullErrors = []syscall.Errno{syscall.ENOSPC, syscall.EDQUOT}

var shortageErrors = []syscall.Errno{syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.ENOSPC, syscall.EDQUOT}

// IsLockConflict reports whether Pebble could not lock a file because another
// process holds the lock.
func IsLockConflict(err error) bool {
	// fcntl returns a bare EACCES. A permission error is wrapped in a PathError.
	return errors.Is(err, syscall.EAGAIN) || err == syscall.EACCES
}

// SyncDir makes the entries of a directory durable.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(Sync(d), d.Close())
}

// CheckAccess returns an error unless the process may read path and, if write is
// set, modify it.
func CheckAccess(path string, isDir, write bool) error {
	var mode uint32 = unix.R_OK
	if isDir {
		mode |= unix.X_OK
	}
	if write {
		mode |= unix.W_OK
	}
	if err := unix.Faccessat(unix.AT_FDCWD, path, mode, unix.AT_EACCESS); err != nil {
		return &fs.PathError{Op: "access", Path: path, Err: err}
	}
	return nil
}

// RetryIfBusy calls fn once. Only Windows needs retries.
func RetryIfBusy(fn func() error) error { return fn() }

// FileLimit returns the maximum number of files and sockets that the process may
// have open.
func FileLimit() (uint64, error) {
	var files syscall.Rlimit
	err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files)
	return uint64(files.Cur), err
}

// StopListening shuts down a listening socket, including the copies of its
// descriptor in forked processes. Not all systems support this.
func StopListening(fd uintptr) { _ = syscall.Shutdown(int(fd), syscall.SHUT_RDWR) }

// ReadWouldBlock reports whether a nonblocking socket has neither data nor an error to return. It
// consumes no data.
func ReadWouldBlock(fd uintptr) bool {
	var first [1]byte
	_, _, err := syscall.Recvfrom(int(fd), first[:], syscall.MSG_PEEK)
	return errors.Is(err, syscall.EAGAIN)
}
