package transport

import (
	"context"
	"fmt"
	"io"
	"sync"
)

// Memory is an in-process [Network] with fault injection. It is safe for
// concurrent use. Each connection uses one goroutine and queues up to 1024 frames
// or 64 MiB.
//
// Faults apply to one direction between two addresses and last until healed.
// Different faults combine; setting the same fault again replaces it.
//
//	Fault      Frames                       Dials
//	Partition  lost; connections break      fail immediately
//	BlackHole  silently lost                block, in both directions
//	Delay      delayed, still in order      unaffected
//	Drop       silently lost at random      unaffected
//	Duplicate  delivered twice at random    unaffected
//
// BlackHole, Drop and Duplicate deliberately violate the delivery guarantees.
// Only Partition affects frames that are already queued. See [Memory.Dialer] for
// the effect of faults on streams.
type Memory struct {
	seed int64
	// verifying counts running dialer-side verifications. It is incremented only
	// with mu held and closed false.
	verifying sync.WaitGroup

	// mu is acquired before memoryConn.mu and path.mu. It is never held during a
	// callback or a blocked Send.
	mu        sync.Mutex
	closed    bool
	listeners map[string]*memoryListener
	paths     map[direction]*path
	streams   map[*memoryStream]struct{} // open ends
	isolated  map[string]struct{}
	// changed is closed and replaced to wake blocked dials when a fault changes or a
	// listener or the network closes.
	changed chan struct{}
}

var (
	_ Network   = (*Memory)(nil)
	_ Conn      = (*memoryConn)(nil)
	_ io.Closer = (*Memory)(nil)
)

// NewMemory returns a fault-free network, which the caller must close. Each
// direction has its own random source derived from seed, so the same sequence of
// sends encounters the same faults.
func NewMemory(seed int64) *Memory {
	return &Memory{
		seed:      seed,
		listeners: make(map[string]*memoryListener),
		paths:     make(map[direction]*path),
		streams:   make(map[*memoryStream]struct{}),
		isolated:  make(map[string]struct{}),
		changed:   make(chan struct{}),
	}
}

// Listen implements [Network]. The listener accepts every dialer; use
// [Memory.Join] to verify peers.
func (m *Memory) Listen(addr string, h Handler) (io.Closer, error) { return m.listen(addr, h, nil) }

// listen creates a listener for endpoint, or an anonymous one if endpoint is nil.
func (m *Memory) listen(addr string, h Handler, endpoint *Endpoint) (io.Closer, error) {
	if err := checkListen(addr, h); err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed {
		return nil, fmt.Errorf("%w: listen at %q", ErrClosed, addr)
	}
	if m.listeners[addr] != nil {
		return nil, fmt.Errorf("%w: %q", ErrAddressInUse, addr)
	}
	ln := &memoryListener{network: m, addr: addr, handler: h, endpoint: endpoint, conns: make(map[*memoryConn]struct{})}
	m.listeners[addr] = ln
	return ln, nil
}

// Dial implements [Network]. It blocks while either direction is black-holed. It
// sends no hello; use [Memory.Join] to identify the dialer.
func (m *Memory) Dial(ctx context.Context, from, to string, kind Kind) (Conn, error) {
	return m.dial(ctx, direction{from: from, to: to}, kind, nil)
}

// dial connects as endpoint, or anonymously if endpoint is nil.
func (m *Memory) dial(ctx context.Context, dir direction, kind Kind, endpoint *Endpoint) (Conn, error) {
	if err := checkDial(dir.from, dir.to, kind); err != nil {
		return nil, err
	}
	d := memoryDial{network: m, endpoint: endpoint, dir: dir, kind: kind}
	return d.run(ctx)
}

// Close breaks all connections and closes all listeners. Pending and later Dial
// and Listen calls return [ErrClosed]. Close waits for running Receive, Serve and Admit
// calls, so it must not be called from them. It is idempotent and always returns
// nil.
func (m *Memory) Close() error {
	m.mu.Lock()
	m.closed = true
	m.notifyLocked()
	var open []*memoryListener
	for _, ln := range m.listeners {
		ln.shutdownLocked()
		open = append(open, ln)
	}
	m.mu.Unlock()
	for _, ln := range open {
		if err := ln.Close(); err != nil {
			return err
		}
	}
	m.verifying.Wait()
	return nil
}

// Stats returns the counters for one direction.
func (m *Memory) Stats(from, to string) Stats {
	m.mu.Lock()
	defer m.mu.Unlock()
	if p := m.paths[direction{from: from, to: to}]; p != nil {
		return p.snapshot()
	}
	return Stats{}
}

// pathLocked returns the path for d, creating it if necessary.
func (m *Memory) pathLocked(d direction) *path {
	p := m.paths[d]
	if p == nil {
		p = newPath(m.seed, d)
		p.setIsolated(m.isolatesLocked(d))
		m.paths[d] = p
	}
	return p
}

// isolatesLocked reports whether Isolate affects d. Loopback traffic is exempt.
func (m *Memory) isolatesLocked(d direction) bool {
	_, from := m.isolated[d.from]
	_, to := m.isolated[d.to]
	return (from || to) && d.from != d.to
}

// blackHoledLocked reports whether BlackHole or Isolate affects d.
func (m *Memory) blackHoledLocked(d direction) bool {
	return m.paths[d].isBlackHoled() || m.isolatesLocked(d)
}

// notifyLocked makes streams and blocked dials recheck the network's state.
func (m *Memory) notifyLocked() {
	for s := range m.streams {
		s.updateLocked()
	}
	close(m.changed)
	m.changed = make(chan struct{})
}

// memoryListener accepts connections on one address and owns them.
type memoryListener struct {
	network  *Memory
	addr     string
	handler  Handler
	endpoint *Endpoint // nil if anonymous

	// closing and conns are guarded by network.mu.
	closing bool
	conns   map[*memoryConn]struct{} // connections with a running goroutine
	// running counts delivery goroutines, verifications and OnReject calls. To avoid
	// racing with Wait, increment it only with network.mu held and closing false.
	running sync.WaitGroup
}

// Close closes the listener as described by Network.Listen.
func (ln *memoryListener) Close() error {
	ln.network.mu.Lock()
	ln.shutdownLocked()
	ln.network.mu.Unlock()
	ln.running.Wait()

	ln.network.mu.Lock()
	defer ln.network.mu.Unlock()
	// On a repeated Close, the address may belong to a new listener.
	if ln.network.listeners[ln.addr] == ln {
		delete(ln.network.listeners, ln.addr)
	}
	return nil
}

// shutdownLocked breaks the listener's connections and fails pending dials. The
// address stays in use until Close returns, so that two handlers for one address
// never overlap.
func (ln *memoryListener) shutdownLocked() {
	ln.closing = true
	for conn := range ln.conns {
		conn.fail("listener closed")
	}
	ln.network.notifyLocked()
}

// startLocked starts delivering frames from conn. The listener must not be
// closing.
func (ln *memoryListener) startLocked(conn *memoryConn) {
	ln.conns[conn] = struct{}{}
	ln.running.Go(func() {
		conn.run(ln.handler)
		ln.network.mu.Lock()
		defer ln.network.mu.Unlock()
		delete(ln.conns, conn)
	})
}
