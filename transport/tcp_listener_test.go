package transport_test

import (
	"context"
	"io"
	"net"
	"net/netip"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/transport"
)

// flakyListener returns EMFILE from Accept while failing is set.
type flakyListener struct {
	net.Listener
	failing atomic.Bool
	failed  atomic.Int32
}

func (w *flakyListener) Accept() (net.Conn, error) {
	if w.failing.Load() {
		w.failed.Add(1)
		return nil, syscall.EMFILE
	}
	return w.Listener.Accept()
}

func listenFlaky(t *testing.T, network *transport.TCP, h transport.Handler) (*flakyListener, io.Closer) {
	t.Helper()
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	flaky := &flakyListener{Listener: inner}
	flaky.failing.Store(true)
	listener, err := network.ListenOn(flaky, inner.Addr().String(), h)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, listener.Close()) })
	return flaky, listener
}

func TestListener_AcceptError(t *testing.T) {
	t.Run("retries with backoff", func(t *testing.T) {
		cfg := plain(1)
		logger, log := newLogger()
		cfg.Logger = logger
		network := newTCP(t, cfg)
		in := make(inbox, 1)
		begin := time.Now()
		flaky, _ := listenFlaky(t, network, in)
		eventually(t, func() bool { return flaky.failed.Load() >= 5 }, "Accept should be retried")
		require.GreaterOrEqual(t, time.Since(begin), (5+10+20+40)*time.Millisecond)
		flaky.failing.Store(false)
		requireConn(t, network, flaky.Addr().String(), in, "hello")
		require.Equal(t, 1, log.count("transport: accept failed; retrying"))
	})
	t.Run("does not block Close", func(t *testing.T) {
		flaky, listener := listenFlaky(t, newTCP(t, plain(1)), make(inbox))
		eventually(t, func() bool { return flaky.failed.Load() >= 1 }, "Accept should fail")
		require.NoError(t, listener.Close())
	})
}

func TestListener_AddressInUseUntilReceiveReturns(t *testing.T) {
	network := newTCP(t, plain(1))
	entered, unblock := make(chan struct{}), make(chan struct{})
	addr := freeAddress(t)
	first, err := network.Listen(addr, handler(func([]byte) error { close(entered); <-unblock; return nil }))
	require.NoError(t, err)
	conn, err := dialTCP(t, network, addr)
	require.NoError(t, err)
	send(t, conn, "block")
	<-entered
	closed := make(chan error, 1)
	go func() { closed <- first.Close() }()
	eventually(t, func() bool { return conn.Send(nil) != nil }, "connection should break")
	_, err = network.Listen(addr, make(inbox))
	require.ErrorIs(t, err, transport.ErrAddressInUse)
	close(unblock)
	require.NoError(t, <-closed)
	second, err := network.Listen(addr, make(inbox))
	require.NoError(t, err)
	require.NoError(t, second.Close())
}

func TestCheckListen(t *testing.T) {
	network := newTCP(t, plain(1))
	addr := freeAddress(t)
	require.NoError(t, transport.CheckListen(context.Background(), addr))
	listener, err := network.Listen(addr, make(inbox))
	require.NoError(t, err)
	err = transport.CheckListen(context.Background(), addr)
	require.ErrorIs(t, err, transport.ErrAddressInUse)
	require.ErrorIs(t, err, syscall.EADDRINUSE)
	require.ErrorContains(t, err, addr)
	require.NoError(t, listener.Close())
	require.NoError(t, transport.CheckListen(context.Background(), addr))
	require.ErrorIs(t, transport.CheckListen(context.Background(), "no port"), transport.ErrInvalid)
	canceled, cancel := context.WithCancel(context.Background())
	cancel()
	require.Error(t, transport.CheckListen(canceled, "name.invalid:7400"))
}

func TestListener_CloseDiscardsBufferedFrames(t *testing.T) {
	network := newTCP(t, plain(1))
	entered, unblock := make(chan struct{}, 10), make(chan struct{})
	listener, err := network.Listen("127.0.0.1:0", handler(func([]byte) error { entered <- struct{}{}; <-unblock; return nil }))
	require.NoError(t, err)
	addr := listener.(interface{ Addr() net.Addr }).Addr().String()
	s := dialRaw(t, addr)
	s.join(2)
	var frames []byte
	for range 10 {
		frames = transport.AppendFrame(frames, nil)
	}
	s.send(frames) // one write, so that the reader buffers all frames
	<-entered
	closed := make(chan error, 1)
	go func() { closed <- listener.Close() }()
	s.awaitClose()
	close(unblock)
	require.NoError(t, <-closed)
	require.Empty(t, entered, "frame delivered after Close began")
}

