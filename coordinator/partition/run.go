package partition

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// Bounds of the exponential backoff between attempts to join the roster or to find free partitions.
const (
	minPollInterval = 10 * time.Millisecond
	maxPollInterval = 500 * time.Millisecond
)

// maxRefusal is how long ErrLimitExceeded may prevent all progress before Run returns it. A rate
// limit admits another request within that time. A quota does not, and the other processes can take
// this one's share only after it has left the roster.
const maxRefusal = 5 * time.Second

// maxConcurrentTries bounds the requests that are wasted if a limit or an outage fails them all.
const maxConcurrentTries = 512

// errMoved is the cause with which the work on an excess partition is canceled.
var errMoved = errors.New("partition: moving to another process")

// Run makes this process an owner of partitions, and blocks until ctx is done. It calls work on a
// goroutine of its own for each partition p of the process's share. The shares of up to 4,096
// processes differ by at most one. Run publishes value, of at most [MaxValueBytes] bytes, for
// [Set.Owner].
//
// work must run until its context is canceled, and then return promptly. Run releases the lease
// only after work has returned.
//
//   - If the partition must move, or its lease is lost or revoked, Run cancels work's context.
//   - If work returns before that, even with nil, Run logs an error and calls it again with a new
//     token. The delay grows from 50 milliseconds to 5 seconds. Run logs about 10 such errors a
//     minute at most. A process that cannot work at all keeps its share, so it should cancel ctx.
//   - If work has not returned 5 seconds after the cancellation, Run logs a warning. The call keeps
//     its lease. If that is lost or revoked, the partition starts again beside the old call, in any
//     process.
//   - If work panics, any lock-delay applies, and the panic ends the program.
//   - If ctx is done, or the Coordinator starts to shut down, Run cancels every call of work. When
//     all have returned, it returns the context's error or [coordinator.ErrClosed]. Shutdown waits
//     for them too.
//
// The last releases may still be on their way when Run returns. Call Close or Shutdown before the
// process exits, or its partitions may stay locked for one TTL.
//
// Run waits through outages. It can take partitions only while every group has a quorum, and
// otherwise logs an error. It stops all work and returns an error that wraps one of these:
//   - [coordinator.ErrInvalid]: an argument of New or Run is invalid.
//   - [ErrCountMismatch]: a process that was there earlier has another count.
//   - [coordinator.ErrPermissionDenied]: the client's policy does not allow the keys or an option.
//   - [coordinator.ErrLimitExceeded]: a quota has refused the watch of the roster, or has refused
//     every further lease for 5 seconds.
func (s *Set) Run(ctx context.Context, value string, work func(ctx context.Context, p int, lease *coordinator.Lease) error) error {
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
		work:          work,
		process:       bridge.AdminOf(s.c),
		rosterOpts:    append(slices.Clip(opts), coordinator.WithShared()),
		partitionOpts: append(slices.Clip(opts), coordinator.WithSingleHolder()),
		errorLogs:     rate.NewLimiter(rate.Every(time.Minute/errorLogsPerMinute), errorLogsPerMinute),
	}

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
	work          func(context.Context, int, *coordinator.Lease) error
	process       bridge.Admin
	rosterOpts    []coordinator.AcquireOption
	partitionOpts []coordinator.AcquireOption

	workers        sync.WaitGroup // the calls of keep
	errorLogs      *rate.Limiter
	unloggedErrors atomic.Uint64

	// refusedSince is when a run of ErrLimitExceeded without any new lease began, or zero.
	refusedSince time.Time
}

// run joins the roster, and joins it again whenever its lease there is lost. It returns when ctx is
// done or after a permanent error. All work has then been canceled.
func (r *runner) run(ctx context.Context) error {
	backoff := wait.Backoff{Base: minPollInterval, Limit: maxPollInterval}
	for {
		entry, err := r.c.Acquire(ctx, r.rosterKey(), r.rosterOpts...)
		if err == nil {
			r.refusedSince = time.Time{}
			err = r.serve(ctx, entry)
		} else {
			err = r.permanent(err)
		}
		if err != nil {
			return err
		}
		if !wait.Sleep(ctx, backoff.Next()) {
			return ctx.Err()
		}
	}
}

