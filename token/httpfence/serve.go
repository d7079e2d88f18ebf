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
	next  http.Handler
	check fenceCheck

	client      *clientWriter
	waiting     context.Context // the request's context, also canceled if the budget reclaims it
	reservation *reservation    // until the resource is locked
	isRunning   bool            // the request counts against Config.MaxRequests
	bodyBytes   int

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
	resp := x.process(w, r, readings, safe)
	if resp != nil {
		resp.ServeHTTP(x.client, r)
	}
	if x.client.truncated {
		panic(http.ErrAbortHandler) // the client must not see a complete response
	}
	return resp == nil && safe && !shared
}

// process checks a guarded request, and runs its handler if that needs the resource locked. It
// returns a handler that sends the response, if that remains to be done by the guard. Sending after
// the resource is unlocked keeps a slow client from blocking others.
func (x *exchange) process(w http.ResponseWriter, r *http.Request, readings []*http.Request, safe bool) http.Handler {
	write, problem := x.parseRequest(r, readings)
	if problem != nil {
		return problem
	}
	x.waiting, x.reservation = x.budget.reserve(r.Context(), 0)
	defer x.reservation.release()
	switch {
	case len(r.Header.Values(SharedHeader)) > 0:
		return x.serveShared(w, r, write)
	case safe:
		return x.serveRead(w, r, write)
	}
	return x.serveWrite(w, r, write)
}

// parseRequest extracts and validates the token, idempotency key and resource. readings are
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
	w.IdempotencyKey, err = keyOf(r.Header)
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
func (x *exchange) serveRead(w http.ResponseWriter, r *http.Request, write token.Write) http.Handler {
	if write.IdempotencyKey != "" {
		return kindInvalid.problem("%s is not allowed with %.16s", IdempotencyKeyHeader, r.Method)
	}
	unlock, problem := x.lock(write.Resource)
	if problem != nil {
		return problem
	}
	defer unlock()
	err := x.accept(r.Context(), write)
	var stale *token.StaleError
	switch {
	case errors.As(err, &stale):
		return x.rejectStale(stale)
	case err != nil:
		return x.storeProblem(write, err)
	}
	w.Header().Set(TokenHeader, write.Token.String())
	return nil
}

// serveShared checks and runs a read under a shared lease. The resource stays
// locked while the handler runs, so that it cannot see a newer holder's write.
func (x *exchange) serveShared(w http.ResponseWriter, r *http.Request, read token.Write) http.Handler {
	switch {
	case !slices.Equal(r.Header.Values(SharedHeader), []string{"true"}):
		return kindInvalid.problem(`%s must be "true" or absent`, SharedHeader)
	case !x.cfg.Safe(r):
		return kindInvalid.problem("a shared lease cannot write; acquire an exclusive lease")
	case read.IdempotencyKey != "":
		return kindInvalid.problem("%s is not allowed with %s", IdempotencyKeyHeader, SharedHeader)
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
	state, err := x.store.Load(r.Context(), read.Resource, "")
	if err != nil {
		return x.storeProblem(read, err)
	}
	var stale *token.StaleError
	if errors.As(read.CheckFence(state.Highest), &stale) {
		return x.rejectStale(stale)
	}
	return x.run(r, attempt{write: read, readOnly: true}, body)
}

// serveWrite checks and runs a write. It returns a handler that sends the
// response, or nil if it was already sent.
func (x *exchange) serveWrite(w http.ResponseWriter, r *http.Request, write token.Write) http.Handler {
	if write.IdempotencyKey == "" && x.cfg.RequireIdempotencyKey {
		return kindMissingKey.problem("writes require the %s header", IdempotencyKeyHeader)
	}
	body, problem := x.readBody(w, r)
	if problem != nil {
		return problem
	}
	a := attempt{write: write, fingerprint: fingerprintOf(r, body), check: x.check, idempotent: x.cfg.Idempotent(r)}
	unlock, problem := x.lock(write.Resource)
	if problem != nil {
		return problem
	}
	defer unlock()

	state, err := x.store.Load(r.Context(), write.Resource, write.IdempotencyKey)
	if err != nil {
		return x.storeProblem(write, err)
	}
	act, staleErr := a.decide(state)
	change := Change{Highest: a.newFence(act, state)}
	if act == actionRun && write.IdempotencyKey != "" {
		change.IdempotencyKey = write.IdempotencyKey
		change.Record = &Record{Token: write.Token, Fingerprint: a.fingerprint}
	}
	if change != (Change{}) {
		// Save the fence and the pending record before the handler runs, because its effects
		// cannot be rolled back. If the process crashed after the handler but before the
		// save, the restarted guard would accept an older token, and would run a retry of
		// this request a second time.
		if err := x.save(r.Context(), write, change); err != nil {
			return x.storeProblem(write, err)
		}
	}
	switch act {
	case actionRun:
		return x.run(r, a, body)
	case actionReplay:
		return replayResponse(write, state.Record)
	case actionUnknown:
		p := kindUnknown.problem("operation %.64q started with token %s and has no recorded result",
			write.IdempotencyKey, state.Record.Token)
		p.Resource = write.Resource
		return p
	case actionReused:
		return kindReused.problem("key %.64q was used with a different method, path, query or body", write.IdempotencyKey)
	}
	var stale *token.StaleError
	errors.As(staleErr, &stale) // a fenceCheck returns no other error
	return x.rejectStale(stale)
}

// replayResponse returns a handler that sends a stored response.
func replayResponse(write token.Write, record *Record) http.Handler {
	if record.Response.Omitted {
		p := kindNotStored.problem("operation %.64q was applied with token %s and returned status %d",
			write.IdempotencyKey, record.Token, record.Response.Status)
		p.Resource = write.Resource
		p.Original = record.Response.Status
		return p
	}
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set(ReplayedHeader, "true")
		record.Response.send(w, record.Token)
	})
}

