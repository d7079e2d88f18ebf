package partition

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/palisade-go/palisade/coordinator"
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
	work, err := r.workOf(ctx, lease)
	if err != nil {
		return err
	}
	accepting, stopAccepting := context.WithCancel(work.ctx)
	defer stopAccepting()
	defer context.AfterFunc(ctx, stopAccepting)()
	draining, stopDraining := context.WithCancelCause(context.Background())
	defer stopDraining(nil)
	calls, unbind := lease.Bind(draining)
	defer unbind()

	s := &server[S]{state: state, lease: lease, work: work, counters: r.counters, accepting: accepting, calls: calls}
	s.keys.MaxWaiters = MaxWaitingCalls
	if err := r.add(s); err != nil {
		return err
	}
	defer r.servers[work.partition].CompareAndSwap(s, nil)

	<-accepting.Done()
	timeout := time.AfterFunc(drainTimeout, func() { stopDraining(errDrainTimeout) })
	defer timeout.Stop()
	s.wait()
	return cmp.Or(work.err(), lease.Err())
}

// workOf checks the arguments of Serve, and returns the call of work that has the lease.
func (r *Router[S]) workOf(ctx context.Context, lease *coordinator.Lease) (*workCall, error) {
	if r.err != nil {
		return nil, r.err
	}
	if ctx == nil || lease == nil {
		return nil, invalidf("context or lease is nil")
	}
	work := r.set.running.find(lease.Key(), lease.Token())
	if work == nil {
		return nil, invalidf("the lease on %q is not that of a running work function of the set %q: "+
			"call Serve from that function, and use one Set for Run and NewRouter", lease.Key(), r.set.name)
	}
	return work, nil
}

// add makes s the server of its partition.
//
// Suppose that a slow load outlasts its lease, and that this process has taken the partition again.
// The late call of Serve must not replace the new one. So the lease is checked under the mutex.
func (r *Router[S]) add(s *server[S]) error {
	r.adding.Lock()
	defer r.adding.Unlock()
	if s.work.served.Swap(true) {
		return invalidf("Serve was already called for the lease on %q: use one router, and return from work when Serve returns",
			s.lease.Key())
	}
	if err := s.lease.Err(); err != nil {
		return err
	}
	s.work.loaded = time.Now()
	s.work.failing.hold(s.accepting, &s.keys)
	r.servers[s.work.partition].Store(s)
	return nil
}