// permanent returns err, or nil if the call that failed with it should be repeated.
func (r *runner) permanent(err error) error {
	if errors.Is(err, coordinator.ErrLimitExceeded) {
		r.refusedSince = cmp.Or(r.refusedSince, time.Now())
		if time.Since(r.refusedSince) < maxRefusal {
			return nil
		}
		return err
	}
	r.refusedSince = time.Time{}
	temporary := []error{
		coordinator.ErrUnavailable, coordinator.ErrLeaseLost, coordinator.ErrRevoked,
		context.DeadlineExceeded, // from WithWaitTimeout
	}
	if slices.ContainsFunc(temporary, func(target error) bool { return errors.Is(err, target) }) {
		return nil
	}
	return err
}

// serve works on the share of entry, which is this process's lease on the roster. It returns nil if
// that lease is lost.
//
// It leaves the roster without waiting for work. The other processes take a free partition only if
// their shares have grown, so one slow call of work would otherwise keep all of ours from moving.
func (r *runner) serve(ctx context.Context, entry *coordinator.Lease) error {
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
		r.logError("lost the roster lease; all partitions stop until it is acquired again", "key", entry.Key(), "cause", entry.Err())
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

// balance stops and takes partitions until this process has the latest of shares, and again
// whenever that or a claim ends. It reads the partitions' keys only while it has too few.
func (r *runner) balance(ctx context.Context, shares <-chan int) error {
	var (
		claims []*claim // oldest first
		share  int
		logged int // the number of claims in the last record
		poll   <-chan time.Time
	)
	claimEnded := make(chan struct{}, 1)
	backoff := wait.Backoff{Base: minPollInterval, Limit: maxPollInterval}
	for {
		select {
		case share = <-shares:
			backoff.Reset()
			poll = nil
		case <-poll:
			poll = nil
		case <-claimEnded:
		case <-ctx.Done():
			return ctx.Err()
		}
		claims = slices.DeleteFunc(claims, (*claim).ended)

		// The newest partitions go first, because their caches are the least valuable.
		for len(claims) > share {
			claims[len(claims)-1].stop(errMoved)
			claims = claims[:len(claims)-1]
		}
		if len(claims) < share && poll == nil {
			taken, err := r.take(ctx, share-len(claims), claims, claimEnded)
			claims = append(claims, taken...)
			if len(taken) > 0 {
				r.refusedSince = time.Time{}
			}
			if err := r.permanent(err); err != nil {
				return err
			}
			if errors.Is(err, coordinator.ErrUnavailable) {
				r.logError("cannot take partitions; they may have no owner", "key", r.rosterKey(), "cause", err)
			}
			poll = time.After(backoff.Next())
		}
		if len(claims) < share {
			continue
		}
		r.refusedSince = time.Time{}
		if share != logged {
			r.c.Logger().Info("partitions rebalanced", "key", r.rosterKey(), "owned", share, "previous", logged, "count", r.count)
			logged = share
		}
	}
}

// take tries to acquire up to n free partitions that are not among claims, and starts their work.
// It returns the new claims even if it fails. It signals claimEnded when one of them ends.
func (r *runner) take(ctx context.Context, n int, claims []*claim, claimEnded chan<- struct{}) (taken []*claim, err error) {
	inUse := make([]bool, r.count)
	for _, c := range claims {
		inUse[c.partition] = true // its key is free for a moment when its work starts again
	}
	if err := r.listInUse(ctx, func(p int, _ Owner) { inUse[p] = true }); err != nil {
		return nil, err
	}
	// Other processes are looking at the same free partitions. In a fixed order, all of them would
	// try the same ones.
	free := slices.DeleteFunc(rand.Perm(r.count), func(p int) bool { return inUse[p] })

	for batch := range slices.Chunk(free[:min(n, len(free))], maxConcurrentTries) {
		started := make([]*claim, len(batch))
		var tries errgroup.Group
		for i, p := range batch {
			tries.Go(func() error {
				lease, err := r.c.TryAcquire(ctx, r.key(p), r.partitionOpts...)
				if err == nil {
					started[i] = r.start(ctx, p, lease, claimEnded)
				}
				if errors.Is(err, coordinator.ErrLocked) {
					return nil
				}
				return err
			})
		}
		err := tries.Wait()
		taken = append(taken, slices.DeleteFunc(started, func(c *claim) bool { return c == nil })...)
		if err != nil {
			return taken, err
		}
	}
	return taken, nil
}
