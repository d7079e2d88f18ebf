package httpfence

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net/http"
	"slices"
	"time"

	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

// Default values for [Config].
const (
	DefaultMaxRequestBytes = 1 << 20
	DefaultMaxRequests     = 256
	DefaultMaxWaiters      = 32
	DefaultBodyTimeout     = 30 * time.Second
	DefaultWaitTimeout     = 30 * time.Second
	DefaultHandlerTimeout  = time.Minute
	DefaultResponseTimeout = 10 * time.Second
)

// RequestBytesLimit is the upper bound for Config.MaxRequestBytes.
const RequestBytesLimit = 64 << 20

// Config configures a [Guard]. Only Resource is required; other fields use their
// default when zero. The functions may be called concurrently.
type Config struct {
	// Resource returns the name of the resource that a request accesses; see
	// [ByPath]. Requests that can modify the same data must get the same name. It
	// must not read the body, and may be called more than once for a request. An
	// error or invalid name rejects the request, so route unguarded paths around the
	// guard.
	Resource func(*http.Request) (string, error)
	// Verify is called before a token raises a fence, with the resource locked and a
	// context that ends after WaitTimeout. It keeps a token that the cluster never
	// issued from making those of all holders stale. An error that wraps
	// [token.ErrInvalid] rejects the token and is shown to the client. Any other error
	// means that the token could not be checked, and the client may retry.
	//
	// By default every valid token passes. To check one, ask the cluster
	// who holds the resource's lock key; see the example of Coordinator.Inspect.
	Verify func(context.Context, token.Write) error
	// Safe reports whether a request is read-only and therefore needs no token. By
	// default GET, HEAD, OPTIONS and TRACE are safe.
	Safe func(*http.Request) bool
	// OnStale, if set, is called for each request rejected as stale. It runs after
	// the resource is unlocked, so blocking delays only that request.
	OnStale func(*token.StaleError)
	// Logger receives the failures of the store and of Verify, which are hidden from
	// clients, and the refusals of Guard.Wrap. Like OnStale, it can delay only the failed
	// request. The default is slog.Default().
	Logger *slog.Logger

	// MaxRequestBytes limits a request body, which is buffered in memory. The
	// default is 1 MiB and the maximum is RequestBytesLimit.
	MaxRequestBytes int64
	// MaxRequests limits the requests that have locked their resource and have not yet
	// begun their response. Further requests get status 503. The default is 256.
	//
	// Requests that wait for their client or for a resource do not count. They share
	// the memory for MaxRequests requests of the maximum size. When that
	// is full, the oldest gets status 503, or its response is aborted.
	MaxRequests int
	// MaxWaiters limits the requests waiting for one resource. Further requests get
	// status 503. The default is 32.
	MaxWaiters int
	// BodyTimeout limits the time to read a request body. The default is 30 seconds. Like
	// ResponseTimeout, it needs a ResponseWriter that supports deadlines.
	BodyTimeout time.Duration
	// WaitTimeout limits the wait for a resource, after which the request gets
	// status 503. The default is 30 seconds.
	WaitTimeout time.Duration
	// HandlerTimeout is the timeout of the handler's context for a write or a shared
	// read. A handler that ignores it keeps the resource locked. One that returns must
	// have stopped writing, which the ServeHTTP method of a gRPC server does not ensure.
	// If its answer after the timeout is nothing, or status 200 without a body, the guard sends
	// 504. The write may have been applied. The default is 1 minute.
	HandlerTimeout time.Duration
	// ResponseTimeout limits the total time for which the response to a write or a
	// shared read may wait for its client. The response is then aborted. The default is
	// 10 seconds, or half of HandlerTimeout if that is shorter, but at least 1 second.
	// Keep it well below HandlerTimeout, or a client that does not read can make a write time out.
	// It has no effect if a middleware wraps the ResponseWriter without an Unwrap method.
	ResponseTimeout time.Duration
}

// minResponseTimeout is the lowest default for Config.ResponseTimeout.
const minResponseTimeout = time.Second

