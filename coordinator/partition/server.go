package partition

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/internal/guard"
)

// MaxWaitingCalls is the maximum number of calls that wait for their turn on one key of a [Router].
const MaxWaitingCalls = 10_000

var (
	errPanicked     = errors.New("partition: a call panicked")
	errTooManyCalls = fmt.Errorf("partition: %w: %d calls are waiting for the key: try again later",
		coordinator.ErrLimitExceeded, MaxWaitingCalls)
)

// A server is the state of one call of Serve.
type server[S any] struct {
	state     S
	lease     *coordinator.Lease
	work      *workCall
	counters  *bridge.Partitions
	accepting context.Context // done when no further call may start
	calls     context.Context // done when the running calls must stop
	keys      guard.KeyMutex

	mu      sync.Mutex
	waiting bool // running.Wait has been called, so running.Add must not be
	running sync.WaitGroup
}

// start counts a call as running, unless no further call may start.
func (s *server[S]) start() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.waiting || s.accepting.Err() != nil || !s.lease.Held() {
		return false
	}
	s.running.Add(1)
	return true
}

// wait waits for the running calls.
func (s *server[S]) wait() {
	s.mu.Lock()
	s.waiting = true
	s.mu.Unlock()
	s.running.Wait()
}

// do waits for the turn of key, and calls local. It returns ErrNotOwner if the server stops first.
func (s *server[S]) do(ctx context.Context, key string, local func(context.Context, S) error) error {
	s.counters.WaitingForKey.Add(1)
	unlock, err := s.keys.LockUnless(ctx, key, s.accepting.Done())
	s.counters.WaitingForKey.Add(-1)
	switch {
	case errors.Is(err, guard.ErrStopped):
		return ErrNotOwner
	case errors.Is(err, guard.ErrTooManyWaiters):
		return errTooManyCalls
	case err != nil:
		return fmt.Errorf("partition: the call did not run, because it was still waiting for its key: %w", err)
	}
	defer unlock()
	if !s.start() {
		return ErrNotOwner
	}
	defer s.running.Done()
	s.counters.LocalCalls.Add(1)
	began := time.Now()

	// The failure is recorded before the key is unlocked. Otherwise the next call for the key would
	// start on memory that may differ from the database.
	failure := errPanicked
	defer func() {
		if failure != nil {
			s.work.fail(key, began, failure)
		}
	}()
	err = local(&callContext{s.calls, context.WithoutCancel(ctx)}, s.state)
	leaseErr := s.lease.Err()
	failure = err
	if keepsState(err, s.lease.Token()) || leaseErr != nil { // after a loss, Serve reports that instead
		failure = nil
	}
	if err == nil {
		s.work.succeed()
	}
	return resultOf(err, leaseErr)
}
