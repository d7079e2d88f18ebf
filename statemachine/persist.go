package statemachine

import (
	"bytes"
	"errors"
	"fmt"
	"iter"
	"slices"
)

// changes tracks the state that differs from the stored records. A session or
// request that is created and removed between two TakeChanges calls is dropped,
// so the set stays bounded even if TakeChanges is never called.
type changes struct {
	meta     bool
	catalog  bool
	evicted  bool
	sessions map[SessionID]*session
	requests []*request // unordered; request.change is the index plus one
	// extraKeys counts the keys of those requests that have not ended, except the first of each.
	extraKeys int
}

func (c *changes) request(r *request) {
	switch {
	case r.change == 0 && r.phase != ended:
		c.extraKeys += len(r.claims()) - 1
	case r.change != 0 && r.phase == ended:
		c.extraKeys -= len(r.claims()) - 1
	}
	if r.phase == ended && r.stored == 0 {
		c.drop(r)
		return
	}
	if r.change == 0 {
		c.requests = append(c.requests, r)
		r.change = int32(len(c.requests))
	}
}

// drop removes r by moving the last element into its slot.
func (c *changes) drop(r *request) {
	end := len(c.requests) - 1
	last := c.requests[end]
	c.requests[r.change-1] = last
	last.change = r.change
	c.requests[end] = nil
	c.requests = c.requests[:end]
	r.change = 0
}

// Changed returns the number of sessions and requests with changes that
// TakeChanges has not yet returned. A request that has not ended counts once for each of its keys,
// because its record lists them all.
func (m *Machine) Changed() int {
	return len(m.changes.sessions) + len(m.changes.requests) + m.changes.extraKeys
}

// TakeChanges returns the records that changed since the previous call, sorted by
// key and without duplicates. A nil Value is a deletion. The caller owns the
// result. The cost depends only on the number of changes.
//
// After [New], the first call returns the entire state. After [Load] it returns
// nothing. After Apply or Skip it returns at least the meta record.
func (m *Machine) TakeChanges() []Record {
	c := &m.changes
	records := make([]Record, 0, 1+len(c.sessions)+2*len(c.requests)) // a grant also deletes the waiter's record
	rw := newRecordWriter(c.bytes())
	defer rw.close()
	if c.meta {
		c.meta = false
		records = append(records, rw.meta(metaValue{m.meta, m.group}))
	}
	if c.catalog {
		c.catalog = false
		records = append(records, rw.catalog(m.catalog))
	}
	if c.evicted {
		c.evicted = false
		records = append(records, rw.evicted(m.evicted))
	}
	for id, s := range c.sessions { // records are sorted below
		if m.sessions[id] == nil {
			records = append(records, rw.deletion(recordSession, LeaseID{Session: id}))
			continue
		}
		s.stored = true
		records = append(records, rw.session(s.Session))
	}
	clear(c.sessions)
	for i, r := range c.requests {
		r.change = 0
		c.requests[i] = nil
		records = r.appendChange(records, rw)
	}
	c.requests = c.requests[:0]
	c.extraKeys = 0
	if cap(c.requests) > minTableShrink {
		c.requests = nil
	}
	slices.SortFunc(records, func(a, b Record) int {
		if order := bytes.Compare(a.Key, b.Key); order != 0 {
			return order
		}
		// Two records have the same key if a session ended a request and reused its seq.
		// Sort the new record before the deletion of the old one, because CompactFunc keeps
		// the first.
		return len(b.Value) - len(a.Value)
	})
	return slices.CompactFunc(records, func(a, b Record) bool { return bytes.Equal(a.Key, b.Key) })
}

// bytes estimates the encoded size of the changed records.
func (c *changes) bytes() int {
	const key, value = 18, 80
	bytes := (1 + len(c.sessions) + len(c.requests)) * key
	for _, r := range c.requests {
		if r.phase != ended {
			bytes += value
		}
	}
	return bytes + (1+len(c.sessions))*value
}

