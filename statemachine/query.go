package statemachine

import (
	"bufio"
	"bytes"
	"cmp"
	"fmt"
	"io"
	"iter"
	"maps"
	"math"
	"slices"
	"sort"
	"time"

	"github.com/palisade-go/palisade/token"
)

// Session returns the session with the given ID, or false if there is none.
func (m *Machine) Session(id SessionID) (Session, bool) {
	s := m.sessions[id]
	if s == nil {
		return Session{}, false
	}
	return s.Session, true
}

// ActiveSessions returns the sessions that have requests, sorted by ID.
func (m *Machine) ActiveSessions() []Session {
	sessions := make([]Session, 0, len(m.active))
	for _, s := range sortedSessions(m.active) {
		sessions = append(sessions, s.Session)
	}
	return sessions
}

// ActiveSessionCount returns the number of sessions that have requests.
func (m *Machine) ActiveSessionCount() int { return len(m.active) }

// Holder returns the key's first lease or delay, or false if it has none. It takes
// constant time.
func (m *Machine) Holder(name string) (Holder, bool) {
	front, inUse := m.keys.get(name)
	if !inUse || !front.isHeld() {
		return Holder{}, false
	}
	return front.holder(), true
}

// Lease returns the lease with the given ID, or false if there is none.
func (m *Machine) Lease(id LeaseID) (Lease, bool) {
	r := m.find(id)
	if r == nil || r.phase != held {
		return Lease{}, false
	}
	return r.lease(), true
}

// Waiter returns the queued request with the given ID, or false if there is none.
func (m *Machine) Waiter(id LeaseID) (Waiter, bool) {
	r := m.find(id)
	if r == nil || r.phase != waiting {
		return Waiter{}, false
	}
	w := m.waiter(r)
	w.Claims = r.appendClaims(nil)
	return w, true
}

// FindRequest returns the session's first request for the key that has the given
// request ID, or false if there is none. It takes time linear in the length of the queue.
func (m *Machine) FindRequest(key string, session SessionID, requestID string) (LeaseID, bool) {
	for e, _ := m.keys.get(key); e != nil; e = e.next {
		if id := e.request.id(); id.Session == session && e.request.phase != delayed && e.request.options().requestID == requestID {
			return id, true
		}
	}
	return LeaseID{}, false
}

// HasToken reports whether a lease, waiter or delay of the key has the given token, whether it is a
// delay, and whether that is a detached lock. It takes time linear in the length of the queue.
func (m *Machine) HasToken(key string, t token.Token) (found, delay, detached bool) {
	r := m.findToken(key, t)
	delay = r != nil && r.phase == delayed
	return r != nil, delay, delay && r.hasDetachment()
}

// Position returns a waiter's queue position, where 1 is the first waiter, or
// false if the request is not queued. For a multi-key request it returns the
// largest position.
//
// It visits at most MaxKeyRequests requests in all queues together. The result for a request that
// waits in several very long queues can therefore be too small.
func (m *Machine) Position(id LeaseID) (int, bool) {
	r := m.find(id)
	if r == nil || r.phase != waiting {
		return 0, false
	}
	longest := 0
	visits := 0
	claims := r.claims()
	for i := range claims {
		s := &claims[i]
		if front, _ := m.keys.get(s.name); int(front.waiters) <= longest {
			continue
		}
		n := 1
		for ; !s.isFront() && !s.prev.isHeld() && visits < MaxKeyRequests; s = s.prev {
			n++
			visits++
		}
		longest = max(longest, n)
	}
	return longest, true
}

// SessionState returns a copy of the state of the owner's session, with the requests ordered by TTL
// and then ticket. It takes time linear in their number, which MaxSessionRequests bounds.
func (m *Machine) SessionState(owner Owner) SessionState {
	s := m.owners[owner]
	if s == nil {
		return SessionState{Index: m.meta.Applied}
	}
	state := SessionState{Index: m.meta.Applied, Session: s.ID, LastBatch: s.LastBatch, LastNonce: s.LastNonce, Closed: s.Closed, Revoked: s.Revoked}
	state.Requests = slices.Grow(state.Requests, s.requests.size())
	for r := range s.all() {
		state.Requests = append(state.Requests, r.state())
	}
	return state
}

