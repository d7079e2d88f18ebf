package httpfence

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"slices"
	"time"

	"github.com/palisade-go/palisade/token"
)

// exchange is the state of one request.
//
// A guarded request first has a reservation in the budget, while it receives its body and waits
// for its resource. It then counts against Config.MaxRequests until it begins its response, for
// which clientWriter makes another reservation. Only the middle part is independent of all
// clients, so only that part may keep other requests out.
type exchange struct {
	*Guard
	next http.Handler

	client      *clientWriter
	waiting     context.Context // the request's context, also canceled if the budget reclaims it
	reservation *reservation    // until the resource is locked
	isRunning   bool            // the request counts against Config.MaxRequests
	bodyBytes   int

	// confirmation is set once the request has been parsed. It takes effect only when the handler
	// is called.
	confirmation *confirmation

	// notify, if set, calls Config.OnStale or Config.Logger. They may block, so it
	// runs only after the request has released everything.
	notify func()
}

// serve handles a request. It returns true instead if the request is a read that may proceed
// without the guard.
func (x *exchange) serve(w http.ResponseWriter, r *http.Request) (proceed bool) {
	safe := x.cfg.Safe(r)
	readings := otherReadings(r)
	if slices.ContainsFunc(readings, func(other *http.Request) bool { return x.cfg.Safe(other) != safe }) {
		kindInvalid.problem("ambiguous headers make the request both a read and a write").ServeHTTP(w, r)
		return false
	}
	shared := len(r.Header.Values(SharedHeader)) > 0
	if safe && !shared && len(r.Header.Values(TokenHeader)) == 0 {
		return true
	}

	defer func() { // deferred first so that it runs last, even after a panic
		if x.notify != nil {
			x.notify()
		}
	}()
	x.client = &clientWriter{ResponseWriter: w, exchange: x, remaining: x.cfg.ResponseTimeout}
	defer x.client.close()
	problem := x.process(w, r, readings, safe)
	if problem != nil {
		problem.ServeHTTP(x.client, r)
	}
	return problem == nil && safe && !shared
}

// process checks a guarded request, and runs its handler if that needs the resource locked. If it
// rejects the request, it returns the problem. Sending that after the resource is unlocked
// keeps a slow client from blocking others.
func (x *exchange) process(w http.ResponseWriter, r *http.Request, readings []*http.Request, safe bool) *Problem {
	write, problem := x.parseRequest(r, readings)
	if problem != nil {
		return problem
	}
	x.confirmation = &confirmation{dst: w, token: write.Token, nonce: r.Header.Get(NonceHeader), isWrite: !safe}
	x.waiting, x.reservation = x.budget.reserve(r.Context(), 0)
	defer x.reservation.release()
	switch {
	case len(r.Header.Values(SharedHeader)) > 0:
		return x.serveShared(w, r, write)
	case safe:
		return x.serveRead(r, write)
	}
	return x.serveWrite(w, r, write)
}

// parseRequest extracts and validates the token and resource. readings are
// the otherReadings of r.
func (x *exchange) parseRequest(r *http.Request, readings []*http.Request) (token.Write, *Problem) {
	var w token.Write
	var err error
	w.Token, err = tokenOf(r.Header)
	if errors.Is(err, errNoToken) {
		return w, kindMissingToken.problem("%v", err)
	}
	if err != nil {
		return w, kindInvalid.problem("%v", err)
	}
	w.Resource, err = x.cfg.Resource(r)
	if err != nil {
		return w, kindInvalid.problem("invalid resource: %v", err)
	}
	for _, other := range readings {
		if resource, err := x.cfg.Resource(other); err != nil || resource != w.Resource {
			return w, kindInvalid.problem("a header that names the resource is repeated, spelled differently or listed in Connection")
		}
	}
	if err := w.Validate(); err != nil {
		return w, kindInvalid.problem("%v", err)
	}
	return w, nil
}

// lock locks resource, waiting at most Config.WaitTimeout, and moves the request from the
// budget to Config.MaxRequests.
func (x *exchange) lock(resource string) (unlock func(), problem *Problem) {
	ctx, cancel := context.WithTimeout(x.waiting, x.cfg.WaitTimeout)
	defer cancel()
	unlockResource, err := x.locks.Lock(ctx, resource)
	if err != nil {
		return nil, kindBusy.problem("resource %.64q: %v", resource, cmp.Or(context.Cause(ctx), err))
	}
	select {
	case x.running <- struct{}{}:
	default:
		unlockResource()
		return nil, kindBusy.problem("%d requests in flight", x.cfg.MaxRequests)
	}
	x.isRunning = true
	x.reservation.release()
	return func() {
		x.stopRunning() // first, so that the resource's next request can take the place
		unlockResource()
	}, nil
}

// stopRunning stops counting the request against Config.MaxRequests.
func (x *exchange) stopRunning() {
	if x.isRunning {
		x.isRunning = false
		<-x.running
	}
}

// serveRead checks and raises the fence for a request with a safe method, such as
// GET. It returns nil if the request may proceed.
func (x *exchange) serveRead(r *http.Request, write token.Write) *Problem {
	unlock, problem := x.lock(write.Resource)
	if problem != nil {
		return problem
	}
	defer unlock()
	if err := x.accept(r.Context(), write); err != nil {
		return x.reject(write, err)
	}
	return nil
}

