package netstream

import (
	"context"
	"net"
	"syscall"

	"github.com/palisade-go/palisade/internal/osutil"
)

// Network provides the connections and the name lookups below an [Endpoint]. Tests replace it to
// inject faults. Its methods must be safe for concurrent use, and return when ctx is done.
type Network interface {
	// Listen listens on a host:port.
	Listen(ctx context.Context, address string) (net.Listener, error)
	// Dial connects to a host:port whose host is a result of LookupHost or an IP address.
	Dial(ctx context.Context, address string) (net.Conn, error)
	// LookupHost returns the addresses of a host.
	LookupHost(ctx context.Context, host string) ([]string, error)
}

// tcpNetwork is the operating system's network.
type tcpNetwork struct{}

func (tcpNetwork) Listen(ctx context.Context, address string) (net.Listener, error) {
	var config net.ListenConfig
	config.SetMultipathTCP(false)
	listener, err := config.Listen(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	return tcpListener{listener}, nil
}

func (tcpNetwork) Dial(ctx context.Context, address string) (net.Conn, error) {
	var dialer net.Dialer
	dialer.SetMultipathTCP(false)
	return dialer.DialContext(ctx, "tcp", address)
}

func (tcpNetwork) LookupHost(ctx context.Context, host string) ([]string, error) {
	return net.DefaultResolver.LookupHost(ctx, host)
}

// LimitUnsent makes Send block while the socket has about the given number of bytes that are not
// yet on their way. By default that can be megabytes, which no later frame can overtake. It does
// not limit the bytes in flight, and works only for TCP on Linux.
func (s *Stream) LimitUnsent(bytes int) {
	socket, ok := s.raw.(syscall.Conn)
	if !ok {
		return
	}
	if raw, err := socket.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { osutil.LimitUnsent(fd, bytes) })
	}
}

type tcpListener struct{ net.Listener }

// Accept implements net.Listener.
func (l tcpListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &polledConn{TCPConn: conn.(*net.TCPConn)}, nil
}

// Close closes the listener and frees its port immediately. Closing the descriptor is not
// enough: between fork and exec, a child process holds a copy of it,
// which keeps listening. On systems that cannot shut down a listening socket, the
// port is freed when the child calls exec.
func (l tcpListener) Close() error {
	if socket, ok := l.Listener.(syscall.Conn); ok {
		if raw, err := socket.SyscallConn(); err == nil {
			_ = raw.Control(osutil.StopListening)
		}
	}
	return l.Listener.Close()
}
