package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// dedupTable lets callers that use the same request ID share one request.
type dedupTable struct {
	c *Coordinator

	mu       sync.Mutex
	entries  map[string]*dedupEntry
	reserved map[string]*request // by ID; see reserve
}

// dedupEntry is a request with an ID. A background goroutine acquires the lease,
// so that the request can outlive its first caller.
type dedupEntry struct {
	request *request
	lease   *leaseState
	cancel  context.CancelCauseFunc
	done    chan struct{} // closed when err is set

	// Guarded by dedupTable.mu.
	err      error
	callers  int
	canceled bool // every caller has canceled
}

var errAllCanceled = errors.New("canceled by all callers")

// held reports whether the request was granted and its lease has not ended.
func (e *dedupEntry) held() bool {
	return wait.IsClosed(e.done) && e.err == nil && e.lease.err() == nil
}

// acquire joins the request with r's ID, or starts one. If an earlier request
// with that ID is being canceled or released, it waits for that to finish.
func (t *dedupTable) acquire(ctx context.Context, r *request) (*leaseState, error) {
	deadlock := r.checkSelfDeadlock()
	for {
		e, retry, err := t.join(r, deadlock)
		if err != nil {
			return nil, err
		}
		if e != nil {
			err := t.wait(ctx, e, r)
			if err != nil && ctx.Err() == nil && e.canceled { // e is done, so it no longer changes
				continue // its first caller has given up; see leave
			}
			if err != nil {
				return nil, err
			}
			if e.lease.deliver() == nil {
				return e.lease, nil
			}
			// The lease ended before this caller could receive it: it was lost, or another
			// caller with the same ID released it. Start a new request, unless this one turns
			// out to have been revoked.
			if err := e.lease.waitWithdrawn(ctx); err != nil {
				return nil, r.error(OutcomeUnknown, err)
			}
			continue
		}
		select {
		case <-retry:
		case <-ctx.Done():
			return nil, r.error(OutcomeNotApplied, t.canceledError(ctx, r))
		case <-t.c.Done():
			return nil, r.error(OutcomeNotApplied, t.c.closedErr())
		}
	}
}

// canceledError describes why r could not join or start a request before ctx was done.
func (t *dedupTable) canceledError(ctx context.Context, r *request) error {
	const format = "earlier request %q is still pending: %w"
	cause := fmt.Errorf(format, r.id, contextError(ctx))
	if !t.reservedByOther(r) { // the wait was for the groups, not for a function
		return r.view.interrupted(cause, 0)
	}
	t.mu.Lock()
	e := t.getLocked(r.id)
	t.mu.Unlock()
	switch {
	case e == nil:
	case !wait.IsClosed(e.done):
		return fmt.Errorf(format, r.id, e.lease.canceledError(ctx))
	case e.lease.currentState() == StateActive:
		return lockedAtDeadline(ctx, nil, cause)
	}
	return cause
}

// join adds a caller to an entry. If the caller cannot join yet, join returns a
// channel that is closed when it should retry.
//
// deadlock is the result of r.checkSelfDeadlock. A caller may repeat a granted request with
// a context that derives from the resulting lease. That looks like a deadlock, but the caller
// just receives the same lease again. So join returns deadlock only if the request has no
// result yet.
func (t *dedupTable) join(r *request, deadlock error) (e *dedupEntry, retry <-chan struct{}, err error) {
	if retry, err := t.reserve(r); retry != nil || err != nil {
		return nil, retry, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	e = t.getLocked(r.id)
	done := e != nil && wait.IsClosed(e.done)
	switch {
	case deadlock != nil && !done:
		return nil, nil, t.c.newLeaseState(r).abort(r, OutcomeNotApplied, deadlock)
	case e == nil:
		e, err = t.startLocked(r)
		if err != nil {
			return nil, nil, err
		}
	case e.request.view != r.view && e.request.view != t.c.view():
		// e belongs to the cluster before a recovery, and followRecoveries is about to end it.
		return nil, e.lease.finishedChan(), nil
	case e.canceled || done && !e.held():
		// The earlier request has ended, and the ID is free once the groups have removed it.
		// If that takes a Release by its holder, who may be this caller, do not wait.
		if e.lease.needsRelease() {
			return nil, nil, r.error(OutcomeNotApplied, fmt.Errorf("request %q must be released before its ID is reused: %w", r.id, e.lease.err()))
		}
		return nil, e.lease.finishedChan(), nil
	case !e.request.matches(r):
		return nil, nil, r.idInUse("with different keys or options")
	case !e.request.mayShareLease(r):
		// One of the two calls is a Do, which would release the lease while the other relies on it.
		return nil, nil, r.idInUse("by " + e.request.op + ", and Do and its variants cannot share a lease")
	case done || r.try == e.request.try:
		// The caller shares the request.
	case r.try:
		// The pending request may wait in the queue indefinitely, which a try must not do.
		locked := &LockedError{}
		if cl := e.lease.currentCall(); cl != nil {
			locked.Holders = cl.holders()
		}
		return nil, nil, r.error(OutcomeNotApplied, locked)
	default:
		// The pending request is a try, and this caller wants to queue. If it joined, it could
		// receive the try's ErrLocked. So it waits for the result of the try and looks again.
		return nil, e.done, nil
	}
	e.callers++
	return e, nil, nil
}

// reserve reserves the ID of a call of Do or a variant until it returns. If another has reserved
// it, reserve returns a channel that is closed when r should retry.
//
// Suppose that two calls of Do shared a request. Both functions would run under one token, and the
// first to return would free the key while the other still works. Waiting for the first request to
// finish is not enough: if its lease is lost, it finishes while its function still runs.
func (t *dedupTable) reserve(r *request) (retry <-chan struct{}, err error) {
	if r.returned == nil {
		return nil, nil
	}
	enclosing := r.enclosingLeases()
	t.mu.Lock()
	defer t.mu.Unlock()
	other := t.reserved[r.id]
	switch {
	case other == nil || other.mayShareLease(r):
		t.reserved[r.id] = r
		return nil, nil
	case !other.matches(r):
		return nil, r.idInUse("with different keys or options")
	case r.try:
		return nil, r.error(OutcomeNotApplied, &LockedError{})
	}
	// The other call may be the caller itself, or wait for a key that the caller holds.
	for _, s := range enclosing {
		if i := slices.IndexFunc(r.keys, s.hasKey); i >= 0 {
			return nil, r.error(OutcomeNotApplied, &DeadlockError{Cycle: []DeadlockWait{{Process: processOf(t.c.process), Key: r.keys[i], Held: true}}})
		}
	}
	return other.returned, nil
}

// reservedByOther reports whether a request other than r has reserved r's ID.
func (t *dedupTable) reservedByOther(r *request) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	other := t.reserved[r.id]
	return other != nil && !other.mayShareLease(r)
}

