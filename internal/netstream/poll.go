package netstream

import (
	"net"
	"time"

	"github.com/palisade-go/palisade/internal/osutil"
)

// pollInterval is the time between the checks of a socket that is polled.
const pollInterval = time.Millisecond

// PollWhile makes Receive poll the socket as long as busy reports true, instead of waiting for Go's
// network poller. Only the goroutine that calls Receive may call it. It affects only an accepted
// TCP connection.
//
// Suppose that 100 goroutines compute on two processors. The network poller puts the reader at the
// end of the global run queue, where it waits for all of them, which takes a second. A goroutine
// whose sleep has ended runs next on its processor, unless another is woken there at that moment.
// If Go changes those rules, polling only loses its advantage.
//
// Polling costs up to a thousand system calls a second, so it suits only a few streams.
func (s *Stream) PollWhile(busy func() bool) {
	if conn, ok := s.raw.(*polledConn); ok {
		conn.busy = busy
	}
}

// polledConn implements Stream.PollWhile. It is below TLS, which may have buffered the next frame.
type polledConn struct {
	*net.TCPConn
	busy func() bool // may be nil
}

// Read implements io.Reader.
func (c *polledConn) Read(p []byte) (int, error) {
	for c.busy != nil && c.busy() && c.wouldBlock() {
		time.Sleep(pollInterval)
	}
	return c.TCPConn.Read(p)
}

// wouldBlock reports false after any error, so that the read fails too.
func (c *polledConn) wouldBlock() (blocks bool) {
	if raw, err := c.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { blocks = osutil.ReadWouldBlock(fd) })
	}
	return blocks
}