// RequestCount returns the number of leases and waiters in the owner's session.
func (m *Machine) RequestCount(owner Owner) int {
	if s := m.owners[owner]; s != nil {
		return s.requests.size()
	}
	return 0
}

// TTL returns the TTL of a lease or waiter, or 0 if there is none.
func (m *Machine) TTL(id LeaseID) time.Duration {
	if r := m.find(id); r != nil {
		return r.ttl()
	}
	return 0
}

// ExpireKeys returns the number of keys of the requests that c would end if its LastBatch matched.
// It takes time linear in the number of those requests.
func (m *Machine) ExpireKeys(c Expire) (keys int) {
	if s := m.sessions[c.Session]; s != nil {
		for _, r := range m.oldestRequests(s.upTo(c.TTL)) {
			keys += len(r.claims())
		}
	}
	return keys
}

// SearchTTLs finds the point among the TTLs of a session's requests at which f becomes true. It
// returns the longest TTL for which f is false and the shortest for which it is true, each 0 if
// there is none. If f is true for a TTL, it must be true for all longer ones. It takes logarithmic
// time.
func (m *Machine) SearchTTLs(id SessionID, f func(time.Duration) bool) (before, after time.Duration) {
	s := m.active[id]
	if s == nil {
		return 0, 0
	}
	i := sort.Search(len(s.buckets), func(i int) bool { return f(s.buckets[i].ttl) })
	if i > 0 {
		before = s.buckets[i-1].ttl
	}
	if i < len(s.buckets) {
		after = s.buckets[i].ttl
	}
	return before, after
}

// Stats summarizes the size of a machine.
type Stats struct {
	Sessions        int
	Leases, Waiters int
	Delays          int
	Keys            int // keys with a lease, waiter or delay
	LongestQueue    int // most waiters on any key
}

// Stats returns the current counts in constant time.
func (m *Machine) Stats() Stats {
	return Stats{Sessions: len(m.sessions), Leases: m.leases, Waiters: m.waiters, Delays: m.delays.size(), Keys: m.keys.size(), LongestQueue: m.lengths.longest}
}

// sortedSessions returns the sessions sorted by ID.
func sortedSessions(sessions map[SessionID]*session) []*session {
	return slices.SortedFunc(maps.Values(sessions), func(a, b *session) int { return cmp.Compare(a.ID, b.ID) })
}

// all iterates over the session's requests, ordered by TTL and then ticket.
func (s *session) all() iter.Seq[*request] {
	return func(yield func(*request) bool) {
		for _, b := range s.buckets {
			for r := b.head; r != nil; r = r.next {
				if !yield(r) {
					return
				}
			}
		}
	}
}

// bySeq returns the session's requests sorted by seq.
func (s *session) bySeq() []*request {
	requests := make([]*request, 0, s.requests.size())
	requests = slices.AppendSeq(requests, s.all())
	slices.SortFunc(requests, func(a, b *request) int { return cmp.Compare(a.seq, b.seq) })
	return requests
}

// sortedKeys returns the front of every queue, sorted by key.
func (m *Machine) sortedKeys() []*queueEntry {
	fronts := make([]*queueEntry, 0, m.keys.size())
	for _, front := range m.keys.entries {
		fronts = append(fronts, front)
	}
	slices.SortFunc(fronts, func(a, b *queueEntry) int { return cmp.Compare(a.name, b.name) })
	return fronts
}

// The maximum lengths of KeySummary.Holders and KeySummary.Queue.
const (
	MaxListedHolders = 4096
	MaxListedWaiters = 10_000
)

