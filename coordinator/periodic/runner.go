package periodic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// These are the defaults of [Config].
const (
	DefaultMaxRuns   = 4
	DefaultTxTimeout = time.Minute
)

// Config configures a [Runner]. The zero value is valid.
type Config struct {
	// MaxRuns limits the periods that the Runner works on at once. The Runner itself uses at most
	// one more database connection than that. The default is [DefaultMaxRuns].
	MaxRuns int

	// TxTimeout limits each read of a job's row, and each save, including the wait for a
	// connection. It does not limit the work. The default is [DefaultTxTimeout].
	TxTimeout time.Duration
}

// A Runner runs the jobs of one database. Share it among them, so that its limits apply to all. It
// is safe for concurrent use.
type Runner[Tx any] struct {
	c         *coordinator.Coordinator
	guard     *sqlfence.Guard[Tx]
	txTimeout time.Duration
	logs      logs
	// A job takes a turn by sending on one of these, and ends it by receiving.
	runs  chan struct{} // the turns to work on a period
	polls chan struct{} // the one turn to read or create a row

	mu   sync.Mutex
	jobs map[string]*jobState // by name
}

// A jobState is what a Runner keeps of a job between its calls of Run.
type jobState struct {
	isRunning bool // guarded by Runner.mu
	seen      *row // the row's last value; belongs to the call of Run that has set isRunning
}

// New returns a Runner for a database that has the tables of [Migrate]. It does no I/O. It returns
// [coordinator.ErrInvalid] if an argument is nil or a limit is negative.
func New[Tx any](c *coordinator.Coordinator, guard *sqlfence.Guard[Tx], cfg Config) (*Runner[Tx], error) {
	if c == nil || guard == nil {
		return nil, invalidf("coordinator or guard is nil")
	}
	if cfg.MaxRuns < 0 || cfg.TxTimeout < 0 {
		return nil, invalidf("MaxRuns is %d and TxTimeout is %v: neither may be negative", cfg.MaxRuns, cfg.TxTimeout)
	}
	return &Runner[Tx]{
		c:         c,
		guard:     guard,
		txTimeout: cmp.Or(cfg.TxTimeout, DefaultTxTimeout),
		logs:      newLogs(c.Logger()),
		runs:      make(chan struct{}, cmp.Or(cfg.MaxRuns, DefaultMaxRuns)),
		polls:     make(chan struct{}, 1),
		jobs:      map[string]*jobState{},
	}, nil
}

// Format implements [fmt.Formatter]. It prints only the type, whatever the verb, so that
// r can be printed while it is in use.
func (r *Runner[Tx]) Format(f fmt.State, _ rune) { _, _ = fmt.Fprint(f, "periodic.Runner") }

// Run calls work for each period of job that is due, oldest first, and blocks until ctx is done.
// Call it in every process, on a goroutine for each job. A period is due once the process's clock,
// the database's and the cluster's tokens have all passed its end by [Job.Delay].
//
// If work or save fails or panics, or if the job's row is missing or invalid, Run logs an error,
// and later periods wait. Each process tries again, after a delay that grows from a few seconds to
// at most 5 minutes. Run notices an edit of the row within 10 minutes. Once a Runner has seen a
// job's row, it never creates that row again.
//
// Run also logs each period that it has saved, and work or a save that takes long. The jobs of a
// Runner share a limit of ten records a minute for each kind. A job's first failure since its last
// success is always logged.
//
// The options apply to each lease on the job's key. Work that hangs keeps the key, unless you pass
// [coordinator.WithMaxHold].
//
// No period begins once ctx is done, the Coordinator starts to shut down, or
// [coordinator.Coordinator.Run] has canceled the context of its work. The first two also cancel a
// period that has begun, unless [Job.FinishOnStop] is set. Run waits for that period, and then
// returns the error of ctx or [coordinator.ErrClosed].
//
// The only other error is [coordinator.ErrInvalid], for an invalid argument, or for a name that
// this Runner is already running.
func (r *Runner[Tx]) Run(ctx context.Context, job Job, work Work[Tx], opts ...coordinator.AcquireOption) error {
	if ctx == nil || work == nil {
		return invalidf("context or function is nil")
	}
	if err := job.validate(); err != nil {
		return err
	}
	job.Name = strings.Clone(job.Name)
	opts = append(slices.Clip(opts), coordinator.WithSingleHolder())
	// With a canceled context, TryAcquire only validates its arguments.
	canceled, cancel := context.WithCancel(ctx)
	cancel()
	if _, err := r.c.TryAcquire(canceled, job.Name, opts...); errors.Is(err, coordinator.ErrInvalid) {
		return err
	}
	state, ok := r.begin(job.Name)
	if !ok {
		return invalidf("the Runner already runs a job with this name: give each job its own")
	}
	defer r.end(state)

	process := bridge.AdminOf(r.c)
	gauge := process.Jobs().Add(job.Name)
	defer process.Jobs().Remove(gauge)
	running, stop := process.UntilShutdown(ctx)
	defer stop()

	driver, dialect := r.guard.Driver()
	w := &worker[Tx]{
		Runner:   r,
		running:  running,
		stopping: process.Stopping(),
		job:      job,
		work:     work,
		opts:     opts,
		state:    state,
		gauge:    gauge,
		driver:   driver,
		table:    table{name: job.Name, dialect: dialect},
	}
	if err := w.run(); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	if !wait.IsClosed(r.c.Done()) {
		return stoppingError{context.Cause(w.stopping)}
	}
	return errors.Join(coordinator.ErrClosed, r.c.Status().Err)
}

// A stoppingError is the ErrClosed of a process that Coordinator.Run has begun to stop. It wraps
// the cause of the work's context, so Coordinator.Run takes it for a normal stop.
type stoppingError struct{ cause error }

func (e stoppingError) Error() string { return "periodic: the process is stopping: " + e.cause.Error() }

func (e stoppingError) Unwrap() error { return e.cause }

func (stoppingError) Is(target error) bool { return target == coordinator.ErrClosed }

// begin marks a job as running. It reports false if it already is.
func (r *Runner[Tx]) begin(name string) (*jobState, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.jobs[name] == nil {
		r.jobs[name] = new(jobState)
	}
	state := r.jobs[name]
	if state.isRunning {
		return nil, false
	}
	state.isRunning = true
	return state, true
}

func (r *Runner[Tx]) end(state *jobState) {
	r.mu.Lock()
	defer r.mu.Unlock()
	state.isRunning = false
}