// serveShared checks and runs a read under a shared lease. The resource stays
// locked while the handler runs, so that it cannot see a newer holder's write.
func (x *exchange) serveShared(w http.ResponseWriter, r *http.Request, read token.Write) *Problem {
	switch {
	case !slices.Equal(r.Header.Values(SharedHeader), []string{"true"}):
		return kindInvalid.problem(`%s must be "true" or absent`, SharedHeader)
	case !x.cfg.Safe(r):
		return kindInvalid.problem("a shared lease cannot write; acquire an exclusive lease")
	}
	body, problem := x.readBody(w, r)
	if problem != nil {
		return problem
	}
	unlock, problem := x.lock(read.Resource)
	if problem != nil {
		return problem
	}
	defer unlock()
	if _, err := x.checkToken(r.Context(), read); err != nil {
		return x.reject(read, err)
	}
	x.run(r.Context(), r, body)
	return nil
}

// serveWrite checks and runs a write.
func (x *exchange) serveWrite(w http.ResponseWriter, r *http.Request, write token.Write) *Problem {
	body, problem := x.readBody(w, r)
	if problem != nil {
		return problem
	}
	unlock, problem := x.lock(write.Resource)
	if problem != nil {
		return problem
	}
	defer unlock()
	// Save the fence before the handler runs, because its effects cannot be rolled back. If the
	// process crashed after the handler but before the save, the restarted guard would accept an
	// older token.
	if err := x.accept(r.Context(), write); err != nil {
		return x.reject(write, err)
	}
	// Do not cancel a write when its client disconnects. The handler could stop halfway. A handler
	// that calls another service would also return while that service is still writing. The guard
	// would unlock the resource and accept a newer holder, whose write the old one could then
	// overwrite.
	x.run(context.WithoutCancel(r.Context()), r, body)
	return nil
}

// run calls the handler of a write or a shared read. The resource must be locked.
func (x *exchange) run(ctx context.Context, r *http.Request, body []byte) {
	deadline := time.Now().Add(x.cfg.HandlerTimeout)
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	r = r.WithContext(ctx)
	r.ContentLength = int64(len(body))
	r.TransferEncoding = nil
	r.Body = http.NoBody
	if len(body) > 0 {
		r.Body = io.NopCloser(bytes.NewReader(body))
	}
	// Compare the time, because a connection that has the same deadline can fail before ctx is
	// done.
	expired := func() bool { return !time.Now().Before(deadline) || ctx.Err() != nil }
	stream := &streamWriter{confirmation: x.confirmation, client: x.client, expired: expired}
	defer func() {
		if stream.refused {
			x.notify = x.logTimeoutHandler
		}
	}()
	x.confirmation.serve(x.next, stream, r)

	// A handler that gives up often just returns, and the server would report that with 200.
	if !stream.answered() && stream.expired() {
		// Send no body. It could follow one that the handler has sent past the guard.
		stream.WriteHeader(http.StatusGatewayTimeout)
	}
}

// reject returns the problem for an error of Guard.accept. It hides the details of a failure from
// the client, and logs them instead.
func (x *exchange) reject(w token.Write, err error) *Problem {
	var p *Problem
	var stale *token.StaleError
	switch {
	case errors.As(err, new(rejectedTokenError)):
		p = kindRejectedToken.problem("%v", err)
	case errors.As(err, &stale):
		x.notify = func() { x.cfg.OnStale(stale) }
		p = staleProblem(stale)
	case !errors.Is(err, ErrUnavailable):
		// Guard.accept wraps every failure of the store or the verifier in ErrUnavailable, so the
		// client has canceled its request. If that were logged, any client could make the store
		// look broken.
		p = kindStore.problem("the request was canceled")
	default:
		x.notify = func() {
			x.cfg.Logger.Error("fence store or token verification failed", "resource", w.Resource, "error", err)
		}
		p = kindStore.problem("fence store or token verification failed")
	}
	p.Resource = w.Resource
	return p
}

// readBufferBytes is the size of one read of a request body.
const readBufferBytes = 4 << 10

// readBody reads the whole request body. It runs before the resource is locked,
// so that a slow client cannot block other requests.
func (x *exchange) readBody(w http.ResponseWriter, r *http.Request) ([]byte, *Problem) {
	maxBytes := x.cfg.MaxRequestBytes
	if r.ContentLength > maxBytes {
		return nil, tooLarge(w, maxBytes)
	}
	if r.Body == nil || r.Body == http.NoBody {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(x.waiting, x.cfg.BodyTimeout)
	defer cancel()
	rc := http.NewResponseController(w)
	stop := interruptOnDone(ctx, rc.SetReadDeadline)
	n, err := io.CopyBuffer(x.reservation, io.LimitReader(r.Body, maxBytes+1), make([]byte, readBufferBytes))
	interrupted := stop()
	body, reclaimed := x.reservation.bufferedBody()
	switch {
	case n > maxBytes:
		return nil, tooLarge(w, maxBytes)
	case reclaimed != nil:
		w.Header().Set("Connection", "close")
		return nil, kindBusy.problem("read body: %v", reclaimed)
	case errors.Is(err, os.ErrDeadlineExceeded):
		w.Header().Set("Connection", "close")
		return nil, kindSlow.problem("body incomplete after %v, or request canceled", x.cfg.BodyTimeout)
	case err != nil:
		w.Header().Set("Connection", "close")
		return nil, kindInvalid.problem("read body: %v", err)
	}
	if interrupted {
		// The read finished just as the deadline was set. Clear the deadline, or the
		// server would treat the client as disconnected.
		_ = rc.SetReadDeadline(time.Time{})
	}
	x.bodyBytes = len(body)
	return body, nil
}

// tooLarge rejects the request and closes the connection, which still holds the
// unread part of the body.
func tooLarge(w http.ResponseWriter, maxBytes int64) *Problem {
	w.Header().Set("Connection", "close")
	return kindTooLarge.problem("body exceeds %d bytes", maxBytes)
}