// appendChange appends the records that bring r's stored state up to date.
func (r *request) appendChange(records []Record, rw *recordWriter) []Record {
	kind := r.kind()
	if r.stored != 0 && r.stored != kind {
		records = append(records, rw.deletion(r.stored, r.recordID(r.stored)))
	}
	r.stored = kind
	if kind != 0 {
		records = append(records, rw.request(r))
	}
	return records
}

// kind returns the record kind for r's phase, or 0 if r has ended.
func (r *request) kind() recordKind {
	switch r.phase {
	case waiting:
		return recordWaiter
	case held:
		return recordLease
	case delayed:
		return recordDelay
	}
	return 0
}

// Load restores a machine from key-value records in any order. It does not retain
// their bytes. With no records it returns New(g). Otherwise it uses only g.MaxVersion,
// g.MaxEntryKeys and g.Group, which must match the stored group. It takes O(n log n) time for n records.
//
// The error wraps [ErrUnsupportedVersion] if the records require a newer binary.
// Any other error wraps [ErrMalformed] and identifies the invalid record or the
// violated invariant.
func Load(g Bootstrap, records iter.Seq2[[]byte, []byte]) (*Machine, error) {
	l := loader{m: New(g), sessions: map[SessionID]*session{}, counts: map[SessionID]int{}}
	l.m.changes.meta = false
	var first error
	found := false
	d := newRecordDecoder(g.maxVersion())
	defer d.close()
	for key, value := range records {
		found = true
		err := l.add(d, key, value)
		if errors.Is(err, ErrUnsupportedVersion) {
			return nil, err
		}
		// Records from a newer binary may look malformed. Keep reading, in case the
		// meta record reports an unsupported version.
		if first == nil {
			first = err
		}
	}
	switch {
	case !found:
		return New(g), nil
	case first != nil:
		return nil, first
	case !l.meta:
		return nil, fmt.Errorf("%w: missing meta record", ErrMalformed)
	}
	if err := l.link(); err != nil {
		return nil, err
	}
	if err := l.m.check(true); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	return l.m, nil
}

// loader collects all records before linking them, so that it can sort the
// requests and presize the maps.
type loader struct {
	m        *Machine
	meta     bool
	sessions map[SessionID]*session // includes those whose record is yet to come
	counts   map[SessionID]int      // requests per session
	requests []*request             // not yet linked into their buckets
	leased   int                    // number of held keys
	keys     []string               // in use, of the requests linked so far
	queued   []string               // those of keys that have waiters
}

// add decodes and collects one record.
func (l *loader) add(d *recordDecoder, key, value []byte) error {
	rec, err := d.decode(key, value)
	if err == nil {
		switch rec.kind {
		case recordMeta:
			err = l.addMeta(rec.meta)
		case recordCatalog:
			l.m.catalog = rec.catalog
		case recordEvicted:
			l.m.evicted = rec.evicted
		case recordSession:
			err = l.addSession(rec.session)
		case recordLease:
			err = l.addRequest(&rec, held)
		case recordDelay:
			err = l.addRequest(&rec, delayed)
		default: // recordWaiter; the decoder rejects other kinds
			err = l.addRequest(&rec, waiting)
		}
	}
	if err != nil {
		return fmt.Errorf("record %x: %w", key, err)
	}
	return nil
}

func (l *loader) addMeta(v metaValue) error {
	if l.meta {
		return fmt.Errorf("%w: duplicate meta record", ErrMalformed)
	}
	if v.group != l.m.group {
		return fmt.Errorf("%w: state belongs to group %d, expected group %d", ErrMalformed, v.group, l.m.group)
	}
	l.meta = true
	l.m.meta = v.Meta
	return nil
}

func (l *loader) addSession(state Session) error {
	s := l.session(state.ID)
	if s.stored {
		return fmt.Errorf("%w: duplicate session %d", ErrMalformed, state.ID)
	}
	s.Session = state
	s.stored = true
	l.m.addSession(s)
	return nil
}

