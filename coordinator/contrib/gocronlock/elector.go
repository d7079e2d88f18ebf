package gocronlock

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/go-co-op/gocron/v2"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/election"
	"github.com/palisade-go/palisade/token"
)

// ErrNotLeader means that an [Elector] does not allow jobs, because it is not the leader or is
// shutting down.
var ErrNotLeader = errors.New("gocronlock: not the leader")

var errElected = errors.New("elected")

// An Elector is a [gocron.Elector] that allows jobs while it leads an election. It campaigns in
// the background, and again after each loss, until Shutdown. It is safe for concurrent use.
//
// gocron does not tell an elector when a job ends, so the Elector waits only for jobs that are
// wrapped with [Elector.Task]. Any other job can overlap with the next leader's jobs if it is
// still running at [Elector.Shutdown], or when the lease is revoked or its token is stale. If the
// lease expires, every running job can overlap; fence its writes with the lease's token.
//
// Ticks are skipped while there is no leader. A change of leader can also repeat one tick, if the
// new leader's clock is behind. Use a [Locker] if that matters.
type Elector struct {
	stop    context.CancelFunc
	stopped func() error  // returns an error once stop was called
	done    chan struct{} // closed when the campaign has ended
	err     error         // the reason; set before done is closed

	mu    sync.Mutex
	term  *term // nil unless jobs are allowed
	tasks sync.WaitGroup
}

// A term is one period of leadership.
type term struct {
	lease *coordinator.Lease
	// stale is canceled when a task reports that the lease's token is stale. The cause is the
	// task's error.
	stale     context.Context
	markStale context.CancelCauseFunc
}

var _ gocron.Elector = (*Elector)(nil)

// NewElector starts campaigning for key. It blocks until the election has a leader, so that a job
// that starts immediately is not skipped by every scheduler. ctx limits only that wait. The caller
// must eventually call Shutdown.
//
// The options and errors are those of [election.New] and [election.Election.Run]. An error that
// ends the campaign later, such as that of a wait timeout, goes to the Coordinator's Logger.
func NewElector(ctx context.Context, c *coordinator.Coordinator, key string, opts ...coordinator.AcquireOption) (*Elector, error) {
	if ctx == nil || c == nil {
		return nil, fmt.Errorf("gocronlock: %w: context or coordinator is nil", coordinator.ErrInvalid)
	}
	key = strings.Clone(key)
	running, stop := context.WithCancel(context.Background())
	waiting, endWait := context.WithCancelCause(ctx)
	defer endWait(nil)
	e := &Elector{stop: stop, stopped: running.Err, done: make(chan struct{})}
	candidate, id := election.New(c, key, opts...), rand.Text()

	lead := func(leading context.Context, lease *coordinator.Lease) error {
		stale, markStale := context.WithCancelCause(context.Background())
		defer markStale(nil)
		e.setTerm(&term{lease, stale, markStale})
		endWait(errElected)
		select {
		case <-leading.Done():
		case <-stale.Done():
		}
		e.setTerm(nil)
		// The Coordinator's shutdown also cancels leading, but the scheduler may still run
		// jobs.
		select {
		case <-running.Done():
		case <-lease.Done():
		case <-stale.Done():
		}
		e.tasks.Wait()
		return context.Cause(stale)
	}
	go func() {
		defer close(e.done)
		e.err = candidate.Run(running, id, lead)
		// Once Coordinator.Run is stopping, the election returns a stale token's error. But the
		// scheduler may still run jobs, and nothing waits for this goroutine until Shutdown.
		for errors.Is(e.err, token.ErrStale) {
			e.err = candidate.Run(running, id, lead)
		}
		// gocron takes every error of IsLeader to mean that another process leads.
		if waiting.Err() != nil && running.Err() == nil && !errors.Is(e.err, coordinator.ErrClosed) {
			c.Logger().Error("gocronlock: the campaign has ended, so this process will run no jobs", "key", key, "cause", e.err)
		}
		endWait(e.err)
	}()

	for leader, err := range candidate.Observe(waiting) {
		cause := context.Cause(waiting)
		if errors.Is(cause, errElected) || leader.Term != 0 && leader.Value != id {
			break
		}
		if err != nil {
			stop()
			if cause != nil && ctx.Err() == nil {
				err = cause // from Run
			}
			return nil, err
		}
	}
	return e, nil
}

func (e *Elector) setTerm(t *term) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.term = t
}

// Format implements [fmt.Formatter]. It prints only the type, whatever the verb, so that
// e can be printed while it is in use.
func (e *Elector) Format(f fmt.State, _ rune) { _, _ = fmt.Fprint(f, "gocronlock.Elector") }

// IsLeader returns nil if this Elector is the leader, and [ErrNotLeader] otherwise. If the
// campaign has ended, the error also wraps the reason. gocron calls IsLeader before each run. It
// checks the lease against the local clock and does not block.
func (e *Elector) IsLeader(context.Context) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.check()
}

func (e *Elector) check() error {
	if e.term != nil && e.term.lease.Held() && e.stopped() == nil {
		return nil
	}
	select {
	case <-e.done:
		return fmt.Errorf("%w: campaign ended: %w", ErrNotLeader, e.err)
	default:
		return ErrNotLeader
	}
}

// Task returns a gocron task that calls fn with the leader's lease. fn's context is canceled when
// the job's context is, or when the lease is lost. Until fn returns, the Elector neither releases
// the lease nor campaigns again.
//
// The task fails with [ErrNotLeader], without calling fn, if leadership ended after gocron checked
// it. If the lease is lost while fn runs, the task's error wraps [coordinator.ErrLeaseLost].
//
// If fn's error wraps [token.ErrStale], the Elector cancels the contexts of its other tasks, waits
// for them, and campaigns again for a higher token. It does not repeat the failed run.
func (e *Elector) Task(fn func(context.Context, *coordinator.Lease) error) gocron.Task {
	if fn == nil {
		return nil // NewJob reports it
	}
	return gocron.NewTask(func(ctx context.Context) error {
		t, err := e.allow()
		if err != nil {
			return err
		}
		defer e.tasks.Done()
		ctx, cancel := t.lease.Bind(ctx)
		defer cancel()
		stopWatching := context.AfterFunc(t.stale, cancel)
		defer stopWatching()
		err = fn(ctx, t.lease)
		if errors.Is(err, token.ErrStale) {
			t.markStale(err)
		}
		return errors.Join(err, t.lease.Err())
	})
}

func (e *Elector) allow() (*term, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if err := e.check(); err != nil {
		return nil, err
	}
	e.tasks.Add(1)
	return e.term, nil
}

// Shutdown stops allowing jobs, waits for those wrapped with Task, and then resigns. If ctx is
// done first, it returns the context's error, and the remaining steps continue in the background.
// It returns [coordinator.ErrInvalid] if e is nil.
//
// Shut down the scheduler first, then the Elector, and then the Coordinator, whose Shutdown
// would otherwise wait for the Elector's lease. If the scheduler's Shutdown timed out, jobs that
// are not wrapped with Task may still be running, and the Elector resigns regardless.
func (e *Elector) Shutdown(ctx context.Context) error {
	if e == nil {
		return fmt.Errorf("gocronlock: %w: elector is nil: first check the error of NewElector", coordinator.ErrInvalid)
	}
	e.stop()
	select {
	case <-e.done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
