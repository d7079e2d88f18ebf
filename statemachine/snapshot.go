package statemachine

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/palisade-go/palisade/token"
)

// A snapshot is a sequence of these values, which codec.go describes:
//
//	the machine version
//	a snapshotHeader
//	a Session for each session
//	a requestRecord for each lease, waiter and delay
//
// The version must stay first, so that any binary can detect state written by a newer one.

// snapshotHeader holds the state that does not belong to a session or request.
type snapshotHeader struct {
	Group    GroupID
	Applied  Index
	Counter  uint64
	Catalog  SetCatalog
	Traffic  Traffic
	Sessions uint64 // how many follow
	Requests uint64 // likewise
}

// requestRecord is the stored form of a request. It has no token, because that is the ticket.
type requestRecord struct {
	LeaseID
	Phase     phase
	Claims    []Claim
	TTL       time.Duration
	Ticket    uint64
	Since     int64
	LastBatch BatchNumber
	Contended bool
	Extra     *extraRecord // nil if it would be zero
}

// extraRecord holds the fields that most requests do not need.
type extraRecord struct {
	MaxHold   time.Duration
	RequestID string
	Metadata  string
	Trace     string
	Options
	Revoked    *Revocation
	Detachment Detachment
	Process    Process // only for a delay, whose session may be gone
}

// set makes rec the record of r. It reuses rec.Claims.
func (rec *requestRecord) set(r *request) {
	*rec = requestRecord{
		LeaseID: r.id(), Phase: r.phase, Claims: r.appendClaims(rec.Claims[:0]), TTL: r.ttl(),
		Ticket: r.ticket, Since: r.since, LastBatch: r.lastBatch, Contended: r.contended,
	}
	t, ext := r.options(), r.ext()
	if t == (requestOptions{}) && ext.isZero() && r.phase != delayed {
		return
	}
	rec.Extra = &extraRecord{
		MaxHold: t.maxHold, RequestID: t.requestID, Metadata: t.metadata, Trace: t.trace,
		Options: ext.Options, Revoked: ext.revoked, Detachment: ext.detachment,
	}
	if r.phase == delayed {
		rec.Extra.Process = r.bucket.session.Process
	}
}

// snapshotPartBytes is the size at which SnapshotParts begins another part.
const snapshotPartBytes = 16 << 10

// Snapshot encodes the entire state in one pass, for [Load]. The caller owns the result. Equal
// states have equal snapshots.
func (m *Machine) Snapshot() []byte { return slices.Concat(m.SnapshotParts()...) }

// SnapshotParts returns the result of [Machine.Snapshot] in parts. It needs half as much memory,
// because the size of a snapshot is not known in advance.
func (m *Machine) SnapshotParts() (parts [][]byte) {
	sessions, delays := sortedSessions(m.sessions), m.sortedDelays()
	requests := m.leases + m.waiters + len(delays)
	e := newEncoder(nil)
	add := func(record any) {
		if e.buf.Len() >= snapshotPartBytes {
			parts = append(parts, slices.Clone(e.buf.Bytes()))
			e.buf.Reset()
		}
		e.encode(record)
	}
	e.encode(m.meta.Version)
	e.encode(&snapshotHeader{
		Group: m.group, Applied: m.meta.Applied, Counter: m.meta.Counter, Catalog: m.catalog, Traffic: m.traffic,
		Sessions: uint64(len(sessions)), Requests: uint64(requests),
	})
	for _, s := range sessions {
		add(&s.Session)
	}
	var rec requestRecord
	for _, s := range sessions {
		for r := range s.all() {
			rec.set(r)
			add(&rec)
		}
	}
	for _, r := range delays {
		rec.set(r)
		add(&rec)
	}
	if e.err != nil { // the machine holds only validated data
		panicf("encode snapshot: %w", e.err)
	}
	return append(parts, e.buf.Bytes())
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
	switch err := l.load(newDecoder(snapshot)); {
	case errors.Is(err, ErrUnsupportedVersion):
		return nil, err
	case err != nil:
		return nil, fmt.Errorf("%w: snapshot: %w", ErrMalformed, err)
	}
	return l.m, nil
}

// loader collects all records before linking them, so that it can sort the
// requests and presize the maps.
type loader struct {
	m        *Machine
	counts   map[*session]int // requests per session
	requests []*request       // not yet linked into their buckets
	leased   int              // number of held keys
	keys     []string         // in use, of the requests linked so far
	queued   []string         // those of keys that have waiters
}

