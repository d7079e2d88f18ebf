//go:build !linux

package transport

import (
	"net"
	"time"
)

// setUserTimeout is a no-op because TCP_USER_TIMEOUT is specific to Linux. With
// data in flight, a dead peer is detected by the write deadline once the buffers
// fill, or by the kernel's retransmission timeout.
func setUserTimeout(*net.TCPConn, time.Duration) error { return nil }
