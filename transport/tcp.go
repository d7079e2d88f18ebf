package transport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
)

// Default values for [TCPConfig].
const (
	DefaultHandshakeTimeout = 3 * time.Second
	DefaultIOTimeout        = 10 * time.Second
)

// TCPConfig configures a [TCP] network.
type TCPConfig struct {
	// Endpoint describes the local node.
	Endpoint
	// TLS configures mutual authentication. It is required; use [Insecure] for
	// plaintext.
	TLS TLS

	// HandshakeTimeout limits connection setup, including TLS and Admit. If zero,
	// DefaultHandshakeTimeout is used.
	HandshakeTimeout time.Duration
	// Logger receives errors from background work. Warnings that peers can trigger
	// are logged at most once every 10 seconds per category. If nil, logging is
	// disabled.
	Logger *slog.Logger
	// IOTimeout breaks a connection when a write blocks, a partly received frame
	// stalls, or packets go unacknowledged for this long. Idle connections stay
	// open. It should exceed the longest expected Receive call. If zero,
	// DefaultIOTimeout is used.
	IOTimeout time.Duration
}

func (c TCPConfig) withDefaults() TCPConfig {
	c.Endpoint = c.Endpoint.withDefaults()
	if c.HandshakeTimeout == 0 {
		c.HandshakeTimeout = DefaultHandshakeTimeout
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.IOTimeout == 0 {
		c.IOTimeout = DefaultIOTimeout
	}
	return c
}

// validate reports all invalid fields. It does not read the TLS files.
func (c TCPConfig) validate() error {
	var errs []error
	addf := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if err := c.Endpoint.check(); err != nil {
		addf("%w", err)
	}
	if err := c.TLS.Validate(); err != nil {
		addf("%w", err)
	} else if !c.TLS.IsInsecure() {
		if _, err := NodeURI(c.Cluster, max(c.Self.Node, 1)); err != nil {
			addf("Cluster: %w", err)
		}
	}
	if c.HandshakeTimeout < 0 {
		addf("HandshakeTimeout is %v: must be positive", c.HandshakeTimeout)
	}
	if c.IOTimeout < 0 {
		addf("IOTimeout is %v: must be positive", c.IOTimeout)
	}
	if len(errs) > 0 {
		return fmt.Errorf("%w: %w", ErrInvalid, errors.Join(errs...))
	}
	return nil
}

// TCP is a [Network] that uses TCP, normally with mutual TLS. It is safe for
// concurrent use.
//
// Excluding TLS, a connection uses two goroutines and 80 KiB of buffers on the
// sender, and one goroutine and 16 KiB on the receiver. Its send queue holds up
// to 1024 frames or 64 MiB. A listener accepts up to 128 connections per node.
type TCP struct {
	cfg         TCPConfig
	self        Identity
	creds       *Reloader // nil when Insecure
	maxBacklog  int       // pending handshakes per listener
	logLimiters sync.Map  // category string to *logLimiter
	// resolve looks up a host name. Tests replace it.
	resolve func(ctx context.Context, host string) ([]netip.Addr, error)
	// ctx is canceled by Close.
	ctx    context.Context
	cancel context.CancelFunc
	// running counts dials and the goroutines of outbound connections. To avoid
	// racing with Wait, increment it only while it is nonzero, or with mu held and
	// closed false.
	running sync.WaitGroup

	mu        sync.Mutex
	closed    bool
	listeners map[string]*tcpListener // by bound address
	conns     map[*tcpConn]struct{}   // outbound connections with a running writer
}

var (
	_ Network   = (*TCP)(nil)
	_ Conn      = (*tcpConn)(nil)
	_ io.Closer = (*TCP)(nil)
)

// NewTCP validates cfg, loads its TLS credentials and returns a network, which the
// caller must close. Configuration errors wrap [ErrInvalid] and list every
// invalid field.
func NewTCP(cfg TCPConfig) (*TCP, error) {
	cfg = cfg.withDefaults()
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	if cfg.TLS.IsInsecure() {
		cfg.Logger.Warn("transport: insecure mode: traffic is not encrypted and peers are not authenticated",
			"node", cfg.Self.Node)
	}
	return newTCP(cfg, cfg.identity())
}

// newTCP returns a network that authenticates as self.
func newTCP(cfg TCPConfig, self Identity) (*TCP, error) {
	t := &TCP{
		self:       self,
		cfg:        cfg,
		maxBacklog: backlogLimit(),
		listeners:  make(map[string]*tcpListener),
		conns:      make(map[*tcpConn]struct{}),
		resolve: func(ctx context.Context, host string) ([]netip.Addr, error) {
			return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		},
	}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	if shared := cfg.TLS.shared; shared != nil && shared.self == self {
		t.creds = shared
	} else if !cfg.TLS.IsInsecure() {
		var err error
		if t.creds, err = NewReloader(t.ctx, cfg.TLS, self, cfg.Logger); err != nil {
			t.cancel()
			return nil, err
		}
		context.AfterFunc(t.ctx, t.creds.cancel)
	}
	return t, nil
}

// Close breaks all connections and closes all listeners. Pending and later Dial
// and Listen calls return [ErrClosed]. Close waits for running Receive, Serve and Admit
// calls, so it must not be called from them. It is idempotent and always returns
// nil.
func (t *TCP) Close() error {
	t.mu.Lock()
	t.closed = true
	t.cancel()
	for conn := range t.conns {
		conn.fail("network closed")
	}
	var open []*tcpListener
	for _, ln := range t.listeners {
		ln.shutdown()
		open = append(open, ln)
	}
	t.mu.Unlock()
	for _, ln := range open {
		if err := ln.Close(); err != nil {
			return err
		}
	}
	t.running.Wait()
	return nil
}

// beginDial registers a dial with t.running. It returns false if t is closed.
func (t *TCP) beginDial() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return false
	}
	t.running.Add(1)
	return true
}

// logInterval is the minimum time between warnings of one category.
const logInterval = 10 * time.Second

// logLimiter rate-limits one category of warnings.
type logLimiter struct {
	rate.Sometimes
	events atomic.Int64 // since the last logged warning
}

// warn logs an event that peers can trigger, at most once per logInterval for
// each category. Categories are never evicted and must come from a small set.
func (t *TCP) warn(category, msg string, args ...any) {
	v, _ := t.logLimiters.LoadOrStore(category, &logLimiter{Sometimes: rate.Sometimes{Interval: logInterval}})
	l := v.(*logLimiter)
	l.events.Add(1)
	var events int64
	l.Do(func() { events = l.events.Swap(0) }) // Do holds a lock, so log outside it
	if events > 0 {
		t.cfg.Logger.Warn("transport: "+msg, append(args, "node", t.cfg.Self.Node, "skipped", events-1)...)
	}
}

// probeInterval is the time between TCP keepalive probes.
const probeInterval = time.Second

// configureSocket makes the kernel detect a dead peer within about timeout,
// whether or not data is in flight. It ignores non-TCP connections, which tests
// use.
func configureSocket(conn net.Conn, timeout time.Duration) error {
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return nil
	}
	idle := max(timeout/2, probeInterval)
	err := tcp.SetKeepAliveConfig(net.KeepAliveConfig{
		Enable: true, Idle: idle, Interval: probeInterval, Count: max(int((timeout-idle)/probeInterval), 1),
	})
	if err != nil {
		return err
	}
	return setUserTimeout(tcp, timeout)
}
