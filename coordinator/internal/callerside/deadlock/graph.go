package deadlock

import (
	"slices"

	"github.com/palisade-go/palisade/statemachine"
)

// graph is a wait-for graph.
type graph struct {
	waiters map[statemachine.LeaseRef]*waiter
	ordered []*waiter // the waiters, in the order in which they were read
	leases  map[ownedRef]*lease
	queues  []*queue
	byKey   map[string]*queue
	size    int // the number of waiters, leases and queues
}

func (g *graph) newVertex() vertex {
	g.size++
	return vertex(g.size - 1)
}

// ownedRef identifies a request, and the process to which it is said to belong.
type ownedRef struct {
	ref   statemachine.LeaseRef
	owner statemachine.Owner
}

// waiter is a queued request.
type waiter struct {
	vertex        vertex
	ref           statemachine.LeaseRef
	process       statemachine.Process // zero if it was found only in hidden queues
	nested        bool                 // it runs the detector, so it can be the victim
	holding       []*lease             // the leases of its caller
	reserved      []*queue             // the queues that no longer block it
	blockedQueues int                  // the number of other queues
	part          int                  // see graph.separate
	edges         []edge               // empty if the request can eventually be granted
}

// lease is a request that a waiter lists as held by its caller. Its keepers are those waiters.
type lease struct {
	vertex         vertex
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
	vertex   vertex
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

// separate divides the graph into parts that are judged independently, and sets the keepers of the
// leases. Two waiters are in one part if a reading that starts from either would find the other.
// A lease that is kept only from another part counts as about to be released.
//
// Suppose that P holds a permit and waits for a second one. Q has the other permits, and is in a
// deadlock with R. P is blocked, and waits in part for itself, but needs no cancellation: it gets
// its permit when Q or R is canceled. A reading for P alone does not find Q. Without the division,
// P would be a victim only if Q happened to be in the same process.
func (g *graph) separate() {
	leadsTo := make(digraph, g.size)
	for _, w := range g.ordered {
		for _, l := range w.holding {
			leadsTo.add(w.vertex, l.vertex)
		}
	}
	for _, q := range g.queues {
		for _, h := range q.Holders {
			if l := g.leaseOf(q, h); l != nil {
				leadsTo.add(l.vertex, q.vertex)
			}
		}
		for _, entry := range q.Waiters {
			w := g.waiters[q.ref(entry.ID)]
			leadsTo.add(q.vertex, w.vertex)
			if entry.MultiKey {
				leadsTo.add(w.vertex, q.vertex)
			}
		}
	}
	part, _ := leadsTo.components()

	for _, w := range g.ordered {
		w.part = part[w.vertex]
		w.holding = slices.DeleteFunc(w.holding, func(l *lease) bool { return part[l.vertex] != w.part })
		for _, l := range w.holding {
			l.keepers = append(l.keepers, w)
			l.blockedKeepers++
		}
	}
	for _, q := range g.queues {
		q.Holders = slices.DeleteFunc(q.Holders, func(h statemachine.WaitHolder) bool {
			l := g.leaseOf(q, h)
			return l == nil || part[l.vertex] != part[q.vertex]
		})
	}
}

// leaseOf returns the lease of one of q's holders, or nil if no waiter lists it.
func (g *graph) leaseOf(q *queue, h statemachine.WaitHolder) *lease {
	return g.leases[ownedRef{q.ref(h.Lease), h.Owner}]
}

// reduce removes the waiters that can eventually be granted, and the leases that only they
// keep. It takes time linear in the size of the graph.
func (g *graph) reduce() {
	// separate has left only the leases whose callers are waiting. Any other lease will be
	// released.
	for _, q := range g.queues {
		for _, h := range q.Holders {
			l := g.leaseOf(q, h)
			q.weight = q.weight + h.Weight
			l.claims = append(l.claims, claim{q, h.Weight})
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
		q.keepers = append(q.keepers, g.leaseOf(q, h).keepers...)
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
