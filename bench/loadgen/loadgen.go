// Package loadgen generates lock traffic.
//
// A Pool executes a Plan and returns a Result. Each worker in the pool repeatedly
// acquires and releases keys through its own Locker. One acquire and its
// confirmed release are called a pair.
package loadgen

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Keys is a key access pattern.
type Keys int

// Key access patterns.
const (
	// Own cycles each worker through 16 private keys, so that even a single worker
	// uses several Raft groups.
	Own Keys = iota
	// One makes all workers contend for the same key.
	One
	// Many makes each worker acquire its 16 private keys at once.
	Many
	// Listed makes all workers acquire all keys of Plan.List at once.
	Listed
	// Accounts makes each worker acquire Plan.SetSize random keys out of AccountCount at once.
	Accounts
)

const keysPerWorker = 16

// Plan describes the load that a pool generates.
type Plan struct {
	// Workers is the number of workers in this pool. First is the index of its first
	// worker among all pools.
	Workers, First int
	Keys           Keys
	// Prefix is the prefix of all keys. With One, it is the whole key.
	Prefix string
	// List holds the keys of Listed.
	List []string
	// SetSize and Skew apply to Accounts. The nth most popular key is drawn with a probability
	// proportional to 1/n^Skew, so a Skew of 0 is uniform.
	SetSize int
	Skew    float64
	// Pairs are counted for Duration, starting after Warmup.
	Warmup, Duration time.Duration
	// Iterations limits the attempts per worker. Zero means no limit.
	Iterations int
	// Sufficient, if set, ends a worker before Duration is over, with the first successful pair
	// that started at least this long after the warm-up.
	Sufficient time.Duration
	// Hold is the delay between each acquire and its release.
	Hold time.Duration
	// Async ends a pair without waiting for its release. It needs an AsyncLocker.
	Async bool
	// Pause is the delay after each pair.
	Pause time.Duration
	// Interval, if set, starts each worker's pairs on a fixed schedule with a random
	// phase. A worker that falls behind catches up, and the delay counts as acquire latency.
	Interval time.Duration
	// IgnoreErrors counts errors instead of aborting the run.
	IgnoreErrors bool
	// RecordGrants fills in Result.Grants.
	RecordGrants bool
	// Contended fills in Result.Holds, and adds to Result.Acquire the waits of the pairs that are
	// unfinished when the time is up. Without those, a system that starves some workers would
	// report only the short waits of the others.
	Contended bool
}

// keys returns a function that selects a worker's keys for each iteration.
func (p Plan) keys(worker int) func(iteration int) []string {
	if p.Keys == One {
		one := []string{p.Prefix}
		return func(int) []string { return one }
	}
	if p.Keys == Accounts {
		return p.accounts(worker)
	}
	if p.Keys == Listed {
		return func(int) []string { return p.List }
	}
	own := make([]string, keysPerWorker)
	for i := range own {
		own[i] = fmt.Sprintf("%s/%d/%d", p.Prefix, worker, i)
	}
	if p.Keys == Many {
		return func(int) []string { return own }
	}
	return func(iteration int) []string { return own[iteration%keysPerWorker : iteration%keysPerWorker+1] }
}

// Split divides the workers evenly among the given number of pools.
func (p Plan) Split(pools int) []Plan {
	parts := make([]Plan, pools)
	first := p.First
	for i := range parts {
		parts[i] = p
		parts[i].First = first
		parts[i].Workers = p.Workers / pools
		if i < p.Workers%pools {
			parts[i].Workers++
		}
		first += parts[i].Workers
	}
	return parts
}

// Grant records when a successful acquire started and returned.
type Grant struct{ Requested, Granted Instant }

// Result summarizes a run.
type Result struct {
	// Pairs is the number of pairs completed in the measurement interval, whose
	// length is Duration.
	Pairs    uint64
	Duration time.Duration
	// Acquire and Release are the latencies of those pairs.
	Acquire, Release Histogram
	// Pair is the time from the call of each acquire to the end of its release. Unlike Acquire, it
	// excludes the delay of a worker that has fallen behind Plan.Interval.
	Pair Histogram
	// WorkerPairs is the number of pairs per worker.
	WorkerPairs []uint64
	// Failures counts the errors ignored because of Plan.IgnoreErrors.
	Failures uint64
	// LongestPause is the longest time in which a worker completed no pair.
	LongestPause time.Duration
	// Grants lists all grants, including those outside the interval, if
	// Plan.RecordGrants is set.
	Grants []Grant
	// Holds lists all holds, including those outside the interval, if Plan.Contended is set.
	Holds []Hold
}

