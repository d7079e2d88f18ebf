// Package deadlock detects cycles among nested acquires.
//
// An acquire is nested if its caller already holds leases, which it cannot release while it waits.
// A waiting request lists those leases. To check its own requests, a process reads the queues of
// their leases, then the queues of the leases that the waiters there hold, and so on. Any cycle
// through one of the requests lies within the resulting graph. One reading serves all of them, and
// is analyzed in about linear time.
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
	"maps"
	"slices"
	"time"

	"github.com/palisade-go/palisade/statemachine"
)

// Timeout is how long a nested request waits before its first check, and at most between
// checks. The value is the default of PostgreSQL's deadlock_timeout.
const Timeout = time.Second

// VictimInterval is the time allowed for one victim to cancel its request. Overlapping cycles
// can need many victims, which would otherwise take one Timeout each.
const VictimInterval = 50 * time.Millisecond

// maxRequests bounds the number of requests whose queues are read, besides the leases of the
// process's own waiters. One tenant can use half of it. Omitting requests can hide a deadlock, but
// cannot create one.
const maxRequests = 8192

// maxRead is the maximum number of requests in one call of Read.
//
// A group returns at most 8,192 items for one tenant, and omits the rest. Each step of a cycle
// takes three: a holder, a waiter, and the lease that the waiter holds. A larger read could thus
// lack a step in every round, and the cycle would never be found.
const maxRead = 2048

// Read returns the result of statemachine.Machine.WaitQueues from a linearizable read. It is
// called with at most 2,048 requests. The group comes from another process, so it may not exist.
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

// A Request is a queued, nested request of the process that runs the detector.
type Request struct {
	Ref     statemachine.LeaseRef
	Holding []statemachine.LeaseRef // the leases of its caller
}

// Detect returns a cycle for each of requests that must be canceled to end a deadlock. The cycle
// starts at that request. owner is the process of the requests, and next is the time until it
// should check again. Detect finds no cycle through a group whose read fails, and does not read
// that group again.
//
// The reads are not atomic, so Detect reads a cycle twice. IDs are never reused, and
// a request that waits during both reads has therefore waited in between.
func Detect(owner statemachine.Owner, requests []Request, read Read) (cycles map[statemachine.LeaseRef][]Step, next time.Duration) {
	failed := map[statemachine.GroupID]bool{}
	readAvailable := func(group statemachine.GroupID, leases []statemachine.OwnedLease) []statemachine.WaitQueue {
		if failed[group] {
			return nil
		}
		queues, err := read(group, leases)
		if err != nil {
			failed[group] = true
			return nil
		}
		return queues
	}
	cycles, next = collect(owner, requests, readAvailable).victimsAmong(requests)
	if len(cycles) == 0 {
		return cycles, next
	}
	again, next := collect(owner, requests, readAvailable).victimsAmong(requests)
	maps.DeleteFunc(cycles, func(victim statemachine.LeaseRef, cycle []Step) bool {
		return !slices.Equal(cycle, again[victim])
	})
	return cycles, next
}

func compare(a, b statemachine.LeaseRef) int {
	return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Lease.Session, b.Lease.Session), cmp.Compare(a.Lease.Seq, b.Lease.Seq))
}