// run calls the handler with the resource locked. If the handler panics, the
// record stays pending and retries report an unknown outcome.
func (x *exchange) run(r *http.Request, a attempt, body []byte) http.Handler {
	ctx := r.Context()
	override := &outcomeOverride{}
	if !a.readOnly {
		// Do not cancel a write when its client disconnects. The handler could stop halfway,
		// leaving no response to replay to the client's retry. A handler that calls another
		// service would also return while that service is still writing. The guard would
		// unlock the resource and accept a newer holder, whose write the old one could then
		// overwrite.
		ctx = context.WithValue(context.WithoutCancel(ctx), outcomeKey{}, override)
	}
	ctx, cancel := context.WithTimeout(ctx, x.cfg.HandlerTimeout)
	defer cancel()
	r = r.WithContext(ctx)
	r.ContentLength = int64(len(body))
	r.TransferEncoding = nil
	r.Body = http.NoBody
	if len(body) > 0 {
		r.Body = io.NopCloser(bytes.NewReader(body))
	}
	if a.write.IdempotencyKey == "" {
		dst := &streamWriter{dst: x.client, token: a.write.Token}
		x.next.ServeHTTP(dst, r)
		dst.ensureHeader()
		return nil
	}
	rec := newRecorder(x.client, x.cfg.MaxResponseBytes, a.write.Token)
	x.next.ServeHTTP(rec, r)
	return x.saveOutcome(ctx, a, rec, override)
}

// saveOutcome completes or deletes the pending record, and returns a handler that
// sends the response.
func (x *exchange) saveOutcome(ctx context.Context, a attempt, rec *recorder, override *outcomeOverride) http.Handler {
	resp := rec.finish()
	outcome, ok := override.get()
	if !ok {
		outcome = x.cfg.Outcome(resp.Status, rec.written)
	}
	change := Change{IdempotencyKey: a.write.IdempotencyKey}
	switch outcome {
	case OutcomeApplied:
		change.Record = &Record{Token: a.write.Token, Fingerprint: a.fingerprint, Response: rec.storable(resp)}
	case OutcomeNotApplied:
	default:
		return rec.reply(resp)
	}
	// Record the result even if the handler's deadline has passed.
	if err := x.store.Save(context.WithoutCancel(ctx), a.write.Resource, change); err != nil {
		x.deferStoreLog(a.write, err)
		if rec.streaming {
			panic(http.ErrAbortHandler) // the client must not see a complete response
		}
		p := kindUnknown.problem("handler returned status %d, but the fence store failed", resp.Status)
		p.Status = http.StatusInternalServerError
		p.Resource = a.write.Resource
		return p
	}
	return rec.reply(resp)
}

func (x *exchange) rejectStale(stale *token.StaleError) *Problem {
	x.notify = func() { x.cfg.OnStale(stale) }
	return staleProblem(stale)
}

func (x *exchange) deferStoreLog(w token.Write, err error) {
	x.notify = func() {
		x.cfg.Logger.Error("fence store or token verification failed", "resource", w.Resource, "idempotency_key", string(w.IdempotencyKey), "error", err)
	}
}

// storeProblem returns the problem for an error of the store or of Guard.save. Except for a
// rejected token, it logs the error and hides its details.
func (x *exchange) storeProblem(w token.Write, err error) *Problem {
	if errors.As(err, new(rejectedTokenError)) {
		p := kindRejectedToken.problem("%v", err)
		p.Resource = w.Resource
		return p
	}
	x.deferStoreLog(w, err)
	p := kindStore.problem("fence store or token verification failed")
	p.Resource = w.Resource
	return p
}

// action is the guard's decision about a write.
type action uint8

const (
	actionRun     action = iota + 1 // run the handler
	actionReplay                    // send the stored response
	actionUnknown                   // an earlier attempt has no recorded result
	actionReused                    // the key was used for a different request
	actionStale                     // the token fails the fence check
)

// fenceCheck is token.Write.CheckFence or token.Write.CheckFenceStrict.
type fenceCheck func(w token.Write, highest token.Token) error

// attempt holds the properties of a request that determine its action.
type attempt struct {
	write       token.Write
	fingerprint Fingerprint
	check       fenceCheck
	idempotent  bool // result of Config.Idempotent
	readOnly    bool // a read under a shared lease
}

// decide chooses the action for a write. It checks the idempotency record before
// the fence, so a retry is replayed even if its token is stale. The error is
// non-nil only for actionStale.
func (a attempt) decide(state ResourceState) (action, error) {
	if record := state.Record; record != nil {
		switch {
		case record.Fingerprint != a.fingerprint:
			return actionReused, nil
		case record.Response != nil:
			return actionReplay, nil
		case !a.idempotent || a.check(a.write, state.Highest) != nil:
			// The earlier attempt may have been applied, so report an unknown outcome even
			// if the token is stale.
			return actionUnknown, nil
		}
		return actionRun, nil
	}
	if err := a.check(a.write, state.Highest); err != nil {
		return actionStale, err
	}
	return actionRun, nil
}

// newFence returns the new fence, or zero if it does not change.
func (a attempt) newFence(act action, state ResourceState) token.Token {
	if act == actionStale || act == actionReused || a.write.Token <= state.Highest {
		return 0
	}
	return a.write.Token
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
