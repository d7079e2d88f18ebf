package partition

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/internal/guard"
)

// drainTimeout is how long running calls may go on when their partition moves or must load again.
// It leaves work time to return before stopTimeout.
const drainTimeout = 3 * time.Second

var errDrainTimeout = fmt.Errorf("partition: the call was still running %v after its partition began to stop", drainTimeout)

// Serve runs this process's calls for one partition on state. Call it from the work function of
// [Set.Run], with that function's context and lease, once the fence is raised and the state loaded.
//
// Serve blocks until ctx is done, the partition moves, the lease is lost or a call fails. No call
// starts after that. Serve returns when the running calls have returned, and cancels their contexts
// after 3 seconds.
//
// It returns nil if the lease is still held and no call has failed. Only then does state match what
// the calls have reported, so only then may work save it. Otherwise it returns the error of the
// first call that failed, or that of the lease, and work's context is canceled.
//
// Serve returns [coordinator.ErrInvalid] if the lease is not that of a running work function of the
// Set that was passed to [NewRouter], or was already passed to any router's Serve.
func (r *Router[S]) Serve(ctx context.Context, lease *coordinator.Lease, state S) error {
	t, err := r.termOf(ctx, lease)
	if err != nil {
		return err
	}
	accepting, stopAccepting := context.WithCancel(t.ctx)
	defer stopAccepting()
	defer context.AfterFunc(ctx, stopAccepting)()
	draining, stopDraining := context.WithCancelCause(context.Background())
	defer stopDraining(nil)
	calls, unbind := lease.Bind(draining)
	defer unbind()

	s := &server[S]{state: state, lease: lease, term: t, counters: r.counters, accepting: accepting, calls: calls}
	s.keys.MaxWaiters = MaxWaitingCalls
	if err := r.add(s); err != nil {
		return err
	}
	defer r.servers[t.partition].CompareAndSwap(s, nil)

	<-accepting.Done()
	timeout := time.AfterFunc(drainTimeout, func() { stopDraining(errDrainTimeout) })
	defer timeout.Stop()
	s.wait()
	return cmp.Or(t.err(), lease.Err())
}

// termOf checks the arguments of Serve, and returns the term that has the lease.
func (r *Router[S]) termOf(ctx context.Context, lease *coordinator.Lease) (*term, error) {
	if r.err != nil {
		return nil, r.err
	}
	if ctx == nil || lease == nil {
		return nil, invalidf("context or lease is nil")
	}
	t := r.set.running.find(lease.Key(), lease.Token())
	if t == nil {
		return nil, invalidf("the lease on %q is not that of a running work function of the set %q: "+
			"call Serve from that function, and use one Set for Run and NewRouter", lease.Key(), r.set.name)
	}
	return t, nil
}

// add makes s the server of its partition.
//
// Suppose that a slow load outlasts its lease, and that this process has taken the partition again.
// The late call of Serve must not replace the new one. So the lease is checked under the mutex.
func (r *Router[S]) add(s *server[S]) error {
	r.adding.Lock()
	defer r.adding.Unlock()
	if s.term.served.Swap(true) {
		return invalidf("Serve was already called for the lease on %q: use one router, and return from work when Serve returns",
			s.lease.Key())
	}
	if err := s.lease.Err(); err != nil {
		return err
	}
	s.term.loaded = time.Now()
	s.term.failing.hold(s.accepting, &s.keys)
	r.servers[s.term.partition].Store(s)
	return nil
}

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
	term      *term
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

// do waits for the turn of key, and calls local. If limit is positive, it waits for at most that
// long. It returns ErrNotOwner if the server stops first.
func (s *server[S]) do(ctx context.Context, key string, limit time.Duration, local func(context.Context, S) error) error {
	s.counters.WaitingForKey.Add(1)
	unlock, err := s.keys.LockUnless(ctx, key, s.accepting.Done(), limit)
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
			s.term.fail(key, began, failure)
		}
	}()
	err = local(&callContext{s.calls, context.WithoutCancel(ctx)}, s.state)
	leaseErr := s.lease.Err()
	failure = err
	if keepsState(err, s.lease.Token()) || leaseErr != nil { // after a loss, Serve reports that instead
		failure = nil
	}
	if err == nil {
		s.term.succeed()
	}
	return resultOf(err, leaseErr)
}

// A callContext is the context of local. It has the caller's values, but not its cancellation.
// Otherwise any caller that disconnects could interrupt a write, and make the partition load again.
type callContext struct {
	context.Context                 // server.calls
	values          context.Context // from context.WithoutCancel
}

// callKey is the key of a value that only a callContext has.
type callKey struct{}

func (c *callContext) Value(key any) any {
	if key == (callKey{}) {
		return c
	}
	if value := c.values.Value(key); value != nil {
		return value
	}
	return c.Context.Value(key) // context.Cause finds its value here
}
