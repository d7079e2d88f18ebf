package statemachine

import (
	"cmp"
	"container/heap"
	"maps"
)

// queueEntry links one claim of a request into its key's queue. A queue consists
// of the holders, if any, followed by the waiters in FIFO order.
//
// Most keys have no waiters, so there is no separate object per key. Machine.keys
// points to the front entry, which stores the tail pointer and the waiter count.
type queueEntry struct {
	request *request
	name    string      // key
	next    *queueEntry // nil at the tail
	prev    *queueEntry // at the front, points to the tail
	waiters int32       // valid only at the front
	mode    Mode
	state   entryState
	indexed bool // in Machine.uncontended
}

// entryState is the progress of a queueEntry. It never decreases.
type entryState uint8

const (
	entryBlocked  entryState = iota
	entryEligible            // the first waiter, and compatible with the holders
	entryHeld                // belongs to a lease or delay
)

// holderSet summarizes the holders of a key, including delays.
type holderSet struct {
	last   *queueEntry // nil if there are none
	count  int
	weight uint64
}

// allows reports whether a request is compatible with the holders.
func (h holderSet) allows(a Access) bool {
	weight, limit := a.weight()
	return h.weight+weight <= limit
}

func (e *queueEntry) access() Access {
	o := e.request.ext()
	return Access{e.mode, o.Permits, o.Capacity}
}

func (e *queueEntry) weight() uint64 {
	weight, _ := e.access().weight()
	return weight
}

// isFront reports whether e is first in its queue.
func (e *queueEntry) isFront() bool { return e.prev.next == nil }

// isHeld reports whether e belongs to a lease or delay.
func (e *queueEntry) isHeld() bool { return e.state == entryHeld }

// holderSet returns the holders in the queue that starts at front.
func (m *Machine) holderSet(front *queueEntry) holderSet {
	switch {
	case !front.isHeld():
		return holderSet{}
	case front.mode == Exclusive:
		return holderSet{front, 1, front.weight()}
	}
	h, _ := m.holderSets.get(front.name)
	return h
}

// firstWaiter returns the first waiter in the queue that starts at front, or nil.
func (m *Machine) firstWaiter(front *queueEntry) *queueEntry {
	if !front.isHeld() {
		return front
	}
	return m.holderSet(front).last.next
}

// updateEligible checks the first waiter after its queue has changed. A request that
// becomes eligible for all of its keys is added to m.ready. Keeping a count avoids
// rechecking every key of a waiter on each release.
//
// An entry stays eligible, because no request can pass it.
func (m *Machine) updateEligible(front *queueEntry) {
	e := m.firstWaiter(front)
	if e == nil || e.state == entryEligible || !m.holderSet(front).allows(e.access()) {
		return
	}
	e.state = entryEligible
	r := e.request
	r.eligibleKeys++
	if int(r.eligibleKeys) == len(r.claims()) {
		heap.Push(&m.ready, r)
	}
}

// enqueue appends e to its key's queue. Unless e is waiting, the queue must have no
// waiters and must allow it.
func (m *Machine) enqueue(e *queueEntry) {
	front, inUse := m.keys.get(e.name)
	if inUse {
		e.name = front.name // share one copy of the string
		last := front.prev
		last.next = e
		e.prev = last
		front.prev = e
	} else {
		front = e
		e.prev = e
		m.keys.put(e.name, e)
		m.index.add(e.name)
	}
	if e.request.phase != waiting {
		m.addHolder(front, e)
		return
	}
	m.addWaiters(front, 1)
	m.updateEligible(front)
}

// promote updates the queue after the request of e has been granted.
func (m *Machine) promote(e *queueEntry) {
	front, _ := m.keys.get(e.name)
	m.addWaiters(front, -1)
	m.addHolder(front, e)
	m.updateEligible(front)
}