// unreserve ends the reservation of r, if it has one.
func (t *dedupTable) unreserve(r *request) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if other := t.reserved[r.id]; other != nil && other.mayShareLease(r) {
		delete(t.reserved, r.id)
	}
	close(r.returned)
}

// mayShareLease reports whether two requests with one ID belong to the same call of Do or a
// variant, or to none. Each such call has its own returned channel.
func (r *request) mayShareLease(other *request) bool { return r.returned == other.returned }

func (r *request) idInUse(how string) error {
	return r.error(OutcomeNotApplied, fmt.Errorf("%w: request ID %q is in use %s", ErrInvalid, r.id, how))
}

// getLocked returns the entry for id, or nil. It ignores a finished entry that
// its goroutine has not deleted yet.
func (t *dedupTable) getLocked(id string) *dedupEntry {
	if e := t.entries[id]; e != nil && !wait.IsClosed(e.lease.finishedChan()) {
		return e
	}
	return nil
}

func (t *dedupTable) startLocked(r *request) (*dedupEntry, error) {
	ctx, cancel := context.WithCancelCause(context.Background())
	e := &dedupEntry{request: r, lease: t.c.newLeaseState(r), cancel: cancel, done: make(chan struct{})}
	if err := t.c.goBackground(func() { t.run(ctx, e) }); err != nil {
		cancel(nil)
		return nil, e.lease.abort(r, OutcomeNotApplied, err)
	}
	t.entries[r.id] = e
	return e, nil
}

// run acquires the entry's lease and deletes the entry when the request finishes.
func (t *dedupTable) run(ctx context.Context, e *dedupEntry) {
	err := t.c.acquireGroups(ctx, e.request, e.lease)
	e.cancel(nil)

	t.mu.Lock()
	if e.canceled && err == nil { // the grant raced with the cancellation
		err = e.lease.abort(e.request, OutcomeUnknown, errAllCanceled)
	}
	e.err = err
	close(e.done)
	t.mu.Unlock()

	select {
	case <-e.lease.finishedChan():
	case <-t.c.running.Done():
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.entries[e.request.id] == e { // the ID may have been reused
		delete(t.entries, e.request.id)
	}
}

// wait waits for the entry's result on behalf of one caller.
func (t *dedupTable) wait(ctx context.Context, e *dedupEntry, r *request) error {
	select {
	case <-e.done:
	case <-ctx.Done():
		// If this is the last caller, the error below becomes the result that observers see.
		// It includes ctx.Err, so that they can distinguish a timeout from a cancellation. It
		// omits context.Cause, whose methods are application code: the entry's goroutine would
		// call them, and Close waits for that goroutine.
		reason := ctx.Err()
		if context.Cause(ctx) == errNoResponse {
			reason = errNoResponse // a responseTimer cancels its context
		}
		if t.leave(e, r, fmt.Errorf("%w: %w", errAllCanceled, reason)) {
			return r.error(OutcomeUnknown, fmt.Errorf("request %q: %w", r.id, e.lease.canceledError(ctx)))
		}
	}
	return e.err
}

// leave removes a caller and cancels the request if none remain. It does nothing
// and returns false if the result is already available.
//
// A try is also canceled when its first caller leaves, and the others then start a new one. The
// request has that caller's deadline, so an overloaded session may have shed it. Later callers
// would otherwise wait for a request that is never sent, for as long as their calls overlap.
func (t *dedupTable) leave(e *dedupEntry, r *request, cause error) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if wait.IsClosed(e.done) {
		return false
	}
	e.callers--
	if e.callers == 0 || r.try && r == e.request {
		e.canceled = true
		e.cancel(cause)
	}
	return true
}

// lookup returns the locally known state of the request for key with the given
// ID. If the request is waiting for a grant, lookup also returns its current call.
func (t *dedupTable) lookup(key, id string) (RequestInfo, *call) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.getLocked(id)
	switch {
	case e == nil || !e.lease.hasKey(key):
		return RequestInfo{State: RequestAbsent}, nil
	case e.held():
		tok, _ := e.lease.token(key)
		return RequestInfo{State: RequestHeld, Token: tok}, nil
	case e.canceled || wait.IsClosed(e.done):
		return RequestInfo{State: RequestPending}, nil
	default:
		return RequestInfo{State: RequestPending}, e.lease.currentCall()
	}
}
