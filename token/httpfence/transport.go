package httpfence

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"reflect"
	"strings"
	"sync/atomic"

	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

// Lease is the subset of *coordinator.Lease that a [Transport] uses. A request carries one token,
// so a lease set does not implement it. For a key of a set, or for a bare token, set [TokenHeader]
// yourself, and [SharedHeader] too if the key is not locked exclusively.
type Lease interface {
	// Token returns the fencing token.
	Token() token.Token
	// Err returns nil while the lease is held, and afterward the reason it ended.
	Err() error
	// Context returns a context that is canceled when the lease ends.
	Context() context.Context
}

// Transport is an [http.RoundTripper] that adds a lease's token to each request. When the lease
// ends, it cancels active requests, including reads of their bodies, and rejects new ones.
//
// It returns [token.ErrInvalid] without sending if the token is invalid, or if the request already
// has one. It does the same for a redirect to another scheme, host or port, where the token would
// not be checked.
//
// # Writes
//
// A write is a request with any method but GET, HEAD, OPTIONS and TRACE. It is done only if its
// response has a 2xx status and carries its token in [TokenHeader]. Transport also returns a
// response with a status of 400 or more, and a 307 or 308 that an [http.Client] can follow. Use
// [Error] to detect a guard's rejection among them.
//
// For any other response, and if the write fails after it may have reached the server, the error
// wraps [token.ErrUnknownOutcome]. It then never matches an error that means "not applied", such as
// [token.ErrStale]. For a 2xx status without the token, it also wraps [ErrNoGuard].
//
// [http.Client.Timeout] can replace that error, so set a deadline on the request's context instead.
// A client that retries can replace it too, so retry in Base.
//
// net/http sends a request with an Idempotency-Key header again if its connection fails, and Base
// may retry too. A guard's rejection of such a copy is also [token.ErrUnknownOutcome], because an
// earlier copy may have been applied.
//
// # Reads
//
// The response to a GET or HEAD must carry the token if its status is 2xx, 304, 404 or 410.
// Otherwise no guard has seen the read, and the error wraps [ErrNoGuard]. Send reads that need no
// fence through another client. Transport returns any other response to a read.
//
// Each read also carries a new random value in [NonceHeader], which the guard returns. If a
// response with one of those statuses has another value, a cache has stored it for an earlier read,
// and the error wraps ErrNoGuard too. Make the cache pass on every request that has a token.
type Transport struct {
	// Base sends the requests. If nil, http.DefaultTransport is used. Base should leave
	// redirects to the caller: one that follows them can send the token to another origin.
	// Transport sees the retries of Base only if they reach net/http with the request's context.
	// After any others, a rejection does not prove that an earlier attempt has failed.
	Base http.RoundTripper
	// Lease supplies the token. Required.
	Lease Lease
	// Shared says that Lease is not exclusive. The guard then checks reads without raising
	// the fence, and rejects writes. Otherwise a read makes the tokens of earlier concurrent
	// readers stale. A [token.Lease], such as a *coordinator.Lease, says so itself.
	Shared bool
}

// RoundTrip implements http.RoundTripper.
func (t *Transport) RoundTrip(req *http.Request) (*http.Response, error) {
	out, err := t.prepare(req)
	if err != nil {
		if req.Body != nil {
			_ = req.Body.Close() // required by the RoundTripper contract
		}
		return nil, err
	}
	ctx, cancel := context.WithCancelCause(req.Context())
	lease := t.Lease.Context()
	stop := context.AfterFunc(lease, func() {
		cancel(fmt.Errorf("httpfence: lease ended: %w", context.Cause(lease)))
	})
	end := func() {
		stop()
		cancel(nil)
	}
	var trace connTrace
	out = out.WithContext(httptrace.WithClientTrace(ctx, trace.hooks()))
	base := t.Base
	if base == nil {
		base = http.DefaultTransport
	}
	resp, err := base.RoundTrip(out)
	if err != nil {
		err = withCause(ctx, err)
		end()
		if trace.maybeSent() && isWrite(req) {
			err = guard.UnknownOutcome(err)
		}
		return nil, err
	}
	if err := checkAnswer(out, resp, trace.repeated()); err != nil {
		_ = resp.Body.Close()
		end()
		return nil, err
	}
	resp.Request = req
	resp.Body = &leaseBody{ReadCloser: resp.Body, ctx: ctx, end: end}
	return resp, nil
}

