package tlstest

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// HostileClients opens connections that send invalid data or stay idle, to test a
// listener's robustness. It is safe for concurrent use.
type HostileClients struct {
	t testing.TB

	mu   sync.Mutex
	idle []net.Conn // ring buffer; unused slots are nil
	next int
}

// NewHostileClients returns clients that keep at most maxIdle idle connections
// open. The caller must call Close.
func NewHostileClients(t testing.TB, maxIdle int) *HostileClients {
	return &HostileClients{t: t, idle: make([]net.Conn, maxIdle)}
}

// Dial opens a connection with a 30-second deadline. On error, it fails the test
// and returns nil.
func (h *HostileClients) Dial(address string) net.Conn {
	conn, err := net.DialTimeout("tcp", address, time.Minute)
	if err != nil {
		h.t.Errorf("dial: %v", err)
		return nil
	}
	if err := conn.SetDeadline(time.Now().Add(time.Minute)); err != nil {
		h.t.Error(err)
	}
	return conn
}

// Send writes parts to conn and waits for the listener to disconnect. It fails
// the test if the connection's deadline expires first.
func (h *HostileClients) Send(conn net.Conn, parts ...[]byte) {
	defer conn.Close()
	for _, part := range parts {
		if _, err := conn.Write(part); err != nil {
			return
		}
	}
	var timeout net.Error
	if _, err := io.Copy(io.Discard, conn); errors.As(err, &timeout) && timeout.Timeout() {
		h.t.Error("listener did not close a hostile connection")
	}
}

// Stay keeps conn open and idle, closing the oldest idle connection if the limit
// is reached.
func (h *HostileClients) Stay(conn net.Conn) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if old := h.idle[h.next]; old != nil {
		old.Close()
	}
	h.idle[h.next] = conn
	h.next = (h.next + 1) % len(h.idle)
}

// Close closes all idle connections.
func (h *HostileClients) Close() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, conn := range h.idle {
		if conn != nil {
			conn.Close()
		}
	}
}

// ClientHello returns the first record that a TLS client with the given configuration sends.
func ClientHello(t testing.TB, config *tls.Config) []byte {
	t.Helper()
	conn := &recordingConn{}
	require.ErrorIs(t, tls.Client(conn, config).Handshake(), io.ErrClosedPipe)
	return conn.written
}

// recordingConn keeps the data of a write, and fails.
type recordingConn struct {
	net.Conn
	written []byte
}

func (c *recordingConn) Write(p []byte) (int, error) {
	c.written = bytes.Clone(p)
	return 0, io.ErrClosedPipe
}
