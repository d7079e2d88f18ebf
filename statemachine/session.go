package statemachine

import (
	"cmp"
	"container/heap"
	"slices"
	"time"

	"github.com/palisade-go/palisade/token"
)

// member holds a node's session and requests.
type member struct {
	session Session
	current *owner   // requests of the current incarnation; never nil
	older   []*owner // superseded incarnations with requests, oldest first
	changed bool     // listed in changes.sessions
}

// member returns the node's entry, or nil if it is not a member.
func (m *Machine) member(node NodeID) *member {
	if i, found := m.searchMember(node); found {
		return m.members[i]
	}
	return nil
}

func (m *Machine) searchMember(node NodeID) (int, bool) {
	return slices.BinarySearchFunc(m.members, node, func(p *member, node NodeID) int {
		return cmp.Compare(p.session.Node, node)
	})
}

// addMember returns the node's entry, creating it if needed.
func (m *Machine) addMember(node NodeID) (p *member, added bool) {
	i, found := m.searchMember(node)
	if found {
		return m.members[i], false
	}
	p = &member{session: Session{Node: node}}
	p.current = &owner{member: p}
	m.members = slices.Insert(m.members, i, p)
	return p, true
}

// admit reports whether b should be applied, and if so renews the session.
//
// Batches are ordered by (incarnation, number), both starting at 1. A batch that
// is not newer than the last applied one is a duplicate or was overtaken, and is
// never applied.
func (m *Machine) admit(p *member, b *Batch) bool {
	known := p.session
	announced := known.Incarnation != 0
	switch {
	case announced && b.Directory != known.Directory:
		m.rejectBatch(b, known, RejectedDirectory)
		return false
	case b.Incarnation < known.Incarnation:
		m.rejectBatch(b, known, RejectedSuperseded)
		return false
	case b.Incarnation == known.Incarnation && known.Closed:
		m.rejectBatch(b, known, RejectedClosed)
		return false
	case b.Incarnation == known.Incarnation && b.Number <= known.LastBatch,
		b.Incarnation == 0, b.Number == 0:
		return false
	}
	if b.Incarnation > known.Incarnation {
		m.supersede(p, b.Incarnation)
	}
	p.session.Directory = b.Directory
	p.session.LastBatch = b.Number
	p.session.MaxVersion = b.MaxVersion
	p.session.WallTime = b.WallTime
	m.changes.session(p)
	return true
}

// supersede starts a new incarnation. The previous incarnation's requests remain
// until they are swept.
func (m *Machine) supersede(p *member, incarnation Incarnation) {
	if p.current.requests.size() > 0 {
		p.older = append(p.older, p.current)
	}
	p.current = &owner{member: p, incarnation: incarnation}
	p.session.Incarnation = incarnation
	p.session.Closed = false
}

func (m *Machine) rejectBatch(b *Batch, known Session, reason BatchRejectReason) {
	m.emit(BatchRejected{
		Node: b.Node, Directory: b.Directory, Incarnation: b.Incarnation, Number: b.Number,
		Reason: reason, Known: known,
	})
}

func (m *Machine) closeSession(p *member) {
	p.session.Closed = true
	m.changes.session(p)
}

// owner returns the incarnation's entry, or nil if there is none.
func (p *member) owner(incarnation Incarnation) *owner {
	if p.current.incarnation == incarnation {
		return p.current
	}
	for _, o := range p.older {
		if o.incarnation == incarnation {
			return o
		}
	}
	return nil
}

// prune removes o if it is superseded and has no requests.
func (p *member) prune(o *owner) {
	if o == p.current || o.requests.size() > 0 {
		return
	}
	p.older = slices.DeleteFunc(p.older, func(other *owner) bool { return other == o })
}

// orphaned returns the superseded and closed incarnations, oldest first.
func (p *member) orphaned() []*owner {
	if !p.session.Closed {
		return p.older
	}
	return append(slices.Clone(p.older), p.current)
}

// UpgradeTo reports whether an [Upgrade] to v would take effect. That requires v
// to be newer than the group's version, every member to have announced support
// for v, and enough tokens to remain for all waiters.
func (m *Machine) UpgradeTo(v Version) bool {
	if v <= m.meta.Version || m.meta.Version < versionTicketTokens && m.ticketAfterRenumber() > token.MaxCounter {
		return false
	}
	for _, p := range m.members {
		if p.session.Incarnation == 0 || p.session.MaxVersion < v {
			return false
		}
	}
	return true
}

func (m *Machine) upgrade(c Upgrade) {
	if !m.UpgradeTo(c.Version) {
		return
	}
	if m.meta.Version < versionTicketTokens && c.Version >= versionTicketTokens {
		m.renumber()
	}
	m.meta.Version = c.Version
}

