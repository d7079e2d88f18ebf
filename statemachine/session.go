package statemachine

import (
	"cmp"
	"container/heap"
	"slices"
	"time"
)

// session is a Session with its requests.
type session struct {
	Session
	requests table[Seq, *request]
	buckets  []*bucket // nonempty buckets, sorted by TTL
	account  *account
	idleRank int // position in account.idle, while the session has no requests
}

func (s *session) empty() bool { return s.requests.size() == 0 }

func (m *Machine) openSession(c OpenSession, info commandInfo) {
	switch {
	case !c.Process.wellFormed():
		m.rejectCommand(info, RejectedInvalid)
	case m.owners[c.Owner] != nil: // a duplicate
	default:
		if exceeded := m.makeRoom(c); exceeded != nil {
			m.emit(SessionRejected{Owner: c.Owner, Quota: exceeded})
			return
		}
		s := &session{Session: Session{
			ID: SessionID(m.meta.Applied), Owner: c.Owner, Process: c.Process,
			MaxSessions: c.MaxSessions, MaxBytes: c.MaxBytes, LastUsed: m.meta.Applied,
		}}
		m.addSession(s)
		m.emit(SessionOpened{Session: s.ID, Owner: s.Owner})
	}
}

// makeRoom returns nil if c may add a session. It replaces one of the same role if necessary.
func (m *Machine) makeRoom(c OpenSession) *QuotaExceeded {
	pool := m.pools[c.Process.role()]
	if uint64(pool.sessions) < c.MaxSessions {
		return nil
	}
	// A tenant at its quota could not use the new session, so it may not replace another.
	var used uint64
	if a := m.findAccount(c.Process); a != nil {
		used = a.used[ResourceSessions]
	}
	if exceeded := m.checkQuota(c.Process, ResourceSessions, used, 1, c.MaxSessions); exceeded != nil {
		return exceeded
	}
	// Only an idle session can be reclaimed, because a holder relies on its lease until the TTL has
	// passed. There is one: if all had requests, no tenant would be below its quota.
	m.deleteSession(pool.byIdle.first().idle.first())
	return nil
}

// addSession registers s, which must be empty.
func (m *Machine) addSession(s *session) {
	m.sessions[s.ID] = s
	m.owners[s.Owner] = s
	a := m.openAccount(s.Process)
	s.account = a
	a.sessions.put(s.ID, s)
	a.pool.sessions++
	a.addIdle(s)
	a.charge(ResourceBytes, s.chargedBytes(s.revokedSize()))
}

// recordRevoked adds r to s.Revoked. It copies the list, which earlier results of
// SessionState share.
func (m *Machine) recordRevoked(s *session, r RevokedRequest) {
	s.account.refund(ResourceBytes, s.chargedBytes(s.revokedSize()))
	excess := max(0, len(s.Revoked)+1-MaxRevoked)
	s.Revoked = append(slices.Clone(s.Revoked[excess:]), r)
	s.account.charge(ResourceBytes, s.chargedBytes(s.revokedSize()))
}

func (m *Machine) closeSession(s *session) {
	s.Closed = true
	m.endOldest(s, s.buckets)
}

// deleteIfDone deletes a closed session once its last request has ended.
func (m *Machine) deleteIfDone(s *session) {
	if s.Closed && s.empty() {
		m.deleteSession(s)
	}
}

// deleteSession deletes s, which must be empty.
func (m *Machine) deleteSession(s *session) {
	delete(m.sessions, s.ID)
	delete(m.owners, s.Owner)
	a := s.account
	a.sessions.remove(s.ID)
	a.pool.sessions--
	a.removeIdle(s)
	a.refund(ResourceBytes, s.chargedBytes(s.revokedSize()))
	m.closeAccountIfEmpty(a)
	m.emit(SessionDeleted{Session: s.ID})
}

