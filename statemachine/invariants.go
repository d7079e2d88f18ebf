package statemachine

import (
	"fmt"
	"slices"

	"github.com/palisade-go/palisade/token"
)

// Check verifies invariants 1 to 10 of the package documentation and returns an
// error for the first violation. It takes O(n log n) time in the size of the
// state.
func (m *Machine) Check() error { return m.check(false) }

// check implements Check. Load sets fresh to skip the map lookups, which are
// expensive and cannot fail for maps that it has just built.
func (m *Machine) check(fresh bool) error {
	c := checker{m: m, fresh: fresh, lengths: make(map[int]int)}
	for _, check := range []func() error{c.delays, c.sessions, c.tickets, c.keys, c.counts, c.accounts} {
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
	holderSets      int
	uncontended     int // entries that belong in Machine.uncontended
	leaseClaims     int
	waiterClaims    int
	lengths         map[int]int // queue length to number of keys
}

// indexed reports whether r is registered under its seq.
func (s *session) indexed(r *request) bool {
	found, _ := s.requests.get(r.seq)
	return found == r
}

// indexed reports whether front is registered under its key.
func (m *Machine) indexed(front *queueEntry) bool {
	found, _ := m.keys.get(front.name)
	return found == front
}

// violated returns the error for an invariant. Name requests in it, and not keys: the errors of
// Load are logged, and keys may be sensitive.
func violated(invariant int, format string, args ...any) error {
	return fmt.Errorf("statemachine: invariant %d: %s", invariant, fmt.Sprintf(format, args...))
}

func (c *checker) delays() error {
	for _, r := range c.m.sortedDelays() {
		s := r.bucket.session
		if r.phase != delayed || !r.hasDelay() || !s.Process.wellFormed() {
			return violated(5, "delay %v is invalid", r.id())
		}
		if latest, _ := c.m.delaysByID.get(r.id()); r.next == nil && latest != r || r.next != nil && r.next.prev != r {
			return violated(8, "delay %v is not indexed", r.id())
		}
		if err := c.request(s, r); err != nil {
			return err
		}
	}
	return nil
}

// sessions checks each session and its requests.
func (c *checker) sessions() error {
	m := c.m
	active := 0
	lastUsed := make(map[Index]bool, len(m.sessions))
	for _, s := range sortedSessions(m.sessions) {
		switch {
		case s.ID == 0 || Index(s.ID) > s.LastUsed || s.LastUsed > m.meta.Applied || !s.Process.wellFormed():
			return violated(6, "session %d is invalid", s.ID)
		case m.owners[s.Owner] != s:
			return violated(6, "session %d is not the only session of its owner", s.ID)
		case lastUsed[s.LastUsed]: // replacement would depend on map order
			return violated(6, "session %d was last used at the same index as another", s.ID)
		case s.Closed && s.empty():
			return violated(5, "closed session %d was not deleted", s.ID)
		case s.empty() == (m.active[s.ID] == s):
			return violated(8, "session %d is indexed incorrectly", s.ID)
		}
		lastUsed[s.LastUsed] = true
		if err := c.session(s); err != nil {
			return err
		}
		if !s.empty() {
			active++
		}
	}
	if len(m.owners) != len(m.sessions) || len(m.active) != active {
		return violated(8, "session totals differ from the sessions")
	}
	return nil
}

// accounts recomputes each account and pool from the sessions and requests.
func (c *checker) accounts() error {
	m := c.m
	want := map[*account]*Usage{}
	usageOf := func(s *session) *Usage {
		if want[s.account] == nil {
			want[s.account] = &Usage{Tenant: s.Process.Tenant()}
		}
		return want[s.account]
	}
	for _, s := range sortedSessions(m.sessions) {
		if indexed, _ := s.account.sessions.get(s.ID); indexed != s || s.account.tenant != s.Process.Tenant() {
			return violated(8, "session %d is not in its account", s.ID)
		}
		u := usageOf(s)
		u.Bytes += s.chargedBytes(s.revokedSize())
		if s.empty() {
			u.IdleSessions++
		} else {
			u.Sessions++
		}
	}
	for _, r := range c.requests {
		s := r.bucket.session
		u := usageOf(s)
		switch r.phase {
		case delayed:
			u.Delays++
			u.Bytes += r.size()
		case held:
			u.Leases++
			u.Bytes += s.chargedBytes(r.size())
		default:
			u.Waiters++
			u.Bytes += s.chargedBytes(r.size())
		}
	}
	if m.accounts.Len() != len(want) {
		return violated(5, "%d accounts for %d tenants", m.accounts.Len(), len(want))
	}
	for _, p := range m.pools {
		if err := c.pool(p, want); err != nil {
			return err
		}
	}
	if len(want) > 0 {
		return violated(8, "%d accounts are in no pool", len(want))
	}
	return nil
}

// pool compares the accounts of p with want, and deletes them from it.
func (c *checker) pool(p *pool, want map[*account]*Usage) error {
	var (
		sessions int
		used     [resources]uint64
	)
	for _, a := range p.byIdle.items {
		got := c.m.usage(a, Limits{})
		if want[a] == nil || got != *want[a] || a.sessions.size() != got.Sessions+got.IdleSessions || !a.idle.ordered() {
			return violated(8, "account of %v differs from its sessions and requests", a.tenant)
		}
		delete(want, a)
		sessions += a.sessions.size()
		for r := range resources {
			used[r] += a.used[r]
		}
	}
	ordered := p.byIdle.ordered()
	for r := range resources {
		ordered = ordered && p.byUsed[r].ordered() && p.byUsed[r].Len() == p.byIdle.Len()
	}
	if !ordered || sessions != p.sessions || used != p.used {
		return violated(8, "a pool differs from its accounts")
	}
	return nil
}

// ordered reports whether h is a heap whose items know their positions.
func (h *ranking[T]) ordered() bool {
	for i, item := range h.items {
		if *h.position(item) != i || i > 0 && h.Less(i, (i-1)/2) {
			return false
		}
	}
	return true
}

func (c *checker) session(s *session) error {
	n := 0
	for i, b := range s.buckets {
		if b.session != s || b.head == nil || i > 0 && s.buckets[i-1].ttl >= b.ttl {
			return violated(9, "session %d: bucket of TTL %v is empty or out of order", s.ID, b.ttl)
		}
		var before *request
		for r := b.head; r != nil; before, r = r, r.next {
			n++
			if r.bucket != b || r.prev != before || !c.fresh && !s.indexed(r) {
				return violated(9, "request %v has inconsistent links", r.id())
			}
			if before != nil && before.ticket >= r.ticket {
				return violated(9, "request %v is out of ticket order in its bucket", r.id())
			}
			if err := c.request(s, r); err != nil {
				return err
			}
		}
		if b.tail != before {
			return violated(9, "session %d: bucket of TTL %v has the wrong tail", s.ID, b.ttl)
		}
	}
	if n != s.requests.size() {
		return violated(8, "session %d has %d requests, counted %d", s.ID, s.requests.size(), n)
	}
	return nil
}

func (c *checker) request(s *session, r *request) error {
	c.requests = append(c.requests, r)
	if !c.wellFormed(r) {
		return violated(10, "request %v is invalid", r.id())
	}
	switch r.phase {
	case held, delayed:
		if r.phase == held {
			c.leases++
		}
		c.leaseClaims += len(r.claims())
		if want := token.Token(r.ticket); !want.Valid() || r.token != want {
			return violated(7, "lease %v has token %d, which does not match its ticket", r.id(), uint64(r.token))
		}
		if r.phase == held && r.lastBatch > s.LastBatch {
			return violated(6, "lease %v records batch %d, after the session's last batch %d", r.id(), r.lastBatch, s.LastBatch)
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
		Seq: r.seq, Claims: claims, TTL: r.ttl(), MaxHold: t.maxHold, RequestID: t.requestID, Metadata: t.metadata, Trace: t.trace,
		Options: r.ext().Options,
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
			return violated(4, "request %v: an entry has inconsistent links", r.id())
		}
		if s.isHeld() == (r.phase == waiting) || s.isHeld() && !s.isFront() && !s.prev.isHeld() {
			return violated(1, "lease %v is not a holder of one of its keys", r.id())
		}
		if s.isFront() {
			c.fronts = append(c.fronts, s)
		}
		if s.state == entryEligible {
			eligible++
		}
		if s.indexed && !r.isUncontended() || !s.indexed && r.isUncontended() && !s.isFront() {
			return violated(8, "request %v is indexed incorrectly as uncontended", r.id())
		}
		if s.indexed {
			c.uncontended++
		}
	}
	if eligible != int(r.eligibleKeys) {
		return violated(8, "request %v is eligible for %d keys, counted %d", r.id(), r.eligibleKeys, eligible)
	}
	if r.phase == waiting && eligible == len(claims) && !c.m.deferred.tree.Has(claims[0].name) {
		return violated(3, "request %v is grantable but still queued", r.id())
	}
	return nil
}

// tickets checks that tickets are unique and were issued.
func (c *checker) tickets() error {
	slices.SortFunc(c.requests, byTicket)
	for i, r := range c.requests {
		if r.ticket == 0 || r.ticket > c.m.meta.Counter || i > 0 && r.ticket == c.requests[i-1].ticket {
			return violated(9, "request %v has unissued or duplicate ticket %d", r.id(), r.ticket)
		}
	}
	return nil
}

// keys checks every queue.
func (c *checker) keys() error {
	if n := c.m.keys.size(); n != len(c.fronts) {
		return violated(5, "%d keys are indexed, counted %d queues", n, len(c.fronts))
	}
	if n := c.m.index.tree.Len(); n != len(c.fronts) {
		return violated(5, "the ordered index has %d keys, counted %d queues", n, len(c.fronts))
	}
	entries := 0
	for _, front := range c.fronts {
		if !c.fresh && !c.m.index.tree.Has(front.name) {
			return violated(8, "a key of %v is not in the ordered index", front.request.id())
		}
		if !c.fresh && !c.m.indexed(front) {
			return violated(1, "a key is not indexed to its first request %v", front.request.id())
		}
		n := 0
		waiters := int32(0)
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
			if s.name != front.name || s.prev != last || c.m.find(r.id()) != r && c.m.delays.entries[r.token] != r {
				return violated(4, "the queue of a key contains %v, which is not waiting for it", r.id())
			}
			if last.request.ticket >= r.ticket {
				return violated(2, "%v is queued behind newer request %v", r.id(), last.request.id())
			}
		}
		if front.prev != last {
			return violated(4, "a key of %v has the wrong tail", front.request.id())
		}
		if waiters != front.waiters {
			return violated(8, "a key of %v has %d waiters, counted %d", front.request.id(), front.waiters, waiters)
		}
		if err := c.holders(front); err != nil {
			return err
		}
		if waiters > 0 && c.m.lastUncontended(front) != nil && !c.m.deferred.tree.Has(front.name) {
			return violated(3, "a key of %v has waiters and a lease that is not contended", front.request.id())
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

// holders checks that a key's requests are compatible, and which waiter is eligible.
func (c *checker) holders(front *queueEntry) error {
	var h holderSet
	for e := front; e != nil; e = e.next {
		allowed := h.allows(e.access()) && (e == front || e.prev == h.last)
		switch {
		case !front.mode.sharesQueueWith(e.mode) || e.isHeld() && !allowed:
			return violated(1, "%v conflicts with earlier requests", e.request.id())
		case e.isHeld():
			h = holderSet{e, h.count + 1, h.weight + e.weight()}
		case allowed != (e.state == entryEligible):
			return violated(3, "eligibility of %v is wrong", e.request.id())
		}
	}
	if h != c.m.holderSet(front) {
		return violated(8, "a key of %v: holder totals differ from the holders", front.request.id())
	}
	if front.isHeld() && front.mode != Exclusive {
		c.holderSets++
	}
	return nil
}

func (c *checker) counts() error {
	m := c.m
	if m.holderSets.size() != c.holderSets {
		return violated(5, "%d holder sets, counted %d", m.holderSets.size(), c.holderSets)
	}
	if n := m.uncontended.Len(); n != c.uncontended {
		return violated(8, "%d uncontended entries, counted %d", n, c.uncontended)
	}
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