// Merge adds the result of a concurrent run.
func (r *Result) Merge(other Result) {
	r.Pairs += other.Pairs
	r.Duration = max(r.Duration, other.Duration)
	r.Acquire.Merge(other.Acquire)
	r.Release.Merge(other.Release)
	r.Pair.Merge(other.Pair)
	r.WorkerPairs = append(r.WorkerPairs, other.WorkerPairs...)
	r.LongestPause = max(r.LongestPause, other.LongestPause)
	r.Failures += other.Failures
	r.Grants = append(r.Grants, other.Grants...)
	r.Holds = append(r.Holds, other.Holds...)
}

// Append adds the result of a subsequent run.
func (r *Result) Append(other Result) {
	duration := r.Duration + other.Duration
	r.Merge(other)
	r.Duration = duration
}

// PerSecond returns the throughput in pairs per second.
func (r *Result) PerSecond() float64 {
	if r.Duration <= 0 {
		return 0
	}
	return float64(r.Pairs) / r.Duration.Seconds()
}

// Locker is one worker's lock client. It need not be safe for concurrent use.
type Locker interface {
	// Acquire blocks until all keys are held.
	Acquire(ctx context.Context, keys []string) error
	// Release releases the keys of the last Acquire and waits for confirmation. It
	// is also called after a failed Acquire.
	Release(ctx context.Context) error
	Close() error
}

// AsyncLocker is a Locker that can release without waiting for confirmation.
type AsyncLocker interface {
	ReleaseAsync() error
}

// Pool runs workers. It keeps their Lockers open between plans.
type Pool struct {
	open func(ctx context.Context) (Locker, error)
	now  func() Instant

	mu      sync.Mutex
	lockers []Locker
}

// NewPool returns a pool that calls open to create each worker's Locker.
func NewPool(open func(ctx context.Context) (Locker, error)) *Pool {
	return &Pool{open: open, now: Now}
}

// Prepare opens Lockers for the given number of workers, so that connection setup
// is excluded from the measurement.
func (s *Pool) Prepare(ctx context.Context, workers int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.lockers) < workers {
		locker, err := s.open(ctx)
		if err != nil {
			return fmt.Errorf("open locker %d: %w", len(s.lockers), err)
		}
		s.lockers = append(s.lockers, locker)
	}
	return nil
}

// Run executes a plan. Workers that are queued when the time is up finish their
// pair before Run returns. The first error aborts the run unless p.IgnoreErrors
// is set.
func (s *Pool) Run(ctx context.Context, p Plan) (Result, error) {
	if err := s.Prepare(ctx, p.Workers); err != nil {
		return Result{}, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	from := s.now().Add(p.Warmup)
	w := worker{plan: p, now: s.now, from: from, to: from.Add(p.Duration)}
	results := make([]Result, p.Workers)
	var wg sync.WaitGroup
	for i := range p.Workers {
		wg.Go(func() {
			result, err := w.work(ctx, s.lockers[i], p.First+i)
			if err != nil {
				cancel(fmt.Errorf("worker %d: %w", p.First+i, err))
			}
			results[i] = result
		})
	}
	wg.Wait()
	if err := context.Cause(ctx); err != nil {
		return Result{}, err
	}
	sum := Result{Duration: p.Duration}
	for _, r := range results {
		sum.Merge(r)
	}
	return sum, nil
}

// Close closes all Lockers.
func (s *Pool) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var errs []error
	for _, locker := range s.lockers {
		errs = append(errs, locker.Close())
	}
	s.lockers = nil
	return errors.Join(errs...)
}

// worker holds the read-only state shared by the workers of a run.
type worker struct {
	plan     Plan
	now      func() Instant
	from, to Instant // measurement interval
}

// errorBackoff prevents busy looping during a failover. It is much shorter than
// an election, so it barely affects the result.
const errorBackoff = 5 * time.Millisecond

