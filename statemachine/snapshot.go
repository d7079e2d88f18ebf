package statemachine

import (
	"fmt"
	"slices"
)

// typicalRecordBytes is a little more than the record of a lease with a short key and no metadata.
const typicalRecordBytes = 80

// Snapshot encodes the entire state in one pass, for [Load]. The caller owns the result. Equal states
// have equal snapshots.
func (m *Machine) Snapshot() []byte {
	records := 1 + len(m.sessions) + m.leases + m.waiters + m.delays.size()
	rw := newRecordWriter(records * typicalRecordBytes)
	rw.meta(metaValue{m.meta, m.group})
	if m.catalog.Version > 0 {
		rw.catalog(m.catalog)
	}
	for _, s := range sortedSessions(m.sessions) {
		rw.session(s.Session)
		for r := range s.all() {
			rw.request(r)
		}
	}
	for _, r := range m.sortedDelays() {
		rw.request(r)
	}
	if m.traffic != (Traffic{}) {
		rw.traffic(m.traffic)
	}
	return rw.finish()
}

// Load restores a machine from the result of [Machine.Snapshot], which it does not retain. It uses
// only g.MaxVersion, g.MaxEntryKeys and g.Group, which must match the snapshot's group. It takes
// O(n log n) time for n requests.
//
// The error wraps [ErrUnsupportedVersion] if the snapshot requires a newer binary.
// Any other error wraps [ErrMalformed] and identifies the invalid record or the
// violated invariant.
func Load(g Bootstrap, snapshot []byte) (*Machine, error) {
	l := loader{m: New(g), counts: map[*session]int{}}
	d := newRecordDecoder(g.maxVersion())
	err := forEachRecord(snapshot, func(encoded []byte) error {
		rec, err := d.decode(encoded)
		if err != nil {
			return err
		}
		return l.add(&rec)
	})
	if err != nil {
		return nil, err
	}
	if !l.meta {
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
	counts   map[*session]int // requests per session
	requests []*request       // not yet linked into their buckets
	leased   int              // number of held keys
	keys     []string         // in use, of the requests linked so far
	queued   []string         // those of keys that have waiters
}

// add collects one record.
func (l *loader) add(rec *record) error {
	switch rec.kind {
	case recordMeta:
		return l.addMeta(rec.meta)
	case recordCatalog:
		l.m.catalog = rec.catalog
	case recordTraffic:
		l.m.traffic = rec.traffic
	case recordSession:
		return l.addSession(rec.session)
	case recordLease:
		return l.addRequest(rec, held)
	case recordDelay:
		return l.addRequest(rec, delayed)
	case recordWaiter:
		return l.addRequest(rec, waiting)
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
	if l.m.sessions[state.ID] != nil {
		return fmt.Errorf("%w: duplicate session %d", ErrMalformed, state.ID)
	}
	l.m.addSession(&session{Session: state})
	return nil
}

// addRequest collects a lease, waiter or delay.
func (l *loader) addRequest(rec *record, ph phase) error {
	lease := &rec.lease
	if len(lease.Claims) == 0 {
		return fmt.Errorf("%w: %w", ErrMalformed, violated(10, "request %v has no claim", lease.ID))
	}
	r := newRequest(lease.Claims, requestOptions{lease.MaxHold, lease.RequestID, lease.Metadata, lease.Trace}, lease.Options)
	if ph == delayed {
		r.bucket = delayBucket(rec.session, lease.TTL)
	} else {
		s := l.m.sessions[lease.ID.Session]
		if s == nil {
			return fmt.Errorf("%w: session %d has requests but no record", ErrMalformed, lease.ID.Session)
		}
		r.bucket = s.bucket(lease.TTL)
		l.counts[s]++
	}
	r.phase = ph
	r.contended = lease.Contended
	r.seq = lease.ID.Seq
	r.token = lease.Token
	r.lastBatch = lease.LastBatch
	r.ticket = lease.Ticket
	r.since = lease.Since
	if lease.Revoked != nil || lease.Cache != CacheNone || lease.Detachment.Remaining > 0 {
		r.mutableExt().detachment = lease.Detachment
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
	for s, count := range l.counts {
		s.requests.reserve(count)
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
	l.m.ready = nil // a snapshot has ready waiters only if their grants were deferred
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
		case !(holderSet{}).allows(s.access()):
			return fmt.Errorf("%w: %w", ErrMalformed, violated(10, "request %v is invalid", r.id()))
		case inUse && (front.isHeld() && front.mode != s.mode || !l.m.holderSet(front).allows(s.access())):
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
