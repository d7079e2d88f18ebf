package partition

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// watchTrial is how long a watch of the roster must last before a process that a limit has refused
// joins again.
const watchTrial = time.Second

// Run makes this process an owner of partitions, and blocks until ctx is done. It calls work on a
// goroutine of its own for each partition p of the process's share. Each such run of work is a
// term, with a lease of its own. The shares of up to 4,096 processes differ by at most one. Run
// publishes value, of at most [MaxValueBytes] bytes, for [Set.Owner].
//
// work must run until its context is canceled, and then return promptly. Run releases the lease
// only after work has returned.
//
//   - If the partition must move, or its lease is lost or revoked, Run cancels work's context.
//   - If work returns before that, even with nil, Run logs an error and starts a term with a new
//     token. The delay grows from 50 milliseconds to 5 seconds. Run logs about 10 such errors a
//     minute at most. A process that cannot work at all keeps its share, so it should cancel ctx.
//   - If work has not returned 5 seconds after the cancellation, Run logs a warning, and repeats
//     it every 30 seconds. The term keeps its lease. If that is lost or revoked, the partition
//     starts again beside the old term, in any process.
//   - If work panics, any lock-delay applies, and the panic ends the program.
//   - If ctx is done, or the Coordinator starts to shut down, Run cancels every term. When all
//     have ended, it returns the context's error or [coordinator.ErrClosed]. Shutdown waits
//     for them too.
//
// The last releases may still be on their way when Run returns. Call Close or Shutdown before the
// process exits, or its partitions may stay locked for one TTL.
//
// After a crash, Run first waits up to one TTL for the leases of the earlier start to expire, so
// that a process that keeps crashing takes no partitions from the others. It recognizes that start
// by the process's name and value. So value should stay the same across restarts, and differ
// between processes that have the same name.
//
// Run waits through outages, rate limits and full quotas. It can take partitions only while every
// group has a quorum. If it cannot take more, it keeps those that it has, logs an error and tries
// again. It stops all work and returns an error that wraps one of these:
//   - [coordinator.ErrInvalid]: an argument of New or Run is invalid.
//   - [ErrCountMismatch]: a process that was there earlier has another count.
//   - [coordinator.ErrPermissionDenied]: the client's policy does not allow the keys or an option.
func (s *Set) Run(ctx context.Context, value string, work func(ctx context.Context, p int, lease *coordinator.Lease) error) error {
	return s.runExplained(ctx, value, work, func(*term) {})
}

type workFunc = func(ctx context.Context, p int, lease *coordinator.Lease) error

// runExplained implements Run. It calls explainStuck after each warning that a term's work has not
// returned.
func (s *Set) runExplained(ctx context.Context, value string, work workFunc, explainStuck func(*term)) error {
	if err := s.validate(); err != nil {
		return err
	}
	if ctx == nil || work == nil {
		return invalidf("context or function is nil")
	}
	if len(value) > MaxValueBytes {
		return invalidf("value has %d bytes: must be at most %d", len(value), MaxValueBytes)
	}
	opts := append(slices.Clip(s.opts), coordinator.WithMetadata(formatMetadata(s.count, value)))
	r := &runner{
		Set:           s,
		id:            bridge.RunID{Name: s.name, Value: strings.Clone(value)},
		work:          work,
		explainStuck:  explainStuck,
		process:       bridge.AdminOf(s.c),
		rosterOpts:    append(slices.Clip(opts), coordinator.WithShared()),
		partitionOpts: append(slices.Clip(opts), coordinator.WithSingleHolder()),
		errors:        bridge.NewLimitedLog(s.c.Logger(), slog.LevelError),
		warnings:      bridge.NewLimitedLog(s.c.Logger(), slog.LevelWarn),
	}
	r.gauges = r.process.Partitions().Add(r.id)
	defer r.process.Partitions().Remove(r.id)
	s.running.runs.Add(1)
	defer s.running.runs.Add(-1)

	running, stop := r.process.UntilShutdown(ctx)
	defer stop()
	err := r.run(running)
	r.workers.Wait()
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case wait.IsClosed(s.c.Done()):
		return errors.Join(coordinator.ErrClosed, s.c.Status().Err)
	}
	return err
}

