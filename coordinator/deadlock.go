package coordinator

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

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
