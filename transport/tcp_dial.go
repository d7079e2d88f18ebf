package transport

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/palisade-go/palisade/internal/osutil"
)

// dialStagger is the delay between parallel attempts on a host's addresses, as in
// Happy Eyeballs (RFC 8305).
const dialStagger = 250 * time.Millisecond

// Dial implements [Network]. The destination has the form host:port, and from
// must be at most 512 bytes of UTF-8.
//
// Dial resolves the host on every call, tries its addresses in parallel with
// staggered starts, and returns the first connection to complete the handshake.
// Each attempt takes three round trips (two without TLS) and is limited by
// [TCPConfig.HandshakeTimeout]. A rejection is returned as a [*RejectedError].
func (t *TCP) Dial(ctx context.Context, from, to string, kind Kind) (Conn, error) {
	if err := checkDial(from, to, kind); err != nil {
		return nil, err
	}
	if len(from) > maxFromBytes || strings.ToValidUTF8(from, "") != from {
		return nil, fmt.Errorf("%w: dial to %q: invalid source address of %d bytes: must be 1 to %d bytes of UTF-8",
			ErrInvalid, to, len(from), maxFromBytes)
	}
	s, err := t.dial(ctx, from, to, kind)
	if err != nil {
		return nil, err
	}
	return t.open(s, direction{from: from, to: to})
}

// dial returns a socket that has completed the handshake for kind.
func (t *TCP) dial(ctx context.Context, from, to string, kind Kind) (*socket, error) {
	host, port, err := net.SplitHostPort(to)
	if err == nil && (host == "" || port == "") {
		err = errors.New("missing host or port")
	}
	if err != nil {
		return nil, fmt.Errorf("%w: dial from %q to %q: %w", ErrInvalid, from, to, err)
	}
	if err := ctx.Err(); err != nil {
		return nil, fmt.Errorf("transport: dial from %q to %q: %w", from, to, err)
	}
	if !t.beginDial() {
		return nil, fmt.Errorf("%w: dial from %q to %q", ErrClosed, from, to)
	}
	defer t.running.Done()
	d := tcpDial{network: t, dir: direction{from: from, to: to}, kind: kind}
	return d.run(ctx, host, port)
}

// open starts the sender's goroutines after a successful handshake.
func (t *TCP) open(s *socket, dir direction) (Conn, error) {
	conn := newTCPConn(s, dir, t.cfg.IOTimeout)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		s.raw.Close()
		return nil, fmt.Errorf("%w: dial from %q to %q", ErrClosed, dir.from, dir.to)
	}
	t.conns[conn] = struct{}{}
	t.running.Go(conn.watch)
	t.running.Go(func() {
		conn.writeLoop()
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.conns, conn)
	})
	return conn, nil
}

// tcpDial holds the arguments of one Dial call.
type tcpDial struct {
	network *TCP
	dir     direction
	kind    Kind
}

// dialResult is the result of dialing one IP address.
type dialResult struct {
	socket *socket
	err    error
}

// run returns the first socket to complete its handshake.
func (d tcpDial) run(ctx context.Context, host, port string) (*socket, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(d.network.ctx, cancel)()
	addresses, err := d.lookup(ctx, host, port)
	if err != nil {
		return nil, d.failure(ctx, []error{err})
	}
	results := make(chan dialResult)
	try := func(address netip.AddrPort) {
		defer d.network.running.Done()
		s, err := d.attempt(ctx, address)
		select {
		case results <- dialResult{s, err}:
		case <-ctx.Done(): // another attempt won, or the dial was canceled
			if err == nil {
				s.raw.Close()
			}
		}
	}
	var failures []error
	next, waiting := 0, 0
	stagger := time.NewTimer(0)
	defer stagger.Stop()
	for next < len(addresses) || waiting > 0 {
		select {
		case <-stagger.C:
		case done := <-results:
			if done.err == nil {
				return done.socket, nil
			}
			failures = append(failures, done.err)
			waiting--
		case <-ctx.Done():
			return nil, d.failure(ctx, failures)
		}
		if next < len(addresses) {
			d.network.running.Add(1) // safe without mu: Dial keeps the counter nonzero
			go try(addresses[next])
			next, waiting = next+1, waiting+1
			stagger.Reset(dialStagger)
		}
	}
	return nil, d.failure(ctx, failures)
}

