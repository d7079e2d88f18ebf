// Package osutil hides the differences between Unix and Windows in file
// operations, resource limits and error codes.
package osutil

import (
	"errors"
	"os"
	"slices"
	"syscall"
)

// IsShortage reports whether err was caused by a lack of file descriptors, kernel
// memory or disk space.
func IsShortage(err error) bool {
	errno, ok := errors.AsType[syscall.Errno](err)
	return ok && slices.Contains(shortageErrors, errno)
}

// IsDiskFull reports whether err was caused by a lack of disk space, or by a quota.
func IsDiskFull(err error) bool {
	errno, ok := errors.AsType[syscall.Errno](err)
	return ok && slices.Contains(diskFullErrors, errno)
}

// Rename is like [os.Rename], with the retries of [RetryIfBusy].
func Rename(from, to string) error {
	return RetryIfBusy(func() error { return os.Rename(from, to) })
}
