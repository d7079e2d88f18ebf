// Package deadlock detects cycles among nested acquires.
//
// A waiting request lists the leases that its caller holds. To check its own request, a
// process reads the queues of those leases, then the queues of the leases that the waiters
// there hold, and so on. Any cycle through the request lies within the resulting graph.
//
// A cycle alone is not a deadlock, because another holder of a semaphore may release enough
// permits. The detector therefore first reduces the graph, as in Holt, "Some Deadlock
// Properties of Computer Systems" (1972): it repeatedly removes the waiters that could be
// granted, together with their leases.
//
// All participants find the same cycles, so they agree on one victim. The victim only cancels
// its own request. A wrong verdict can thus cost a retry, but never mutual exclusion.
//
// The package is deterministic and uses no goroutines, locks or clocks.
package deadlock

import (
	"cmp"
	"maps"
	"slices"

	"github.com/palisade-go/palisade/statemachine"
)

// maxRequests bounds the size of a graph. Omitting requests can hide a deadlock, but cannot
// create one.
const maxRequests = 4096

// Read returns the result of statemachine.Machine.WaitQueues from a linearizable read. It is
// called with at most 4,096 IDs.
type Read func(statemachine.GroupID, []statemachine.LeaseID) ([]statemachine.WaitQueue, error)

// Step is one request in a cycle. It waits for Key, which the caller of the next request
// holds or requested earlier.
type Step struct {
	Request statemachine.LeaseRef
	Process statemachine.Process
	Key     string
	Held    bool // the next caller holds Key
}

// Detect returns a cycle that starts at self if self must be canceled to end a deadlock.
// Otherwise, or if a read fails, it returns nil. holding lists the leases of self's caller.
//
// The reads do not form a snapshot, so Detect reads a cycle twice. IDs are never reused, and
// a request that waits during both reads has therefore waited in between.
func Detect(self statemachine.LeaseRef, holding []statemachine.LeaseRef, read Read) []Step {
	cycle := detectOnce(self, holding, read)
	if cycle == nil || !slices.Equal(cycle, detectOnce(self, holding, read)) {
		return nil
	}
	return cycle
}

func detectOnce(self statemachine.LeaseRef, holding []statemachine.LeaseRef, read Read) []Step {
	g, err := collect(holding, read)
	if err != nil || g.waiters[self] == nil {
		return nil
	}
	for g.reduce() {
	}
	cycle, holders := g.waiters[self].findCycle()
	if cycle == nil {
		return nil
	}
	// The victim is the nested request with the highest ID among those whose caller holds a
	// key in a cycle. Canceling a request that is merely queued in a cycle would not end it.
	for _, w := range holders {
		if w.nested && compare(w.ref, self) > 0 {
			if other, _ := w.findCycle(); other != nil {
				return nil
			}
		}
	}
	return cycle
}

func compare(a, b statemachine.LeaseRef) int {
	return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Lease.Session, b.Lease.Session), cmp.Compare(a.Lease.Seq, b.Lease.Seq))
}

// graph is a wait-for graph.
type graph struct {
	waiters map[statemachine.LeaseRef]*waiter
	owners  map[statemachine.LeaseRef][]*waiter // by lease: the waiters that prevent its release
	queues  []*queue
}

type waiter struct {
	ref     statemachine.LeaseRef
	process statemachine.Process
	nested  bool
	reduced bool // the request can eventually be granted
	edges   []edge
}

type queue struct {
	statemachine.WaitQueue
	group  statemachine.GroupID
	owners []*waiter // of the holders; excludes reduced waiters
}

func (q *queue) ref(id statemachine.LeaseID) statemachine.LeaseRef {
	return statemachine.LeaseRef{Group: q.group, Lease: id}
}

// edge records that a waiter is blocked in a queue.
type edge struct {
	queue *queue
	ahead *waiter // the blocking waiter, or nil if the holders block it
}

