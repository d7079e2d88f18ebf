package httpfence

import (
	"container/list"
	"context"
	"errors"
	"sync"
)

// requestOverhead is the memory in bytes that is charged for a request apart from its bodies.
const requestOverhead = 8 << 10

// errReclaimed is the cause with which a budget cancels a request.
var errReclaimed = errors.New("too many slow requests")

// budget limits the memory of requests whose progress depends on a client. Those are receiving
// their body, waiting for a resource or sending their response.
//
// Suppose the budget refused new requests when it is full. A client could then open some
// connections, stop in the middle of each body, and have every other request refused until they
// time out. The budget therefore reclaims its oldest requests instead. It also charges only for
// bytes that have arrived. To reclaim a request, a client must thus fill the whole budget while
// that request lasts.
type budget struct {
	limit int64

	mu           sync.Mutex
	used         int64
	reservations list.List // of *reservation, oldest first
}

// reservation is one request's part of a budget.
type reservation struct {
	budget *budget
	cancel context.CancelCauseFunc

	// Guarded by budget.mu.
	element *list.Element // nil once released or reclaimed
	bytes   int64
	// body is kept here, so that the budget can free it even if the read cannot be interrupted.
	body []byte
}

// reserve charges for a request that holds the given number of bytes. The returned context is
// canceled when the reservation is reclaimed or released.
func (b *budget) reserve(ctx context.Context, bytes int64) (context.Context, *reservation) {
	ctx, cancel := context.WithCancelCause(ctx)
	r := &reservation{budget: b, cancel: cancel}
	b.mu.Lock()
	defer b.mu.Unlock()
	r.element = b.reservations.PushBack(r)
	r.chargeLocked(requestOverhead + bytes)
	return ctx, r
}

// chargeLocked adds to the reservation, and reclaims the oldest ones until the budget is met.
func (r *reservation) chargeLocked(bytes int64) {
	b := r.budget
	r.bytes += bytes
	b.used += bytes
	for b.used > b.limit {
		b.reservations.Front().Value.(*reservation).endLocked(errReclaimed)
	}
}

func (r *reservation) endLocked(cause error) {
	if r.element == nil {
		return
	}
	r.budget.reservations.Remove(r.element)
	r.budget.used -= r.bytes
	r.element = nil
	r.body = nil
	r.cancel(cause)
}

// Write appends to the request's body. It returns errReclaimed if the reservation was reclaimed.
func (r *reservation) Write(p []byte) (int, error) {
	r.budget.mu.Lock()
	defer r.budget.mu.Unlock()
	if r.element == nil {
		return 0, errReclaimed
	}
	r.body = append(r.body, p...)
	r.chargeLocked(int64(len(p)))
	return len(p), nil
}

// bufferedBody returns what was written, or errReclaimed if the reservation was reclaimed.
func (r *reservation) bufferedBody() ([]byte, error) {
	r.budget.mu.Lock()
	defer r.budget.mu.Unlock()
	if r.element == nil {
		return nil, errReclaimed
	}
	return r.body, nil
}

// release ends the reservation. It may be called more than once.
func (r *reservation) release() {
	r.budget.mu.Lock()
	defer r.budget.mu.Unlock()
	r.endLocked(nil)
}