func TestListener_LimitsConnsPerNode(t *testing.T) {
	require.Equal(t, 128, transport.MaxConnsPerNode)
	rejections := make(rejectChan, 1)
	cfg := plain(1)
	cfg.OnReject = rejections.hook
	in := make(inbox, 1)
	addr := serve(t, newTCP(t, cfg), "127.0.0.1", in)
	node2, node3 := newTCP(t, plain(2)), newTCP(t, plain(3))
	var last transport.Conn
	for range transport.MaxConnsPerNode {
		conn, err := dialTCP(t, node2, addr)
		require.NoError(t, err)
		last = conn
	}
	_, err := dialTCP(t, node2, addr)
	var rejected *transport.RejectedError
	require.ErrorAs(t, err, &rejected)
	require.Equal(t, transport.CodeTooManyConns, rejected.Code)
	require.Contains(t, rejected.Reason, "node 2 already has 128 connections")
	require.Equal(t, transport.CodeTooManyConns, rejections.next(t).Code)
	requireConn(t, node3, addr, in, "other node")

	require.NoError(t, last.Close())
	eventually(t, func() bool {
		select {
		case <-rejections:
		default:
		}
		_, err := dialTCP(t, node2, addr)
		return err == nil
	}, "closing a connection should free a slot")
}

func TestTCP_Close(t *testing.T) {
	t.Run("closes listeners and connections", func(t *testing.T) {
		network, other := newTCP(t, plain(1)), newTCP(t, plain(2))
		in, inOther := make(inbox, 1), make(inbox, 1)
		addr, addrOther := serve(t, network, "127.0.0.1", in), serve(t, other, "127.0.0.1", inOther)
		out := requireConn(t, network, addrOther, inOther, "out")
		into := requireConn(t, other, addr, in, "in")
		require.NoError(t, network.Close())
		require.ErrorIs(t, out.Send(nil), transport.ErrBroken)
		eventually(t, func() bool { return into.Send(nil) != nil }, "inbound connection should break")
		require.ErrorIs(t, into.Send(nil), transport.ErrBroken)
		_, err := dialTCP(t, other, addr)
		require.ErrorIs(t, err, transport.ErrUnreachable)
		_, err = network.Listen("127.0.0.1:0", in)
		require.ErrorIs(t, err, transport.ErrClosed)
		_, err = network.Dial(context.Background(), "a:1", addrOther, transport.KindRaft)
		require.ErrorIs(t, err, transport.ErrClosed)
		require.NoError(t, network.Close())
	})
	t.Run("aborts handshakes", func(t *testing.T) {
		cfg := plain(1)
		cfg.HandshakeTimeout = time.Hour
		network := newTCP(t, cfg)
		s := dialRaw(t, serve(t, network, "127.0.0.1", make(inbox)))
		s.send(preface(transport.KindRaft), helloFrame(hello(2)))
		s.readHello()
		require.Nil(t, s.readReply())
		require.NoError(t, network.Close())
		s.awaitClose()
	})
	t.Run("waits for Admit", func(t *testing.T) {
		admitting, unblock := make(chan struct{}), make(chan struct{})
		cfg := plain(1)
		cfg.Admit = func(transport.Peer) error { close(admitting); <-unblock; return nil }
		network := newTCP(t, cfg)
		addr := serve(t, newTCP(t, plain(2)), "127.0.0.1", make(inbox))
		dialed := make(chan error, 1)
		go func() {
			_, err := network.Dial(context.Background(), "a:1", addr, transport.KindRaft)
			dialed <- err
		}()
		<-admitting
		closed := make(chan error, 1)
		go func() { closed <- network.Close() }()
		require.ErrorIs(t, <-dialed, transport.ErrClosed)
		select {
		case <-closed:
			t.Error("Close returned while Admit ran")
		case <-time.After(50 * time.Millisecond):
		}
		close(unblock)
		require.NoError(t, <-closed)
	})
	t.Run("waits for Receive", func(t *testing.T) {
		network := newTCP(t, plain(1))
		entered, unblock := make(chan struct{}), make(chan struct{})
		var left atomic.Bool
		addr := serve(t, network, "127.0.0.1", handler(func([]byte) error {
			close(entered)
			<-unblock
			left.Store(true)
			return nil
		}))
		conn, err := dialTCP(t, network, addr)
		require.NoError(t, err)
		send(t, conn, "held")
		<-entered
		closed := make(chan error, 1)
		go func() { closed <- network.Close() }()
		select {
		case <-closed:
			t.Error("Close returned while Receive ran")
		case <-time.After(50 * time.Millisecond):
		}
		close(unblock)
		require.NoError(t, <-closed)
		require.True(t, left.Load())
	})
}

