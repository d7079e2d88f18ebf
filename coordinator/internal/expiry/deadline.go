package expiry

import (
	"container/heap"
	"math"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
)

// maxDuration caps durations so that deadline arithmetic cannot overflow. TTLs
// come from the log, where a faulty node may have written any value.
const maxDuration = time.Duration(math.MaxInt64 / 8)

// deadline returns when a session's requests with the given TTL expire. This
// replica applied the session's last batch at renewed and was last promoted at
// promoted.
//
// The holder stops trusting its lease 0.9*TTL after sending that batch, so
// renewed+TTL is safe. A leader change may have prevented renewals, so the
// session also gets a grace period of TTL/2 from the promotion. The cap of
// renewed+2*TTL keeps repeated elections from extending a dead holder's lease
// forever (G6 in docs/guarantees.md).
//
// A promotion at p turns a deadline d into min(max(d, p+TTL/2), renewed+2*TTL).
// The cap is constant and later promotions dominate earlier ones, so only the
// last promotion needs to be stored.
func deadline(renewed, promoted clock.Instant, ttl time.Duration) clock.Instant {
	ttl = min(ttl, maxDuration)
	return min(max(renewed.Add(ttl), promoted.Add(ttl/2)), renewed.Add(2*ttl))
}

// maxHoldQueue is a priority queue of the active leases that have a max hold,
// ordered by deadline.
type maxHoldQueue struct {
	entries []*maxHoldEntry // min-heap
	byLease map[statemachine.LeaseID]*maxHoldEntry
}

type maxHoldEntry struct {
	lease    statemachine.LeaseID
	due      clock.Instant // end of the max hold, or time of the next retry
	position int           // in entries
}

// add inserts a lease or updates its deadline.
func (q *maxHoldQueue) add(lease statemachine.LeaseID, due clock.Instant) {
	if e, ok := q.byLease[lease]; ok {
		e.due = due
		heap.Fix(q, e.position)
		return
	}
	if q.byLease == nil {
		q.byLease = make(map[statemachine.LeaseID]*maxHoldEntry)
	}
	e := &maxHoldEntry{lease: lease, due: due}
	q.byLease[lease] = e
	heap.Push(q, e)
}

// remove deletes a lease if it is present.
func (q *maxHoldQueue) remove(lease statemachine.LeaseID) {
	if e, ok := q.byLease[lease]; ok {
		heap.Remove(q, e.position)
		delete(q.byLease, lease)
	}
}

// first returns the lease with the earliest deadline, or false if the queue is
// empty.
func (q *maxHoldQueue) first() (statemachine.LeaseID, clock.Instant, bool) {
	if len(q.entries) == 0 {
		return statemachine.LeaseID{}, 0, false
	}
	return q.entries[0].lease, q.entries[0].due, true
}

// clear empties the queue and releases its memory.
func (q *maxHoldQueue) clear() { *q = maxHoldQueue{} }

// Len, Less, Swap, Push and Pop implement heap.Interface.

func (q *maxHoldQueue) Len() int { return len(q.entries) }

// Less breaks ties by lease ID to keep plans deterministic.
func (q *maxHoldQueue) Less(i, j int) bool {
	a, b := q.entries[i], q.entries[j]
	switch {
	case a.due != b.due:
		return a.due < b.due
	case a.lease.Session != b.lease.Session:
		return a.lease.Session < b.lease.Session
	}
	return a.lease.Seq < b.lease.Seq
}

func (q *maxHoldQueue) Swap(i, j int) {
	q.entries[i], q.entries[j] = q.entries[j], q.entries[i]
	q.entries[i].position = i
	q.entries[j].position = j
}

func (q *maxHoldQueue) Push(x any) {
	e := x.(*maxHoldEntry)
	e.position = len(q.entries)
	q.entries = append(q.entries, e)
}

func (q *maxHoldQueue) Pop() any {
	last := len(q.entries) - 1
	e := q.entries[last]
	q.entries[last] = nil
	q.entries = q.entries[:last]
	return e
}
