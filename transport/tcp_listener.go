package transport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/palisade-go/palisade/internal/osutil"
)

const (
	// Backoff after a failed Accept, for example when out of file descriptors.
	minAcceptDelay = 5 * time.Millisecond
	maxAcceptDelay = time.Second
	// maxConnsPerNode limits the resources that a faulty node can consume on a
	// listener. A healthy node needs only a few connections.
	maxConnsPerNode = 128
)

// tcpListener accepts connections on one address and owns them.
type tcpListener struct {
	network  *TCP
	addr     string // as passed to Listen
	inner    net.Listener
	handler  Handler
	backlog  backlog
	throttle *throttle
	// ctx is canceled when the listener starts closing.
	ctx    context.Context
	cancel context.CancelFunc
	// running counts the accept loop and the goroutines that it starts.
	running sync.WaitGroup

	mu        sync.Mutex
	receivers map[*receiver]struct{}
	count     map[uint64]int // established and reserved connections, by node ID
}

// Listen implements [Network]. The address has the form host:port, as for
// [net.Listen]. Name resolution is limited by [TCPConfig.HandshakeTimeout]. The
// result has an Addr() net.Addr method, which reports the port chosen for port 0.
func (t *TCP) Listen(addr string, h Handler) (io.Closer, error) {
	if err := checkListen(addr, h); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(t.ctx, t.cfg.HandshakeTimeout)
	defer cancel()
	if t.ctx.Err() != nil {
		return nil, fmt.Errorf("%w: listen at %q", ErrClosed, addr)
	}
	inner, err := bind(ctx, addr)
	if err != nil {
		return nil, err
	}
	return t.listenOn(inner, addr, h)
}

// CheckListen briefly binds addr and returns the error that [TCP.Listen] would
// return: [ErrAddressInUse], [ErrInvalid] or a system error. It does not reserve
// the port. The context limits name resolution.
func CheckListen(ctx context.Context, addr string) error {
	inner, err := bind(ctx, addr)
	if err != nil {
		return err
	}
	return closeListener(inner)
}

func bind(ctx context.Context, addr string) (net.Listener, error) {
	if _, _, err := net.SplitHostPort(addr); err != nil {
		return nil, fmt.Errorf("%w: listen: %w", ErrInvalid, err)
	}
	var config net.ListenConfig
	config.SetMultipathTCP(false)
	inner, err := config.Listen(ctx, "tcp", addr)
	if errors.Is(err, osutil.ErrAddrInUse) {
		return nil, fmt.Errorf("%w: %q: %w", ErrAddressInUse, addr, err)
	}
	if err != nil {
		return nil, fmt.Errorf("transport: listen at %q: %w", addr, err)
	}
	return inner, nil
}

// closeListener closes inner and frees its port immediately. Close alone is not
// enough: between fork and exec, a child process holds a copy of the descriptor,
// which keeps listening. On systems that cannot shut down a listening socket, the
// port is freed when the child calls exec.
func closeListener(inner net.Listener) error {
	if socket, ok := inner.(syscall.Conn); ok {
		if raw, err := socket.SyscallConn(); err == nil {
			_ = raw.Control(osutil.StopListening)
		}
	}
	return inner.Close()
}

// listenOn starts accepting connections from inner.
func (t *TCP) listenOn(inner net.Listener, addr string, h Handler) (io.Closer, error) {
	ln := &tcpListener{
		network: t, addr: addr, inner: inner, handler: h,
		backlog: backlog{limit: t.maxBacklog}, throttle: newThrottle(keyExchangeLimit(), t.cfg.HandshakeTimeout),
		receivers: make(map[*receiver]struct{}), count: make(map[uint64]int),
	}
	ln.ctx, ln.cancel = context.WithCancel(t.ctx)
	t.mu.Lock()
	defer t.mu.Unlock()
	bound := inner.Addr().String()
	err := error(nil)
	switch {
	case t.closed:
		err = fmt.Errorf("%w: listen at %q", ErrClosed, addr)
	case t.listeners[bound] != nil:
		// The previous listener has freed the port but is waiting for Receive to
		// return. Two handlers for one address must not overlap.
		err = fmt.Errorf("%w: %q", ErrAddressInUse, addr)
	}
	if err != nil {
		ln.cancel()
		closeListener(inner)
		return nil, err
	}
	t.listeners[bound] = ln
	ln.running.Add(1)
	go ln.accept()
	return ln, nil
}

// Addr returns the bound address.
func (ln *tcpListener) Addr() net.Addr { return ln.inner.Addr() }

