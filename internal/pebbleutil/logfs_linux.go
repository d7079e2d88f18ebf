//go:build amd64 || arm64

package pebbleutil

import (
	"runtime"
	"syscall"
	_ "unsafe" // for go:linkname

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Go has no public way to say that a system call will block. It keeps these two functions linkable,
// with these signatures, because gVisor uses them; see https://go.dev/issue/67401.

//go:linkname entersyscallblock runtime.entersyscallblock
func entersyscallblock()

//go:linkname exitsyscall runtime.exitsyscall
func exitsyscall()

// syncWithoutProcessor is like file.SyncData, but lets another thread use the Go processor at once.
func syncWithoutProcessor(file vfs.File) error {
	errno := blockingFdatasync(file.Fd())
	runtime.KeepAlive(file) // the garbage collector would close the descriptor
	if errno != 0 {
		return errno
	}
	return nil
}

// blockingFdatasync has the same form as syscall.Syscall6. Between the two calls of the runtime,
// the goroutine has no processor. It must not allocate, grow its stack or call the race detector
// there.
//
//go:nosplit
//go:norace
func blockingFdatasync(fd uintptr) syscall.Errno {
	entersyscallblock()
	_, _, errno := syscall.RawSyscall6(syscall.SYS_FDATASYNC, fd, 0, 0, 0, 0, 0)
	exitsyscall()
	return errno
}
