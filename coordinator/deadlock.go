package coordinator

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/caller/session/deadlock"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// DeadlockError provides the details of [ErrWouldDeadlock].
type DeadlockError struct {
	// Cycle starts with the refused request. Each request waits for the caller of the next,
	// and the last waits for the caller of the first.
	Cycle []DeadlockWait
}

// DeadlockWait is one waiting request in a cycle.
type DeadlockWait struct {
	Process Process
	Key     string
	// Held is true if the next caller holds Key, and false if it has reserved Key with an
	// earlier multi-key request.
	Held bool
}

func (e *DeadlockError) Error() string {
	if len(e.Cycle) == 1 {
		return fmt.Sprintf("%v: key %q is already held by the caller: release it first", ErrWouldDeadlock, truncate(e.Cycle[0].Key))
	}
	steps := make([]string, len(e.Cycle))
	for i, w := range e.Cycle {
		verb := "reserved"
		if w.Held {
			verb = "held"
		}
		steps[i] = fmt.Sprintf("%v waits for %q, %s by %v", w.Process, truncate(w.Key), verb, e.Cycle[(i+1)%len(e.Cycle)].Process)
	}
	return fmt.Sprintf("%v: %s: release the outer lease and retry, or use AcquireAll", ErrWouldDeadlock, strings.Join(steps, "; "))
}

// Is reports whether target is [ErrWouldDeadlock].
func (e *DeadlockError) Is(target error) bool { return target == ErrWouldDeadlock }

// enclosingLeases returns the held leases that the context of r's caller derives from,
// innermost first. It returns nil if r does not wait.
func (r *request) enclosingLeases() (leases []*leaseState) {
	for lc := enclosingLease(r.values); lc != nil && !r.try; lc = enclosingLease(lc.parent) {
		if lc.lease.view == r.view && lc.lease.err() == nil && !slices.Contains(leases, lc.lease) {
			leases = append(leases, lc.lease)
		}
	}
	return leases
}

// checkSelfDeadlock fails if r conflicts with its caller's own leases.
func (r *request) checkSelfDeadlock() error {
	leases := r.enclosingLeases()
	for _, key := range r.keys {
		want := r.access(key)
		spare := want.Capacity - want.Permits
		for _, s := range leases {
			have := s.modes.access(key)
			if !s.hasKey(key) || have.Capacity != want.Capacity { // the group reports a mismatch
				continue
			}
			if spare -= have.Permits; spare < 0 || have.Mode == ModeExclusive || want.Mode == ModeExclusive {
				return &DeadlockError{[]DeadlockWait{{processOf(s.c.process), key, true}}}
			}
		}
	}
	return nil
}

// leaseRefs returns the granted parts of the leases, up to statemachine.MaxHolding.
func leaseRefs(leases []*leaseState) (refs []statemachine.LeaseRef) {
	for _, s := range leases {
		s.mu.Lock()
		for _, p := range s.parts {
			refs = append(refs, statemachine.LeaseRef{Group: p.group.id, Lease: p.id})
		}
		s.mu.Unlock()
	}
	return refs[:min(len(refs), statemachine.MaxHolding)]
}

// waitNested is like wait, but also cancels the call if it is the victim of a deadlock.
// leases are those that the caller holds.
func (cl *call) waitNested(ctx context.Context, leases []*leaseState) callResult {
	detecting, stop := context.WithCancel(cl.group.view.accepting)
	defer stop()
	found := make(chan error, 1)
	// If the coordinator is closing, wait reports that.
	_ = cl.group.c.goBackground(func() {
		for next := deadlock.Timeout; wait.Sleep(detecting, next); {
			var err error
			if next, err = cl.detectDeadlock(detecting, leases); err != nil {
				found <- err
				return
			}
		}
	})
	return cl.wait(ctx, found)
}

// detectDeadlock returns an error if the call is a victim, or else the time until the next check.
func (cl *call) detectDeadlock(ctx context.Context, leases []*leaseState) (time.Duration, error) {
	queued, groups := cl.queued.Load(), cl.group.view.groups
	// There is no cycle unless some request waits for the caller.
	if queued == nil || !slices.ContainsFunc(leases, func(s *leaseState) bool { return isClosed(s.contendedChan()) }) {
		return deadlock.Timeout, nil
	}
	self := statemachine.LeaseRef{Group: cl.group.id, Lease: queued.Lease}
	cycle, next := deadlock.Detect(self, leaseRefs(leases), func(id statemachine.GroupID, requests []statemachine.LeaseID) ([]statemachine.WaitQueue, error) {
		if id < 1 || id > statemachine.GroupID(len(groups)) {
			return nil, nil // from a faulty client
		}
		result, err := groups[id-1].route.Query(ctx, protocol.Query{Linearizable: true, WaitQueues: requests})
		return result.WaitQueues, err
	})
	if cycle == nil {
		return next, nil
	}
	err := new(DeadlockError)
	for _, step := range cycle {
		err.Cycle = append(err.Cycle, DeadlockWait{processOf(step.Process), step.Key, step.Held})
	}
	return 0, err
}
