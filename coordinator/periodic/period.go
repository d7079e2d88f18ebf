package periodic

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

// This file has the steps that need the job's key. The package's documentation gives their order.

// maxClockLead is how far a process's clock may be ahead of the others without counting as wrong.
const maxClockLead = time.Minute

var errClockAhead = errors.New("this process's clock is over a minute ahead of the members' clocks or the database's: correct the wrong ones")

// clocks has a reading of each clock that a holder can see. Any two of them can be on one machine,
// and so be wrong together.
type clocks struct {
	process  time.Time
	database time.Time
	members  token.Token
}

// haveReached reports whether all three clocks have reached t.
func (c clocks) haveReached(t time.Time) bool {
	return !c.process.Before(t) && !c.database.Before(t) && c.members >= token.At(t)
}

func (c clocks) isProcessAhead() bool { return !c.haveReached(c.process.Add(-maxClockLead)) }

// clocksAt returns the readings of a lease that was just granted. They lack that of the database.
func clocksAt(lease *coordinator.Lease) clocks {
	return clocks{process: time.Now(), members: lease.Token()}
}

// readWithClock reads the job's row, and adds the database's clock to now.
func (w *worker[Tx]) readWithClock(ctx context.Context, tx Tx, now *clocks) (at position, err error) {
	now.database, err = w.table.now(ctx, w.driver.Adapt(tx))
	if err != nil {
		return position{}, err
	}
	return w.read(ctx, w.driver.Adapt(tx))
}

// createRow creates the job's row, unless it has one. It returns when the next period is due.
func (w *worker[Tx]) createRow(ctx context.Context, lease *coordinator.Lease) (idleUntil time.Time, err error) {
	now := clocksAt(lease)
	var at position
	err = w.transact(ctx, lease, func(ctx context.Context, tx Tx) (err error) {
		at, err = w.readWithClock(ctx, tx, &now)
		if err != nil || !at.isNew {
			return err
		}
		if w.job.StartWhenCreated && now.isProcessAhead() { // the job would omit all periods until that time
			return errClockAhead
		}
		return w.table.insert(ctx, w.driver.Adapt(tx), at.row)
	})
	if err == nil && at.isNew {
		w.state.seen = &at.row
		w.gauge.SetDue(at.due)
		w.log(slog.LevelInfo, "created the row of a new periodic job", "start", at.row.started)
	}
	return at.due, err
}

// runPeriod runs the next period of a job that has had a row, if that period is due. Otherwise it
// returns when it will be. ctx ends when w.running does, or the lease is lost.
func (w *worker[Tx]) runPeriod(ctx context.Context, lease *coordinator.Lease) (idleUntil time.Time, err error) {
	now := clocksAt(lease)
	var at position
	err = w.transact(ctx, lease, func(ctx context.Context, tx Tx) (err error) {
		at, err = w.readWithClock(ctx, tx, &now)
		return err
	})
	if err != nil {
		return time.Time{}, err
	}

	switch {
	case ctx.Err() != nil:
		return time.Time{}, ctx.Err()
	case at.row.isMarked():
		return time.Time{}, w.table.partlySavedError(at.row, at.next.From)
	case now.process.Before(at.due):
		// The read without the key was out of date. If it reaches a replica that lags, another one
		// would be too, and the job would take the key again at once.
		return at.due, nil
	case !now.haveReached(at.due) && now.isProcessAhead():
		return time.Time{}, errClockAhead
	case !now.haveReached(at.due), w.stopping.Err() != nil:
		return time.Time{}, errNotNow
	}

	if w.job.FinishOnStop {
		var unbind context.CancelFunc
		ctx, unbind = lease.Bind(context.WithoutCancel(ctx))
		defer unbind()
	}
	if !at.row.isUnused() && w.job.isPartial(at.next) {
		w.log(slog.LevelWarn, "a periodic job runs a partial period, because its schedule or its row has changed",
			"from", at.next.From, "to", at.next.To)
	}
	return time.Time{}, w.workAndSave(ctx, lease, at)
}

// workAndSave calls the work, and commits its results together with the job's row.
//
// A loop that stops when its context ends can return half of its results without an error. That
// holds for the work and for the save. So the transaction uses the work's context, and checks it
// once more before it commits.
func (w *worker[Tx]) workAndSave(ctx context.Context, lease *coordinator.Lease, at position) error {
	var save func(context.Context, Tx) error
	workTime, err := w.watch("work", at.next, w.job.usualWorkTime(at.next), func() (err error) {
		save, err = w.work(ctx, at.next)
		return err
	})
	if err != nil {
		return err
	}
	saveTime, err := w.watch("save", at.next, w.txTimeout, func() error {
		return w.transact(ctx, lease, func(ctx context.Context, tx Tx) error {
			return w.saveAndAdvance(ctx, tx, at, save)
		})
	})
	if err != nil {
		return err
	}
	w.logSaved(at.next, workTime, saveTime)
	if w.job.startsBefore(at.row) && at.next.From.After(w.job.Start) {
		// The save has lowered the column started, so no process logs this again.
		w.log(slog.LevelWarn, "a periodic job omits the periods that its earlier Start has added; "+
			"to run them and repeat all later ones, see docs/runbooks/application.md#skipping-or-repeating-a-period",
			"start", w.job.Start, "previous_start", at.row.started)
	}
	return nil
}

// saveAndAdvance calls save, which may be nil, and advances the job's row in the same transaction.
//
// A save can end its transaction, and so commit only a part of its results. The row must then be
// left with a mark, which stops the job until an operator decides. On MySQL that happens in two
// ways:
//
//   - The save runs TRUNCATE, which commits, and then fails. A row that was advanced before the
//     save would omit the rest of the period, and one that is advanced after it would repeat the
//     period. So we mark the row before the save, and remove the mark after it.
//   - The save ignores a deadlock, which has rolled back the mark. Each later statement commits by
//     itself, and the period would be repeated. We find no mark to remove, so we set it again, and
//     that statement commits too.
func (w *worker[Tx]) saveAndAdvance(ctx context.Context, tx Tx, at position, save func(context.Context, Tx) error) error {
	c := w.driver.Adapt(tx)
	saved := w.job.savedRow(at.row, at.next)
	marked := saved.marked()
	if err := w.table.replace(ctx, c, at.row, marked); err != nil {
		return err
	}
	if save != nil {
		if err := save(ctx, tx); err != nil {
			return err
		}
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	err := w.table.replace(ctx, c, marked, saved)
	if errors.Is(err, errRowChanged) {
		markErr := w.table.replace(ctx, c, at.row, marked)
		return errors.Join(errSaveLostMark, markErr)
	}
	return err
}

var errSaveLostMark = errors.New("the save has ignored an error that ended its transaction, or has changed the job's row")

// transact runs fn in a guarded transaction that has a time limit.
func (w *worker[Tx]) transact(ctx context.Context, lease *coordinator.Lease, fn func(context.Context, Tx) error) error {
	ctx, cancel := w.withTxTimeout(ctx)
	defer cancel()
	return guard.WithContextError(ctx, w.guard.Do(ctx, lease, fn))
}