// KeySummary describes a key's holders and the start of its queue.
type KeySummary struct {
	Key string `cbor:"1,keyasint,omitzero"`
	// Holders lists the leases and delays in token order. It is empty if the key is
	// reserved by its first waiter.
	Holders  []Holder `cbor:"2,keyasint,omitzero"`
	Unlisted int      `cbor:"3,keyasint,omitzero"` // holders that are not in Holders
	Waiters  int      `cbor:"4,keyasint,omitzero"`
	Queue    []Waiter `cbor:"5,keyasint,omitzero"` // the first waiters, in queue order
}

// KeySummary returns a summary of the key, or false if the key is free. The queue
// argument limits the number of waiters listed. It takes time linear in the size of the
// result.
func (m *Machine) KeySummary(name string, queue int) (KeySummary, bool) {
	return m.ShortKeySummary(name, MaxListedHolders, queue)
}

// ShortKeySummary is like KeySummary, but lists only the given number of holders. If those are all
// delays, it adds the first lease that KeySummary would list, so that a key in use by a process
// does not appear to be only delayed.
func (m *Machine) ShortKeySummary(name string, holders, queue int) (KeySummary, bool) {
	front, inUse := m.keys.get(name)
	if !inUse {
		return KeySummary{}, false
	}
	k := KeySummary{Key: name, Waiters: int(front.waiters)}
	count := m.holderSet(front).count
	hasLease := false
	next := front
	k.Holders = slices.Grow(k.Holders, min(count, holders))
	for range min(count, MaxListedHolders) {
		full := len(k.Holders) >= holders
		if full && hasLease {
			break
		}
		isLease := next.request.phase == held
		if isLease || !full {
			k.Holders = append(k.Holders, next.holder())
		}
		hasLease = hasLease || isLease
		next = next.next
	}
	k.Unlisted = count - len(k.Holders)
	queue = max(0, min(queue, k.Waiters, MaxListedWaiters))
	k.Queue = slices.Grow(k.Queue, queue)
	for e := m.firstWaiter(front); len(k.Queue) < queue; e = e.next {
		w := m.waiter(e.request)
		w.Access = e.access()
		k.Queue = append(k.Queue, w)
	}
	return k, true
}

// OwnedLease identifies a request, and the process to which it is said to belong.
type OwnedLease struct {
	Lease LeaseID `cbor:"1,keyasint,omitzero"`
	Owner Owner   `cbor:"2,keyasint,omitzero"`
}

// WaitQueue is the part of a key's queue that matters for deadlock detection.
type WaitQueue struct {
	Key     string       `cbor:"1,keyasint,omitzero"`
	Holders []WaitHolder `cbor:"2,keyasint,omitzero"` // only those named in the call
	// Waiters lists, in queue order, the waiters that hold leases or have several keys.
	// Other waiters affect only this key, which Wait.Room accounts for.
	Waiters []Wait `cbor:"3,keyasint,omitzero"`
	// Hidden means that the reader may not see this key. A member has then replaced Key, and
	// the name in each Wait.Process, with a hash. The machine never sets it.
	Hidden bool `cbor:"4,keyasint,omitzero"`
}

// WaitHolder is a lease in a WaitQueue.
type WaitHolder struct {
	Lease  LeaseID `cbor:"1,keyasint,omitzero"`
	Weight uint64  `cbor:"2,keyasint,omitzero"`
	Owner  Owner   `cbor:"3,keyasint,omitzero"`
}

// Wait is a waiter in a WaitQueue.
type Wait struct {
	ID      LeaseID `cbor:"1,keyasint,omitzero"`
	Process Process `cbor:"2,keyasint,omitzero"`
	// Room is the total weight of holders that can remain without blocking this waiter
	// or one ahead of it.
	Room     uint64     `cbor:"3,keyasint,omitzero"`
	MultiKey bool       `cbor:"4,keyasint,omitzero"`
	Holding  []LeaseRef `cbor:"5,keyasint,omitzero"` // as claimed by the waiter; must not be modified
	Nested   bool       `cbor:"6,keyasint,omitzero"`
	Owner    Owner      `cbor:"7,keyasint,omitzero"`
}

