package osutil

import (
	"errors"
	"io/fs"
	"syscall"
	"time"

	"golang.org/x/sys/windows"
)

// Socket errors. The constants in package syscall never match them.
const (
	ErrAddrInUse   = windows.WSAEADDRINUSE
	ErrConnRefused = windows.WSAECONNREFUSED
)

var diskFullErrors = []syscall.Errno{windows.ERROR_DISK_FULL, windows.ERROR_HANDLE_DISK_FULL, windows.ERROR_DISK_QUOTA_EXCEEDED}

var shortageErrors = []syscall.Errno{
	windows.ERROR_TOO_MANY_OPEN_FILES, windows.ERROR_NO_SYSTEM_RESOURCES,
	windows.ERROR_NOT_ENOUGH_MEMORY, windows.ERROR_OUTOFMEMORY,
	windows.ERROR_DISK_FULL, windows.ERROR_HANDLE_DISK_FULL, windows.ERROR_DISK_QUOTA_EXCEEDED,
}

// IsLockConflict reports whether Pebble could not lock a file because it is already
// locked. Pebble locks a file by opening it without sharing.
func IsLockConflict(err error) bool {
	// Other operations wrap this error in a PathError.
	var other *fs.PathError
	return errors.Is(err, windows.ERROR_SHARING_VIOLATION) && !errors.As(err, &other)
}

// SyncDir makes the entries of a directory durable.
func SyncDir(dir string) error {
	// Flushing needs write or append access, which os.Open does not request. For a
	// directory, append access is the right to create subdirectories.
	return withHandle("sync", dir, windows.FILE_APPEND_DATA, windows.FlushFileBuffers)
}

// CheckAccess returns an error unless the process may read path and, if write is
// set, modify it.
func CheckAccess(path string, _, write bool) error {
	var access uint32 = windows.GENERIC_READ
	if write {
		access |= windows.GENERIC_WRITE
	}
	return withHandle("access", path, access, func(windows.Handle) error { return nil })
}

// withHandle opens a file or directory without excluding other users, and calls fn.
func withHandle(op, path string, access uint32, fn func(windows.Handle) error) error {
	const share = windows.FILE_SHARE_READ | windows.FILE_SHARE_WRITE | windows.FILE_SHARE_DELETE
	name, err := windows.UTF16PtrFromString(path)
	if err != nil {
		return &fs.PathError{Op: op, Path: path, Err: err}
	}
	h, err := windows.CreateFile(name, access, share, nil, windows.OPEN_EXISTING, windows.FILE_FLAG_BACKUP_SEMANTICS, 0)
	if err == nil {
		err = errors.Join(fn(h), windows.CloseHandle(h))
	}
	if err != nil {
		return &fs.PathError{Op: op, Path: path, Err: err}
	}
	return nil
}

// RetryIfBusy calls fn, and repeats it for up to two seconds while it fails because a
// file is in use. Windows cannot replace or remove a file that a reader or a virus
// scanner has open, or open a file that is being replaced.
func RetryIfBusy(fn func() error) error {
	deadline := time.Now().Add(2 * time.Second)
	for {
		err := fn()
		busy := errors.Is(err, windows.ERROR_SHARING_VIOLATION) || errors.Is(err, windows.ERROR_ACCESS_DENIED)
		if !busy || time.Now().After(deadline) {
			return err
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// FileLimit returns the maximum number of handles per process, which is fixed.
func FileLimit() (uint64, error) { return 1 << 24, nil }

// StopListening does nothing, because child processes do not inherit Go's sockets.
func StopListening(uintptr) {}

// ReadWouldBlock reports false, because Go's sockets are in blocking mode on Windows.
func ReadWouldBlock(uintptr) bool { return false }
