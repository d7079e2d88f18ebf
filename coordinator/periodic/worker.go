package periodic

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token/sqlfence"
)

const (
	// Bounds of the backoff while a period is due, but cannot run in this process.
	minPollInterval = time.Second
	maxPollInterval = 30 * time.Second
	// Bounds of the backoff after a failure.
	minRetryDelay = 5 * time.Second
	maxRetryDelay = 5 * time.Minute
	// maxSleep lets an idle job notice an edit of its row, and a step of the clock.
	maxSleep = 10 * time.Minute
)

// errNotNow means that a period is due by this process's clock, but cannot run here yet.
var errNotNow = errors.New("periodic: the period cannot run here yet")

// An optionError reports that the cluster has refused the job's key or an option as invalid.
type optionError struct{ error }

// A worker is the state of one call of Run.
type worker[Tx any] struct {
	*Runner[Tx]
	running  context.Context // ends when a period that has begun should be canceled
	stopping context.Context // ends when the process begins to stop, which can be earlier

	job    Job
	work   Work[Tx]
	opts   []coordinator.AcquireOption
	state  *jobState
	gauge  *bridge.Job
	driver sqlfence.Driver[Tx]
	table  table
}

// A position is what one read says about a job.
type position struct {
	row   row
	isNew bool      // the row does not exist, but may be created
	next  Period    // the oldest unfinished one
	due   time.Time // when a process should try the key
}

// isIdle reports whether there is nothing to do until the next period is due.
func (p position) isIdle() bool { return !p.isNew && time.Now().Before(p.due) }

// run runs the periods until Run is stopped. It returns an error only for an invalid option.
func (w *worker[Tx]) run() error {
	ctx, cancel := context.WithCancelCause(w.running)
	defer cancel(nil)
	stopWatching := context.AfterFunc(w.stopping, func() { cancel(context.Cause(w.stopping)) })
	defer stopWatching()

	isFailing := false
	polls := wait.Backoff{Base: minPollInterval, Limit: maxPollInterval}
	retries := wait.Backoff{Base: minRetryDelay, Limit: maxRetryDelay}
	for ctx.Err() == nil {
		idleUntil, err := w.step(ctx)
		if refused, ok := err.(optionError); ok {
			return refused.error
		}
		var delay time.Duration
		switch {
		case err == nil:
			delay = min(time.Until(idleUntil), maxSleep)
			polls.Reset()
			retries.Reset()
			isFailing = false
		case errors.Is(err, errNotNow):
			delay = polls.Next()
		case !w.isStop(ctx, err):
			w.logFailure(err, isFailing)
			isFailing = true
			delay = retries.Next()
		}
		wait.Sleep(ctx, delay)
	}
	return nil
}

// isStop reports whether err says only that Run is being stopped.
func (w *worker[Tx]) isStop(ctx context.Context, err error) bool {
	if wait.IsClosed(w.c.Done()) || w.running.Err() != nil {
		<-ctx.Done() // follows at once
	}
	return ctx.Err() != nil && (bridge.AdminOf(w.c).IsCancellation(ctx, err) || guard.Interrupted(ctx, err) || errors.Is(err, coordinator.ErrClosed))
}

// recoverAsError turns a panic into an error. It must be deferred. Every process tries a period
// that fails, so a panic of the work, the save or the schedule would end all of them in turn.
func recoverAsError(err *error) {
	if value := recover(); value != nil {
		*err = fmt.Errorf("panic: %v\n%s", value, debug.Stack())
	}
}

