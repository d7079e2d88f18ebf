package periodic

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

// This file has the steps that need the job's key. The package's documentation gives their order.

// maxClockLead is how far a process's clock may be ahead of the tokens without counting as wrong.
const maxClockLead = time.Minute

var errClockAhead = errors.New("this process's clock is over a minute ahead of the members' clocks: correct the wrong ones")

// isClockAhead reports whether this process's clock is wrong, given a lease that was just granted.
func isClockAhead(lease *coordinator.Lease) bool {
	return lease.Token() < token.At(time.Now().Add(-maxClockLead))
}

// createRow creates the job's row, unless it has one.
func (w *worker[Tx]) createRow(ctx context.Context, lease *coordinator.Lease) error {
	if w.job.StartWhenCreated && isClockAhead(lease) { // the job would omit all periods until that time
		return errClockAhead
	}
	var at position
	err := w.transact(ctx, lease, func(ctx context.Context, tx Tx) (err error) {
		at, err = w.read(ctx, w.driver.Adapt(tx))
		if err != nil || !at.isNew {
			return err
		}
		return w.table.insert(ctx, w.driver.Adapt(tx), at.row)
	})
	if err == nil && at.isNew {
		w.state.seen = &at.row
		w.log(slog.LevelInfo, "created the row of a new periodic job", "start", at.row.started)
	}
	return err
}

// runPeriod runs the next period of a job that has had a row, if that period has ended. ctx ends
// when Run is stopped or the lease is lost.
func (w *worker[Tx]) runPeriod(ctx context.Context, lease *coordinator.Lease) error {
	isAhead := isClockAhead(lease)
	var at position
	err := w.transact(ctx, lease, func(ctx context.Context, tx Tx) (err error) {
		at, err = w.read(ctx, w.driver.Adapt(tx))
		return err
	})
	if err != nil {
		return err
	}

	hasEndedHere := !time.Now().Before(at.next.To)
	hasEndedInCluster := lease.Token() >= token.At(at.next.To)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case !hasEndedHere:
		return nil
	case !hasEndedInCluster && isAhead:
		return errClockAhead
	case !hasEndedInCluster:
		return errNotNow
	}

	if w.job.FinishOnStop {
		var unbind context.CancelFunc
		ctx, unbind = lease.Bind(context.WithoutCancel(ctx))
		defer unbind()
	}
	if at.row.finished != at.row.started && w.job.isPartial(at.next) {
		w.log(slog.LevelWarn, "a periodic job runs a partial period, because its schedule or its row has changed",
			"from", at.next.From, "to", at.next.To)
	}
	if err := w.workAndSave(ctx, lease, at); err != nil {
		return fmt.Errorf("the period from %s to %s: %w", formatTime(at.next.From), formatTime(at.next.To), err)
	}
	return nil
}

// workAndSave calls the work, and commits its results together with the job's row.
//
// A loop that stops when its context ends can return half of its results without an error. That
// holds for the work and for the save. So the transaction uses the work's context, and checks it
// once more before it commits.
func (w *worker[Tx]) workAndSave(ctx context.Context, lease *coordinator.Lease, at position) error {
	save, err := w.work(ctx, at.next)
	if err != nil {
		return err
	}
	return w.transact(ctx, lease, func(ctx context.Context, tx Tx) error {
		if err := w.table.advance(ctx, w.driver.Adapt(tx), at.row, at.next.To); err != nil {
			return err
		}
		if save != nil {
			if err := save(ctx, tx); err != nil {
				return err
			}
		}
		return ctx.Err()
	})
}

// transact runs fn in a guarded transaction that has a time limit.
func (w *worker[Tx]) transact(ctx context.Context, lease *coordinator.Lease, fn func(context.Context, Tx) error) error {
	ctx, cancel := w.withTxTimeout(ctx)
	defer cancel()
	return guard.WithContextError(ctx, w.guard.Do(ctx, lease, fn))
}
