package netstream

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/palisade-go/palisade/internal/osutil"
	"github.com/palisade-go/palisade/transport"
)

const (
	// Backoff after a failed Accept, for example when out of file descriptors.
	minAcceptDelay = 5 * time.Millisecond
	maxAcceptDelay = time.Second
	// maxStreamsPerNode limits the resources that a faulty member can consume on a
	// listener. A healthy one needs three streams, and one for each snapshot that it sends.
	maxStreamsPerNode = 256
)

// Listen binds address, which has the form host:port, and returns the bound address. Connections
// wait until [Endpoint.Serve] is called. An endpoint can listen on one address.
//
// ctx limits the lookup of the host. The error may wrap [transport.ErrAddressInUse],
// [transport.ErrInvalid] or [ErrClosed].
func (e *Endpoint) Listen(ctx context.Context, address string) (net.Addr, error) {
	if _, _, err := net.SplitHostPort(address); err != nil {
		return nil, fmt.Errorf("%w: listen: %w", transport.ErrInvalid, err)
	}
	listener, err := e.network.Listen(ctx, address)
	if errors.Is(err, osutil.ErrAddrInUse) {
		return nil, fmt.Errorf("%w: %q: %w", transport.ErrAddressInUse, address, err)
	}
	if err != nil {
		return nil, fmt.Errorf("transport: listen at %q: %w", address, err)
	}
	if err := e.setListener(listener); err != nil {
		_ = listener.Close()
		return nil, err
	}
	if e.credentials == nil {
		e.logger.Warn("transport: insecure mode: traffic is not encrypted and peers are not authenticated")
	}
	return listener.Addr(), nil
}

func (e *Endpoint) setListener(listener net.Listener) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	switch {
	case e.ctx.Err() != nil:
		return fmt.Errorf("%w: listen at %q", ErrClosed, listener.Addr())
	case e.listener != nil:
		return fmt.Errorf("%w: already listening at %q", transport.ErrInvalid, e.listener.Addr())
	}
	e.listener = listener
	return nil
}

// Serve starts to accept connections, and returns. It may be called once, and does nothing unless
// Listen has succeeded.
//
// handler is called on its own goroutine for each dialer that has passed the transport's checks. It
// should accept or reject the request promptly, because the handshake's time limit still applies.
// It may then use the stream for as long as it needs; the connection is closed when it returns. The
// transport does not limit the number of clients or of distinct nodes, so handler should.
func (e *Endpoint) Serve(handler func(*Request)) {
	e.mu.Lock()
	listener := e.listener
	e.mu.Unlock()
	if listener == nil {
		return
	}
	s := &server{
		endpoint: e,
		handler:  handler,
		backlog:  backlog{limit: backlogLimit()},
		steps:    newStepSemaphore(),
		streams:  map[uint64]int{},
	}
	e.spawn(func(ctx context.Context) { s.acceptLoop(ctx, listener) })
}

// A Request is an inbound handshake that waits for the service's answer. The handler must call at
// most one of its methods, once. If it calls none, the dial fails with [ErrUnreachable].
type Request struct {
	Peer    transport.Identity // with TLS, verified against the certificate, except for the node ID
	Service string             // as passed to Dial
	Data    []byte             // as passed to Dial

	server    *server
	handshake *handshake
	pending   *pendingConn
	stream    *Stream // set by Accept
}

// Accept completes the handshake with reply, which may have about 1 MiB. It fails if the dialer
// has disconnected, or the handshake has timed out.
func (r *Request) Accept(reply []byte) (*Stream, error) {
	h := r.handshake
	err := h.write(nil, frameHello, h.hello("", reply))
	if err == nil {
		err = h.raw.SetDeadline(time.Time{})
	}
	if err == nil && !r.server.backlog.remove(r.pending) {
		err = net.ErrClosed
	}
	if err != nil {
		return nil, fmt.Errorf("transport: accept %s: %w", r.Peer, err)
	}
	r.stream = newStream(h)
	return r.stream, nil
}

// Reject makes the dial fail with a [RejectedError]. The reason is truncated to 512 bytes. Reject
// logs only at debug level, because only the service can tell whether a rejection is routine.
func (r *Request) Reject(code Code, reason string) {
	r.server.endpoint.logger.Debug("transport: request rejected", "peer", r.Peer.String(), "service", printable(r.Service), "reason", reason)
	r.handshake.sendRejection(&RejectedError{Code: code, Reason: reason})
}