func (w worker) work(ctx context.Context, locker Locker, index int) (Result, error) {
	r := Result{WorkerPairs: make([]uint64, 1)}
	keys := w.plan.keys(index)
	due := w.from.Add(rand.N(w.plan.Interval+1) - w.plan.Warmup)
	completed := w.from
	for iteration := 0; w.plan.Iterations == 0 || iteration < w.plan.Iterations; iteration++ {
		var late time.Duration
		if w.plan.Interval > 0 {
			late = max(0, w.now().Sub(due))
			sleep(ctx, min(due, w.to).Sub(w.now()))
			due = due.Add(w.plan.Interval)
		}
		wanted := keys(iteration)
		start := w.now()
		if start >= w.to {
			return r, nil
		}
		err := locker.Acquire(ctx, wanted)
		granted := w.now()
		if err == nil && w.plan.RecordGrants {
			r.Grants = append(r.Grants, Grant{start, granted})
		}
		if w.plan.Hold > 0 {
			sleep(ctx, w.plan.Hold)
		}
		if err == nil && w.plan.Contended {
			r.Holds = append(r.Holds, Hold{Worker: index, Keys: wanted, From: granted, To: w.now()})
		}
		err = errors.Join(err, w.release(ctx, locker))
		end := w.now()
		r.LongestPause = max(r.LongestPause, end.Sub(completed))
		if err == nil {
			completed = end
		}
		switch {
		case ctx.Err() != nil:
			return r, nil // Run reports the cause
		case err != nil && !w.plan.IgnoreErrors:
			return r, err
		case err != nil:
			r.Failures++
			sleep(ctx, errorBackoff)
		case end >= w.from && end < w.to:
			r.Pairs++
			r.WorkerPairs[0]++
			r.Acquire.Add(late + granted.Sub(start))
			r.Release.Add(end.Sub(granted) - w.plan.Hold)
			r.Pair.Add(end.Sub(start))
		case end >= w.to && w.plan.Contended:
			r.Acquire.Add(late + granted.Sub(start))
		}
		if err == nil && w.plan.Sufficient > 0 && start.Sub(w.from) >= w.plan.Sufficient {
			return r, nil
		}
		if w.plan.Pause > 0 {
			sleep(ctx, w.plan.Pause)
		}
	}
	return r, nil
}

func (w worker) release(ctx context.Context, locker Locker) error {
	if !w.plan.Async {
		return locker.Release(ctx)
	}
	if async, ok := locker.(AsyncLocker); ok {
		return async.ReleaseAsync()
	}
	return errors.ErrUnsupported
}

func sleep(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}

// CloseAll closes all non-nil pools.
func CloseAll(pools []*Pool) error {
	var errs []error
	for _, s := range pools {
		if s != nil {
			errs = append(errs, s.Close())
		}
	}
	return errors.Join(errs...)
}

// Instant is a CLOCK_MONOTONIC reading in nanoseconds. Instants from different
// processes on one machine are comparable to within a few microseconds.
type Instant int64

// baseTime and baseInstant are the same moment on the runtime and kernel clocks.
var baseTime, baseInstant = calibrate()

// calibrate reads both clocks repeatedly and returns the closest pair of
// readings.
func calibrate() (time.Time, Instant) {
	const tries = 100
	var (
		before  time.Time
		now     Instant
		elapsed = time.Duration(math.MaxInt64)
	)
	for range tries {
		start := time.Now()
		machine := kernelNow()
		if d := time.Since(start); d < elapsed {
			before, now, elapsed = start, machine, d
		}
	}
	return before, now
}

func kernelNow() Instant {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts); err != nil {
		panic(fmt.Sprintf("loadgen: read CLOCK_MONOTONIC: %v", err))
	}
	return Instant(ts.Nano())
}

// Now returns the current instant. It avoids a system call, whose cost would
// distort short measurements.
func Now() Instant { return baseInstant.Add(time.Since(baseTime)) }

// Add returns the instant d later.
func (i Instant) Add(d time.Duration) Instant { return i + Instant(d) }

// Sub returns the time from o to i.
func (i Instant) Sub(o Instant) time.Duration { return time.Duration(i - o) }
