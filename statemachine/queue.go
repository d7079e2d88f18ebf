package statemachine

// queueEntry links one claim of a request into its key's queue. A queue consists
// of the holder, if any, followed by the waiters in FIFO order.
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
}

// isFront reports whether e is first in its queue.
func (e *queueEntry) isFront() bool { return e.prev.next == nil }

// isHeld reports whether e belongs to a lease.
func (e *queueEntry) isHeld() bool { return e.request.phase == held }

// firstWaiter returns the first waiter in the queue that starts at e, or nil.
func (e *queueEntry) firstWaiter() *queueEntry {
	if e.isHeld() {
		return e.next
	}
	return e
}

// eligible returns the only request that may be granted the key, or nil if the
// key is held or free. e must be the front of its queue, or nil.
func (e *queueEntry) eligible() *request {
	if e == nil || e.isHeld() {
		return nil
	}
	return e.request
}

// updateEligible records a change of a key's eligible request. A request that
// becomes eligible for all of its keys is added to m.ready. Keeping a count
// avoids rechecking every key of a waiter on each release.
func (m *Machine) updateEligible(before, after *request) {
	if before == after {
		return
	}
	if before != nil {
		before.eligibleKeys--
	}
	if after != nil {
		after.eligibleKeys++
		if int(after.eligibleKeys) == len(after.claims()) {
			m.ready = append(m.ready, after)
		}
	}
}

// enqueue appends s to its key's queue. If s belongs to a lease, the queue must
// be empty.
func (m *Machine) enqueue(s *queueEntry) {
	front, inUse := m.keys.get(s.name)
	switch {
	case !inUse:
		front, s.prev = s, s
		m.keys.put(s.name, s)
	case s.isHeld():
		panicf("key %q is held by %v and cannot be granted to %v", s.name, front.request.id(), s.request.id())
	default:
		s.name = front.name // share one copy of the string
		last := front.prev
		last.next, s.prev, front.prev = s, last, s
	}
	if s.isHeld() {
		return
	}
	m.addWaiters(front, 1)
	if s == front {
		m.updateEligible(nil, s.request)
	}
}

// promote updates the queue after the request of s has been granted.
func (m *Machine) promote(s *queueEntry) {
	if !s.isFront() {
		panicf("key %q cannot be granted to %v, which is not first in the queue", s.name, s.request.id())
	}
	m.addWaiters(s, -1)
	m.updateEligible(s.request, nil)
}

// dequeue removes s from its key's queue.
func (m *Machine) dequeue(s *queueEntry) {
	front, _ := m.keys.get(s.name)
	if !s.isHeld() {
		m.addWaiters(front, -1)
	}
	switch next := s.next; {
	case s != front:
		s.prev.next = next
		if next == nil {
			front.prev = s.prev
		} else {
			next.prev = s.prev
		}
	case next == nil:
		m.keys.remove(s.name)
		m.updateEligible(s.eligible(), nil)
	default:
		next.prev, next.waiters = s.prev, s.waiters
		m.keys.put(next.name, next)
		m.updateEligible(s.eligible(), next.eligible())
	}
	s.prev, s.next, s.waiters = nil, nil, 0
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

// minTableShrink is the size up to which a table is never rebuilt.
const minTableShrink = 1024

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
	if t.peak <= minTableShrink || len(t.entries) > t.peak/8 {
		return
	}
	rebuilt := make(map[K]V, len(t.entries))
	for k, v := range t.entries {
		rebuilt[k] = v
	}
	t.entries, t.peak = rebuilt, len(rebuilt)
}

func (t *table[K, V]) size() int { return len(t.entries) }