// collect reads the waiters that depend on the given leases, directly or indirectly.
func collect(leases []statemachine.LeaseRef, read Read) (*graph, error) {
	g := &graph{waiters: map[statemachine.LeaseRef]*waiter{}, owners: map[statemachine.LeaseRef][]*waiter{}}
	byKey := map[string]*queue{}
	seen := map[statemachine.LeaseRef]bool{}
	pending := map[statemachine.GroupID][]statemachine.LeaseID{}
	visit := func(refs ...statemachine.LeaseRef) {
		for _, ref := range refs {
			if !seen[ref] && len(seen) < maxRequests {
				seen[ref], pending[ref.Group] = true, append(pending[ref.Group], ref.Lease)
			}
		}
	}
	for visit(leases...); len(pending) > 0; {
		group := slices.Min(slices.Collect(maps.Keys(pending)))
		queues, err := read(group, pending[group])
		if err != nil {
			return nil, err
		}
		delete(pending, group)
		for _, wq := range queues {
			if q := byKey[wq.Key]; q != nil {
				q.Holders = append(q.Holders, wq.Holders...)
				continue
			}
			q := &queue{WaitQueue: wq, group: group}
			byKey[q.Key], g.queues = q, append(g.queues, q)
			for _, w := range q.Waiters {
				g.addWaiter(q.ref(w.ID), w)
				visit(w.Holding...)
				if w.MultiKey { // it blocks the waiters behind it on its other keys
					visit(q.ref(w.ID))
				}
			}
		}
	}
	return g, nil
}

func (g *graph) addWaiter(ref statemachine.LeaseRef, w statemachine.Wait) {
	if g.waiters[ref] == nil {
		g.waiters[ref] = &waiter{ref: ref, process: w.Process, nested: w.Nested}
		for _, lease := range w.Holding {
			g.owners[lease] = append(g.owners[lease], g.waiters[ref])
		}
	}
}

// reduce recomputes the edges, marks the waiters that have none, and reports whether it
// marked any.
func (g *graph) reduce() (changed bool) {
	for _, w := range g.waiters {
		w.edges = w.edges[:0]
	}
	for _, q := range g.queues {
		g.addEdges(q)
	}
	for _, w := range g.waiters {
		if !w.reduced && len(w.edges) == 0 {
			w.reduced, changed = true, true
		}
	}
	return changed
}

func (g *graph) addEdges(q *queue) {
	var weight uint64
	q.owners = q.owners[:0]
	for _, h := range q.Holders {
		lease := q.ref(h.Lease)
		g.owners[lease] = slices.DeleteFunc(g.owners[lease], func(w *waiter) bool { return w.reduced })
		if owners := g.owners[lease]; len(owners) > 0 {
			weight, q.owners = weight+h.Weight, append(q.owners, owners...)
		}
	}
	// Wait.Room covers the waiters ahead, unless they are blocked on another key.
	var ahead *waiter
	for _, entry := range q.Waiters {
		w := g.waiters[q.ref(entry.ID)]
		if weight > entry.Room {
			w.edges = append(w.edges, edge{q, nil})
		}
		if ahead != nil {
			w.edges = append(w.edges, edge{q, ahead})
		}
		if entry.MultiKey && !w.reduced {
			ahead = w
		}
	}
}

// findCycle returns a shortest cycle that ends at a lease of w's caller, or nil. It also
// returns the waiters whose callers hold a lease that w depends on.
func (w *waiter) findCycle() (cycle []Step, holders []*waiter) {
	type link struct {
		from *waiter
		edge
	}
	parents, expanded := map[*waiter]link{}, map[*queue]bool{}
	for frontier := []*waiter{w}; len(frontier) > 0; frontier = frontier[1:] {
		for _, e := range frontier[0].edges {
			var next []*waiter
			if e.ahead == nil && !expanded[e.queue] {
				next, expanded[e.queue] = e.queue.owners, true
				holders = append(holders, next...)
			} else if e.ahead != nil && e.ahead != w {
				next = []*waiter{e.ahead}
			}
			for _, to := range next {
				if _, visited := parents[to]; !visited {
					parents[to], frontier = link{frontier[0], e}, append(frontier, to)
				}
			}
		}
	}
	for l, ok := parents[w]; ok; l, ok = parents[l.from], l.from != w {
		cycle = append(cycle, Step{l.from.ref, l.from.process, l.queue.Key, l.ahead == nil})
	}
	slices.Reverse(cycle)
	return cycle, holders
}
