package transport_test

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/palisade-go/palisade/transport"
)

// recordingListener exposes accepted connections to the test.
type recordingListener struct {
	net.Listener
	accepted chan net.Conn
}

func (k recordingListener) Accept() (net.Conn, error) {
	conn, err := k.Listener.Accept()
	if err == nil {
		k.accepted <- conn
	}
	return conn, err
}

func option(t *testing.T, conn net.Conn, level, name int) (value int) {
	t.Helper()
	raw, err := conn.(*net.TCPConn).SyscallConn()
	require.NoError(t, err)
	require.NoError(t, raw.Control(func(fd uintptr) {
		value, err = unix.GetsockoptInt(int(fd), level, name)
	}))
	require.NoError(t, err)
	return value
}

// Simulating a dead host requires privileges, so check the socket options
// instead.
func TestSocket_KeepaliveOptions(t *testing.T) {
	for _, c := range []struct {
		timeout               time.Duration
		idle, interval, count int
	}{
		{0, 5, 1, 5}, // the default, 10 s
		{time.Minute, 30, 1, 30},
		{100 * time.Millisecond, 1, 1, 1},
	} {
		cfg := plain(1)
		cfg.IOTimeout = c.timeout
		network := newTCP(t, cfg)
		inner, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		recorder := recordingListener{inner, make(chan net.Conn, 1)}
		in := make(inbox, 1)
		listener, err := network.ListenOn(recorder, inner.Addr().String(), in)
		require.NoError(t, err)
		conn := requireConn(t, network, inner.Addr().String(), in, "hello")
		for _, conn := range []net.Conn{<-recorder.accepted, transport.RawConn(conn)} {
			limit := c.timeout
			if limit == 0 {
				limit = transport.DefaultIOTimeout
			}
			require.EqualValues(t, limit.Milliseconds(), option(t, conn, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT))
			require.Equal(t, 1, option(t, conn, unix.SOL_SOCKET, unix.SO_KEEPALIVE))
			require.Equal(t, c.idle, option(t, conn, unix.IPPROTO_TCP, unix.TCP_KEEPIDLE))
			require.Equal(t, c.interval, option(t, conn, unix.IPPROTO_TCP, unix.TCP_KEEPINTVL))
			require.Equal(t, c.count, option(t, conn, unix.IPPROTO_TCP, unix.TCP_KEEPCNT))
		}
		require.NoError(t, listener.Close())
	}
}

// Between fork and exec, a child process holds a copy of the listener's
// descriptor. That copy must not keep the port in use.
func TestListener_CloseFreesInheritedPort(t *testing.T) {
	ctx, addr := context.Background(), freeAddress(t)
	listener, err := transport.Bind(ctx, addr)
	require.NoError(t, err)
	inherited, err := listener.(*net.TCPListener).File()
	require.NoError(t, err)
	defer func() { require.NoError(t, inherited.Close()) }()
	require.ErrorIs(t, transport.CheckListen(ctx, addr), transport.ErrAddressInUse)
	require.NoError(t, transport.CloseListener(listener))
	require.NoError(t, transport.CheckListen(ctx, addr))
}