// Close closes the listener as described by Network.Listen.
func (ln *tcpListener) Close() error {
	ln.shutdown()
	ln.running.Wait()

	t := ln.network
	t.mu.Lock()
	defer t.mu.Unlock()
	// On a repeated Close, the address may belong to a new listener.
	if bound := ln.inner.Addr().String(); t.listeners[bound] == ln {
		delete(t.listeners, bound)
	}
	return nil
}

// shutdown stops accepting and closes all connections without waiting.
func (ln *tcpListener) shutdown() {
	ln.cancel()
	closeListener(ln.inner)
	ln.backlog.close()
	ln.mu.Lock()
	defer ln.mu.Unlock()
	for r := range ln.receivers {
		r.socket.raw.Close()
	}
}

// accept runs until the listener closes, retrying after any error.
func (ln *tcpListener) accept() {
	defer ln.running.Done()
	delay := time.Duration(0)
	for {
		conn, err := ln.inner.Accept()
		if ln.ctx.Err() != nil {
			if err == nil {
				conn.Close()
			}
			return
		}
		if err != nil {
			delay = min(max(2*delay, minAcceptDelay), maxAcceptDelay)
			ln.network.warn("accept", "accept failed; retrying", "listener", ln.addr, "err", err)
			if !sleep(ln.ctx, delay) {
				return
			}
			continue
		}
		delay = 0
		v, evicted := ln.backlog.add(conn)
		if evicted != nil {
			ln.network.warn("backlog", "handshake backlog full; evicted a connection",
				"listener", ln.addr, "source", evicted.source)
		}
		if v == nil {
			return
		}
		ln.running.Go(func() { ln.serve(v) })
	}
}

// sleep waits for delay. It returns false if ctx is done first.
func sleep(ctx context.Context, delay time.Duration) bool {
	timer := time.NewTimer(delay)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// serve runs the handshake and then delivers the connection's frames.
func (ln *tcpListener) serve(v *pendingConn) {
	s := newSocket(v.conn, Peer{Accepted: true})
	deadline := time.Now().Add(ln.network.cfg.HandshakeTimeout)
	reserved, err := ln.handshake(s, deadline)
	if reserved {
		defer ln.release(s.peer.Node)
	}
	if err != nil {
		ln.reportFailure(s, v, err)
		s.lingerClose(deadline)
		ln.backlog.remove(v)
		return
	}
	r := &receiver{socket: s, listener: ln}
	// Register the receiver before leaving the backlog, so that shutdown always
	// finds the connection in one of the two.
	ln.mu.Lock()
	ln.receivers[r] = struct{}{}
	ln.mu.Unlock()
	if ln.backlog.remove(v) {
		r.run()
	}
	ln.mu.Lock()
	delete(ln.receivers, r)
	ln.mu.Unlock()
	s.raw.Close()
}

// handshake runs the listener's side of the handshake. If reserved is true, the
// caller must call release, even after an error.
func (ln *tcpListener) handshake(s *socket, deadline time.Time) (reserved bool, err error) {
	t := ln.network
	if err := s.raw.SetDeadline(deadline); err != nil {
		return false, err
	}
	if err := configureSocket(s.raw, t.cfg.IOTimeout); err != nil {
		return false, err
	}
	if err := s.setupServer(ln.ctx, t.creds, ln.throttle); err != nil {
		return false, err
	}
	if s.kind == kindStream {
		if err := s.acceptStream(t.cfg.Endpoint); err != nil {
			return false, err
		}
		return false, s.raw.SetDeadline(time.Time{})
	}
	err = s.serverHandshake(t.cfg.Self, func() *RejectedError {
		if rejected := s.verify(t.cfg.Endpoint); rejected != nil {
			return rejected
		}
		reserved = ln.reserve(s.peer.Node)
		if !reserved {
			return reject(s.peer, CodeTooManyConns, "node %d already has %d connections to this listener", s.peer.Node, maxConnsPerNode)
		}
		return nil
	})
	if err != nil {
		return reserved, err
	}
	return reserved, s.raw.SetDeadline(time.Time{})
}

// reportFailure logs a failed handshake and passes rejected Conns to OnReject.
func (ln *tcpListener) reportFailure(s *socket, v *pendingConn, err error) {
	t := ln.network
	var rejected *RejectedError
	if errors.As(err, &rejected) {
		args := []any{"listener", ln.addr, "peer", rejected.Peer, "byPeer", rejected.ByPeer, "reason", rejected.Reason}
		if rejected.Code >= CodeAdmit {
			// Only the application can tell whether its rejection is routine.
			t.cfg.Logger.Debug("transport: peer not admitted", args...)
		} else {
			t.warn(fmt.Sprint("rejected ", s.kind == kindStream, rejected.ByPeer, rejected.Code), "connection rejected", append(args, "code", rejected.Code.String())...)
		}
		if s.kind != kindStream {
			t.cfg.OnReject(rejected)
		}
		return
	}
	if errors.Is(err, errAuthUnavailable) {
		t.warn("authentication", "handshake failed", "listener", ln.addr, "remote", v.conn.RemoteAddr(), "err", err)
		return
	}
	// Other failures are routine: canceled dials, port probes and evictions.
	t.cfg.Logger.Debug("transport: connection closed during handshake", "listener", ln.addr, "remote", v.conn.RemoteAddr(), "err", err)
}

// reserve counts a connection from node. It returns false at the limit.
func (ln *tcpListener) reserve(node uint64) bool {
	ln.mu.Lock()
	defer ln.mu.Unlock()
	if ln.count[node] >= maxConnsPerNode {
		return false
	}
	ln.count[node]++
	return true
}

func (ln *tcpListener) release(node uint64) {
	ln.mu.Lock()
	defer ln.mu.Unlock()
	ln.count[node]--
	if ln.count[node] == 0 {
		delete(ln.count, node)
	}
}

// backlogLimit returns the maximum number of pending handshakes per listener. It
// leaves room for all clients of a failed node to reconnect at once, but keeps a
// flood from exhausting the process's file descriptors.
func backlogLimit() int {
	const lowest, highest = 128, 4096
	files, err := osutil.FileLimit()
	if err != nil {
		return lowest
	}
	return int(min(max(files/4, lowest), highest))
}

// backlog tracks a listener's pending handshakes, oldest first. It is safe for
// concurrent use.
//
// When the backlog is full, a new connection evicts the oldest one from the
// source with the most entries. A flood therefore evicts its own connections
// before those of cluster members. If all connections share one source, a
// handshake survives until limit newer ones arrive. Rejecting new
// connections instead would let that many idle clients block the listener until
// they time out.
type backlog struct {
	limit int

	mu      sync.Mutex
	closed  bool
	pending []*pendingConn
	counts  map[netip.Prefix]*int // entries in pending, by source
}

// pendingConn is a connection that has not completed its handshake.
type pendingConn struct {
	conn   net.Conn
	source netip.Prefix
	count  *int // backlog.counts[source], to avoid map lookups during eviction
	closed bool // closed by the backlog; guarded by backlog.mu
}

// add inserts conn and returns its entry and the entry evicted for it, if any. If
// the backlog is closed, add closes conn and returns nil, nil.
func (b *backlog) add(conn net.Conn) (added, evicted *pendingConn) {
	v := &pendingConn{conn: conn, source: sourceOf(conn.RemoteAddr())}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		conn.Close()
		return nil, nil
	}
	if len(b.pending) >= b.limit {
		evicted = b.evictLocked()
	}
	if b.counts == nil {
		b.counts = make(map[netip.Prefix]*int)
	}
	if b.counts[v.source] == nil {
		b.counts[v.source] = new(int)
	}
	v.count = b.counts[v.source]
	*v.count++
	b.pending = append(b.pending, v)
	return v, evicted
}

