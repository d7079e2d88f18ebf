package coordinator

import (
	"context"
	"errors"
	"fmt"
)

// leaseContext is a context that is canceled when its lease ends or its parent is
// done. It is returned by Lease.Context and Lease.Bind.
type leaseContext struct {
	context.Context
	cancel context.CancelCauseFunc
	parent context.Context
	lease  *leaseState
}

func newLeaseContext(parent context.Context, s *leaseState) *leaseContext {
	ctx, cancel := context.WithCancelCause(parent)
	return &leaseContext{ctx, cancel, parent, s}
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

// enclosingLease returns the innermost leaseContext that ctx derives from, or nil.
func enclosingLease(ctx context.Context) *leaseContext {
	c, _ := ctx.Value(leaseContextKey{}).(*leaseContext)
	return c
}

// context implements Lease.Context.
func (s *leaseState) context() context.Context {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx == nil {
		s.ctx = newLeaseContext(context.WithoutCancel(s.values), s)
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
	if cause == errNoResponse {
		return cause
	}
	if cause != nil && !errors.Is(cause, err) {
		return fmt.Errorf("%w: %w", err, cause)
	}
	return err
}
