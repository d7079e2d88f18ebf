package deadlock

import (
	"maps"
	"slices"

	"github.com/palisade-go/palisade/statemachine"
)

// worklist holds the requests whose queues have yet to be read.
type worklist struct {
	pending map[statemachine.GroupID][]statemachine.OwnedLease
	seen    map[ownedRef]bool
	added   map[statemachine.Process]int // by process without its Instance
	total   int                          // the sum of added
}

// add adds requests of the given process, except those that were added before. Like
// statemachine.Machine.WaitQueues, it lets a tenant have no more requests than remain for the
// others.
func (l *worklist) add(process statemachine.Process, owner statemachine.Owner, refs ...statemachine.LeaseRef) {
	process.Instance = ""
	for _, ref := range refs {
		if l.added[process] >= maxRequests-l.total {
			return
		}
		if l.push(owner, ref) {
			l.added[process]++
			l.total++
		}
	}
}

// push adds a request without counting it. It reports false if that was added before.
func (l *worklist) push(owner statemachine.Owner, ref statemachine.LeaseRef) bool {
	id := ownedRef{ref, owner}
	if l.seen[id] {
		return false
	}
	l.seen[id] = true
	l.pending[ref.Group] = append(l.pending[ref.Group], statemachine.OwnedLease{Lease: ref.Lease, Owner: owner})
	return true
}

// take removes and returns the requests for one read of a group.
func (l *worklist) take(group statemachine.GroupID) []statemachine.OwnedLease {
	requests := l.pending[group]
	if len(requests) > maxRead {
		l.pending[group] = requests[maxRead:]
		return requests[:maxRead]
	}
	delete(l.pending, group)
	return requests
}

// collect reads the waiters that depend on the leases of requests, directly or indirectly.
func collect(owner statemachine.Owner, requests []Request, read func(statemachine.GroupID, []statemachine.OwnedLease) []statemachine.WaitQueue) *graph {
	g := &graph{waiters: map[statemachine.LeaseRef]*waiter{}, leases: map[ownedRef]*lease{}, byKey: map[string]*queue{}}
	work := &worklist{
		pending: map[statemachine.GroupID][]statemachine.OwnedLease{},
		seen:    map[ownedRef]bool{},
		added:   map[statemachine.Process]int{},
	}
	for _, r := range requests {
		for _, held := range r.Holding {
			work.push(owner, held)
		}
	}
	for len(work.pending) > 0 {
		for _, group := range slices.Sorted(maps.Keys(work.pending)) {
			for _, wq := range read(group, work.take(group)) {
				g.addQueue(group, wq, work)
			}
		}
	}
	return g
}

// addQueue records the result of a read for one key, and adds the requests that it leads to to
// work.
func (g *graph) addQueue(group statemachine.GroupID, wq statemachine.WaitQueue, work *worklist) {
	// A read lists only the holders that it names, so a later read can add holders to a
	// known queue. Its waiters are in the graph already.
	if q := g.byKey[wq.Key]; q != nil {
		q.Holders = append(q.Holders, wq.Holders...)
		return
	}
	q := &queue{WaitQueue: wq, vertex: g.newVertex(), group: group}
	g.byKey[q.Key] = q
	g.queues = append(g.queues, q)
	for _, w := range q.Waiters {
		g.addWaiter(q, w)
		work.add(w.Process, w.Owner, w.Holding...)
		if w.MultiKey { // it blocks the waiters behind it on its other keys
			work.add(w.Process, w.Owner, q.ref(w.ID))
		}
	}
}

// addWaiter records that a request waits in q.
func (g *graph) addWaiter(q *queue, wait statemachine.Wait) {
	ref := q.ref(wait.ID)
	w := g.waiters[ref]
	if w == nil {
		w = &waiter{vertex: g.newVertex(), ref: ref, nested: wait.Nested}
		g.waiters[ref] = w
		g.ordered = append(g.ordered, w)
		for _, held := range wait.Holding {
			w.holding = append(w.holding, g.lease(held, wait.Owner))
		}
	}
	w.blockedQueues++
	if !q.Hidden {
		w.process = wait.Process
	}
}

func (g *graph) lease(ref statemachine.LeaseRef, owner statemachine.Owner) *lease {
	id := ownedRef{ref, owner}
	if g.leases[id] == nil {
		g.leases[id] = &lease{vertex: g.newVertex()}
	}
	return g.leases[id]
}
