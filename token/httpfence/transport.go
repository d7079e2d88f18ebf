package httpfence

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"reflect"
	"sync/atomic"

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
// has one.
//
// If a write fails after it may have reached the server, the error wraps
// [token.ErrUnknownOutcome]. [http.Client.Timeout] can replace that error, so set a deadline on the
// request's context instead. A client that retries can replace it too, so retry in Base. A guard's
// rejection is a normal response; use [Error] to detect it.
//
// # Redirects
//
// Transport returns [token.ErrInvalid] for a redirect to another scheme, host or port, where the
// token would not be checked. It does the same if a write gets status 301, 302 or 303, because an
// [http.Client] would send a GET in its place.
//
// The exception is a 302 or 303 from a guarded handler, whose response has [TokenHeader]. That
// handler has already run, so an error or rejection of the GET does not mean that the write failed.
type Transport struct {
	// Base sends the requests. If nil, http.DefaultTransport is used. Base should leave
	// redirects to the caller: one that follows them can send the token to another origin. If Base
	// retries, a rejection does not prove that an earlier attempt has failed.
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
			err = fmt.Errorf("%w: %w", token.ErrUnknownOutcome, err)
		}
		return nil, err
	}
	// A Base that wraps an http.Client, as retrying ones do, follows redirects itself.
	if err := checkRedirects(resp.Request); err != nil {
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
	if err := checkRedirects(req); err != nil {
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
	if t.shared() {
		out.Header.Set(SharedHeader, "true")
	}
	return out, nil
}

// shared reports whether the key of the lease can have other holders.
func (t *Transport) shared() bool {
	if lease, ok := t.Lease.(token.Lease); ok && !t.Shared {
		_, err := lease.Writes() // fails only if the lease has no exclusive key
		return err != nil
	}
	return t.Shared
}

// sameOrigin rejects a redirect away from the origin of the first request.
func sameOrigin(req *http.Request) error {
	first := req
	for first.Response != nil && first.Response.Request != nil {
		first = first.Response.Request
	}
	if first.URL.Scheme != req.URL.Scheme || first.URL.Host != req.URL.Host {
		return fmt.Errorf("%w: redirected from %s://%s to another origin, %s://%s",
			token.ErrInvalid, first.URL.Scheme, first.URL.Host, req.URL.Scheme, req.URL.Host)
	}
	return nil
}

// checkRedirects rejects req if a redirect that led to it has turned a write into a read,
// unless the handler itself sent that redirect. Without this rule:
//
//  1. A client sends a PUT. A router redirects it to a cleaner path, or a middleware to a login
//     page.
//  2. The http.Client follows with a GET, which succeeds.
//  3. The caller sees status 200, although nothing was written.
//
// A handler may answer a write with 302 or 303, to show its result. The token header tells that
// response from one that was sent before the guard. A 301 is rejected even with the header,
// because a guard around a whole router also adds it to the router's own redirects.
func checkRedirects(req *http.Request) error {
	for req != nil && req.Response != nil && req.Response.Request != nil {
		redirect := req.Response
		becameRead := isWrite(redirect.Request) && !isWrite(req)
		_, err := tokenOf(redirect.Header)
		passedGuard := err == nil
		fromHandler := passedGuard && isResultRedirect(redirect.StatusCode)
		if becameRead && !fromHandler {
			return fmt.Errorf("%w: status %d redirects a %s to %s as a %s, so the write may be lost; check the URL and the credentials",
				token.ErrInvalid, redirect.StatusCode, redirect.Request.Method, req.URL.Redacted(), req.Method)
		}
		req = redirect.Request
	}
	return nil
}

// isResultRedirect reports whether status is a redirect with which a handler may answer a write
// that it has applied.
func isResultRedirect(status int) bool {
	return status == http.StatusFound || status == http.StatusSeeOther
}

// isWrite reports whether a client's request has an unsafe method. An empty method means GET.
func isWrite(req *http.Request) bool { return req.Method != "" && !safeMethod(req) }

// connTrace records whether a request may have reached the server.
type connTrace struct{ requested, got atomic.Bool }

func (t *connTrace) hooks() *httptrace.ClientTrace {
	return &httptrace.ClientTrace{
		GetConn: func(string) { t.requested.Store(true) },
		GotConn: func(httptrace.GotConnInfo) { t.got.Store(true) },
	}
}

// maybeSent is false only if the transport tried and failed to get a connection.
// A transport that calls no trace hooks may have sent the request.
func (t *connTrace) maybeSent() bool { return t.got.Load() || !t.requested.Load() }

// withCause adds the cause of ctx to err if ctx is done.
func withCause(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil && !errors.Is(err, cause) {
		return fmt.Errorf("%w: %w", cause, err)
	}
	return err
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
