//go:build unix

package testutil

import (
	"errors"
	"net"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// SocketPair returns a connection and its other end as a file for a child process
// to inherit. Close the file after starting the child.
func SocketPair() (net.Conn, *os.File, error) {
	syscall.ForkLock.RLock()
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err == nil {
		syscall.CloseOnExec(fds[0])
		syscall.CloseOnExec(fds[1])
	}
	syscall.ForkLock.RUnlock()
	if err != nil {
		return nil, nil, err
	}
	child := os.NewFile(uintptr(fds[1]), "socket pair")
	conn, err := InheritedConn(uintptr(fds[0]))
	if err != nil {
		return nil, nil, errors.Join(err, child.Close())
	}
	return conn, child, nil
}

// InheritedConn converts an inherited file descriptor to a connection and closes
// the descriptor.
func InheritedConn(fd uintptr) (net.Conn, error) {
	f := os.NewFile(fd, "inherited")
	conn, err := net.FileConn(f)
	return conn, errors.Join(err, f.Close())
}

// CPUTime returns the CPU time used by this process. It depends less on machine
// load than elapsed time does.
func CPUTime() time.Duration {
	var usage unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &usage); err != nil {
		panic(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// writableBytes returns the free space in dir, or zero if dir is not writable.
func writableBytes(dir string) uint64 {
	var fs unix.Statfs_t
	if unix.Access(dir, unix.W_OK) != nil || unix.Statfs(dir, &fs) != nil {
		return 0
	}
	return uint64(max(0, fs.Bavail)) * uint64(fs.Bsize) // signed on some systems
}
