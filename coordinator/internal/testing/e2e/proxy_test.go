//go:build unix

package e2e

import (
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

// mode is how a proxy treats the data that flows in one direction.
type mode struct {
	action action
	delay  time.Duration // applied to each chunk that is forwarded
}

type action int

const (
	forward action = iota
	stall          // hold data until the mode changes
	discard        // drop data silently
	reset          // reset current and new connections
)

// Directions of a proxied connection.
const (
	upstream = iota // from the dialer to the target
	downstream
)

// proxy is a TCP proxy that injects faults.
type proxy struct {
	listener net.Listener
	target   string
	wg       sync.WaitGroup

	forwarded atomic.Int64 // bytes
	affected  atomic.Int64 // chunks and connections that a fault has hit

	mu      sync.Mutex
	modes   [2]mode       // by direction
	changed chan struct{} // closed and replaced when modes change
	conns   map[*proxyConn]struct{}
}

// proxyConn is one proxied connection. It is guarded by proxy.mu.
type proxyConn struct {
	client, server net.Conn // server is nil until dialed
	lostData       bool
	abandoned      atomic.Bool // see proxy.abandon
}

// reset closes both sides with a TCP RST.
func (c *proxyConn) reset() {
	for _, conn := range []net.Conn{c.client, c.server} {
		if tcp, ok := conn.(*net.TCPConn); ok {
			_ = tcp.SetLinger(0)
			_ = tcp.Close()
		}
	}
}

// newProxy forwards connections from listen to target until the test ends.
func newProxy(t *testing.T, listen, target string) *proxy {
	t.Helper()
	listener, err := net.Listen("tcp", listen)
	require.NoError(t, err)
	p := &proxy{listener: listener, target: target, changed: make(chan struct{}), conns: map[*proxyConn]struct{}{}}
	p.wg.Go(func() {
		for {
			conn, err := listener.Accept()
			if errors.Is(err, net.ErrClosed) {
				return
			}
			if err == nil {
				p.wg.Go(func() { p.serve(&proxyConn{client: conn}) })
			}
		}
	})
	t.Cleanup(p.close)
	return p
}

func (p *proxy) addr() string { return p.listener.Addr().String() }

func (p *proxy) close() {
	_ = p.listener.Close()
	p.set(mode{action: reset}, mode{action: reset})
	p.wg.Wait()
}

// set changes the modes. When discarding ends, it resets the connections that
// lost data, because TCP never delivers the bytes that follow a gap.
func (p *proxy) set(up, down mode) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.modes = [2]mode{up, down}
	for c := range p.conns {
		if up.action == reset || down.action == reset || c.lostData && up.action != discard && down.action != discard {
			p.affected.Add(1)
			c.reset()
		}
	}
	close(p.changed)
	p.changed = make(chan struct{})
}

func (p *proxy) heal() { p.set(mode{}, mode{}) }

// abandon makes the open connections carry nothing, not even their end, for good. Their sockets
// stay open and acknowledge all data. New connections work.
func (p *proxy) abandon() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.conns {
		p.affected.Add(1)
		c.abandoned.Store(true)
	}
}

func (p *proxy) serve(c *proxyConn) {
	p.mu.Lock()
	p.conns[c] = struct{}{}
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.conns, c)
		c.reset()
	}()
	if p.decide(c, upstream, false) != forward {
		return
	}
	server, err := net.DialTimeout("tcp", p.target, time.Second)
	if err != nil {
		return
	}
	p.mu.Lock()
	c.server = server
	p.mu.Unlock()
	var wg sync.WaitGroup
	wg.Go(func() { p.pipe(c, downstream, c.client, server) })
	p.pipe(c, upstream, server, c.client)
	wg.Wait()
}