// prepare returns a copy of the request with the headers added.
func (t *Transport) prepare(req *http.Request) (*http.Request, error) {
	if v := reflect.ValueOf(t.Lease); !v.IsValid() || v.Kind() == reflect.Pointer && v.IsNil() {
		return nil, fmt.Errorf("%w: Transport.Lease is nil", token.ErrInvalid)
	}
	if err := t.Lease.Err(); err != nil {
		return nil, fmt.Errorf("httpfence: request not sent: %w", err)
	}
	if ctx := req.Context(); ctx.Err() != nil {
		return nil, withCause(ctx, fmt.Errorf("httpfence: request not sent: %w", ctx.Err()))
	}
	if err := sameOrigin(req); err != nil {
		return nil, err
	}
	if len(req.Header.Values(TokenHeader)) > 0 {
		return nil, fmt.Errorf("%w: request already has a %s header", token.ErrInvalid, TokenHeader)
	}
	fence := t.Lease.Token()
	if !fence.Valid() {
		return nil, fmt.Errorf("%w: Transport.Lease has token %s", token.ErrInvalid, fence)
	}
	out := req.Clone(req.Context())
	if out.Header == nil {
		out.Header = make(http.Header)
	}
	out.Header.Set(TokenHeader, fence.String())
	if !isWrite(req) {
		out.Header.Set(NonceHeader, rand.Text())
	}
	if t.shared() {
		out.Header.Set(SharedHeader, "true")
	}
	return out, nil
}

// shared reports whether the key of the lease can have other holders.
func (t *Transport) shared() bool {
	if lease, ok := t.Lease.(token.Lease); ok && !t.Shared {
		_, err := lease.Writes() // fails if a key is not locked exclusively
		return err != nil
	}
	return t.Shared
}

// firstRequest returns the request whose redirects have led to req, or req itself.
func firstRequest(req *http.Request) *http.Request {
	for req.Response != nil && req.Response.Request != nil {
		req = req.Response.Request
	}
	return req
}

// sameOrigin rejects a redirect away from the origin of the first request.
func sameOrigin(req *http.Request) error {
	first := firstRequest(req)
	if first.URL.Scheme != req.URL.Scheme || first.URL.Host != req.URL.Host {
		return fmt.Errorf("%w: redirected from %s://%s to another origin, %s://%s",
			token.ErrInvalid, first.URL.Scheme, first.URL.Host, req.URL.Scheme, req.URL.Host)
	}
	return nil
}

// connTrace records whether a request may have reached the server, and how often.
type connTrace struct {
	requested, got atomic.Bool
	copies         atomic.Int32
}

func (t *connTrace) hooks() *httptrace.ClientTrace {
	return &httptrace.ClientTrace{
		GetConn: func(string) { t.requested.Store(true) },
		GotConn: func(httptrace.GotConnInfo) { t.got.Store(true) },
		// Count the token and not the connections. Base may use the context for other requests,
		// such as one for credentials.
		WroteHeaderField: func(name string, _ []string) {
			if strings.EqualFold(name, TokenHeader) {
				t.copies.Add(1)
			}
		},
	}
}

// repeated reports whether the request was sent more than once.
func (t *connTrace) repeated() bool { return t.copies.Load() > 1 }

// maybeSent is false only if the transport tried and failed to get a connection.
// A transport that calls no trace hooks may have sent the request.
func (t *connTrace) maybeSent() bool { return t.got.Load() || !t.requested.Load() }

// withCause adds the cause of ctx to err if ctx is done. The cause may be the result of another
// write, and net/http puts it into err itself, so withCause filters both.
func withCause(ctx context.Context, err error) error {
	cause := context.Cause(ctx)
	if cause == nil {
		return err
	}
	if !errors.Is(err, cause) {
		err = fmt.Errorf("%w: %w", cause, err)
	}
	return guard.HideNotApplied(err)
}

// leaseBody is a response body whose reads fail once the lease ends.
type leaseBody struct {
	io.ReadCloser
	ctx context.Context
	end func() // idempotent
}

// Read implements io.Reader.
func (b *leaseBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err != nil && err != io.EOF {
		err = withCause(b.ctx, err)
	}
	return n, err
}

// Close implements io.Closer.
func (b *leaseBody) Close() error {
	defer b.end()
	return b.ReadCloser.Close()
}