func (l *loader) load(d *decoder) error {
	h, err := l.readHeader(d)
	if err != nil {
		return err
	}
	for i := range h.Sessions {
		if err := l.readSession(d); err != nil {
			return fmt.Errorf("session record %d: %w", i, err)
		}
	}
	var rec requestRecord
	for i := range h.Requests {
		if err := l.readRequest(d, &rec); err != nil {
			return fmt.Errorf("request record %d: %w", i, err)
		}
	}
	if err := d.end(); err != nil {
		return err
	}
	if err := l.link(); err != nil {
		return err
	}
	return l.m.check(true)
}

// readHeader reads the machine version and the header.
func (l *loader) readHeader(d *decoder) (h snapshotHeader, err error) {
	var version Version
	switch err := d.decode(&version); {
	case err != nil:
		return h, err
	case version > l.m.maxVersion:
		return h, fmt.Errorf("%w: state has machine version %d, this binary supports %d", ErrUnsupportedVersion, version, l.m.maxVersion)
	case version == 0:
		return h, errors.New("machine version 0")
	}
	if err := d.decode(&h); err != nil {
		return h, err
	}
	if h.Group != l.m.group {
		return h, fmt.Errorf("state belongs to group %d, expected group %d", h.Group, l.m.group)
	}
	l.m.meta = Meta{Applied: h.Applied, Counter: h.Counter, Version: version}
	l.m.catalog = h.Catalog
	l.m.traffic = h.Traffic
	return h, nil
}

func (l *loader) readSession(d *decoder) error {
	s := new(session)
	if err := d.decode(&s.Session); err != nil {
		return err
	}
	if l.m.sessions[s.ID] != nil {
		return fmt.Errorf("duplicate session %d", s.ID)
	}
	l.m.addSession(s)
	return nil
}

// readRequest collects a lease, waiter or delay. rec is scratch space.
func (l *loader) readRequest(d *decoder, rec *requestRecord) error {
	if err := d.decode(rec); err != nil {
		return err
	}
	var extra extraRecord
	if rec.Extra != nil {
		extra = *rec.Extra
	}
	switch {
	case rec.Phase >= ended:
		return fmt.Errorf("request %v has the unknown phase %d", rec.LeaseID, rec.Phase)
	case len(rec.Claims) == 0:
		return violated(10, "request %v has no claim", rec.LeaseID)
	case extra.Detachment != Detachment{} && !ValidDetachDuration(extra.Detachment.Remaining):
		return fmt.Errorf("request %v is detached for %v", rec.LeaseID, extra.Detachment.Remaining)
	}
	r := newRequest(rec.Claims, requestOptions{extra.MaxHold, extra.RequestID, extra.Metadata, extra.Trace}, extra.Options)
	if rec.Phase == delayed {
		r.bucket = delayBucket(Session{ID: rec.Session, Process: extra.Process}, rec.TTL)
	} else {
		s := l.m.sessions[rec.Session]
		if s == nil {
			return fmt.Errorf("session %d has requests but no record", rec.Session)
		}
		r.bucket = s.bucket(rec.TTL)
		l.counts[s]++
	}
	r.phase = rec.Phase
	r.contended = rec.Contended
	r.seq = rec.Seq
	r.lastBatch = rec.LastBatch
	r.ticket = rec.Ticket
	r.since = rec.Since
	if rec.Phase != waiting {
		r.token = token.Token(rec.Ticket)
	}
	if extra.Revoked != nil || extra.Detachment.Remaining > 0 {
		r.mutableExt().detachment = extra.Detachment
		r.mutableExt().revoked = extra.Revoked
	}
	if rec.Phase == held {
		l.leased += len(rec.Claims)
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
			return fmt.Errorf("duplicate request %v", r.id())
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
			return violated(10, "request %v is invalid", r.id())
		case inUse && (front.isHeld() && front.mode != s.mode || !l.m.holderSet(front).allows(s.access())):
			return fmt.Errorf("a key is held by both %v and %v", front.request.id(), r.id())
		case inUse && front.waiters > 0:
			return violated(2, "lease %v is queued behind waiter %v", r.id(), front.prev.request.id())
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
