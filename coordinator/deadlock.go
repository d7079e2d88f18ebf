package coordinator

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/deadlock"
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

// DeadlockWait is one waiting request in a cycle. If the client's policy does not allow it to read
// the key, Key and Process are zero.
type DeadlockWait struct {
	Process Process
	Key     string
	// Held is true if the next caller holds Key, and false if it has reserved Key with an
	// earlier multi-key request.
	Held bool
}

func (w DeadlockWait) describeProcess() string {
	if w.Process == (Process{}) {
		return "another process"
	}
	return w.Process.String()
}

func (w DeadlockWait) describeKey() string {
	if w.Key == "" {
		return "a hidden key"
	}
	return strconv.Quote(truncate(w.Key))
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
		next := e.Cycle[(i+1)%len(e.Cycle)]
		steps[i] = fmt.Sprintf("%s waits for %s, %s by %s", w.describeProcess(), w.describeKey(), verb, next.describeProcess())
	}
	return fmt.Sprintf("%v: %s: release the outer lease and retry, or use AcquireAll", ErrWouldDeadlock, strings.Join(steps, "; "))
}

// Is reports whether target is [ErrWouldDeadlock].
func (e *DeadlockError) Is(target error) bool { return target == ErrWouldDeadlock }

// enclosingLeases returns the held leases that the context of r's caller derives from,
// innermost first. It returns nil if r does not wait.
func (r *request) enclosingLeases() (leases []*leaseState) {
	if r.try {
		return nil
	}
	for lc := enclosingLease(r.values); lc != nil; lc = enclosingLease(lc.caller) {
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
			if !s.hasKey(key) {
				continue
			}
			if (have.Mode == ModeSemaphore) != (want.Mode == ModeSemaphore) {
				continue // the request will not wait: the group rejects it with ErrModeMismatch
			}
			spare -= have.Permits
			if spare < 0 || have.Mode == ModeExclusive || want.Mode == ModeExclusive {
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
	// goBackground fails only if the coordinator is closing. cl.wait then returns that error.
	_ = cl.group.c.goBackground(func() {
		delay := deadlock.Timeout
		for wait.Sleep(detecting, delay) {
			next, err := cl.detectDeadlock(detecting, leases)
			if err != nil {
				found <- err
				return
			}
			delay = next
		}
	})
	return cl.wait(ctx, found)
}

// deadlockReadElections is the number of election timeouts after which deadlock detection
// continues without a group. A waiter that claims a lease in a group without a quorum would
// otherwise stop the detection of cycles in the other groups.
const deadlockReadElections = 4

// detectDeadlock returns an error if the call is a victim, or else the time until the next check.
func (cl *call) detectDeadlock(ctx context.Context, leases []*leaseState) (time.Duration, error) {
	// A cycle needs both a wait by the caller and a wait for the caller. This process knows of
	// each without asking the groups, so it reads their queues only if there are both.
	queued := cl.queued.Load()
	contended := func(s *leaseState) bool { return wait.IsClosed(s.contendedChan()) }
	if queued == nil || !slices.ContainsFunc(leases, contended) {
		return deadlock.Timeout, nil
	}
	groups := cl.group.view.groups
	readQueues := func(id statemachine.GroupID, requests []statemachine.OwnedLease) ([]statemachine.WaitQueue, error) {
		// id comes from the leases that another process claims to hold. A faulty client can
		// name a group that does not exist.
		if id < 1 || id > statemachine.GroupID(len(groups)) {
			return nil, nil
		}
		ctx, cancel := context.WithTimeout(ctx, deadlockReadElections*cl.group.c.effectiveElectionTimeout())
		defer cancel()
		result, err := groups[id-1].route.Query(ctx, protocol.Query{Linearizable: true, WaitQueues: &protocol.WaitQueuesQuery{Requests: requests}})
		return result.WaitQueues, err
	}
	self := statemachine.LeaseRef{Group: cl.group.id, Lease: queued.Lease}
	cycle, next := deadlock.Detect(self, cl.group.route.Owner(), leaseRefs(leases), readQueues)
	if cycle == nil {
		return next, nil
	}
	err := new(DeadlockError)
	for _, step := range cycle {
		err.Cycle = append(err.Cycle, DeadlockWait{Process: processOf(step.Process), Key: step.Key, Held: step.Held})
	}
	return 0, err
}
