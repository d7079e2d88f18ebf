// Package gocronlock runs the jobs of several gocron v2 schedulers on one scheduler at a time.
//
// With a [Locker], the schedulers compete for each tick of each job. With an [Elector], one
// scheduler runs all jobs until it stops. Use only one of them: gocron ignores lockers if it has
// an elector. Neither repeats a run that failed, or whose process crashed.
package gocronlock

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-co-op/gocron/v2"

	"github.com/palisade-go/palisade/coordinator"
)

const (
	// longestHold limits how long a run blocks Job.RunNow, since only an administrator can end a
	// hold early.
	longestHold = 5 * time.Minute
	retryDelay  = 100 * time.Millisecond
)

// errStillRunning reports that the Locker's own run of a name excludes a tick.
var errStillRunning = fmt.Errorf("still running: %w", coordinator.ErrLocked)

var errPaused = fmt.Errorf("gocronlock: this process was paused, so another may have run the tick: %w", context.DeadlineExceeded)

// A Locker is a [gocron.Locker] that runs each tick of a job on one scheduler. A tick is skipped
// if the previous run has not finished. A Locker is safe for concurrent use, but each scheduler
// needs its own.
//
// The job's name identifies its lock, so set it with [gocron.WithName]. gocron's default is the
// name of the task's function, which different jobs can share and a new release can change.
//
// All schedulers must have the same ticks. Cron and calendar jobs do. A [gocron.DurationJob]
// counts from the start of its process, so align it with [gocron.WithStartAt].
type Locker struct {
	c       *coordinator.Coordinator
	prefix  string
	opts    []coordinator.AcquireOption
	timeout time.Duration
	minGap  time.Duration // between two ticks of one name
	pauses  *pauseWatch

	mu     sync.Mutex
	runs   map[string]*run // by job name, from the start of Lock
	recent map[string]int  // by job name, the number of calls of Lock within minGap
}

var _ gocron.Locker = (*Locker)(nil)

// NewLocker returns a Locker that locks the key prefix + job name. It does no I/O. The prefix,
// such as "ledger/cron/", keeps the jobs of different applications apart.
//
// interval is the shortest time between two ticks of any job that uses the Locker. It has no
// default, because gocron does not tell a locker the schedule. Each run keeps its key locked for
// half the interval, up to 5 minutes, so that a late scheduler cannot repeat a short job. Jobs
// with different intervals can have their own Lockers; see [gocron.WithDistributedJobLocker].
//
// A tick runs at most once if all schedulers reach it within a quarter of that hold: 125 ms for
// an interval of one second, or 7.5 s for one minute. This budget covers clock skew and waiting in
// gocron's queues. A process that resumes from a pause skips a tick that another may have run. To
// notice pauses, the Locker has a goroutine until c is closed or the Locker is garbage collected.
// It cannot notice that the machine was suspended, so such a machine can repeat a tick.
//
// The options apply to every run. For example, [coordinator.WithTTL] determines how long ticks
// are skipped after a process crashes during a run. WithMinHold is overridden. WithShared,
// WithSharedKeys, WithPermits and WithRequestID are invalid.
//
// NewLocker returns [coordinator.ErrInvalid] if prefix is empty, interval is below 10 ms or an
// option is invalid. A client knows the cluster's limits only once it has connected.
func NewLocker(c *coordinator.Coordinator, prefix string, interval time.Duration, opts ...coordinator.AcquireOption) (*Locker, error) {
	switch {
	case c == nil || prefix == "":
		return nil, fmt.Errorf("gocronlock: %w: a coordinator and a key prefix are required", coordinator.ErrInvalid)
	case interval < 10*time.Millisecond:
		return nil, fmt.Errorf("gocronlock: %w: interval is %v: must be at least 10ms", coordinator.ErrInvalid, interval)
	}
	hold := min(interval/2, longestHold)
	opts = append(slices.Clone(opts), coordinator.WithSingleHolder(), coordinator.WithMinHold(hold))
	// With a canceled context, TryAcquire only validates its arguments.
	canceled, cancel := context.WithCancel(context.Background())
	cancel()
	if _, err := c.TryAcquire(canceled, prefix, opts...); errors.Is(err, coordinator.ErrInvalid) {
		return nil, fmt.Errorf("gocronlock: %w", err)
	}
	return &Locker{
		c:      c,
		prefix: strings.Clone(prefix),
		opts:   opts,
		// A later grant could follow the end of another scheduler's hold for the same tick.
		timeout: hold * 3 / 4,
		// Another scheduler's hold can begin a quarter later than this one's tick.
		minGap: hold * 5 / 4,
		pauses: watchPauses(hold/4, c.Done()),
		runs:   map[string]*run{},
		recent: map[string]int{},
	}, nil
}

// Format implements [fmt.Formatter]. It prints only the prefix, whatever the verb, so that
// l can be printed while it is in use.
func (l *Locker) Format(f fmt.State, _ rune) {
	_, _ = fmt.Fprintf(f, "gocronlock.Locker for %q", l.prefix)
}