// A runner is the state of one call of Run.
type runner struct {
	*Set
	id            bridge.RunID
	work          workFunc
	explainStuck  func(*term)
	process       bridge.Admin
	rosterOpts    []coordinator.AcquireOption
	partitionOpts []coordinator.AcquireOption

	workers          sync.WaitGroup // the calls of keep
	errors, warnings *bridge.LimitedLog
	gauges           *bridge.Run
	reportedShare    int // this call's part of gauges.Share
}

// run joins the roster, and joins it again whenever it had to leave. It returns when ctx is done or
// after a permanent error. All work has then been canceled.
func (r *runner) run(ctx context.Context) error {
	defer r.reportShare(0)
	r.reportOutside()
	r.awaitEarlierStarts(ctx)

	var err error
	backoff := wait.Backoff{Base: minPollInterval, Limit: maxPollInterval}
	for {
		wasRefused := errors.Is(err, coordinator.ErrLimitExceeded)
		err = r.join(ctx, wasRefused)
		r.reportOutside()
		if isPermanent(err) {
			return err
		}
		backoff.Limit = maxPollInterval
		if errors.Is(err, coordinator.ErrLimitExceeded) {
			r.errors.Log("cannot be on the roster, so this process has no partitions", "key", r.rosterKey(), "cause", err)
			backoff.Limit = maxRefusedInterval
		}
		if !wait.Sleep(ctx, backoff.Next()) {
			return ctx.Err()
		}
	}
}

// join joins the roster, and works on this process's share until it must leave.
//
// Suppose that the tenant's quota of watches is full. A process joins, the others stop work to make
// room, its watch is refused, and it leaves. That must not happen at each attempt. So after a
// refusal, the process first tries the watch from outside.
func (r *runner) join(ctx context.Context, wasRefused bool) error {
	if wasRefused {
		trial, cancel := context.WithTimeout(ctx, watchTrial)
		defer cancel()
		for _, err := range r.c.Watch(trial, r.rosterKey()) {
			if errors.Is(err, coordinator.ErrLimitExceeded) {
				return err
			}
		}
	}
	entry, err := r.c.Acquire(ctx, r.rosterKey(), r.rosterOpts...)
	if err != nil {
		return err
	}
	return r.workOnShare(ctx, entry)
}

// reportShare sets the share with which the metrics compare the partitions that are worked on.
func (r *runner) reportShare(share int) {
	r.gauges.Share.Add(int64(share - r.reportedShare))
	r.reportedShare = share
}

// reportOutside reports that the process is not on the roster. It keeps its last share, or at least
// one. Otherwise the metrics would show nothing if no process could join.
func (r *runner) reportOutside() { r.reportShare(max(r.reportedShare, 1)) }

// isPermanent reports whether err is an error that another attempt would not cure.
func isPermanent(err error) bool {
	temporary := []error{
		coordinator.ErrUnavailable, coordinator.ErrLimitExceeded, coordinator.ErrLeaseLost, coordinator.ErrRevoked,
		context.DeadlineExceeded, // from WithWaitTimeout
	}
	return err != nil && !slices.ContainsFunc(temporary, func(target error) bool { return errors.Is(err, target) })
}

// workOnShare works on the share of entry, which is this process's lease on the roster. It returns
// nil if that lease is lost.
//
// It leaves the roster without waiting for work. The other processes take a free partition only if
// their shares have grown, so one slow term would otherwise keep all of ours from moving.
func (r *runner) workOnShare(ctx context.Context, entry *coordinator.Lease) error {
	defer entry.ReleaseAsync()
	// The context does not come from Bind, because the roster is not an outer lock of work.
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	context.AfterFunc(entry.Context(), func() { cancel(entry.Err()) })

	shares := make(chan int)
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return r.watchShare(ctx, entry, shares) })
	group.Go(func() error { return r.balance(ctx, shares) })
	err := group.Wait()
	if !entry.Held() {
		r.errors.Log("lost the roster lease; all partitions stop until it is acquired again", "key", entry.Key(), "cause", entry.Err())
		return nil
	}
	return err
}

// watchShare sends the share of entry whenever the roster changes.
func (r *runner) watchShare(ctx context.Context, entry *coordinator.Lease, shares chan<- int) error {
	for roster, err := range r.c.Watch(ctx, entry.Key()) {
		if err != nil {
			return err
		}
		share, err := shareOf(roster.Holders, entry.Token(), r.count)
		if err != nil {
			return err
		}
		select {
		case shares <- share:
		case <-ctx.Done():
		}
	}
	return nil
}
