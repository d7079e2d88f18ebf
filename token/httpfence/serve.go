package httpfence

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"slices"
	"time"

	"github.com/palisade-go/palisade/token"
)

// exchange is the state of one guarded request.
type exchange struct {
	*Guard
	// notify, if set, calls Config.OnStale or Config.Logger. They may block, so it
	// runs only after the resource lock and the MaxRequests slot are released.
	notify func()
}

// parseRequest extracts and validates the token, idempotency key and resource.
func (x *exchange) parseRequest(r *http.Request) (token.Write, *Problem) {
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
	if err := w.Validate(); err != nil {
		return w, kindInvalid.problem("%v", err)
	}
	return w, nil
}

// lock locks resource, waiting at most Config.WaitTimeout.
func (x *exchange) lock(r *http.Request, resource string) (unlock func(), problem *Problem) {
	ctx, cancel := context.WithTimeout(r.Context(), x.cfg.WaitTimeout)
	defer cancel()
	unlock, err := x.locks.Lock(ctx, resource)
	if err != nil {
		return nil, kindBusy.problem("resource %.64q: %v", resource, err)
	}
	return unlock, nil
}

// serveRead checks and raises the fence for a request with a safe method, such as
// GET. It returns the handler to run after the resource is unlocked.
func (x *exchange) serveRead(w http.ResponseWriter, r *http.Request, next http.Handler, _ fenceCheck) http.Handler {
	write, problem := x.parseRequest(r)
	if problem != nil {
		return problem
	}
	if write.IdempotencyKey != "" {
		return kindInvalid.problem("%s is not allowed with %.16s", IdempotencyKeyHeader, r.Method)
	}
	unlock, problem := x.lock(r, write.Resource)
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
	return next
}

// serveShared checks and runs a read under a shared lease. The resource stays
// locked while the handler runs, so that it cannot see a newer holder's write.
func (x *exchange) serveShared(w http.ResponseWriter, r *http.Request, next http.Handler, _ fenceCheck) http.Handler {
	read, problem := x.parseRequest(r)
	switch {
	case problem != nil:
		return problem
	case !slices.Equal(r.Header.Values(SharedHeader), []string{"true"}):
		return kindInvalid.problem(`%s must be "true" or absent`, SharedHeader)
	case !x.cfg.Safe(r):
		return kindInvalid.problem("a shared lease cannot write; acquire an exclusive lease")
	case read.IdempotencyKey != "":
		return kindInvalid.problem("%s is not allowed with %s", IdempotencyKeyHeader, SharedHeader)
	}
	body, problem := readBody(w, r, x.cfg.MaxRequestBytes, x.cfg.BodyTimeout)
	if problem != nil {
		return problem
	}
	unlock, problem := x.lock(r, read.Resource)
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
	return x.run(w, r, next, attempt{write: read, readOnly: true}, body)
}