// evictLocked closes and removes the oldest connection of the busiest source.
func (b *backlog) evictLocked() *pendingConn {
	at := 0
	for i, v := range b.pending {
		if *v.count > *b.pending[at].count {
			at = i
		}
	}
	v := b.pending[at]
	b.deleteLocked(at)
	v.closed = true
	v.conn.Close()
	return v
}

func (b *backlog) deleteLocked(at int) {
	v := b.pending[at]
	*v.count--
	if *v.count == 0 {
		delete(b.counts, v.source)
	}
	b.pending = slices.Delete(b.pending, at, at+1)
}

// remove deletes v from the backlog and reports whether it is still open.
func (b *backlog) remove(v *pendingConn) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if at := slices.Index(b.pending, v); at >= 0 {
		b.deleteLocked(at)
	}
	return !v.closed
}

// close closes all pending connections and any added later.
func (b *backlog) close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	for _, v := range b.pending {
		v.closed = true
		v.conn.Close()
	}
	b.pending = nil
}

// sourceOf returns the IPv4 address or IPv6 /64 prefix of addr. A single host
// often controls an entire /64.
func sourceOf(addr net.Addr) netip.Prefix {
	var from netip.Addr
	if tcp, ok := addr.(*net.TCPAddr); ok {
		from = tcp.AddrPort().Addr().Unmap().WithZone("")
	}
	bits := 32
	if from.Is6() {
		bits = 64
	}
	prefix, err := from.Prefix(bits)
	if err != nil {
		return netip.Prefix{} // non-IP addresses share one source
	}
	return prefix
}
