package coordinator

import (
	"context"
	"errors"
	"fmt"
)

// leaseContext ends with its lease. Its Err looks at the clock, so that it
// reports the loss even before anything has closed Done.
type leaseContext struct {
	context.Context // ended by the ownership, with the cause
	handle          *handle
}

// Done implements context.Context.
func (c leaseContext) Done() <-chan struct{} {
	c.handle.observe()
	return c.Context.Done()
}

// Err implements context.Context.
func (c leaseContext) Err() error {
	_ = c.handle.err() // latches a loss and ends the inner context
	return c.Context.Err()
}

// Value implements context.Context.
func (c leaseContext) Value(key any) any {
	if key == (ownerKey{}) {
		return &link{c.handle.own, context.Background(), chainOf(c.Context)}
	}
	return c.Context.Value(key)
}

// ownerKey is the context key of the chain of ownerships that a context
// comes from.
type ownerKey struct{}

// link is one ownership of that chain, the innermost first. The context ends with
// the ownership or with parent.
type link struct {
	owner  *ownership
	parent context.Context
	outer  *link
}

func chainOf(ctx context.Context) *link {
	l, _ := ctx.Value(ownerKey{}).(*link)
	return l
}

// parentOf returns what else ends a context that comes from an ownership; nil if it
// does not come from it. A cancellation in between, of a context that was made from
// the ownership's, can't be told from the ownership's end.
func parentOf(ctx context.Context, o *ownership) (parent context.Context) {
	for l := chainOf(ctx); l != nil; l = l.outer {
		if l.owner == o {
			parent = l.parent
		}
	}
	return parent
}

// heldByContext returns a key of keys that is still held by an ownership which
// the context comes from.
func (c *Coordinator) heldByContext(ctx context.Context, keys []string) (string, bool) {
	for l := chainOf(ctx); l != nil; l = l.outer {
		if l.owner.c != c || l.owner.Err() != nil {
			continue
		}
		for _, key := range keys {
			if l.owner.has(key) {
				return key, true
			}
		}
	}
	return "", false
}

// boundContext is what Bind returns.
type boundContext struct {
	context.Context
	parent context.Context
	handle *handle
	cancel context.CancelCauseFunc
}

// Err implements context.Context. It looks at the clock, as leaseContext
// does.
func (c *boundContext) Err() error {
	if end := c.handle.err(); end != nil {
		c.cancel(end) // without waiting for the goroutine of the AfterFunc
	}
	return c.Context.Err()
}

// Value implements context.Context.
func (c *boundContext) Value(key any) any {
	if key == (ownerKey{}) {
		return &link{c.handle.own, c.parent, chainOf(c.Context)}
	}
	return c.Context.Value(key)
}

// checkContext refuses a missing context and one that has ended already.
func checkContext(op, key string, ctx context.Context) error {
	if ctx == nil {
		return &Error{op, key, OutcomeNotApplied, fmt.Errorf("%w: the context is nil", ErrInvalid)}
	}
	if ctx.Err() != nil {
		return &Error{op, key, OutcomeNotApplied, fmt.Errorf("the context has ended already: %w", endOf(ctx))}
	}
	return nil
}

// endOf returns the error of a context that has ended, with its cause if that
// says more.
func endOf(ctx context.Context) error {
	err, cause := ctx.Err(), context.Cause(ctx)
	if cause != nil && !errors.Is(cause, err) {
		return fmt.Errorf("%w: %w", err, cause)
	}
	return err
}
