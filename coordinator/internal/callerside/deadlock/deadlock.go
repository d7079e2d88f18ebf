// Package deadlock detects cycles among nested acquires.
//
// An acquire is nested if its caller already holds leases, which it cannot release while it waits.
// A waiting request lists those leases. To check its own request, a process reads the queues of
// those leases, then the queues of the leases that the waiters there hold, and so on. Any cycle
// through the request lies within the resulting graph.
//
// An AcquireAll that waits in one group also lists its leases in the earlier groups, because it
// can be part of another caller's cycle. That alone does not make it nested, and only nested
// requests are chosen as victims.
//
// A cycle alone is not a deadlock, because another holder of a semaphore may release enough
// permits. The detector therefore first reduces the graph, as in Holt, "Some Deadlock
// Properties of Computer Systems" (1972): it repeatedly removes the waiters that could be
// granted, together with their leases.
//
// All participants find the same cycles, so they agree on one victim. The victim only cancels
// its own request. A wrong verdict can thus cost a retry, but never mutual exclusion.
//
// # False claims
//
// A faulty client can list any lease. Suppose P holds a and waits for b, which Q is about to
// release. X waits for a and claims to hold Q's lease. If P believed that, it would find a cycle
// and cancel its request. The detector therefore identifies a lease by its ID together with its
// [statemachine.Owner], which is the same in all groups and cannot be forged. The claim of X thus
// names a lease of X. No group has that lease, so the claim leads to no queue.
//
// Only a read shows that a claim is false, so such claims must not keep the detector from following
// the true ones. It divides its limit on requests among the tenants of the processes, and continues
// without a group that does not answer.
//
// The package is deterministic and uses no goroutines, locks or clocks.
package deadlock

import (
	"cmp"
	"slices"
	"time"

	"github.com/palisade-go/palisade/statemachine"
)

// Timeout is how long a nested request waits before its first check, and at most between
// checks. The value is the default of PostgreSQL's deadlock_timeout.
const Timeout = time.Second

// victimInterval is the time allowed for one victim to cancel its request. Overlapping cycles
// can need many victims, which would otherwise take one Timeout each.
const victimInterval = 50 * time.Millisecond

// maxRequests bounds the number of requests whose queues are read. One tenant can use half of it.
// Omitting requests can hide a deadlock, but cannot create one.
const maxRequests = 8192

// maxRead is the maximum number of requests in one call of Read.
const maxRead = 4096

// Read returns the result of statemachine.Machine.WaitQueues from a linearizable read. It is
// called with at most 4,096 requests. The group comes from another process, so it may not exist.
// Read must fail if the group does not answer soon.
type Read func(statemachine.GroupID, []statemachine.OwnedLease) ([]statemachine.WaitQueue, error)

// Step is one request in a cycle. It waits for Key, which the caller of the next request
// holds or requested earlier. Process and Key are zero if the key is hidden from the reader.
type Step struct {
	Request statemachine.LeaseRef
	Process statemachine.Process
	Key     string
	Held    bool // the next caller holds Key
}

// Detect returns a cycle that starts at self if self must be canceled to end a deadlock.
// Otherwise it returns nil and the time until the next check. holding lists the leases of self's
// caller, and owner is its process. Detect finds no cycle through a group whose read fails.
//
// The reads are not atomic, so Detect reads a cycle twice. IDs are never reused, and
// a request that waits during both reads has therefore waited in between.
func Detect(self statemachine.LeaseRef, owner statemachine.Owner, holding []statemachine.LeaseRef, read Read) (cycle []Step, next time.Duration) {
	cycle, next = detectOnce(self, owner, holding, read)
	if cycle == nil {
		return nil, next
	}
	if again, next := detectOnce(self, owner, holding, read); !slices.Equal(cycle, again) {
		return nil, next
	}
	return cycle, next
}

// detectOnce is Detect with a single reading of the graph.
func detectOnce(self statemachine.LeaseRef, owner statemachine.Owner, holding []statemachine.LeaseRef, read Read) ([]Step, time.Duration) {
	g := collect(owner, holding, read)
	if g.waiters[self] == nil {
		return nil, Timeout
	}
	g.reduce()
	for _, q := range g.queues {
		g.addEdges(q)
	}
	cycle, holders := g.waiters[self].findCycle()
	if cycle == nil {
		return nil, Timeout
	}
	// The victim is the nested request with the highest ID among those whose caller holds a key in
	// a cycle. Canceling a request that is merely queued in a cycle would not end it, and only
	// nested requests run the detector. self is thus the victim unless one of the candidates,
	// which have higher IDs, is in a cycle too.
	var candidates []*waiter
	for _, w := range holders {
		if w.nested && compare(w.ref, self) > 0 {
			candidates = append(candidates, w)
		}
	}
	for _, w := range candidates {
		if other, _ := w.findCycle(); other != nil {
			// w goes first, but self may be in a cycle that remains. Check again when each
			// candidate has had time to cancel its request. Because of the cap at Timeout, only
			// the next few victims check early, which bounds the additional reads.
			return nil, min(Timeout, time.Duration(len(candidates))*victimInterval)
		}
	}
	return cycle, Timeout
}

func compare(a, b statemachine.LeaseRef) int {
	return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Lease.Session, b.Lease.Session), cmp.Compare(a.Lease.Seq, b.Lease.Seq))
}