func (m *Machine) addHolder(front, e *queueEntry) {
	h := m.holderSet(front)
	if m.firstWaiter(front) != e || !h.allows(e.access()) {
		panicf("a key cannot be granted to %v", e.request.id())
	}
	e.state = entryHeld
	if e != front && e.request.isUncontended() {
		m.uncontended.ReplaceOrInsert(e)
		e.indexed = true
	}
	if e.mode != Exclusive {
		m.holderSets.put(e.name, holderSet{e, h.count + 1, h.weight + e.weight()})
	}
}

// dequeue removes e from its key's queue.
func (m *Machine) dequeue(e *queueEntry) {
	front, _ := m.keys.get(e.name)
	h := m.holderSet(front)
	switch {
	case !e.isHeld():
		m.addWaiters(front, -1)
	case h.count > 1:
		if h.last == e {
			h.last = e.prev
		}
		m.holderSets.put(e.name, holderSet{h.last, h.count - 1, h.weight - e.weight()})
	case e.mode != Exclusive:
		m.holderSets.remove(e.name)
	}
	next := e.next
	switch {
	case e != front:
		e.prev.next = next
		cmp.Or(next, front).prev = e.prev
		m.updateEligible(front)
	case next == nil:
		m.keys.remove(e.name)
		m.index.remove(e.name)
		m.deferred.remove(e.name)
	default:
		next.prev = e.prev
		next.waiters = e.waiters
		m.keys.put(next.name, next)
		m.updateEligible(next)
	}
	e.prev = nil
	e.next = nil
	e.waiters = 0
}

// addWaiters adjusts the waiter count of the queue that starts at front.
func (m *Machine) addWaiters(front *queueEntry, by int32) {
	m.lengths.move(int(front.waiters), int(front.waiters+by))
	front.waiters += by
}

// queueLengths is a histogram of queue lengths that tracks the maximum in
// constant time. A length changes by one at a time, so the maximum does too.
type queueLengths struct {
	keys    []int // keys[n] is the number of keys with n waiters, for n > 0
	longest int
}

func (q *queueLengths) move(from, to int) {
	for len(q.keys) <= max(from, to) {
		q.keys = append(q.keys, 0)
	}
	if from > 0 {
		q.keys[from]--
	}
	if to > 0 {
		q.keys[to]++
	}
	q.longest = max(q.longest, to)
	if q.longest > 0 && q.keys[q.longest] == 0 {
		q.longest--
	}
	if q.longest == 0 && len(q.keys) > minTableShrink {
		q.keys = nil
	}
}

// minTableShrink is the size up to which a table never rebuilds itself.
const minTableShrink = 1024

// maxTableShrink is the size above which a table is never rebuilt, because the copy would delay
// the entry that causes it.
const maxTableShrink = 16384

// table is a map that releases memory as it shrinks, which a Go map does not. It
// is rebuilt when it falls to an eighth of its peak size, at an amortized cost of
// one copy per seven deletions.
type table[K comparable, V any] struct {
	entries map[K]V
	peak    int // largest size since the last rebuild
}

func (t *table[K, V]) get(k K) (V, bool) {
	v, ok := t.entries[k]
	return v, ok
}

// reserve presizes an empty table for n entries.
func (t *table[K, V]) reserve(n int) { t.entries, t.peak = make(map[K]V, n), n }

func (t *table[K, V]) put(k K, v V) {
	if t.entries == nil {
		t.entries = make(map[K]V)
	}
	t.entries[k] = v
	t.peak = max(t.peak, len(t.entries))
}

func (t *table[K, V]) remove(k K) {
	delete(t.entries, k)
	if t.peak > minTableShrink && len(t.entries) <= min(t.peak/8, maxTableShrink) {
		t.rebuild()
	}
}

// rebuild releases the memory of the entries that were removed.
func (t *table[K, V]) rebuild() {
	rebuilt := make(map[K]V, len(t.entries))
	maps.Copy(rebuilt, t.entries)
	t.entries = rebuilt
	t.peak = len(rebuilt)
}

func (t *table[K, V]) size() int { return len(t.entries) }