func (c Config) withDefaults() Config {
	if c.Verify == nil {
		c.Verify = func(context.Context, token.Write) error { return nil }
	}
	if c.Safe == nil {
		c.Safe = safeMethod
	}
	if c.OnStale == nil {
		c.OnStale = func(*token.StaleError) {}
	}
	if c.Logger == nil {
		c.Logger = slog.Default()
	}
	c.MaxRequestBytes = cmp.Or(c.MaxRequestBytes, DefaultMaxRequestBytes)
	c.MaxRequests = cmp.Or(c.MaxRequests, DefaultMaxRequests)
	c.MaxWaiters = cmp.Or(c.MaxWaiters, DefaultMaxWaiters)
	c.BodyTimeout = cmp.Or(c.BodyTimeout, DefaultBodyTimeout)
	c.WaitTimeout = cmp.Or(c.WaitTimeout, DefaultWaitTimeout)
	c.HandlerTimeout = cmp.Or(c.HandlerTimeout, DefaultHandlerTimeout)
	c.ResponseTimeout = cmp.Or(c.ResponseTimeout, min(DefaultResponseTimeout, max(c.HandlerTimeout/2, minResponseTimeout)))
	return c
}

// budgetBytes returns the memory for requests that do not count against MaxRequests.
func (c Config) budgetBytes() int64 {
	requests := int64(min(c.MaxRequests, math.MaxInt32)) // so that the product does not overflow
	return requests * (requestOverhead + c.MaxRequestBytes)
}

// safeMethods are defined by RFC 9110, section 9.2.1. Any other method, including
// a lowercase spelling, is treated as a write.
var safeMethods = []string{http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace}

func safeMethod(r *http.Request) bool { return slices.Contains(safeMethods, r.Method) }

// check reports all invalid fields.
func (c Config) check() error {
	var errs []error
	report := func(format string, args ...any) {
		errs = append(errs, fmt.Errorf("%w: Config."+format, append([]any{token.ErrInvalid}, args...)...))
	}
	if c.Resource == nil {
		report("Resource is nil")
	}
	if c.MaxRequestBytes < 0 || c.MaxRequestBytes > RequestBytesLimit {
		report("MaxRequestBytes is %d, want 0 to %d", c.MaxRequestBytes, RequestBytesLimit)
	}
	for _, f := range []struct {
		name  string
		value int
	}{{"MaxRequests", c.MaxRequests}, {"MaxWaiters", c.MaxWaiters}} {
		if f.value < 0 {
			report("%s is %d, must not be negative", f.name, f.value)
		}
	}
	for _, f := range []struct {
		name  string
		value time.Duration
	}{
		{"BodyTimeout", c.BodyTimeout}, {"WaitTimeout", c.WaitTimeout},
		{"HandlerTimeout", c.HandlerTimeout}, {"ResponseTimeout", c.ResponseTimeout},
	} {
		if f.value < 0 {
			report("%s is %v, must not be negative", f.name, f.value)
		}
	}
	return errors.Join(errs...)
}

// Guard is HTTP middleware that checks fencing tokens. It is safe for concurrent
// use. Guards do not coordinate with each other, so all requests for a resource
// must pass through the same Guard.
type Guard struct {
	store   Store
	cfg     Config
	locks   guard.KeyMutex
	running chan struct{} // semaphore for Config.MaxRequests
	budget  budget
}

// New returns a guard that uses store exclusively. The caller remains responsible
// for closing the store. Invalid arguments return [token.ErrInvalid].
func New(store Store, cfg Config) (*Guard, error) {
	err := cfg.check()
	if store == nil {
		err = errors.Join(fmt.Errorf("%w: store is nil", token.ErrInvalid), err)
	}
	if err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	return &Guard{
		store:   store,
		cfg:     cfg,
		locks:   guard.KeyMutex{MaxWaiters: cfg.MaxWaiters},
		running: make(chan struct{}, cfg.MaxRequests),
		budget:  budget{limit: cfg.budgetBytes()},
	}, nil
}

// Format implements [fmt.Formatter]. It prints only the type, whatever the verb, so that
// g can be printed while it is in use.
func (g *Guard) Format(f fmt.State, _ rune) { _, _ = fmt.Fprint(f, "httpfence.Guard") }

