package statemachine

import (
	"fmt"
	"slices"

	"github.com/palisade-go/palisade/token"
)

// Check verifies invariants 1 to 11 of the package documentation and returns an
// error for the first violation. It takes O(n log n) time in the size of the
// state.
func (m *Machine) Check() error { return m.check(false) }

// check implements Check. Load sets fresh to skip the map lookups, which are
// expensive and cannot fail for maps that it has just built.
func (m *Machine) check(fresh bool) error {
	c := checker{m: m, fresh: fresh, lengths: make(map[int]int)}
	for _, check := range []func() error{c.members, c.tokensAndTickets, c.keys, c.counts, c.tracking} {
		if err := check(); err != nil {
			return err
		}
	}
	return nil
}

// checker recomputes a machine's derived state.
type checker struct {
	m               *Machine
	fresh           bool
	requests        []*request
	fronts          []*queueEntry // queue fronts reachable from requests
	scratch         Acquire       // scratch space for wellFormed
	leases, waiters int
	leaseClaims     int
	waiterClaims    int
	lengths         map[int]int // queue length to number of keys
}

// indexed reports whether r is registered under its seq.
func (o *owner) indexed(r *request) bool {
	found, _ := o.requests.get(r.seq)
	return found == r
}

// indexed reports whether front is registered under its key.
func (m *Machine) indexed(front *queueEntry) bool {
	found, _ := m.keys.get(front.name)
	return found == front
}

func violated(invariant int, format string, args ...any) error {
	return fmt.Errorf("statemachine: invariant %d: %s", invariant, fmt.Sprintf(format, args...))
}

// members checks each member's incarnations and requests.
func (c *checker) members() error {
	for i, p := range c.m.members {
		node := p.session.Node
		if node == 0 || i > 0 && c.m.members[i-1].session.Node >= node {
			return violated(6, "node %d is out of order", node)
		}
		if p.current.incarnation != p.session.Incarnation {
			return violated(6, "node %d: current incarnation is %d, session has %d",
				node, p.current.incarnation, p.session.Incarnation)
		}
		below := Incarnation(0)
		for _, o := range append(slices.Clone(p.older), p.current) {
			if o != p.current && (o.incarnation <= below || o.incarnation >= p.session.Incarnation) {
				return violated(6, "node %d: incarnation %d is out of order", node, o.incarnation)
			}
			below = o.incarnation
			if o != p.current && o.requests.size() == 0 {
				return violated(5, "node %d: empty incarnation %d was not removed", node, o.incarnation)
			}
			if err := c.owner(p, o); err != nil {
				return err
			}
		}
	}
	return nil
}

func (c *checker) owner(p *member, o *owner) error {
	if o.member != p || o.incarnation == 0 && o.requests.size() > 0 {
		return violated(6, "node %d has requests but no session", p.session.Node)
	}
	n := 0
	for i, b := range o.buckets {
		if b.owner != o || b.head == nil || i > 0 && o.buckets[i-1].ttl >= b.ttl {
			return violated(9, "node %d: bucket of TTL %v is empty or out of order", p.session.Node, b.ttl)
		}
		var before *request
		for r := b.head; r != nil; before, r = r, r.next {
			n++
			if r.bucket != b || r.prev != before || !c.fresh && !o.indexed(r) {
				return violated(9, "request %v has inconsistent links", r.id())
			}
			if before != nil && before.ticket >= r.ticket {
				return violated(9, "request %v is out of ticket order in its bucket", r.id())
			}
			if err := c.request(p, r); err != nil {
				return err
			}
		}
		if b.tail != before {
			return violated(9, "node %d: bucket of TTL %v has the wrong tail", p.session.Node, b.ttl)
		}
	}
	if n != o.requests.size() {
		return violated(8, "incarnation %d of node %d has %d requests, counted %d",
			o.incarnation, p.session.Node, o.requests.size(), n)
	}
	return nil
}

func (c *checker) request(p *member, r *request) error {
	c.requests = append(c.requests, r)
	if !c.wellFormed(r) {
		return violated(10, "request %v is invalid", r.id())
	}
	switch r.phase {
	case held:
		c.leases++
		c.leaseClaims += len(r.claims())
		if r.lastBatch > p.session.LastBatch && r.bucket.owner == p.current {
			return violated(6, "lease %v records batch %d, after the session's last batch %d", r.id(), r.lastBatch, p.session.LastBatch)
		}
	case waiting:
		c.waiters++
		c.waiterClaims += len(r.claims())
		if r.token != 0 || r.lastBatch != 0 {
			return violated(7, "waiter %v has token %d", r.id(), uint64(r.token))
		}
	default:
		return violated(5, "ended request %v was not removed", r.id())
	}
	return c.claims(r)
}

// wellFormed reports whether r would be valid as an Acquire command.
func (c *checker) wellFormed(r *request) bool {
	t := r.options()
	claims := c.scratch.Claims[:0]
	for _, s := range r.claims() {
		claims = append(claims, Claim{Key: s.name, Mode: s.mode})
	}
	c.scratch = Acquire{
		Seq: r.seq, Claims: claims, TTL: r.ttl(), MaxHold: t.maxHold, RequestID: t.requestID, Metadata: t.metadata,
	}
	return c.scratch.wellFormed()
}