// pipe copies one direction and then closes both sides. Faults delay the end of
// the stream just as they delay its data.
func (p *proxy) pipe(c *proxyConn, direction int, dst, src net.Conn) {
	defer src.Close()
	defer func() {
		if !c.abandoned.Load() {
			_ = dst.Close()
		}
	}()
	buf := make([]byte, 16<<10)
	for {
		n, err := src.Read(buf)
		act := p.decide(c, direction, n > 0)
		if err != nil || act == reset {
			return
		}
		if act == forward && !c.abandoned.Load() {
			p.forwarded.Add(int64(n))
			if _, err := dst.Write(buf[:n]); err != nil {
				return
			}
		}
	}
}

// decide applies the current mode to a chunk of data or, if isData is false, to
// the opening or closing of a connection. It blocks during stalls and delays,
// and returns forward, discard or reset.
func (p *proxy) decide(c *proxyConn, direction int, isData bool) action {
	for {
		p.mu.Lock()
		m, changed := p.modes[direction], p.changed
		c.lostData = c.lostData || m.action == discard
		lostData := c.lostData
		p.mu.Unlock()
		if m != (mode{}) {
			p.affected.Add(1)
		}
		switch {
		case m.action == stall, m.action == discard && !isData:
			<-changed
		case m.action == forward && lostData:
			return discard
		default:
			time.Sleep(m.delay)
			return m.action
		}
	}
}

func TestProxy_Modes(t *testing.T) {
	integration(t)
	target, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer target.Close()
	open := func(conn net.Conn, err error) net.Conn {
		require.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		require.NoError(t, conn.SetDeadline(time.Now().Add(waitTimeout)))
		return conn
	}
	send := func(t *testing.T, conn net.Conn) {
		_, err := conn.Write([]byte{1})
		require.NoError(t, err)
	}
	receive := func(conn net.Conn) error {
		_, err := conn.Read(make([]byte, 1))
		return err
	}
	run := func(name string, test func(t *testing.T, p *proxy, client, server net.Conn)) {
		p := newProxy(t, "127.0.0.1:0", target.Addr().String())
		client, server := open(net.Dial("tcp", p.addr())), open(target.Accept())
		send(t, client)
		require.NoError(t, receive(server))
		require.Zero(t, p.affected.Load())
		t.Run(name, func(t *testing.T) { test(t, p, client, server) })
	}

	run("stall", func(t *testing.T, p *proxy, client, server net.Conn) {
		p.set(mode{action: stall}, mode{})
		send(t, client)
		testutil.Poll(t, "the stall", func() bool { return p.affected.Load() > 0 })
		send(t, server)
		require.NoError(t, receive(client))
		require.EqualValues(t, 2, p.forwarded.Load())
		require.NoError(t, client.Close())
		p.heal()
		require.NoError(t, receive(server))
		require.ErrorIs(t, receive(server), io.EOF)
	})
	run("discard", func(t *testing.T, p *proxy, client, server net.Conn) {
		p.set(mode{action: discard}, mode{action: discard})
		send(t, client)
		late := open(net.Dial("tcp", p.addr()))
		testutil.Poll(t, "both discards", func() bool { return p.affected.Load() == 2 })
		p.heal()
		for _, conn := range []net.Conn{client, server, late} {
			require.ErrorIs(t, receive(conn), syscall.ECONNRESET)
		}
	})
	run("reset", func(t *testing.T, p *proxy, client, server net.Conn) {
		p.set(mode{action: reset}, mode{action: reset})
		require.ErrorIs(t, receive(client), syscall.ECONNRESET)
		require.ErrorIs(t, receive(server), syscall.ECONNRESET)
		late, err := net.Dial("tcp", p.addr())
		if err == nil { // the reset can also arrive during Dial
			err = receive(open(late, nil))
		}
		require.ErrorIs(t, err, syscall.ECONNRESET)
	})
	run("delay", func(t *testing.T, p *proxy, client, server net.Conn) {
		const delay = 50 * time.Millisecond
		p.set(mode{delay: delay}, mode{})
		start := time.Now()
		send(t, client)
		require.NoError(t, receive(server))
		require.GreaterOrEqual(t, time.Since(start), delay)
	})
}
