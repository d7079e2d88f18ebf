//go:build linux || darwin

package osutil

import "golang.org/x/sys/unix"

// LimitUnsent sets TCP_NOTSENT_LOWAT on a TCP socket, and ignores a failure. On Linux, a write then
// blocks while the socket has the given number of bytes that are not yet on their way. On macOS, by
// XNU's source, the option does not block a write. It only delays the report that the socket is
// writable.
func LimitUnsent(fd uintptr, bytes int) {
	_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, bytes)
}
