package deadlock

import (
	"slices"
	"time"

	"github.com/palisade-go/palisade/statemachine"
)

// victimsAmong is Detect for a single reading of the graph. It modifies g.
//
// A candidate is a nested request whose caller holds a key in a cycle. Canceling a request that is
// merely queued in a cycle would not end it, and only nested requests run the detector. A candidate
// is a victim unless it waits, directly or indirectly, for a candidate with a higher ID.
func (g *graph) victimsAmong(requests []Request) (cycles map[statemachine.LeaseRef][]Step, next time.Duration) {
	g.separate()
	g.reduce()
	for _, q := range g.queues {
		g.addEdges(q)
	}
	waitsFor := g.waitsFor()
	component, order := waitsFor.components()
	candidates := g.candidates(component)

	// For each component, find the best rank among the candidates that it waits for, including its
	// own. order lists the components that it waits for before it.
	best := slices.Repeat([]int{len(candidates)}, g.size)
	for rank, w := range candidates {
		best[component[w.vertex]] = min(best[component[w.vertex]], rank)
	}
	for _, from := range order {
		for _, to := range waitsFor[from] {
			best[component[from]] = min(best[component[from]], best[component[to]])
		}
	}

	own := map[statemachine.LeaseRef]bool{}
	for _, r := range requests {
		own[r.Ref] = true
	}
	cycles = map[statemachine.LeaseRef][]Step{}
	next = Timeout
	ahead := map[int]int{} // the number of candidates so far, by part
	for rank, w := range candidates {
		switch {
		case !own[w.ref]:
		case best[component[w.vertex]] == rank:
			cycles[w.ref] = w.findCycle()
		default:
			// Another candidate goes first, but w may be in a cycle that remains. Check again when
			// each that is ahead has had time to cancel its request. Because of the cap at Timeout,
			// only the processes of the next few victims check early, which bounds the added reads.
			next = min(next, time.Duration(ahead[w.part])*VictimInterval)
		}
		ahead[w.part]++
	}
	return cycles, next
}

// waitsFor returns the edges of the reduced graph. A waiter that holders block reaches their
// keepers through the queue's vertex, so that n waiters and n keepers need 2n edges and not n².
func (g *graph) waitsFor() digraph {
	d := make(digraph, g.size)
	for _, w := range g.ordered {
		for _, e := range w.edges {
			to := e.queue.vertex
			if e.ahead != nil {
				to = e.ahead.vertex
			}
			d.add(w.vertex, to)
		}
	}
	for _, q := range g.queues {
		for _, w := range q.keepers {
			d.add(q.vertex, w.vertex)
		}
	}
	return d
}

// candidates returns the candidates, highest ID first. The index of one is its rank. component is
// from the result of waitsFor.
func (g *graph) candidates(component []int) (candidates []*waiter) {
	for _, q := range g.queues {
		for _, w := range q.keepers {
			if w.nested && component[w.vertex] == component[q.vertex] {
				candidates = append(candidates, w)
			}
		}
	}
	slices.SortFunc(candidates, func(a, b *waiter) int { return compare(b.ref, a.ref) })
	return slices.Compact(candidates)
}

// findCycle returns a shortest cycle that ends at a lease of w's caller, or nil.
func (w *waiter) findCycle() (cycle []Step) {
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
	return cycle
}