// claims checks r's queue entries. The keys method verifies that each is
// reachable from the front of its queue.
func (c *checker) claims(r *request) error {
	eligible := 0
	claims := r.claims()
	for i := range claims {
		s := &claims[i]
		if s.request != r || s.prev == nil {
			return violated(4, "request %v: entry for key %q has inconsistent links", r.id(), s.name)
		}
		switch front := s.isFront(); {
		case r.phase == held && !front:
			return violated(1, "lease %v is not the holder of key %q", r.id(), s.name)
		case front:
			c.fronts = append(c.fronts, s)
			if r.phase == waiting {
				eligible++
			}
		}
	}
	if eligible != int(r.eligibleKeys) {
		return violated(8, "request %v is eligible for %d keys, counted %d", r.id(), r.eligibleKeys, eligible)
	}
	if r.phase == waiting && eligible == len(claims) && !c.m.cannotGrant() {
		return violated(3, "request %v is grantable but still queued", r.id())
	}
	return nil
}

// tokensAndTickets checks that tokens and tickets are unique and were issued.
func (c *checker) tokensAndTickets() error {
	slices.SortFunc(c.requests, byTicket)
	for i, r := range c.requests {
		if r.ticket == 0 || r.ticket > c.m.meta.Ticket || i > 0 && c.requests[i-1].ticket == r.ticket {
			return violated(9, "request %v has unissued or duplicate ticket %d", r.id(), r.ticket)
		}
	}
	tokens := make([]token.Token, 0, c.leases)
	for _, r := range c.requests {
		if r.phase != held {
			continue
		}
		if r.token.Epoch() != c.m.meta.Epoch || !r.token.Valid() || r.token.Counter() > c.m.meta.Counter {
			return violated(7, "lease %v has token %d, which was not issued", r.id(), uint64(r.token))
		}
		tokens = append(tokens, r.token)
	}
	slices.Sort(tokens)
	for i, t := range tokens {
		if i > 0 && tokens[i-1] == t {
			return violated(7, "token %d was issued twice", uint64(t))
		}
	}
	return nil
}

// keys checks every queue.
func (c *checker) keys() error {
	if n := c.m.keys.size(); n != len(c.fronts) {
		return violated(5, "%d keys are indexed, counted %d queues", n, len(c.fronts))
	}
	entries := 0
	for _, front := range c.fronts {
		if !c.fresh && !c.m.indexed(front) {
			return violated(1, "key %q is not indexed to its first request %v", front.name, front.request.id())
		}
		n, waiters := 0, int32(0)
		last := front
		for s := front; s != nil; last, s = s, s.next {
			n++
			r := s.request
			if !s.isHeld() {
				waiters++
			}
			if s == front {
				continue // already checked by claims
			}
			if s.name != front.name || s.prev != last || r.phase != waiting || c.m.find(r.id()) != r {
				return violated(4, "queue of key %q contains %v, which is not waiting for it", front.name, r.id())
			}
			if last.request.ticket >= r.ticket {
				return violated(2, "key %q: %v is queued behind newer request %v", front.name, r.id(), last.request.id())
			}
		}
		if front.prev != last {
			return violated(4, "key %q has the wrong tail", front.name)
		}
		if waiters != front.waiters {
			return violated(8, "key %q has %d waiters, counted %d", front.name, front.waiters, waiters)
		}
		entries += n
		c.lengths[int(waiters)]++
	}
	// The entries are distinct and each belongs to a claim, so equal counts imply
	// that every claim is queued.
	if claims := c.leaseClaims + c.waiterClaims; entries != claims {
		return violated(4, "%d claims but %d queue entries", claims, entries)
	}
	return nil
}

func (c *checker) counts() error {
	m := c.m
	if m.leases != c.leases || m.waiters != c.waiters {
		return violated(8, "%d leases and %d waiters, counted %d and %d", m.leases, m.waiters, c.leases, c.waiters)
	}
	longest := 0
	for n := range c.lengths { // max does not depend on map order
		longest = max(longest, n)
	}
	if m.lengths.longest != longest {
		return violated(8, "longest queue %d, counted %d", m.lengths.longest, longest)
	}
	for n, keys := range m.lengths.keys {
		if n > 0 && keys != c.lengths[n] {
			return violated(8, "%d keys with %d waiters, counted %d", keys, n, c.lengths[n])
		}
	}
	if len(m.ready) != 0 {
		return violated(3, "%d ready requests were not granted", len(m.ready))
	}
	return nil
}

// tracking checks that every unsaved change is tracked.
func (c *checker) tracking() error {
	for _, r := range c.requests {
		if r.stored != r.kind() && r.change == 0 {
			return violated(11, "request %v has an untracked change", r.id())
		}
	}
	for i, r := range c.m.changes.requests {
		if int(r.change) != i+1 || r.phase == ended && r.stored == 0 {
			return violated(11, "request %v has an invalid change entry", r.id())
		}
	}
	return nil
}
