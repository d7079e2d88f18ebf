//go:build linux || darwin

package osutil

import "golang.org/x/sys/unix"

// LimitUnsent makes writes to a TCP socket block while it has the given number of bytes that are
// not yet on their way. It does nothing if the system does not support that.
func LimitUnsent(fd uintptr, bytes int) {
	_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, bytes)
}
