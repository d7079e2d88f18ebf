package coordinator

import (
	"context"
	"errors"
	"fmt"
	"reflect"
)

// leaseContext is a context that is canceled when its lease ends or its parent is
// done. It is returned by Lease.Context and Lease.Bind.
type leaseContext struct {
	context.Context
	cancel context.CancelCauseFunc
	parent context.Context
	// caller is where the search for the holder's outer leases continues. For Bind it is parent,
	// and for Lease.Context it is the context of the acquire:
	//
	//  1. The holder of lease A acquires lease B with A.Context().
	//  2. It asks for A's key again with B.Context(), which is a deadlock.
	//  3. The parent of B.Context() comes from WithoutCancel, so enclosingLease would not find A
	//     through it.
	caller context.Context
	lease  *leaseState
}

func newLeaseContext(parent context.Context, s *leaseState) *leaseContext {
	ctx, cancel := context.WithCancelCause(parent)
	return &leaseContext{Context: ctx, cancel: cancel, parent: parent, caller: parent, lease: s}
}

// Err checks the lease against the clock, so it reports a loss even if no timer
// has fired yet.
func (c *leaseContext) Err() error {
	if err := c.lease.err(); err != nil {
		c.cancel(err)
	}
	return c.Context.Err()
}

type leaseContextKey struct{}

func (c *leaseContext) Value(key any) any {
	if key == (leaseContextKey{}) {
		return c
	}
	return c.Context.Value(key)
}

// enclosingLease returns the innermost leaseContext whose end cancels ctx, or nil.
//
// Suppose that the function of Do starts a goroutine with context.WithoutCancel(ctx), and does not
// wait for it. The goroutine's context still has the lease among its values. If that counted, its
// request for the same key would fail as a deadlock, although Do is about to release the key.
func enclosingLease(ctx context.Context) *leaseContext {
	c, _ := ctx.Value(leaseContextKey{}).(*leaseContext)
	if c == nil || outlivesLease(ctx) {
		return nil
	}
	return c
}

// maxContextDepth ends the search of outlivesLease in an application's context that refers to
// itself.
const maxContextDepth = 1000

// outlivesLease reports whether a context that is never canceled lies between ctx and its innermost
// leaseContext.
//
// It is not enough to ask ctx, because WithTimeout(WithoutCancel(lease), d) can be canceled again.
// So outlivesLease follows the parents. It returns false at a context whose parent it cannot find.
func outlivesLease(ctx context.Context) bool {
	for range maxContextDepth {
		if _, isLease := ctx.(*leaseContext); isLease || ctx == nil {
			return false
		}
		if ctx.Done() == nil {
			return true
		}
		ctx = embeddedContext(ctx)
	}
	return false
}

// embeddedContext returns the context that ctx embeds, or nil. Package context has no way to get a
// parent, but its types embed theirs, as most others do.
func embeddedContext(ctx context.Context) context.Context {
	v := reflect.Indirect(reflect.ValueOf(ctx))
	if v.Kind() != reflect.Struct {
		return nil
	}
	field, ok := v.Type().FieldByName("Context")
	if !ok || field.Type != reflect.TypeFor[context.Context]() {
		return nil
	}
	value, err := v.FieldByIndexErr(field.Index)
	if err != nil || !value.CanInterface() {
		return nil
	}
	parent, _ := value.Interface().(context.Context)
	return parent
}

// context implements Lease.Context.
func (s *leaseState) context() context.Context {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx == nil {
		s.ctx = newLeaseContext(context.WithoutCancel(s.values), s)
		s.ctx.caller = s.values
		if s.endErr != nil {
			s.ctx.cancel(s.endErr)
		}
	}
	return s.ctx
}

// bind implements Lease.Bind.
func (s *leaseState) bind(parent context.Context) (context.Context, context.CancelFunc) {
	ctx := newLeaseContext(parent, s)
	if ctx.Err() != nil {
		return ctx, func() {}
	}
	stop := context.AfterFunc(s.context(), func() { ctx.cancel(s.err()) })
	return ctx, func() {
		stop()
		ctx.cancel(context.Canceled)
	}
}

// withoutLease returns a context like ctx that is not canceled by the end of the lease.
//
// Suppose the holder calls lease.Release(lease.Context()). Release ends the lease, which cancels
// that context, so Release would return at once without waiting for the group.
//
// If ctx derives from the lease, the result therefore keeps only ctx's deadline and the
// cancellation of the parent passed to Bind. A cancel function between that parent and ctx has
// no effect on the result: once the end of the lease has canceled ctx, a second cancellation
// cannot be observed.
func (s *leaseState) withoutLease(ctx context.Context) (context.Context, context.CancelFunc) {
	var parent context.Context
	for lc := enclosingLease(ctx); lc != nil; lc = enclosingLease(lc.parent) {
		if lc.lease == s {
			parent = lc.parent
		}
	}
	if parent == nil || ctx.Err() != nil {
		return ctx, func() {}
	}
	if deadline, ok := ctx.Deadline(); ok {
		return context.WithDeadline(parent, deadline)
	}
	return parent, func() {}
}

// checkContext fails if ctx is already done.
func checkContext(ctx context.Context, op string, keys ...string) error {
	if ctx.Err() != nil {
		return &Error{op, formatKeys(keys), OutcomeNotApplied, contextError(ctx)}
	}
	return nil
}

// contextError returns ctx.Err combined with the context's cause, if they differ. After the
// response timeout it returns only errNoResponse, because the caller's own context is not done.
func contextError(ctx context.Context) error {
	err := ctx.Err()
	cause := context.Cause(ctx)
	switch {
	case cause == errNoResponse:
		return cause
	case cause == nil, errors.Is(cause, err):
		return err
	case isResultOfOtherCall(cause):
		// An errgroup cancels its context with the first error. If that is the ErrLocked of a call
		// for key a, the canceled call for key b must not match it.
		return fmt.Errorf("%w: %v", err, cause)
	}
	return fmt.Errorf("%w: %w", err, cause)
}

// isResultOfOtherCall reports whether the cause of a context looks like the failure of another
// call: one of this package, or one that has timed out. A call that was merely canceled must not
// match those errors.
func isResultOfOtherCall(cause error) bool {
	// dedupTable.wait cancels a shared request when its last caller gives up. If that caller has
	// timed out, so has the request.
	if errors.Is(cause, errAllCanceled) {
		return false
	}
	return errors.As(cause, new(*Error)) || errors.Is(cause, ErrUnavailable) || errors.Is(cause, context.DeadlineExceeded)
}
