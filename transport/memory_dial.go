package transport

import (
	"context"
	"fmt"
	"io"
	"sync"
)

// Join returns a view of m that listens and dials as endpoint. Endpoints exchange
// hellos and verify each other as they do over TCP, and reject anonymous peers
// that use m directly. Faults and Close on m also apply to the view.
//
// If endpoint is invalid, the error wraps [ErrInvalid].
func (m *Memory) Join(endpoint Endpoint) (Network, error) {
	if err := endpoint.check(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	endpoint = endpoint.withDefaults()
	return &memoryEndpoint{network: m, endpoint: &endpoint}, nil
}

// memoryEndpoint is the Network returned by Join.
type memoryEndpoint struct {
	network  *Memory
	endpoint *Endpoint
}

var _ Network = (*memoryEndpoint)(nil)

// Listen implements Network.
func (v *memoryEndpoint) Listen(addr string, h Handler) (io.Closer, error) {
	return v.network.listen(addr, h, v.endpoint)
}

// Dial implements Network. If it returns a rejection, the listener's OnReject has
// already been called.
func (v *memoryEndpoint) Dial(ctx context.Context, from, to string, kind Kind) (Conn, error) {
	return v.network.dial(ctx, direction{from: from, to: to}, kind, v.endpoint)
}

// hello returns the endpoint's Hello, or the zero Hello for a nil endpoint.
func (e *Endpoint) hello() Hello {
	if e == nil {
		return Hello{}
	}
	return e.Self
}

// verification is an asynchronous call of Endpoint.verify. Read peer and rejected
// only after done is closed.
type verification struct {
	peer     Peer
	done     chan struct{}
	rejected *RejectedError // nil if the peer was accepted
}

// startVerification verifies peer in a goroutine tracked by running. A nil
// endpoint accepts every peer.
func startVerification(local *Endpoint, peer Peer, running *sync.WaitGroup) *verification {
	j := &verification{peer: peer, done: make(chan struct{})}
	if local == nil {
		close(j.done)
		return j
	}
	running.Go(func() {
		defer close(j.done)
		if peer.Hello == (Hello{}) {
			j.rejected = reject(peer, CodeHandshake, "peer sent no hello")
		} else {
			j.rejected = local.verify(&j.peer)
		}
		if j.rejected != nil && peer.Accepted {
			local.OnReject(j.rejected)
		}
	})
	return j
}

// memoryDial is a dial in progress. It simulates three handshake messages: the
// dialer's hello, the listener's reply and the dialer's reply. A fault can delay
// or fail each of them.
type memoryDial struct {
	network  *Memory
	endpoint *Endpoint // the dialer; nil if anonymous
	dir      direction
	kind     Kind
	held     bool            // already counted in Stats.DialsHeld
	listener *memoryListener // set once the hello arrives
}

func (d *memoryDial) run(ctx context.Context) (Conn, error) {
	var server, client *verification
	err := d.deliver(ctx, nil, func() {
		dialer := Peer{Hello: d.endpoint.hello(), Address: d.dir.from, Accepted: true}
		server = startVerification(d.listener.endpoint, dialer, &d.listener.running)
	})
	if err != nil {
		return nil, err
	}
	remote := Peer{Hello: d.listener.endpoint.hello(), Address: d.dir.to}
	err = d.deliver(ctx, server.done, func() {
		if server.rejected == nil {
			client = startVerification(d.endpoint, remote, &d.network.verifying)
		}
	})
	switch {
	case err != nil:
		return nil, err
	case server.rejected != nil:
		return nil, server.rejected.receivedFrom(remote)
	}
	var conn *memoryConn
	err = d.deliver(ctx, client.done, func() {
		if client.rejected != nil {
			// Make the listener's Close wait for the OnReject call below.
			d.listener.running.Add(1)
			return
		}
		conn = newMemoryConn(d.dir, d.kind, server.peer, d.network.pathLocked(d.dir))
		d.listener.startLocked(conn)
	})
	switch {
	case err != nil:
		return nil, err
	case client.rejected != nil:
		defer d.listener.running.Done()
		if remote := d.listener.endpoint; remote != nil {
			remote.OnReject(client.rejected.receivedFrom(server.peer))
		}
		return nil, client.rejected
	}
	return conn, nil
}

// deliver simulates one handshake message. It waits until ready is closed (if
// non-nil) and neither direction is black-holed, then calls arrive with the
// network's mutex held.
func (d *memoryDial) deliver(ctx context.Context, ready <-chan struct{}, arrive func()) error {
	for {
		if err := ctx.Err(); err != nil {
			return fmt.Errorf("transport: dial from %q to %q: %w", d.dir.from, d.dir.to, err)
		}
		changed, pending, err := d.try(ready, arrive)
		if changed == nil {
			return err
		}
		select {
		case <-changed:
		case <-pending:
		case <-ctx.Done():
		}
	}
}

// try makes one delivery attempt. If changed is non-nil, the caller should retry
// once changed or pending is closed.
func (d *memoryDial) try(ready <-chan struct{}, arrive func()) (changed, pending <-chan struct{}, err error) {
	m := d.network
	m.mu.Lock()
	defer m.mu.Unlock()
	forward, reverse := m.paths[d.dir], m.paths[d.dir.opposite()]
	if d.kind != kindStream {
		forward = m.pathLocked(d.dir)
	}
	switch {
	case m.closed:
		return nil, nil, fmt.Errorf("%w: dial from %q to %q", ErrClosed, d.dir.from, d.dir.to)
	case forward.isPartitioned(), d.kind == kindStream && reverse.isPartitioned():
		forward.count(Stats{DialsRefused: 1})
		return nil, nil, fmt.Errorf("%w: from %q to %q: partitioned", ErrRefused, d.dir.from, d.dir.to)
	case m.blackHoledLocked(d.dir) || m.blackHoledLocked(d.dir.opposite()):
		if !d.held {
			d.held = true
			forward.count(Stats{DialsHeld: 1})
		}
		return m.changed, nil, nil
	}
	ln := m.listeners[d.dir.to]
	switch {
	case ln == nil || ln.closing:
		return nil, nil, fmt.Errorf("%w: from %q to %q: no listener", ErrRefused, d.dir.from, d.dir.to)
	case d.listener != nil && d.listener != ln:
		return nil, nil, fmt.Errorf("%w: from %q to %q: listener closed", ErrUnreachable, d.dir.from, d.dir.to)
	}
	d.listener = ln
	if ready != nil {
		select {
		case <-ready:
		default:
			return m.changed, ready, nil
		}
	}
	arrive()
	return nil, nil, nil
}