func (l *loader) session(id SessionID) *session {
	if l.sessions[id] == nil {
		l.sessions[id] = &session{Session: Session{ID: id}}
	}
	return l.sessions[id]
}

// addRequest collects a lease, waiter or delay.
func (l *loader) addRequest(rec *record, ph phase) error {
	lease := &rec.lease
	if len(lease.Claims) == 0 {
		return fmt.Errorf("%w: %w", ErrMalformed, violated(10, "request %v has no claim", lease.ID))
	}
	r := newRequest(lease.Claims, requestOptions{lease.MaxHold, lease.RequestID, lease.Metadata, lease.Trace}, lease.Options)
	if ph == delayed {
		r.bucket = detachedBucket(rec.session, lease.TTL)
	} else {
		r.bucket = l.session(lease.ID.Session).bucket(lease.TTL)
		l.counts[lease.ID.Session]++
	}
	r.phase = ph
	r.stored = rec.kind
	r.contended = lease.Contended
	r.seq = lease.ID.Seq
	r.token = lease.Token
	r.lastBatch = lease.LastBatch
	r.ticket = lease.Ticket
	r.since = lease.Since
	if lease.Revoked != nil || lease.Cache != CacheNone {
		r.mutableExt().revoked = lease.Revoked
		r.mutableExt().cache = lease.Cache
	}
	if ph == held {
		l.leased += len(lease.Claims)
	}
	l.requests = append(l.requests, r)
	return nil
}

// link adds the requests to their sessions and queues in ticket order.
func (l *loader) link() error {
	for _, s := range sortedSessions(l.sessions) {
		if !s.stored {
			return fmt.Errorf("%w: session %d has requests but no record", ErrMalformed, s.ID)
		}
		s.requests.reserve(l.counts[s.ID])
	}
	slices.SortFunc(l.requests, byTicket)
	l.m.keys.reserve(l.leased)
	l.m.index = keyIndex{} // built below, which is faster than one key at a time
	l.keys = make([]string, 0, l.leased)
	for _, r := range l.requests {
		switch {
		case r.phase == delayed:
			l.m.linkDelay(r)
		case l.m.find(r.id()) != nil:
			return fmt.Errorf("%w: duplicate request %v", ErrMalformed, r.id())
		default:
			l.m.link(r)
		}
		if err := l.linkClaims(r); err != nil {
			return err
		}
	}
	l.m.index = newKeyIndex(l.keys)
	l.m.ready = nil // the stored state has ready waiters only if their grants were deferred
	for _, key := range l.queued {
		if front, _ := l.m.keys.get(key); l.m.needsResume(front) {
			l.m.deferred.add(key)
		}
	}
	return nil
}

func (l *loader) linkClaims(r *request) error {
	claims := r.claims()
	for i := range claims {
		s := &claims[i]
		front, inUse := l.m.keys.get(s.name)
		switch {
		case r.phase == waiting:
		case !(holderSet{}).admits(s.access()):
			return fmt.Errorf("%w: %w", ErrMalformed, violated(10, "request %v is invalid", r.id()))
		case inUse && (front.isHeld() && front.mode != s.mode || !l.m.holderSet(front).admits(s.access())):
			return fmt.Errorf("%w: key %q is held by both %v and %v", ErrMalformed, s.name, front.request.id(), r.id())
		case inUse && front.waiters > 0:
			return fmt.Errorf("%w: %w", ErrMalformed,
				violated(2, "key %q: lease %v is queued behind waiter %v", s.name, r.id(), front.prev.request.id()))
		}
		if !inUse {
			l.keys = append(l.keys, s.name)
		}
		if r.phase == waiting && (!inUse || front.waiters == 0) {
			l.queued = append(l.queued, s.name)
		}
		l.m.enqueue(s)
	}
	switch r.phase {
	case waiting:
		l.m.waiters++
	case held:
		l.m.leases++
	}
	return nil
}
