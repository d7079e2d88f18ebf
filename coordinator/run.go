package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// signalHandoverWait limits the handover in Run after a signal. Run does not know the supervisor's
// grace period, and a member that exits before that ends may take the quorum with it. So this
// exceeds the usual ones, such as the two minutes of notice for a spot instance.
const signalHandoverWait = 5 * time.Minute

// Run calls work on the calling goroutine, and stops the coordinator gracefully when work returns.
// ctx should end when the process receives a termination signal, as that of
// [os/signal.NotifyContext] does.
//
// When ctx ends, work's context is canceled, Ready fails, and a member begins to hand over to a
// spare. Run waits for work without a time limit. Locks keep working meanwhile, provided that a
// quorum of the members keeps running. A step that should finish can use [Lease.Context], as
// [Coordinator.Do] describes. A loop must keep watching work's context, or Run never returns. The
// handover does not wait for work, so it completes even if a step outlasts the supervisor's grace
// period. [Coordinator.Shutdown] says when a member needs no handover.
//
// A fatal error, Shutdown and Close also cancel work's context, with [ErrClosed] as the cause.
//
// When work has returned, Run continues like [Coordinator.Close], so work must first wait for any
// goroutine that holds a lease. But a member that the cluster still needs waits longer: up to five
// minutes if ctx has ended, and otherwise one. For another limit, call [Coordinator.Shutdown] at
// the end of work. If work panics, Run stops the coordinator without waiting for a handover, and
// the panic continues.
//
// Run returns the errors of work and Close, and any fatal error. It omits an error of work that
// wraps the error or cause of its canceled context and is joined with no other, so it returns nil
// after a normal stop.
func (c *Coordinator) Run(ctx context.Context, work func(context.Context, *Coordinator) error) error {
	defer func() { _ = c.close(leaveGroups) }() // has no effect after closeAfterHandover
	if ctx == nil || work == nil {
		return &Error{"Run", "", OutcomeNotApplied, fmt.Errorf("%w: context or function is nil", ErrInvalid)}
	}
	working, cancel := c.untilShutdown(ctx)
	defer cancel()
	stopWatching := context.AfterFunc(ctx, c.beginHandover)
	defer stopWatching()
	context.AfterFunc(working, func() { c.cancelWorking(context.Cause(working)) })

	workErr := work(working, c)
	if isCancellation(working, workErr) {
		workErr = nil
	}
	cancel()

	limit := defaultHandoverWait
	if ctx.Err() != nil {
		limit = signalHandoverWait
	}
	closeErr := c.closeAfterHandover(limit)
	if fatal := c.fatalError(); fatal != nil && !errors.Is(workErr, fatal) {
		return errors.Join(&Error{"Run", "", OutcomeApplied, fatal}, workErr, closeErr)
	}
	return errors.Join(workErr, closeErr)
}

// untilShutdown returns a copy of ctx that is also canceled when Done is closed, with an ErrClosed
// as its cause.
func (c *Coordinator) untilShutdown(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(c.accepting, func() { cancel(c.closedErr()) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// isCancellation reports whether err says only that ctx has ended.
//
// Suppose that a canceled function returns errors.Join(ctx.Err(), errFlush). That matches
// context.Canceled, but dropping it would hide the failed flush. So every part of a list of errors
// must be a cancellation.
func isCancellation(ctx context.Context, err error) bool {
	isFailure := func(part error) bool { return !isCancellation(ctx, part) }
	for inner := err; inner != nil; inner = errors.Unwrap(inner) {
		// Two kinds of errors wrap several others, but report one event. The cause of a lease's
		// context can wrap ErrLeaseLost and its reason, and a canceled Acquire wraps its context's
		// error and cause. An Error with OutcomeApplied is different, because it can hold whatever
		// the function of Do returned.
		isCause := errors.Is(context.Cause(ctx), inner)
		e, isError := inner.(*Error)
		isFailedCall := isError && e.Outcome != OutcomeApplied
		if isCause || isFailedCall {
			break
		}
		if joined, ok := inner.(interface{ Unwrap() []error }); ok {
			return !slices.ContainsFunc(joined.Unwrap(), isFailure)
		}
	}
	return errors.Is(err, ctx.Err()) || errors.Is(err, context.Cause(ctx))
}