// Wrap returns a handler that passes a write to next only if its token is at
// least the resource's fence. See the package documentation for details. Handlers
// that modify the same resources must be wrapped by the same Guard.
//
// The resource is unlocked when next returns, so next must have finished its writes by then. Put
// [http.TimeoutHandler] around both the guard and the router. If next is one, the returned handler
// answers every request with status 500 and logs the reason. One that is behind a router or another
// middleware shows only when it answers. Each write then gets the same 500, but its handler has
// run. Wrap cannot see one that bypasses or buffers the guard's ResponseWriter, as in Gin.
//
// Do not wrap a Gin router, which hides some failures from the guard. Use the module ginfence.
func (g *Guard) Wrap(next http.Handler) http.Handler {
	if isTimeoutHandler(next) {
		return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			g.logTimeoutHandler()
			refuseTimeoutHandler(w)
		})
	}
	next = removingUploads(next)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r = protectHeaders(r)
		x := &exchange{Guard: g, next: next}
		if !x.serve(w, r) {
			return
		}
		if c := x.confirmation; c != nil { // a read under an exclusive lease
			c.serve(next, &readWriter{ResponseWriter: w, confirmation: c}, r)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// Accept raises the fence of the lease's key to its token without writing. A new holder calls it
// before reading. It blocks until the resource is free or ctx is done.
//
// The key must be the name that [Config.Resource] returns, such as "/documents/7". If it is not,
// pass a [token.Write] with that name. Otherwise Accept raises a fence that no request checks.
//
// It returns a [*token.StaleError] for a stale token, and [token.ErrInvalid] if lease is invalid,
// is of a semaphore, has a shared key, several keys to fence or an idempotency key, or is rejected
// by [Config.Verify]. If ctx is canceled, the error wraps [context.Canceled]. Other errors wrap
// [ErrUnavailable] and their cause. After a cancellation or a store error, the fence may have been
// raised.
func (g *Guard) Accept(ctx context.Context, lease token.Lease) error {
	w, err := guard.SingleWrite(lease)
	if err != nil {
		return err
	}
	if w.IdempotencyKey != "" {
		return fmt.Errorf("%w: Accept takes no idempotency key", token.ErrInvalid)
	}
	unlock, err := g.locks.Lock(ctx, w.Resource)
	if err != nil {
		return unavailable(ctx, err)
	}
	defer unlock()
	return g.accept(ctx, w)
}

// accept checks w.Token and raises the fence. It returns a *token.StaleError or a
// rejectedTokenError, or the result of unavailable. The resource must be locked.
func (g *Guard) accept(ctx context.Context, w token.Write) error {
	saved, err := g.checkToken(ctx, w)
	if err != nil || saved {
		return err
	}
	if err := g.verify(ctx, w); err != nil {
		return err
	}
	if err := g.store.Save(ctx, w.Resource, w.Token); err != nil {
		return unavailable(ctx, err)
	}
	return nil
}

// checkToken checks w.Token against the fence of its resource, or the floor if it has none. It
// reports whether the token is already saved as the resource's fence.
//
// A token that equals the floor is not. If its holder wrote without a fence of its own, the next
// pruning of another resource would make the token stale.
func (g *Guard) checkToken(ctx context.Context, w token.Write) (saved bool, err error) {
	highest, found, err := g.store.Load(ctx, w.Resource)
	if err != nil {
		return false, unavailable(ctx, err)
	}
	if err := w.CheckFence(highest); err != nil {
		if stale, ok := errors.AsType[*token.StaleError](err); ok {
			stale.Pruned = !found
		}
		return false, err
	}
	return found && w.Token == highest, nil
}

// unavailable wraps err in ErrUnavailable, unless it reports only that the caller has canceled ctx.
func unavailable(ctx context.Context, err error) error {
	if isCancellation(ctx, err) {
		return cancellation(ctx)
	}
	return fmt.Errorf("%w: %w", ErrUnavailable, err)
}

// isCancellation reports whether ctx was canceled, and err is the result of that.
func isCancellation(ctx context.Context, err error) bool {
	canceled := errors.Is(ctx.Err(), context.Canceled)
	reportsContext := errors.Is(err, context.Canceled) || errors.Is(err, context.Cause(ctx)) // an http.Client returns the cause
	return canceled && reportsContext
}

// cancellation returns the error of a canceled context with its cause, such as the loss of a lease.
func cancellation(ctx context.Context) error {
	// An errgroup cancels its context with the first error. If that is the timeout of a call for
	// resource a, the canceled call for resource b must not match it.
	if cause := context.Cause(ctx); errors.Is(cause, context.DeadlineExceeded) {
		return fmt.Errorf("%w: %v", ctx.Err(), cause)
	}
	return withCause(ctx, ctx.Err())
}

// rejectedTokenError is an error with which Config.Verify has rejected a token.
type rejectedTokenError struct{ error }

func (e rejectedTokenError) Unwrap() error { return e.error }

// verify calls Config.Verify. It returns a rejectedTokenError or the result of unavailable.
func (g *Guard) verify(ctx context.Context, w token.Write) error {
	ctx, cancel := context.WithTimeout(ctx, g.cfg.WaitTimeout)
	defer cancel()
	err := g.cfg.Verify(ctx, w)
	if errors.Is(err, token.ErrInvalid) && !isCancellation(ctx, err) {
		return rejectedTokenError{err}
	}
	if err != nil {
		return unavailable(ctx, fmt.Errorf("verify token: %w", err))
	}
	return nil
}

// ResetFence lowers the fence of r.Resource from r.From to r.To. See [token.Reset] for when and
// how to do that safely. It blocks until the resource is free or ctx is done.
//
// It returns [token.ErrFenceChanged] if the fence is another one, and [token.ErrInvalid] if r is
// invalid. Other errors wrap [context.Canceled] or [ErrUnavailable], and the call can then be
// retried.
func (g *Guard) ResetFence(ctx context.Context, r token.Reset) error {
	if err := r.Validate(); err != nil {
		return err
	}
	unlock, err := g.locks.Lock(ctx, r.Resource)
	if err != nil {
		return unavailable(ctx, err)
	}
	defer unlock()
	highest, err := g.Highest(ctx, r.Resource)
	if err != nil {
		return err
	}
	if err := r.CheckFence(highest); err != nil {
		return err
	}
	if err := g.store.Save(ctx, r.Resource, r.To); err != nil {
		return unavailable(ctx, err)
	}
	return nil
}

// Highest returns the highest token accepted for resource. If the resource has no fence, it returns
// the floor, which is zero until [Guard.PruneFences] raises it. It does not wait for a running
// write. Store errors wrap [ErrUnavailable].
func (g *Guard) Highest(ctx context.Context, resource string) (token.Token, error) {
	highest, _, err := g.store.Load(ctx, resource)
	if err != nil {
		return 0, unavailable(ctx, err)
	}
	return highest, nil
}

// PruneFences deletes the fences whose resources begin with prefix and that have not been used for
// olderThan. It returns their number, even if it fails. The prefix is compared byte by byte, and
// the empty prefix matches all resources. Every check of a token uses a fence, and so does
// [Guard.Highest]. PruneFences blocks until it has examined all fences or ctx is done. Requests
// continue meanwhile.
//
// The store keeps the highest deleted fence as its floor, which stands for the fence of every
// resource that has none, even outside prefix. A stale holder is therefore still rejected, whatever
// the clocks say. A fence above [token.At] of the time olderThan ago is kept, so that a token that
// is too high cannot become the floor.
//
// The floor can also reject a lease that is still held, if it was requested more than olderThan ago
// and its resource has no fence. [token.StaleError.Pruned] is then set. So let [Config.Resource]
// return one name outside prefix for all that a leader writes, and let the leader send a request
// for it when its term begins.
//
// It returns [token.ErrInvalid] if olderThan is below one millisecond, or prefix is neither empty
// nor a valid name. Other errors wrap [context.Canceled] or [ErrUnavailable], and leave the store
// safe to use.
func (g *Guard) PruneFences(ctx context.Context, prefix string, olderThan time.Duration) (int64, error) {
	if err := guard.ValidatePrefix(prefix); err != nil {
		return 0, err
	}
	if olderThan < time.Millisecond {
		return 0, fmt.Errorf("%w: age %v is less than a millisecond", token.ErrInvalid, olderThan)
	}
	// No resource needs to be locked. If a request has passed its check and its fence is then
	// deleted, it still saves any higher token, and later requests still wait for its handler.
	deleted, err := g.store.Prune(ctx, prefix, time.Now().Add(-olderThan))
	if err != nil {
		return deleted, unavailable(ctx, err)
	}
	return deleted, nil
}
