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
func (l *maxHoldQueue) add(lease statemachine.LeaseID, due clock.Instant) {
	if e, ok := l.byLease[lease]; ok {
		e.due = due
		heap.Fix(l, e.position)
		return
	}
	if l.byLease == nil {
		l.byLease = make(map[statemachine.LeaseID]*maxHoldEntry)
	}
	e := &maxHoldEntry{lease: lease, due: due}
	l.byLease[lease] = e
	heap.Push(l, e)
}

// remove deletes a lease if it is present.
func (l *maxHoldQueue) remove(lease statemachine.LeaseID) {
	if e, ok := l.byLease[lease]; ok {
		heap.Remove(l, e.position)
		delete(l.byLease, lease)
	}
}

// first returns the lease with the earliest deadline, or false if the queue is
// empty.
func (l *maxHoldQueue) first() (statemachine.LeaseID, clock.Instant, bool) {
	if len(l.entries) == 0 {
		return statemachine.LeaseID{}, 0, false
	}
	return l.entries[0].lease, l.entries[0].due, true
}

// clear empties the queue and releases its memory.
func (l *maxHoldQueue) clear() { *l = maxHoldQueue{} }

// Len, Less, Swap, Push and Pop implement heap.Interface.

func (l *maxHoldQueue) Len() int { return len(l.entries) }

// Less breaks ties by lease ID to keep plans deterministic.
func (l *maxHoldQueue) Less(i, j int) bool {
	a, b := l.entries[i], l.entries[j]
	switch {
	case a.due != b.due:
		return a.due < b.due
	case a.lease.Node != b.lease.Node:
		return a.lease.Node < b.lease.Node
	case a.lease.Incarnation != b.lease.Incarnation:
		return a.lease.Incarnation < b.lease.Incarnation
	}
	return a.lease.Seq < b.lease.Seq
}

func (l *maxHoldQueue) Swap(i, j int) {
	l.entries[i], l.entries[j] = l.entries[j], l.entries[i]
	l.entries[i].position = i
	l.entries[j].position = j
}

func (l *maxHoldQueue) Push(x any) {
	e := x.(*maxHoldEntry)
	e.position = len(l.entries)
	l.entries = append(l.entries, e)
}

func (l *maxHoldQueue) Pop() any {
	last := len(l.entries) - 1
	e := l.entries[last]
	l.entries[last] = nil
	l.entries = l.entries[:last]
	return e
}