// server accepts the connections of one listener.
type server struct {
	endpoint *Endpoint
	handler  func(*Request)
	backlog  backlog
	steps    semaphore // see handshakeSteps

	mu      sync.Mutex
	streams map[uint64]int // calls of handler in progress, by node ID
}

// acceptLoop runs until the endpoint closes, retrying after any error.
func (s *server) acceptLoop(ctx context.Context, listener net.Listener) {
	defer s.backlog.close()
	var delay time.Duration
	for {
		conn, err := listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			delay = min(max(2*delay, minAcceptDelay), maxAcceptDelay)
			select {
			case <-time.After(delay):
			case <-ctx.Done():
				return
			}
			s.endpoint.warn("accept", "accept failed; retrying", "err", err)
			continue
		}
		delay = 0
		handshakeCtx, cancel := context.WithTimeout(ctx, s.endpoint.Extend(handshakeTimeout))
		pending, dropped := s.backlog.add(conn, cancel)
		if dropped != nil {
			s.endpoint.warn("backlog", "handshake backlog full; dropped a connection", "source", dropped.source.address)
		}
		if !s.endpoint.spawn(func(context.Context) { s.serve(handshakeCtx, pending) }) {
			return
		}
	}
}

// serve runs the handshake of one connection, and then the handler. ctx limits the handshake.
func (s *server) serve(ctx context.Context, pending *pendingConn) {
	defer s.backlog.remove(pending)
	deadline, _ := ctx.Deadline()
	conn := pending.conn
	h := &handshake{
		endpoint: s.endpoint,
		raw:      conn,
		conn:     conn,
		address:  conn.RemoteAddr().String(),
		deadline: deadline,
	}
	if err := conn.SetDeadline(h.deadline); err != nil {
		_ = conn.Close()
		return
	}
	steps := &handshakeSteps{listener: s.steps, source: pending.source}
	m, err := h.readRequest(ctx, steps)
	if err != nil {
		if errors.Is(err, errOverloaded) {
			s.endpoint.warn("throttle", "TLS handshakes are being throttled, and some fail; check for a flood of connections", "source", pending.source.address)
		}
		s.reportFailure(h, err)
		h.lingerClose()
		return
	}
	request := &Request{Peer: h.peer, Service: m.Service, Data: m.Data, server: s, handshake: h, pending: pending}
	s.handle(request)
	if request.stream != nil {
		request.stream.Close()
	} else {
		h.lingerClose()
	}
}

// handle calls the handler, unless the request is from a node that has too many streams.
func (s *server) handle(r *Request) {
	if node := r.Peer.Node; node != 0 {
		streams := s.countStreams(node, 1)
		defer s.countStreams(node, -1)
		if streams > maxStreamsPerNode {
			s.endpoint.warn("streams", "closed a connection from a node that has too many", "address", r.handshake.raw.RemoteAddr().String(), "limit", maxStreamsPerNode)
			return
		}
	}
	s.handler(r)
}

// countStreams adds delta to the number of a node's streams, and returns the sum.
func (s *server) countStreams(node uint64, delta int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	sum := s.streams[node] + delta
	s.streams[node] = sum
	if sum == 0 {
		delete(s.streams, node)
	}
	return sum
}

// reportFailure logs a failed handshake, and sends a rejection to the dialer.
func (s *server) reportFailure(h *handshake, err error) {
	var rejected *RejectedError
	switch {
	case errors.As(err, &rejected):
		h.sendRejection(rejected)
		code := min(rejected.Code, CodeProtocol) // a peer can send any code, and categories must be few
		s.endpoint.warn(fmt.Sprint("rejected ", rejected.ByPeer, code), "connection rejected", "err", printable(rejected.Error()))
	case errors.Is(err, errAuthUnavailable):
		s.endpoint.warn("authentication", "handshake failed", "remote", h.address, "err", err)
	default: // canceled dials, port scans and dropped connections are routine
		s.endpoint.logger.Debug("transport: connection closed during handshake", "remote", h.address, "err", err)
	}
}
