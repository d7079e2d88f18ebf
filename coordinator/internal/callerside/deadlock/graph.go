package deadlock

import (
	"slices"

	"github.com/palisade-go/palisade/statemachine"
)

// graph is a wait-for graph.
type graph struct {
	waiters map[statemachine.LeaseRef]*waiter
	leases  map[ownedRef]*lease
	queues  []*queue
	byKey   map[string]*queue
}

// ownedRef identifies a request, and the process to which it is said to belong.
type ownedRef struct {
	ref   statemachine.LeaseRef
	owner statemachine.Owner
}

// waiter is a queued request.
type waiter struct {
	ref           statemachine.LeaseRef
	process       statemachine.Process // zero if it was found only in hidden queues
	nested        bool                 // it runs the detector, so it can be the victim
	holding       []*lease             // the leases of its caller
	reserved      []*queue             // the queues that no longer block it
	blockedQueues int                  // the number of other queues
	edges         []edge               // empty if the request can eventually be granted
}

// lease is a request that a waiter lists as held by its caller, or that holds a key in the graph.
// Its keepers are those waiters.
type lease struct {
	keepers        []*waiter // the waiters that prevent its release
	blockedKeepers int       // the number of keepers not yet removed
	claims         []claim
}

// claim is the part of a key's limit that a lease uses.
type claim struct {
	queue  *queue
	weight uint64
}

// queue is the queue of one key. reduce removes waiters from its front.
type queue struct {
	statemachine.WaitQueue
	group    statemachine.GroupID
	weight   uint64    // of the holders that have a blocked keeper
	reserved bool      // the first waiter is blocked only on other keys
	keepers  []*waiter // of the holders
}

func (q *queue) ref(id statemachine.LeaseID) statemachine.LeaseRef {
	return statemachine.LeaseRef{Group: q.group, Lease: id}
}

// edge records that a waiter is blocked in a queue.
type edge struct {
	queue *queue
	ahead *waiter // the blocking waiter, or nil if the holders block it
}

// reduce removes the waiters that can eventually be granted, and the leases that only they
// keep. It takes time linear in the size of the graph.
func (g *graph) reduce() {
	// Count only the leases whose callers are waiting. Any other lease will be released.
	for _, q := range g.queues {
		for _, h := range q.Holders {
			if l := g.lease(q.ref(h.Lease), h.Owner); l.blockedKeepers > 0 {
				q.weight = q.weight + h.Weight
				l.claims = append(l.claims, claim{q, h.Weight})
			}
		}
	}
	// The first waiter of a queue reserves the key once the counted leases leave room for it. When
	// it has reserved all its keys, it can be granted, and its caller can release its leases. That
	// may make room in other queues, which are then examined again.
	for work := slices.Clone(g.queues); len(work) > 0; work = work[1:] {
		q := work[0]
		if len(q.Waiters) == 0 || q.reserved || q.weight > q.Waiters[0].Room {
			continue
		}
		w := g.waiters[q.ref(q.Waiters[0].ID)]
		q.reserved = true
		w.reserved = append(w.reserved, q)
		w.blockedQueues--
		if w.blockedQueues == 0 {
			work = append(work, w.remove()...)
		}
	}
}

// remove removes a waiter that has reserved all its keys. It returns the affected queues.
func (w *waiter) remove() (changed []*queue) {
	for _, q := range w.reserved {
		q.Waiters = q.Waiters[1:]
		q.reserved = false
		changed = append(changed, q)
	}
	for _, l := range w.holding {
		l.blockedKeepers--
		if l.blockedKeepers == 0 {
			for _, c := range l.claims {
				c.queue.weight = c.queue.weight - c.weight
				changed = append(changed, c.queue)
			}
		}
	}
	return changed
}

// addEdges links the waiters that remain in q after the reduction.
func (g *graph) addEdges(q *queue) {
	for _, h := range q.Holders {
		q.keepers = append(q.keepers, g.lease(q.ref(h.Lease), h.Owner).keepers...)
	}
	// A waiter depends on the holders if they leave too little room for it or for a waiter ahead
	// of it, which is what Wait.Room measures. A waiter ahead that has several keys can also be
	// blocked on another key, so the nearest such waiter gets an edge of its own.
	var ahead *waiter
	for _, entry := range q.Waiters {
		w := g.waiters[q.ref(entry.ID)]
		if q.weight > entry.Room {
			w.edges = append(w.edges, edge{q, nil})
		}
		if ahead != nil {
			w.edges = append(w.edges, edge{q, ahead})
		}
		if entry.MultiKey {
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
	// Search breadth first from w. All waiters that the holders of a queue block lead to the same
	// keepers, so expanded ensures that those are visited once.
	parents := map[*waiter]link{}
	expanded := map[*queue]bool{}
	for frontier := []*waiter{w}; len(frontier) > 0; frontier = frontier[1:] {
		for _, e := range frontier[0].edges {
			var next []*waiter
			if e.ahead == nil && !expanded[e.queue] {
				next = e.queue.keepers
				expanded[e.queue] = true
				holders = append(holders, next...)
			} else if e.ahead != nil && e.ahead != w {
				next = []*waiter{e.ahead}
			}
			for _, to := range next {
				if _, visited := parents[to]; !visited {
					parents[to] = link{frontier[0], e}
					frontier = append(frontier, to)
				}
			}
		}
	}
	// If the search came back to w, follow the links backward until they reach w again.
	for l, ok := parents[w]; ok; l, ok = parents[l.from], l.from != w {
		step := Step{Request: l.from.ref, Held: l.ahead == nil}
		if !l.queue.Hidden {
			step.Process = l.from.process
			step.Key = l.queue.Key
		}
		cycle = append(cycle, step)
	}
	slices.Reverse(cycle)
	return cycle, holders
}