// serveWrite checks and runs a write. It returns a handler that sends the
// response, or nil if it was already sent. Sending after the resource is unlocked
// keeps a slow client from blocking others.
func (x *exchange) serveWrite(w http.ResponseWriter, r *http.Request, next http.Handler, check fenceCheck) http.Handler {
	write, problem := x.parseRequest(r)
	if problem != nil {
		return problem
	}
	if write.IdempotencyKey == "" && x.cfg.RequireIdempotencyKey {
		return kindMissingKey.problem("writes require the %s header", IdempotencyKeyHeader)
	}
	body, problem := readBody(w, r, x.cfg.MaxRequestBytes, x.cfg.BodyTimeout)
	if problem != nil {
		return problem
	}
	a := attempt{write: write, fingerprint: fingerprintOf(r, body), check: check, idempotent: x.cfg.Idempotent(r)}
	unlock, problem := x.lock(r, write.Resource)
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
		if err := x.store.Save(r.Context(), write.Resource, change); err != nil {
			return x.storeProblem(write, err)
		}
	}
	switch act {
	case actionRun:
		return x.run(w, r, next, a, body)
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
func (x *exchange) run(w http.ResponseWriter, r *http.Request, next http.Handler, a attempt, body []byte) http.Handler {
	ctx := r.Context()
	override := &outcomeOverride{}
	if !a.readOnly {
		// Do not cancel a write when its client disconnects. The handler could stop halfway,
		// leaving no response to replay to the client's retry. A handler that calls another
		// service would also return while that service is still writing. The guard would
		// unlock the resource and admit a newer holder, whose write the old one could then
		// overwrite.
		ctx = context.WithValue(context.WithoutCancel(ctx), outcomeKey{}, override)
	}
	ctx, cancel := context.WithTimeout(ctx, x.cfg.HandlerTimeout)
	defer cancel()
	deadline, _ := ctx.Deadline()
	client := &deadlineWriter{ResponseWriter: w, deadline: deadline}
	r = r.WithContext(ctx)
	r.ContentLength = int64(len(body))
	r.TransferEncoding = nil
	r.Body = http.NoBody
	if len(body) > 0 {
		r.Body = io.NopCloser(bytes.NewReader(body))
	}
	if a.write.IdempotencyKey == "" {
		dst := &streamWriter{dst: client, token: a.write.Token}
		next.ServeHTTP(dst, r)
		dst.ensureHeader()
		return nil
	}
	rec := newRecorder(client, x.cfg.MaxResponseBytes, a.write.Token)
	next.ServeHTTP(rec, r)
	return x.saveOutcome(ctx, a, rec, override)
}

// saveOutcome completes or deletes the pending record, and returns a handler that
// sends the response.
func (x *exchange) saveOutcome(ctx context.Context, a attempt, rec *recorder, override *outcomeOverride) http.Handler {
	resp := rec.finish()
	outcome, ok := override.get()
	if !ok {
		outcome = x.cfg.Outcome(resp.Status, rec.snapshot)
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
		x.cfg.Logger.Error("fence store failed", "resource", w.Resource, "idempotency_key", string(w.IdempotencyKey), "error", err)
	}
}

// storeProblem logs a store error and returns a problem that hides its details.
func (x *exchange) storeProblem(w token.Write, err error) *Problem {
	x.deferStoreLog(w, err)
	p := kindStore.problem("fence store failed")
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

// readBody reads the whole request body. It runs before the resource is locked,
// so that a slow client cannot block other requests.
func readBody(w http.ResponseWriter, r *http.Request, maxBytes int64, timeout time.Duration) ([]byte, *Problem) {
	if r.ContentLength > maxBytes {
		return nil, tooLarge(w, maxBytes)
	}
	if r.Body == nil || r.Body == http.NoBody {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(r.Context(), timeout)
	defer cancel()
	rc := http.NewResponseController(w)
	fired := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(fired)
		// If w does not support deadlines, only the client can end the read.
		_ = rc.SetReadDeadline(pastDeadline)
	})
	body, err := io.ReadAll(io.LimitReader(r.Body, maxBytes+1))
	if !stop() {
		<-fired
	}
	switch {
	case int64(len(body)) > maxBytes:
		return nil, tooLarge(w, maxBytes)
	case errors.Is(err, os.ErrDeadlineExceeded):
		w.Header().Set("Connection", "close")
		return nil, kindSlow.problem("body incomplete after %v, or request canceled", timeout)
	case err != nil:
		w.Header().Set("Connection", "close")
		return nil, kindInvalid.problem("read body: %v", err)
	}
	if ctx.Err() != nil {
		// The read finished just as the deadline was set. Clear the deadline, or the
		// server would treat the client as disconnected.
		_ = rc.SetReadDeadline(time.Time{})
	}
	return body, nil
}

// tooLarge rejects the request and closes the connection, which still holds the
// unread part of the body.
func tooLarge(w http.ResponseWriter, maxBytes int64) *Problem {
	w.Header().Set("Connection", "close")
	return kindTooLarge.problem("body exceeds %d bytes", maxBytes)
}