// Limits on the work and on the result of one WaitQueues call. One tenant can use half of each.
const (
	maxWaitKeys   = 1 << 16
	maxWaitVisits = 2 * MaxKeyRequests
	maxWaitItems  = 1 << 14
)

// waitBudget divides one of those limits among the tenants of the processes.
//
// A group cannot check a waiter's claims to leases in other groups, so it must return them. If
// items went to the first that asked, a faulty client could queue a few waiters that each claim
// MaxHolding leases. The result would end before the waiters behind them, and their deadlocks would
// never be found. A tenant therefore gets more items only if that leaves as many as it has used.
// One tenant can use half of the items, a second one half of the rest, and so on.
type waitBudget struct {
	left int
	used map[Process]int // by process without its Instance
}

func newWaitBudget(limit int) *waitBudget { return &waitBudget{left: limit, used: map[Process]int{}} }

// take reports whether the tenant of p may have n more items, and if so counts them.
func (b *waitBudget) take(p Process, n int) bool {
	p = p.Tenant()
	used := b.used[p] + n
	if used > b.left-n {
		return false
	}
	b.used[p] = used
	b.left -= n
	return true
}

// WaitQueues returns the queues of all keys of the given requests. It ignores unknown
// requests, requests that belong to another owner than the given one, and keys without waiters.
// If the result would be very large, it omits requests of the tenants that have the most.
func (m *Machine) WaitQueues(requests []OwnedLease) (queues []WaitQueue) {
	index := map[string]int{}
	keys := newWaitBudget(maxWaitKeys)
	visits := newWaitBudget(maxWaitVisits)
	items := newWaitBudget(maxWaitItems)
	for _, id := range requests {
		r := m.find(id.Lease)
		if r == nil || r.bucket.session.Owner != id.Owner {
			continue
		}
		process := r.bucket.session.Process
		if !keys.take(process, len(r.claims())) {
			continue
		}
		for _, claim := range r.claims() {
			front, _ := m.keys.get(claim.name)
			if front.waiters == 0 {
				continue
			}
			if !items.take(process, 1) {
				break
			}
			if _, seen := index[claim.name]; !seen {
				// Omit the queue instead of truncating it, so that it can still be read for another
				// tenant.
				if !visits.take(process, int(front.waiters)) {
					continue
				}
				q := WaitQueue{Key: claim.name}
				room := uint64(math.MaxUint64)
				for e := m.firstWaiter(front); e != nil; e = e.next {
					weight, limit := e.access().weight()
					room = min(room, limit-weight)
					w := e.request.wait(room)
					if (w.MultiKey || len(w.Holding) > 0) && items.take(w.Process, 1+len(w.Holding)) {
						q.Waiters = append(q.Waiters, w)
					}
				}
				index[q.Key] = len(queues)
				queues = append(queues, q)
			}
			if q := &queues[index[claim.name]]; claim.isHeld() {
				q.Holders = append(q.Holders, WaitHolder{Lease: id.Lease, Weight: claim.weight(), Owner: id.Owner})
			}
		}
	}
	return queues
}

// wait describes the waiter r in a WaitQueue.
func (r *request) wait(room uint64) Wait {
	session := r.bucket.session
	options := r.ext()
	return Wait{
		ID: r.id(), Process: session.Process, Owner: session.Owner, Room: room,
		MultiKey: len(r.claims()) > 1, Holding: options.Holding, Nested: options.Nested,
	}
}

// Dump writes the entire state to w as sorted text, with one line per session,
// request and key. Equal states produce equal text. It returns the first write
// error, and takes O(n log n) time in the size of the state.
func (m *Machine) Dump(w io.Writer) error {
	out := bufio.NewWriter(w)
	fmt.Fprintf(out, "meta group=%d applied=%d counter=%d version=%d\n",
		m.group, m.meta.Applied, m.meta.Counter, m.meta.Version)
	if c := m.catalog; c.Version > 0 {
		fmt.Fprintf(out, "catalog version=%d %q\n", c.Version, c.Data)
	}
	var l line
	for _, s := range sortedSessions(m.sessions) {
		l.session(s.Session)
		l.flush(out)
	}
	for _, s := range sortedSessions(m.active) {
		for _, r := range s.bySeq() {
			l.request(r)
			l.flush(out)
		}
	}
	for _, r := range m.sortedDelays() {
		l.request(r)
		l.flush(out)
	}
	for _, front := range m.sortedKeys() {
		l.key(front)
		l.flush(out)
	}
	return out.Flush()
}

