package partition

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/token"
)

var errOwnerLeft = fmt.Errorf("partition: %w: the owner has not answered within %v of leaving the roster",
	token.ErrUnknownOutcome, leaveTimeout)

// A routedCall is the state of one call of Do.
type routedCall[S any] struct {
	*Router[S]
	partition int
	key       string
	local     func(context.Context, S) error
	forward   func(context.Context, Owner) error
}

// run sends the call until it is accepted, and waits at its partition's gate in between.
func (c *routedCall[S]) run(ctx context.Context) error {
	g, err := c.try(ctx, nil)
	for g != nil {
		g, err = c.retry(ctx, g)
	}
	return err
}

// retry waits at g, and then tries again. Its results are those of try.
func (c *routedCall[S]) retry(ctx context.Context, g *gate) (waitAt *gate, err error) {
	c.counters.WaitingForOwner.Add(1)
	isProbe, err := g.wait(ctx)
	c.counters.WaitingForOwner.Add(-1)
	switch {
	case ctx.Err() != nil:
		return nil, c.noOwnerErr(ctx, g)
	case err != nil:
		return nil, fmt.Errorf("partition: look up the owner of %q: %w", c.set.key(c.partition), err)
	case !isProbe:
		return c.try(ctx, nil)
	}

	known, _ := c.table().route(c.partition) // try returns any error
	overdue := time.AfterFunc(g.probeTimeout(known.owner), g.probeIsOverdue)
	defer overdue.Stop()
	waitAt, err = c.try(ctx, g)
	if waitAt == nil && ctx.Err() == nil { // a probe whose caller has given up proves nothing
		c.table().accept(g)
	}
	return waitAt, err
}

// try runs or forwards the call once. If the call has not run and must wait, try returns the gate.
// Otherwise err is the result of Do. probed is the gate that has chosen the call as a probe, or
// nil.
func (c *routedCall[S]) try(ctx context.Context, probed *gate) (waitAt *gate, err error) {
	if s := c.servers[c.partition].Load(); s != nil {
		if err := s.do(ctx, c.key, c.local); !errors.Is(err, ErrNotOwner) {
			return nil, err
		}
	}
	t := c.table()
	to, err := t.route(c.partition)
	switch {
	case err != nil:
		return nil, err
	case to.gate != nil && to.gate != probed:
		return to.gate, nil
	case to.owner.Token == 0 || c.awaitsServe(to.owner):
		return t.closeGate(c.partition), nil
	}

	began := time.Now()
	err = c.send(ctx, to)
	if !errors.Is(err, ErrNotOwner) {
		c.counters.ForwardedCalls.Add(1)
		return nil, err
	}
	c.counters.RepeatedCalls.Add(1)
	waitAt = t.closeGate(c.partition)
	waitAt.setRefusal(refusal{owner: to.owner, err: err, took: time.Since(began)}, waitAt == probed)
	return waitAt, nil
}

// send calls forward, and cancels it if the owner has left the roster and does not answer.
func (c *routedCall[S]) send(ctx context.Context, to route) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stop := context.AfterFunc(to.entry.ctx, func() { cancel(errOwnerLeft) })
	defer stop()

	err := c.forward(ctx, to.owner)
	if err == nil || errors.Is(err, ErrNotOwner) || !errors.Is(context.Cause(ctx), errOwnerLeft) {
		return err
	}
	// err is not wrapped, because it would match context.Canceled although the caller has not
	// canceled.
	return fmt.Errorf("%w; the forward to %q returned: %v", errOwnerLeft, to.owner.Value, err)
}

// awaitsServe reports whether owner is this router's own Run, so that forwarding the call would be
// in vain. That is not so if another router of the same Set serves the partition.
func (c *routedCall[S]) awaitsServe(owner Owner) bool {
	if owner.Process != c.table().self || c.set.running.runs.Load() == 0 {
		return false
	}
	if c.counters.Calls(bridge.RunID{Name: c.set.name, Value: owner.Value}) == 0 {
		return false
	}
	c.adding.Lock()
	defer c.adding.Unlock()
	work := c.set.running.find(c.set.key(c.partition), owner.Token)
	isServed := work != nil && work.served.Load() && work.ctx.Err() == nil
	return !isServed || c.servers[c.partition].Load() != nil
}

// noOwnerErr returns the error of a call whose context has ended while it waited at g.
func (c *routedCall[S]) noOwnerErr(ctx context.Context, g *gate) error {
	cause := errors.Join(ctx.Err(), c.set.c.Available())
	err := fmt.Errorf("%w serves %q: %w", ErrNoOwner, c.set.key(c.partition), cause)
	known, _ := c.table().route(c.partition)
	last := g.lastRefusal()
	const hint = "may be loading the partition, or failing to: see its log"
	switch {
	case last.err != nil:
		// The refusal is not wrapped, so that the caller cannot mistake this for ErrNotOwner.
		return fmt.Errorf("%w; the last forward returned: %v; the owner %q may be unreachable at that address, or %s",
			err, last.err, last.owner.Value, hint)
	case known.owner.Token != 0:
		return fmt.Errorf("%w; its lease belongs to %q, which %s", err, known.owner.Value, hint)
	}
	return err
}
