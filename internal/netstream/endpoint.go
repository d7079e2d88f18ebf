package netstream

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/palisade-go/palisade/transport"
)

// Config configures an [Endpoint].
type Config struct {
	// Identity names the local process. With TLS, it must match the certificate.
	Identity transport.Identity
	// TLS configures mutual authentication. It is required; use [transport.Insecure] for plaintext.
	TLS transport.TLS
	// Version is the newest version of the services' protocols that this process supports. It must
	// also support the version before. Peers that are further apart reject each other with
	// CodeProtocol. The default is 1.
	Version uint16
	// Logger receives errors from background work, and must not block. Warnings that peers can
	// trigger are logged at most once every 10 seconds per category. If nil, logging is disabled.
	Logger *slog.Logger
	// Network replaces TCP and the system's resolver, if it is not nil.
	Network Network
	// SchedulingDelay, if not nil, returns how long a goroutine currently waits for a CPU, here or
	// in the peers; see [Endpoint.Extend]. It must not block.
	SchedulingDelay func() time.Duration
}

// An Endpoint opens and accepts the streams of one process, and keeps its credentials current.
// It is safe for concurrent use.
type Endpoint struct {
	self        transport.Identity
	version     uint16
	network     Network
	logger      *slog.Logger
	credentials *reloader // nil without TLS
	resolver    *resolver
	logLimiters sync.Map // category string to *logLimiter

	schedulingDelay func() time.Duration // may be nil

	ctx     context.Context // canceled by Close, under mu
	cancel  context.CancelFunc
	running sync.WaitGroup // see spawn

	mu       sync.Mutex
	listener net.Listener // nil before Listen
}

// New returns an Endpoint, which the caller must close. It loads the credentials, which blocks
// until they are read, ctx is done or 30 seconds have passed. ctx applies only to the call.
//
// The error wraps [transport.ErrInvalid] if the identity or the credentials are invalid, or if the
// certificate names another cluster, role or client.
func New(ctx context.Context, cfg Config) (*Endpoint, error) {
	if err := errors.Join(checkProcess(cfg.Identity), cfg.TLS.Validate()); err != nil {
		return nil, invalid(err)
	}
	e := &Endpoint{
		schedulingDelay: cfg.SchedulingDelay,
		self:            cfg.Identity,
		version:         cmp.Or(cfg.Version, 1),
		network:         cfg.Network,
		logger:          cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)),
	}
	if e.network == nil {
		e.network = tcpNetwork{}
	}
	if cfg.TLS != insecure {
		var err error
		e.credentials, err = loadCredentials(ctx, cfg.TLS, e.self, e.logger)
		if err != nil {
			return nil, invalid(err)
		}
	}
	e.ctx, e.cancel = context.WithCancel(context.Background())
	e.resolver = newResolver(e.network, e.spawn)
	if e.credentials != nil {
		e.spawn(e.credentials.run)
	}
	return e, nil
}

// Expiry returns the expiry of the credentials in use. It does not block.
func (e *Endpoint) Expiry() transport.Expiry {
	if e.credentials == nil {
		return transport.Expiry{}
	}
	return e.credentials.expiry()
}

// Close stops listening, and closes all streams. Pending and later dials return [ErrClosed].
// Close waits for the running calls of the handler, so it must not be called from one. It may be
// called more than once.
func (e *Endpoint) Close() {
	e.mu.Lock()
	// The listener closes first. A peer that sees its stream end dials again at once, and takes a
	// refusal as evidence that this process has exited.
	if e.listener != nil && e.ctx.Err() == nil {
		_ = e.listener.Close()
	}
	e.cancel()
	e.mu.Unlock()
	e.running.Wait()
}

// spawn runs fn on a new goroutine, with a context that Close cancels before it waits for fn. If
// the endpoint is closed, spawn returns false instead.
func (e *Endpoint) spawn(fn func(context.Context)) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.ctx.Err() != nil {
		return false
	}
	e.running.Go(func() { fn(e.ctx) })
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
// each category. Categories are never removed and must come from a small set.
func (e *Endpoint) warn(category, msg string, args ...any) {
	v, _ := e.logLimiters.LoadOrStore(category, &logLimiter{Sometimes: rate.Sometimes{Interval: logInterval}})
	l := v.(*logLimiter)
	l.events.Add(1)
	var events int64
	l.Do(func() { events = l.events.Swap(0) }) // Do holds a lock, so log outside it
	if events > 0 {
		e.logger.Warn("transport: "+msg, append(args, "skipped", events-1)...)
	}
}

// delaysPerExchange is twice the number of times that a dial, a TLS handshake and one request wait
// for the network, on both sides together.
const delaysPerExchange = 16

// Extend returns the timeout for an exchange with a peer. That is timeout, unless processes that
// are starved of CPU time need longer. With a fixed limit, they could never replace a connection.
func (e *Endpoint) Extend(timeout time.Duration) time.Duration {
	if e.schedulingDelay == nil {
		return timeout
	}
	return max(timeout, delaysPerExchange*e.schedulingDelay())
}
