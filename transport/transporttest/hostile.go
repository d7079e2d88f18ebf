package transporttest

import (
	"errors"
	"io"
	"net"
	"sync"
	"testing"
	"time"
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
func (s *HostileClients) Dial(address string) net.Conn {
	conn, err := net.DialTimeout("tcp", address, maxWait)
	if err != nil {
		s.t.Errorf("dial: %v", err)
		return nil
	}
	if err := conn.SetDeadline(time.Now().Add(maxWait)); err != nil {
		s.t.Error(err)
	}
	return conn
}

// Send writes parts to conn and waits for the listener to disconnect. It fails
// the test if the connection's deadline expires first.
func (s *HostileClients) Send(conn net.Conn, parts ...[]byte) {
	defer conn.Close()
	for _, part := range parts {
		if _, err := conn.Write(part); err != nil {
			return
		}
	}
	var timeout net.Error
	if _, err := io.Copy(io.Discard, conn); errors.As(err, &timeout) && timeout.Timeout() {
		s.t.Error("listener did not close a hostile connection")
	}
}

// Stay keeps conn open and idle, closing the oldest idle connection if the limit
// is reached.
func (s *HostileClients) Stay(conn net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if old := s.idle[s.next]; old != nil {
		old.Close()
	}
	s.idle[s.next] = conn
	s.next = (s.next + 1) % len(s.idle)
}

// Close closes all idle connections.
func (s *HostileClients) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, conn := range s.idle {
		if conn != nil {
			conn.Close()
		}
	}
}