func (d tcpDial) lookup(ctx context.Context, host, port string) ([]netip.AddrPort, error) {
	number, err := net.DefaultResolver.LookupPort(ctx, "tcp", port)
	if err != nil {
		return nil, err
	}
	found := []netip.Addr{}
	if literal, err := netip.ParseAddr(host); err == nil {
		found = append(found, literal)
	} else if found, err = d.network.resolve(ctx, host); err != nil {
		return nil, err
	}
	var addresses []netip.AddrPort
	for _, addr := range found {
		addresses = append(addresses, netip.AddrPortFrom(addr, uint16(number)))
	}
	if len(addresses) == 0 {
		return nil, fmt.Errorf("no addresses for host %s", strconv.Quote(host))
	}
	return addresses, nil
}

// attempt connects to one address and runs the handshake.
func (d tcpDial) attempt(ctx context.Context, address netip.AddrPort) (*socket, error) {
	if d.kind == kindStream {
		throttle, done := dialThrottle(address)
		defer done()
		if err := throttle.acquire(ctx); err != nil {
			return nil, fmt.Errorf("%s: %w", address, err)
		}
		defer throttle.release()
	}
	cfg := d.network.cfg
	ctx, cancel := context.WithTimeout(ctx, cfg.HandshakeTimeout)
	defer cancel()
	deadline, _ := ctx.Deadline()
	var dialer net.Dialer
	dialer.SetMultipathTCP(false)
	raw, err := dialer.DialContext(ctx, "tcp", address.String())
	if err != nil {
		return nil, err
	}
	s := newSocket(raw, Peer{Address: d.dir.to})
	s.kind = d.kind
	// Closing the socket interrupts any blocked I/O.
	release := context.AfterFunc(ctx, func() { raw.Close() })
	if err = d.handshake(ctx, s); err != nil {
		s.lingerClose(deadline)
	}
	inTime := release()
	var rejected *RejectedError
	switch {
	case errors.As(err, &rejected):
		return nil, rejected
	case !inTime, errors.Is(err, context.DeadlineExceeded): // raw is closed, even if the handshake succeeded
		return nil, fmt.Errorf("%s: handshake timed out", address)
	case err != nil:
		return nil, fmt.Errorf("%s: handshake failed: %w", address, err)
	}
	return s, nil
}

func (d tcpDial) handshake(ctx context.Context, s *socket) error {
	t := d.network
	if err := configureSocket(s.raw, t.cfg.IOTimeout); err != nil {
		return err
	}
	if err := s.setupClient(ctx, t.creds); err != nil {
		return err
	}
	if d.kind == kindStream {
		return s.dialStream(t.self)
	}
	return s.clientHandshake(t.cfg.Self, d.dir.from, func() *RejectedError {
		return s.verify(t.cfg.Endpoint)
	})
}

// failure selects the error for a failed dial. In order of precedence, it is
// ErrClosed, the context's error, a rejection, ErrRefused or ErrUnreachable.
func (d tcpDial) failure(ctx context.Context, failures []error) error {
	switch {
	case d.network.ctx.Err() != nil:
		return fmt.Errorf("%w: dial from %q to %q", ErrClosed, d.dir.from, d.dir.to)
	case ctx.Err() != nil:
		return fmt.Errorf("transport: dial from %q to %q: %w", d.dir.from, d.dir.to, ctx.Err())
	}
	var texts []string
	class := ErrUnreachable
	for _, err := range failures {
		var rejected *RejectedError
		if errors.As(err, &rejected) {
			return rejected
		}
		if errors.Is(err, osutil.ErrConnRefused) {
			class = ErrRefused
		}
		texts = append(texts, err.Error())
	}
	return fmt.Errorf("%w: from %q to %q: %s", class, d.dir.from, d.dir.to, strings.Join(texts, "; "))
}