// Lock locks the named job for one run. gocron calls it at each tick, and skips the tick if it
// fails. It returns [coordinator.ErrLocked] if the job is running or has already run for this tick.
//
// During an outage, Lock retries for three quarters of the hold described in [NewLocker]. A pause
// of the process just before the call counts toward that time. Lock otherwise fails like
// [coordinator.Coordinator.TryAcquire]. gocron does not log these errors, so Lock logs all but
// ErrLocked and a cancellation to the Coordinator's Logger.
//
// Lock also logs ErrLocked in two cases:
//   - It logs an error if it was given the same name less than 1.25 holds earlier. Then two jobs
//     share the name, or a job is due more often than the Locker's interval, or
//     [gocron.Job.RunNow] was called close to a tick.
//   - Otherwise it logs a warning if this Locker's previous run of the name has not finished. Then
//     the job has run past its next tick, or two jobs share the name.
func (l *Locker) Lock(ctx context.Context, name string) (gocron.Lock, error) {
	name = strings.Clone(name)
	key := l.prefix + name
	now := time.Now()
	deadline := l.pauses.earliestTick(now).Add(l.timeout)
	if !now.Before(deadline) {
		l.c.Logger().Warn("gocronlock: skipping a tick", "key", key, "cause", errPaused)
		return nil, errPaused
	}
	tooSoon := l.noteCall(name)
	lock, err := l.lock(ctx, name, deadline)
	switch {
	case tooSoon && errors.Is(err, coordinator.ErrLocked):
		l.c.Logger().Error("gocronlock: skipping a run that closely follows another of its name; "+
			"name each job with gocron.WithName, and pass NewLocker the interval of the most frequent job", "key", key)
	case errors.Is(err, errStillRunning):
		// The other Lockers get ErrLocked from the cluster. They cannot tell that from a tick that
		// they have lost, so only this one reports it.
		l.c.Logger().Warn("gocronlock: skipping a run because another of its name is still running; "+
			"if they are different jobs, name each with gocron.WithName", "key", key)
	}
	return lock, err
}

// noteCall records a call of Lock, and reports whether another had the same name within minGap.
//
// ErrLocked alone is normal, because all schedulers but one get it at each tick. But gocron calls
// every scheduler's locker at every tick. So each Locker sees two ticks that are too close,
// whichever scheduler has won the first.
func (l *Locker) noteCall(name string) (tooSoon bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.recent[name]++
	time.AfterFunc(l.minGap, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.recent[name]--
		if l.recent[name] == 0 {
			delete(l.recent, name)
		}
	})
	return l.recent[name] > 1
}

// lock begins a run of the named job, and acquires its key before deadline.
func (l *Locker) lock(ctx context.Context, name string, deadline time.Time) (gocron.Lock, error) {
	r := &run{locker: l, name: name}
	if err := l.begin(r); err != nil {
		return nil, err
	}

	key := l.prefix + name
	lease, err := l.acquire(ctx, key, deadline)
	if err != nil && ctx.Err() == nil && !errors.Is(err, coordinator.ErrLocked) {
		l.c.Logger().Warn("gocronlock: skipping a tick", "key", key, "cause", err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if err != nil {
		delete(l.runs, r.name)
		return nil, err
	}
	r.lease = lease
	return r, nil
}

// begin records r, unless another run has its name.
//
// A run that has lost its lease also excludes the next, or Lease would give it the new token.
func (l *Locker) begin(r *run) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.runs[r.name] != nil {
		return fmt.Errorf("gocronlock: job %q is %w", r.name, errStillRunning)
	}
	l.runs[r.name] = r
	return nil
}

func (l *Locker) acquire(ctx context.Context, key string, deadline time.Time) (*coordinator.Lease, error) {
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	for {
		lease, err := l.c.TryAcquire(ctx, key, l.opts...)
		if err == nil && time.Now().After(deadline) { // after a pause, the grant can precede the timer
			_ = lease.ReleaseAsync()
			return nil, fmt.Errorf("gocronlock: key %q was granted too late for this tick: %w", key, context.DeadlineExceeded)
		}
		if !errors.Is(err, coordinator.ErrUnavailable) {
			return lease, err
		}
		select {
		case <-time.After(retryDelay):
		case <-ctx.Done():
			return nil, err
		}
	}
}

// Lease returns the lease of the named job's current run. Call it from that job, and fence writes
// with the lease's Token. gocron does not cancel the job's context if the lease is lost; use
// [coordinator.Lease.Bind] for that.
//
// If the job is not running, the result is nil.
func (l *Locker) Lease(name string) *coordinator.Lease {
	l.mu.Lock()
	defer l.mu.Unlock()
	if r := l.runs[name]; r != nil {
		return r.lease
	}
	return nil
}

// run is the lock of one run of a job.
type run struct {
	locker *Locker
	name   string
	lease  *coordinator.Lease // nil during Lock; guarded by locker.mu until then
}

// Unlock is called by gocron after the job has returned, even if the scheduler stopped earlier.
func (r *run) Unlock(ctx context.Context) error {
	r.locker.mu.Lock()
	if r.locker.runs[r.name] == r {
		delete(r.locker.runs, r.name)
	}
	r.locker.mu.Unlock()
	return r.lease.Release(ctx)
}
