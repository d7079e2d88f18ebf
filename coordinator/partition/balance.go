package partition

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// Bounds of the exponential backoff between attempts to join the roster or to find free partitions.
const (
	minPollInterval = 10 * time.Millisecond
	maxPollInterval = 500 * time.Millisecond
	// maxRefusedInterval applies after ErrLimitExceeded, because a refused request still costs a
	// Raft entry.
	maxRefusedInterval = 5 * time.Second
	// pollIntervalPerPartition applies once a move is overdue. Each attempt lists all keys, and one
	// term that never ends makes the attempts go on forever.
	pollIntervalPerPartition = time.Millisecond
)

// maxConcurrentTries bounds the requests that are wasted if a limit or an outage fails them all.
const maxConcurrentTries = 512

// errMoved is the cause with which the work on an excess partition is canceled.
var errMoved = errors.New("partition: moving to another process")

// balance stops and takes partitions until this process has the latest of shares, and again
// whenever that or a claim ends. It reads the partitions' keys only while it has too few.
//
// It goes on if a limit refuses further partitions. If it returned, the shares of the other
// processes would grow, the same limit would refuse those, and all would give up their partitions.
func (r *runner) balance(ctx context.Context, shares <-chan int) error {
	var (
		claims []*claim // oldest first
		share  int
		since  time.Time // when the roster last changed
		logged int       // the number of claims in the last record
		poll   <-chan time.Time
	)
	claimEnded := make(chan struct{}, 1)
	backoff := wait.Backoff{Base: minPollInterval}
	for {
		select {
		case share = <-shares:
			r.reportShare(share)
			since = time.Now()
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
			if isPermanent(err) {
				return err
			}
			isRefused := len(taken) == 0 && errors.Is(err, coordinator.ErrLimitExceeded)
			if isRefused || errors.Is(err, coordinator.ErrUnavailable) {
				r.errors.Log("cannot take partitions; they may have no owner", "key", r.rosterKey(), "cause", err)
			}
			isOverdue := len(taken) == 0 && err == nil && time.Since(since) > stopTimeout
			backoff.Limit = r.pollLimit(isRefused, isOverdue)
			poll = time.After(backoff.Next())
		}
		if len(claims) < share {
			continue
		}
		backoff.Reset()
		if share != logged {
			r.c.Logger().Info("partitions rebalanced", "key", r.rosterKey(), "owned", share, "previous", logged, "count", r.count)
			logged = share
		}
	}
}

// pollLimit returns the longest delay before the next attempt to take partitions.
func (r *runner) pollLimit(isRefused, isOverdue bool) time.Duration {
	forCount := time.Duration(r.count) * pollIntervalPerPartition
	switch {
	case isRefused:
		return max(forCount, maxRefusedInterval)
	case isOverdue:
		return max(forCount, maxPollInterval)
	}
	return maxPollInterval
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