// step runs the next period if that is due. Otherwise it returns when it will be.
func (w *worker[Tx]) step(ctx context.Context) (idleUntil time.Time, err error) {
	defer recoverAsError(&err)
	at, err := w.poll(ctx)
	if err != nil || at.isIdle() {
		return at.due, err
	}

	turns, action := w.runs, w.runPeriod
	if at.isNew { // behind other jobs' work, the time for creating the row could pass
		turns, action = w.polls, w.createRow
	}

	// The turn comes before the key, which another process may be free to use.
	if err := w.awaitTurn(ctx, turns); err != nil {
		return time.Time{}, err
	}
	defer func() { <-turns }()
	// Another process may have run the period meanwhile.
	at, err = w.readUnguarded(ctx)
	if err != nil || at.isIdle() {
		return at.due, err
	}

	act := func(ctx context.Context, lease *coordinator.Lease) (err error) {
		idleUntil, err = action(ctx, lease)
		return err
	}
	ran, err := w.c.TryDo(w.running, w.job.Name, act, w.opts...)
	switch {
	case !ran && err == nil:
		return time.Time{}, errNotNow
	case !ran && errors.Is(err, coordinator.ErrInvalid):
		return time.Time{}, optionError{err}
	}
	return idleUntil, err
}

// awaitTurn takes a turn, in the order of arrival.
//
// Another process may run the job meanwhile, so a second goroutine polls to keep the gauge current.
// If this one left the queue to poll, it would lose its place, and could wait without a bound.
func (w *worker[Tx]) awaitTurn(ctx context.Context, turns chan<- struct{}) error {
	var polling sync.WaitGroup
	defer polling.Wait()
	waiting, stop := context.WithCancel(ctx)
	defer stop()
	polling.Go(func() {
		for wait.Sleep(waiting, maxPollInterval) {
			_, _ = w.poll(waiting) // the read that follows the wait reports a lasting error
		}
	})

	select {
	case turns <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// poll reads the row, in turn with the Runner's other jobs. The read's time limit starts after that
// wait. Otherwise thousands of healthy jobs would time out in the queue.
func (w *worker[Tx]) poll(ctx context.Context) (_ position, err error) {
	defer recoverAsError(&err)
	select {
	case w.polls <- struct{}{}:
		defer func() { <-w.polls }()
	case <-ctx.Done():
		return position{}, ctx.Err()
	}
	return w.readUnguarded(ctx)
}

func (w *worker[Tx]) readUnguarded(ctx context.Context) (position, error) {
	ctx, cancel := w.withTxTimeout(ctx)
	defer cancel()
	at, err := w.read(ctx, w.driver)
	return at, guard.WithContextError(ctx, err)
}

var errTxTimeout = errors.New("periodic: the database has not finished within Config.TxTimeout")

func (w *worker[Tx]) withTxTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, w.txTimeout, errTxTimeout)
}

// read reads and checks the job's row, and updates the gauge.
func (w *worker[Tx]) read(ctx context.Context, c sqlfence.Conn) (position, error) {
	stored, err := w.table.read(ctx, c)
	if err != nil {
		return position{}, err
	}
	at, err := w.positionOf(stored, time.Now())
	if err != nil {
		w.gauge.MarkStopped()
		return position{}, err
	}
	if !at.isNew { // otherwise the job counts as overdue until its row exists
		w.gauge.SetDue(at.due)
	}
	return at, nil
}

// positionOf returns the position of a job that has the given row, or none.
func (w *worker[Tx]) positionOf(stored *row, now time.Time) (at position, err error) {
	switch {
	case stored != nil:
		w.state.seen = stored
		at.row = *stored
	case w.state.seen != nil:
		start, err := w.job.startOf(*w.state.seen)
		if err != nil {
			start = w.job.startAt(now)
		}
		return position{}, w.table.missingRowError(start, now)
	default:
		at.row, at.isNew = w.job.firstRow(now)
		if !at.isNew {
			return position{}, w.table.missingRowError(w.job.Start, now)
		}
	}
	at.next, err = w.job.nextPeriod(w.table, at.row, now)
	if err != nil {
		return position{}, err
	}
	at.due = w.job.dueAt(at.next)
	if at.row.isMarked() { // that save may still run, which only the key's holder can rule out
		at.due = at.next.From
	}
	return at, nil
}