// bucket lists a session's requests with the same TTL in ticket order. Grouping
// by TTL lets Expire visit only the requests that it ends.
type bucket struct {
	session    *session
	ttl        time.Duration
	head, tail *request // head is the oldest
}

// bucket returns the bucket for ttl, creating it if needed. The caller must add a
// request to it.
func (s *session) bucket(ttl time.Duration) *bucket {
	i, found := s.search(ttl)
	if !found {
		s.buckets = slices.Insert(s.buckets, i, &bucket{session: s, ttl: ttl})
	}
	return s.buckets[i]
}

// exceedsTTLs reports whether a request with this TTL would exceed MaxClientTTLs.
func (s *session) exceedsTTLs(ttl time.Duration) bool {
	if !s.Process.IsClient() || len(s.buckets) < MaxClientTTLs {
		return false
	}
	_, found := s.search(ttl)
	return !found
}

// link appends r to its bucket and registers it with its session.
func (m *Machine) link(r *request) {
	b := r.bucket
	s := r.bucket.session
	r.prev = b.tail
	if b.tail == nil {
		b.head = r
	} else {
		b.tail.next = r
	}
	b.tail = r
	if s.empty() {
		m.active[s.ID] = s
		s.account.removeIdle(s)
		s.account.charge(ResourceSessions, 1)
	}
	s.requests.put(r.seq, r)
	s.account.charge(ResourceBytes, s.chargedBytes(r.size()))
	s.account.countRequests(r.phase, 1)
}

// unlink reverses link. It leaves r.bucket set, because r.id needs it.
func (m *Machine) unlink(r *request) {
	b := r.bucket
	s := r.bucket.session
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
	r.prev = nil
	r.next = nil
	if b.head == nil {
		i, _ := s.search(b.ttl)
		s.buckets = slices.Delete(s.buckets, i, i+1)
	}
	s.requests.remove(r.seq)
	s.account.refund(ResourceBytes, s.chargedBytes(r.size()))
	s.account.countRequests(r.phase, -1)
	if s.empty() {
		delete(m.active, s.ID)
		s.account.refund(ResourceSessions, 1)
		s.account.addIdle(s)
		// An empty session can remain indefinitely, so free its memory.
		s.requests = table[Seq, *request]{}
		s.buckets = nil
	}
	s.shrink()
}

// minSessionShrink is the number of requests for which a session may always keep room.
const minSessionShrink = 16

// shrink releases the memory of ended requests, sooner than a table does by itself. Otherwise each
// of thousands of sessions could take a thousand leases, and release all but one. It would keep 40
// KiB that no quota counts.
func (s *session) shrink() {
	if peak := s.requests.peak; peak > minSessionShrink && s.requests.size() <= peak/4 {
		s.requests.rebuild()
		s.buckets = slices.Clone(s.buckets)
	}
}

func (s *session) search(ttl time.Duration) (int, bool) {
	return slices.BinarySearchFunc(s.buckets, ttl, func(b *bucket, ttl time.Duration) int {
		return cmp.Compare(b.ttl, ttl)
	})
}

// upTo returns the buckets of requests with a TTL of at most ttl.
func (s *session) upTo(ttl time.Duration) []*bucket {
	i, found := s.search(ttl)
	if found {
		i++
	}
	return s.buckets[:i]
}

// oldestRequests returns up to MaxExpiriesPerEntry requests from buckets in
// ticket order, using a k-way merge. It stops once they have MaxEntryKeys keys.
func (m *Machine) oldestRequests(buckets []*bucket) []*request {
	heads := make(requestHeap, 0, len(buckets))
	for _, b := range buckets {
		heads = append(heads, b.head)
	}
	heap.Init(&heads)
	var oldest []*request
	keys := 0
	for len(heads) > 0 && len(oldest) < MaxExpiriesPerEntry && keys < m.maxEntryKeys {
		r := heads[0]
		keys += len(r.claims())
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
	(*h)[len(*h)-1] = nil
	*h = (*h)[:len(*h)-1]
	return last
}