// fakeConn has a remote address and records whether it was closed.
type fakeConn struct {
	net.Conn
	from   string
	closed bool
}

func (c *fakeConn) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(netip.MustParseAddr(c.from), 1))
}

func (c *fakeConn) Close() error { c.closed = true; return nil }

// addConns adds n connections from one address.
func addConns(l *transport.Backlog, from string, n int) (conns []*fakeConn) {
	for range n {
		c := &fakeConn{from: from}
		l.Add(c)
		conns = append(conns, c)
	}
	return conns
}

func countClosed(conns []*fakeConn) (n int) {
	for _, c := range conns {
		if c.closed {
			n++
		}
	}
	return n
}

func TestBacklog(t *testing.T) {
	t.Run("evicts oldest", func(t *testing.T) {
		var backlog transport.Backlog
		first := &fakeConn{from: "10.0.0.1"}
		remove := backlog.Add(first)
		others := addConns(&backlog, "10.0.0.1", transport.MaxBacklog-1)
		require.False(t, first.closed)
		addConns(&backlog, "10.0.0.1", 1)
		require.True(t, first.closed)
		require.Zero(t, countClosed(others))
		require.False(t, remove())
		addConns(&backlog, "10.0.0.1", 1)
		require.True(t, others[0].closed)
		require.Equal(t, 1, countClosed(others))
	})
	t.Run("evicts from busiest source", func(t *testing.T) {
		var backlog transport.Backlog
		honest := addConns(&backlog, "10.0.0.2", 3)
		flood := addConns(&backlog, "10.0.0.1", 10*transport.MaxBacklog)
		late := addConns(&backlog, "10.0.0.3", 3)
		require.Zero(t, countClosed(honest))
		require.Zero(t, countClosed(late))
		require.Equal(t, 10*transport.MaxBacklog-(transport.MaxBacklog-6), countClosed(flood))
	})
	t.Run("groups IPv6 by prefix", func(t *testing.T) {
		var backlog transport.Backlog
		honest := addConns(&backlog, "2001:db8:0:2::1", 2)
		other := addConns(&backlog, "10.0.0.1", 2)
		var flood []*fakeConn
		for i := range 2 * transport.MaxBacklog {
			from := netip.MustParseAddr("2001:db8:0:1::").As16()
			from[15], from[14] = byte(i), byte(i>>8)
			flood = append(flood, addConns(&backlog, netip.AddrFrom16(from).String(), 1)...)
		}
		require.Zero(t, countClosed(honest))
		require.Zero(t, countClosed(other))
		require.Equal(t, transport.MaxBacklog+4, countClosed(flood))
	})
	t.Run("remove frees a slot", func(t *testing.T) {
		var backlog transport.Backlog
		conns := addConns(&backlog, "10.0.0.1", transport.MaxBacklog-1)
		remove := backlog.Add(&fakeConn{from: "10.0.0.1"})
		require.True(t, remove())
		addConns(&backlog, "10.0.0.1", 1)
		require.Zero(t, countClosed(conns))
	})
	t.Run("close", func(t *testing.T) {
		var backlog transport.Backlog
		conns := addConns(&backlog, "10.0.0.1", 3)
		backlog.Close()
		require.Equal(t, 3, countClosed(conns))
		require.Equal(t, 1, countClosed(addConns(&backlog, "10.0.0.1", 1)))
	})
}