// ticketAfterRenumber returns the last ticket that renumber would issue.
func (m *Machine) ticketAfterRenumber() uint64 {
	return max(m.meta.Ticket, m.meta.Counter) + uint64(m.waiters)
}

// renumber prepares for version 2, in which tickets are token counters, by giving
// each waiter a new ticket above every issued token. Queues stay in ticket order,
// because waiters keep their relative order and holders keep their lower tickets.
func (m *Machine) renumber() {
	end := m.ticketAfterRenumber()
	m.meta.Ticket = end - uint64(m.waiters)
	waiters := make([]*request, 0, m.waiters)
	for _, o := range m.owners() {
		for r := range o.all() {
			if r.phase == waiting {
				waiters = append(waiters, r)
			}
		}
	}
	slices.SortFunc(waiters, byTicket)
	for _, r := range waiters {
		m.meta.Ticket++
		r.ticket = m.meta.Ticket
		// Move r to the tail of its bucket. remove may delete the bucket.
		o, ttl := r.bucket.owner, r.ttl()
		o.remove(r)
		o.add(r, ttl)
		m.changes.request(r)
	}
	m.meta.Counter = end
}

// owner holds the requests of one incarnation of a node.
type owner struct {
	member      *member
	incarnation Incarnation
	requests    table[Seq, *request]
	buckets     []*bucket // nonempty buckets, sorted by TTL
}

// bucket lists an owner's requests with the same TTL in ticket order. Grouping by
// TTL lets Expire visit only the requests that it ends.
type bucket struct {
	owner      *owner
	ttl        time.Duration
	head, tail *request // head is the oldest
}

// add registers r, which must have the owner's highest ticket.
func (o *owner) add(r *request, ttl time.Duration) {
	r.bucket = o.bucket(ttl)
	o.link(r)
}

// bucket returns the bucket for ttl, creating it if needed. The caller must add a
// request to it.
func (o *owner) bucket(ttl time.Duration) *bucket {
	i, found := o.search(ttl)
	if !found {
		o.buckets = slices.Insert(o.buckets, i, &bucket{owner: o, ttl: ttl})
	}
	return o.buckets[i]
}

// link appends r to its bucket and indexes it by seq.
func (o *owner) link(r *request) {
	b := r.bucket
	r.prev = b.tail
	if b.tail == nil {
		b.head = r
	} else {
		b.tail.next = r
	}
	b.tail = r
	o.requests.put(r.seq, r)
}

// remove unregisters r. It leaves r.bucket set, because deleting the stored
// record still needs r.id.
func (o *owner) remove(r *request) {
	b := r.bucket
	if r.prev == nil {
		b.head = r.next
	} else {
		r.prev.next = r.next
	}
	if r.next == nil {
		b.tail = r.prev
	} else {
		r.next.prev = r.prev
	}
	r.prev, r.next = nil, nil
	if b.head == nil {
		i, _ := o.search(b.ttl)
		o.buckets = slices.Delete(o.buckets, i, i+1)
	}
	o.requests.remove(r.seq)
}

func (o *owner) search(ttl time.Duration) (int, bool) {
	return slices.BinarySearchFunc(o.buckets, ttl, func(b *bucket, ttl time.Duration) int {
		return cmp.Compare(b.ttl, ttl)
	})
}

// upTo returns the buckets of requests with a TTL of at most ttl.
func (o *owner) upTo(ttl time.Duration) []*bucket {
	i, found := o.search(ttl)
	if found {
		i++
	}
	return o.buckets[:i]
}

// oldestRequests returns up to MaxExpiriesPerEntry requests from buckets in
// ticket order, using a k-way merge.
func oldestRequests(buckets []*bucket) []*request {
	heads := make(requestHeap, 0, len(buckets))
	for _, b := range buckets {
		heads = append(heads, b.head)
	}
	heap.Init(&heads)
	var oldest []*request
	for len(heads) > 0 && len(oldest) < MaxExpiriesPerEntry {
		r := heads[0]
		oldest = append(oldest, r)
		if r.next == nil {
			heap.Pop(&heads)
			continue
		}
		heads[0] = r.next
		heap.Fix(&heads, 0)
	}
	return oldest
}

// requestHeap is a min-heap ordered by ticket.
type requestHeap []*request

func (h requestHeap) Len() int           { return len(h) }
func (h requestHeap) Less(i, j int) bool { return h[i].ticket < h[j].ticket }
func (h requestHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *requestHeap) Push(r any)        { *h = append(*h, r.(*request)) }
func (h *requestHeap) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}
