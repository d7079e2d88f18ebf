package statemachine

import (
	"cmp"
	"container/heap"
	"iter"

	"github.com/google/btree"
)

// entryWork counts the keys that the current entry has handled; see MaxEntryKeys. It decides
// outcomes, so it may depend only on replicated state, and never on whether a replica has
// restarted.
type entryWork struct {
	commands int  // keys of the requests that its commands submitted or ended
	effects  int  // keys of the waiters that it granted, and of the leases that it marked as contended
	resumed  bool // it has a Resume
}

// resumeDivisor divides MaxEntryKeys for an entry that has a Resume. One release can cause hundreds
// of those in a row, and every other request of the group waits for one of them meanwhile.
const resumeDivisor = 8

// mustDefer reports whether the entry must leave further grants and notifications to a Resume.
func (m *Machine) mustDefer() bool {
	if m.work.resumed {
		return m.work.effects*resumeDivisor >= m.maxEntryKeys
	}
	return m.work.effects >= m.maxEntryKeys
}

// Work returns the number of keys that Apply has handled since the machine was created or loaded.
// The time spent in Apply is roughly proportional to it.
func (m *Machine) Work() uint64 { return m.totalWork }

// DeferredKeys iterates in bytewise order over the keys that need a [Resume] and are not less than
// from. It may include keys that no longer need one. The machine must not change during the
// iteration.
func (m *Machine) DeferredKeys(from string) iter.Seq[string] {
	return func(yield func(string) bool) {
		m.deferred.tree.AscendGreaterOrEqual(from, yield)
	}
}

// HasDeferredKeys reports whether DeferredKeys would yield any key.
func (m *Machine) HasDeferredKeys() bool { return m.deferred.tree.Len() > 0 }

// resume continues the grants and notifications of a key.
//
// It does not consult m.deferred. A replica that has restarted lists only the keys that need a
// Resume, and one that has not may list more. The effect must be the same on both.
func (m *Machine) resume(c Resume) {
	m.emit(Resumed{})
	m.work.resumed = true
	m.deferred.remove(c.Key)
	front, inUse := m.keys.get(c.Key)
	if !inUse {
		return
	}
	if r := m.readyWaiter(front); r != nil {
		heap.Push(&m.ready, r)
		m.grantReady()
	}
	m.notifyHolders(front)
}

// readyWaiter returns the first waiter of a queue if it is eligible for all of its keys, or nil.
// Between commands, such a waiter exists only if its grant was deferred.
func (m *Machine) readyWaiter(front *queueEntry) *request {
	if e := m.firstWaiter(front); e != nil && int(e.request.eligibleKeys) == len(e.request.claims()) {
		return e.request
	}
	return nil
}

// needsResume reports whether a queue has a deferred grant or notification.
func (m *Machine) needsResume(front *queueEntry) bool {
	return front.waiters > 0 && (m.readyWaiter(front) != nil || m.lastUncontended(front) != nil)
}

// deferGrant leaves the grant of a ready waiter to a Resume. One of its keys is enough, and
// listing them all would be the kind of work that the entry must not do.
func (m *Machine) deferGrant(r *request) { m.deferred.add(r.claims()[0].name) }

// notifyKeys calls notifyHolders for each of r's keys.
func (m *Machine) notifyKeys(r *request) {
	for _, claim := range r.claims() {
		front, _ := m.keys.get(claim.name)
		m.notifyHolders(front)
	}
}

// notifyHolders emits Contended for the leases on a key that has waiters, newest first.
func (m *Machine) notifyHolders(front *queueEntry) {
	if front.waiters == 0 {
		return
	}
	// Suppose that 10,000 readers wait, and one entry has granted some of them. The rest do not
	// wait for those leases but for a Resume. A holder that took them for contention would yield
	// for nothing. So leave the decision to the Resume.
	if m.readyWaiter(front) != nil {
		m.deferred.add(front.name)
		return
	}
	for r := m.lastUncontended(front); r != nil; r = m.lastUncontended(front) {
		if m.mustDefer() {
			m.deferred.add(front.name)
			return
		}
		m.work.effects += len(r.claims())
		m.unindexUncontended(r)
		r.contended = true
		m.emit(Contended{r.id()})
	}
}

// newUncontendedIndex returns an empty index of queue entries, ordered by key and then ticket.
//
// It holds the entries of the leases that are not contended. Without it, finding those leases
// would visit all holders of a key, although a waiter for another key may have marked them all.
// An entry that is granted at the front of its queue is found without the index and is not added,
// so exclusive locks pay nothing.
func newUncontendedIndex() *btree.BTreeG[*queueEntry] {
	return btree.NewG(indexDegree, func(a, b *queueEntry) bool {
		return cmp.Or(cmp.Compare(a.name, b.name), byTicket(a.request, b.request)) < 0
	})
}

// isUncontended reports whether r is a lease for which no Contended has been emitted.
func (r *request) isUncontended() bool { return r.phase == held && !r.contended }

// lastUncontended returns the key's newest lease that is not contended, or nil.
func (m *Machine) lastUncontended(front *queueEntry) *request {
	found := front
	if h := m.holderSet(front); h.count > 1 {
		m.uncontended.DescendLessOrEqual(h.last, func(e *queueEntry) bool {
			if e.name == front.name {
				found = e
			}
			return false
		})
	}
	if !found.request.isUncontended() {
		return nil
	}
	return found.request
}

// unindexUncontended removes r from m.uncontended, before it ends or becomes contended.
func (m *Machine) unindexUncontended(r *request) {
	claims := r.claims()
	for i := range claims {
		if e := &claims[i]; e.indexed {
			m.uncontended.Delete(e)
			e.indexed = false
		}
	}
}