// line builds one line of Dump output.
type line []byte

func (l *line) add(format string, args ...any) { *l = fmt.Appendf(*l, format, args...) }

// opt calls add if present is true.
func (l *line) opt(present bool, format string, args ...any) {
	if present {
		l.add(format, args...)
	}
}

// flush writes and resets the line. Write errors are reported by out.Flush.
func (l *line) flush(out *bufio.Writer) {
	_, _ = out.Write(append(*l, '\n'))
	*l = (*l)[:0]
}

func (l *line) session(s Session) {
	l.add("session %d owner=%x last=%d used=%d", s.ID, bytes.TrimRight(s.Owner[:], "\x00"), s.LastBatch, s.LastUsed)
	l.opt(s.Process.Node != 0, " node=%d", s.Process.Node)
	l.opt(s.Process.Client != "", " client=%q", s.Process.Client)
	l.opt(s.Process.Instance != "", " instance=%q", s.Process.Instance)
	l.opt(s.Process.Admin, " admin=%t", s.Process.Admin)
	l.opt(s.MaxBytes != 0, " max-bytes=%d", s.MaxBytes)
	l.opt(s.Closed, " closed")
	l.opt(s.LastNonce != 0, " nonce=%d", s.LastNonce)
	l.opt(s.WallTime != 0, " wall=%d", s.WallTime)
	for _, r := range s.Revoked {
		l.add(" revoked=%d:%q", r.Seq, r.Revocation)
	}
}

func (l *line) request(r *request) {
	switch r.phase {
	case delayed:
		l.add("delay %v token=%d", r.id(), uint64(r.token))
	case held:
		l.add("lease %v token=%d last=%d", r.id(), uint64(r.token), r.lastBatch)
	default:
		l.add("waiter %v", r.id())
	}
	l.add(" ticket=%d ttl=%v", r.ticket, r.ttl())
	for _, s := range r.claims() {
		l.add(" %q", s.name)
		l.opt(s.mode == Shared, "(shared)")
	}
	t := r.options()
	l.opt(t.maxHold != 0, " max-hold=%v", t.maxHold)
	l.opt(r.since != 0, " since=%d", r.since)
	l.opt(t.requestID != "", " request=%q", t.requestID)
	l.opt(t.metadata != "", " metadata=%q", t.metadata)
	l.opt(t.trace != "", " trace=%q", t.trace)
	o := r.ext()
	l.opt(o.Capacity != 0, " permits=%d/%d", o.Permits, o.Capacity)
	l.opt(o.MinHold != 0, " min-hold=%v", o.MinHold)
	l.opt(o.LockDelay != 0, " lock-delay=%v", o.LockDelay)
	l.opt(len(o.Holding) > 0, " holding=%v", o.Holding)
	l.opt(o.Tentative, " tentative")
	l.opt(o.Nested, " nested")
	l.opt(r.contended, " contended")
	l.opt(r.hasDetachment(), " detached=%v", o.detachment.Remaining)
	l.opt(o.detachment.Extensions != 0, " extensions=%d", o.detachment.Extensions)
	if o.revoked != nil {
		l.add(" revoked=%q", *o.revoked)
	}
}

func (l *line) key(front *queueEntry) {
	l.add("key %q", front.name)
	l.opt(!front.isHeld(), " not held")
	s := front
	for ; s != nil && s.isHeld(); s = s.next {
		l.add(" holder=%v", s.request.id())
	}
	l.opt(front.waiters > 0, " waiters")
	for ; s != nil; s = s.next {
		l.add(" %v", s.request.id())
	}
}
