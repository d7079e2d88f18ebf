// Package deadlock detects cycles among nested acquires.
//
// An acquire is nested if its caller already holds leases, which it cannot release while it waits.
// A waiting request lists those leases. To check its own request, a process reads the queues of
// those leases, then the queues of the leases that the waiters there hold, and so on. Any cycle
// through the request lies within the resulting graph.
//
// An AcquireAll that waits in one group also lists its leases in the earlier groups, because it
// can be part of another caller's cycle. That alone does not make it nested, and only nested
// requests are chosen as victims.
//
// A cycle alone is not a deadlock, because another holder of a semaphore may release enough
// permits. The detector therefore first reduces the graph, as in Holt, "Some Deadlock
// Properties of Computer Systems" (1972): it repeatedly removes the waiters that could be
// granted, together with their leases.
//
// All participants find the same cycles, so they agree on one victim. The victim only cancels
// its own request. A wrong verdict can thus cost a retry, but never mutual exclusion.
//
// # False claims
//
// A faulty client can list any lease. Suppose P holds a and waits for b, which Q is about to
// release. X waits for a and claims to hold Q's lease. If P believed that, it would find a cycle
// and cancel its request. The detector therefore identifies a lease by its ID together with its
// [statemachine.Owner], which is the same in all groups and cannot be forged. The claim of X thus
// names a lease of X. No group has that lease, so the claim leads to no queue.
//
// Only a read shows that a claim is false, so such claims must not keep the detector from following
// the true ones. It divides its limit on requests among the tenants of the processes, and continues
// without a group that does not answer.
//
// The package is deterministic and uses no goroutines, locks or clocks.
package deadlock

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/palisade-go/palisade/statemachine"
)

// Timeout is how long a nested request waits before its first check, and at most between
// checks. The value is the default of PostgreSQL's deadlock_timeout.
const Timeout = time.Second

// victimInterval is the time allowed for one victim to cancel its request. Overlapping cycles
// can need many victims, which would otherwise take one Timeout each.
const victimInterval = 50 * time.Millisecond

// maxRequests bounds the number of requests whose queues are read. One tenant can use half of it.
// Omitting requests can hide a deadlock, but cannot create one.
const maxRequests = 8192

// maxRead is the maximum number of requests in one call of Read.
const maxRead = 4096

// Read returns the result of statemachine.Machine.WaitQueues from a linearizable read. It is
// called with at most 4,096 requests. The group comes from another process, so it may not exist.
// Read must fail if the group does not answer soon.
type Read func(statemachine.GroupID, []statemachine.OwnedLease) ([]statemachine.WaitQueue, error)

// Step is one request in a cycle. It waits for Key, which the caller of the next request
// holds or requested earlier. Process and Key are zero if the key is hidden from the reader.
type Step struct {
	Request statemachine.LeaseRef
	Process statemachine.Process
	Key     string
	Held    bool // the next caller holds Key
}

// Detect returns a cycle that starts at self if self must be canceled to end a deadlock.
// Otherwise it returns nil and the time until the next check. holding lists the leases of self's
// caller, and owner is its process. Detect finds no cycle through a group whose read fails.
//
// The reads are not atomic, so Detect reads a cycle twice. IDs are never reused, and
// a request that waits during both reads has therefore waited in between.
func Detect(self statemachine.LeaseRef, owner statemachine.Owner, holding []statemachine.LeaseRef, read Read) (cycle []Step, next time.Duration) {
	cycle, next = detectOnce(self, owner, holding, read)
	if cycle == nil {
		return nil, next
	}
	if again, next := detectOnce(self, owner, holding, read); !slices.Equal(cycle, again) {
		return nil, next
	}
	return cycle, next
}

// detectOnce is Detect with a single reading of the graph.
func detectOnce(self statemachine.LeaseRef, owner statemachine.Owner, holding []statemachine.LeaseRef, read Read) ([]Step, time.Duration) {
	g := collect(owner, holding, read)
	if g.waiters[self] == nil {
		return nil, Timeout
	}
	g.reduce()
	for _, q := range g.queues {
		g.addEdges(q)
	}
	cycle, holders := g.waiters[self].findCycle()
	if cycle == nil {
		return nil, Timeout
	}
	// The victim is the nested request with the highest ID among those whose caller holds a key in
	// a cycle. Canceling a request that is merely queued in a cycle would not end it, and only
	// nested requests run the detector. self is thus the victim unless one of the candidates,
	// which have higher IDs, is in a cycle too.
	var candidates []*waiter
	for _, w := range holders {
		if w.nested && compare(w.ref, self) > 0 {
			candidates = append(candidates, w)
		}
	}
	for _, w := range candidates {
		if other, _ := w.findCycle(); other != nil {
			// w goes first, but self may be in a cycle that remains. Check again when each
			// candidate has had time to cancel its request. Because of the cap at Timeout, only
			// the next few victims check early, which bounds the additional reads.
			return nil, min(Timeout, time.Duration(len(candidates))*victimInterval)
		}
	}
	return cycle, Timeout
}

func compare(a, b statemachine.LeaseRef) int {
	return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Lease.Session, b.Lease.Session), cmp.Compare(a.Lease.Seq, b.Lease.Seq))
}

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

// worklist holds the requests whose queues have yet to be read.
type worklist struct {
	pending map[statemachine.GroupID][]statemachine.OwnedLease
	seen    map[ownedRef]bool
	added   map[statemachine.Process]int // by process without its Instance
}

// add adds requests of the given process, except those that were added before. Like
// statemachine.Machine.WaitQueues, it lets a tenant have no more requests than remain for the
// others.
func (l *worklist) add(process statemachine.Process, owner statemachine.Owner, refs ...statemachine.LeaseRef) {
	process.Instance = ""
	for _, ref := range refs {
		if l.added[process] >= maxRequests-len(l.seen) {
			return
		}
		if id := (ownedRef{ref, owner}); !l.seen[id] {
			l.seen[id] = true
			l.added[process]++
			l.pending[ref.Group] = append(l.pending[ref.Group], statemachine.OwnedLease{Lease: ref.Lease, Owner: owner})
		}
	}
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

// collect reads the waiters that depend on the given leases, directly or indirectly.
func collect(owner statemachine.Owner, leases []statemachine.LeaseRef, read Read) *graph {
	g := &graph{waiters: map[statemachine.LeaseRef]*waiter{}, leases: map[ownedRef]*lease{}, byKey: map[string]*queue{}}
	work := &worklist{
		pending: map[statemachine.GroupID][]statemachine.OwnedLease{},
		seen:    map[ownedRef]bool{},
		added:   map[statemachine.Process]int{},
	}
	work.add(statemachine.Process{}, owner, leases...)
	failed := map[statemachine.GroupID]bool{}
	for len(work.pending) > 0 {
		for _, group := range slices.Sorted(maps.Keys(work.pending)) {
			requests := work.take(group)
			if failed[group] {
				continue
			}
			queues, err := read(group, requests)
			if err != nil {
				failed[group] = true
				continue
			}
			for _, wq := range queues {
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
	q := &queue{WaitQueue: wq, group: group}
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
		w = &waiter{ref: ref, nested: wait.Nested}
		g.waiters[ref] = w
		for _, held := range wait.Holding {
			l := g.lease(held, wait.Owner)
			l.keepers = append(l.keepers, w)
			w.holding = append(w.holding, l)
			l.blockedKeepers++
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
		g.leases[id] = new(lease)
	}
	return g.leases[id]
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
