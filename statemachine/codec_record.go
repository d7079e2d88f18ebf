package statemachine

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/palisade-go/palisade/token"
)

// recordKind is the first byte of a record key. The values are stored on disk. Do
// not renumber them.
type recordKind uint8

const (
	recordMeta    recordKind = 1
	recordSession recordKind = 2
	recordLease   recordKind = 3
	recordWaiter  recordKind = 4
	recordCatalog recordKind = 5
	recordDelay   recordKind = 6
	recordEvicted recordKind = 7
)

// recordFormat is the first byte of a record value.
const recordFormat = 1

// Record encoding. Each session and request has its own record, so the cost of a
// write does not depend on queue length. Keys consist of the kind and big-endian
// 8-byte numbers:
//
//	meta     0x01
//	session  0x02, session
//	lease    0x03, session, seq
//	waiter   0x04, session, seq
//	catalog  0x05
//	delay    0x06, session, ticket
//	evicted  0x07
//
// Values start with the format byte. The other fields are encoded as in a batch:
//
//	meta     version, group, applied index, epoch, counter
//	session  owner (bin 16), process, max sessions, max bytes, last batch,
//	         last used, closed (bool), evicted (bool), wall time (int),
//	         last nonce (as in a batch; omitted if zero), [count, revoked requests]
//	lease    token, last batch, request
//	waiter   request
//	catalog  version, data (bin)
//	delay    seq, process, lease
//	evicted  version, count, names (bin)
//	request  TTL (int), max hold (int), ticket, since (int), request ID (bin),
//	         metadata (bin), trace (bin), count, claims, [extension]
//
// The extension is omitted if it is zero. It consists of options, contended (bool),
// cache state, revoked (bool) and, if revoked, a revocation. A session's revoked requests
// are omitted if there are none. Each consists of a seq and a revocation.
//
// The format and version must stay first in the meta record, so that any binary
// can detect state written by a newer one.

// metaValue is the content of the meta record.
type metaValue struct {
	Meta
	group GroupID
}

func (rw *recordWriter) meta(m metaValue) Record {
	w := rw.begin(recordMeta, LeaseID{})
	w.uint(uint64(m.Version))
	w.uint(uint64(m.group))
	w.uint(uint64(m.Applied))
	w.uint(m.Epoch)
	w.uint(m.Counter)
	return rw.end()
}

// meta reads the meta record. It fails if the machine version exceeds maxVersion.
func (r *reader) meta(maxVersion Version) metaValue {
	version := Version(r.uint("version"))
	if r.err == nil && version > maxVersion {
		r.err = fmt.Errorf("%w: state has machine version %d, this binary supports %d", ErrUnsupportedVersion, version, maxVersion)
	}
	if version == 0 {
		r.fail("machine version 0")
	}
	return metaValue{
		group: GroupID(r.uint("group")),
		Meta: Meta{
			Version: version,
			Applied: Index(r.uint("applied")),
			Epoch:   r.uint("epoch"),
			Counter: r.uint("counter"),
		},
	}
}

func (rw *recordWriter) catalog(c SetCatalog) Record {
	rw.begin(recordCatalog, LeaseID{}).body(c)
	return rw.end()
}

func (rw *recordWriter) evicted(c SetEvicted) Record {
	rw.begin(recordEvicted, LeaseID{}).body(c)
	return rw.end()
}

func (rw *recordWriter) session(s Session) Record {
	w := rw.begin(recordSession, LeaseID{Session: s.ID})
	w.owner(s.Owner)
	w.process(s.Process)
	w.uint(s.MaxSessions)
	w.uint(s.MaxBytes)
	w.uint(uint64(s.LastBatch))
	w.uint(uint64(s.LastUsed))
	w.bool(s.Closed)
	w.bool(s.Evicted)
	w.int(s.WallTime)
	if s.LastNonce != 0 {
		w.nonces(s.LastNonce)
	}
	if len(s.Revoked) > 0 {
		w.count("revoked requests", len(s.Revoked), MaxRevoked)
		for _, r := range s.Revoked {
			w.uint(uint64(r.Seq))
			w.revocation(r.Revocation)
		}
	}
	return rw.end()
}

func (r *reader) session(id SessionID) Session {
	s := Session{
		ID:          id,
		Owner:       r.owner(),
		Process:     r.process(),
		MaxSessions: r.uint("max sessions"),
		MaxBytes:    r.uint("max bytes"),
		LastBatch:   BatchNumber(r.uint("last batch")),
		LastUsed:    Index(r.uint("last used")),
		Closed:      r.bool("closed"),
		Evicted:     r.bool("evicted"),
		WallTime:    r.int("wall time"),
	}
	if nonces := r.nonces(1); nonces != nil {
		s.LastNonce = nonces[0]
		if s.LastNonce == 0 {
			r.fail("last nonce: zero must be omitted")
		}
	}
	if r.rest() > 0 {
		const minBytes = 5 // a seq and two empty strings
		for range r.count("revoked requests", MaxRevoked, minBytes) {
			s.Revoked = append(s.Revoked, RevokedRequest{Seq(r.uint("seq")), r.revocation()})
		}
		if len(s.Revoked) == 0 {
			r.fail("empty list of revoked requests")
		}
	}
	return s
}

func (w *writer) lease(l Lease) {
	w.uint(uint64(l.Token))
	w.uint(uint64(l.LastBatch))
	w.request(l)
}

func (r *reader) lease(id LeaseID) Lease {
	tok := token.Token(r.uint("token"))
	last := BatchNumber(r.uint("last batch"))
	l := r.request(id)
	l.Token = tok
	l.LastBatch = last
	return l
}

// deletion returns a record that deletes a session or request.
func (rw *recordWriter) deletion(kind recordKind, id LeaseID) Record {
	rw.begin(kind, id)
	return Record{Key: rw.end().Key}
}

// request returns the record of a lease, waiter or delay.
func (rw *recordWriter) request(r *request) Record {
	rw.claims = r.appendClaims(rw.claims[:0])
	w := rw.begin(r.kind(), r.recordID(r.kind()))
	l := r.leaseWithClaims(rw.claims)
	switch r.phase {
	case waiting:
		w.request(l)
	case held:
		w.lease(l)
	default:
		w.uint(uint64(r.seq))
		w.process(r.bucket.session.Process)
		w.lease(l)
	}
	return rw.end()
}

// recordID returns the numbers in the key of r's record. A delay uses its ticket instead of
// its seq. It no longer belongs to its session, so a faulty session can use the seq again,
// and a second delay would then overwrite the record of the first.
func (r *request) recordID(kind recordKind) LeaseID {
	if kind == recordDelay {
		return LeaseID{r.bucket.session.ID, Seq(r.ticket)}
	}
	return r.id()
}

func (w *writer) request(r Lease) {
	w.int(int64(r.TTL))
	w.int(int64(r.MaxHold))
	w.uint(r.Ticket)
	w.int(r.Since)
	w.bin("request id", r.RequestID, MaxRequestIDBytes)
	w.bin("metadata", r.Metadata, MaxMetadataBytes)
	w.bin("trace", r.Trace, MaxTraceBytes)
	w.claims(r.Claims)
	if r.extended() {
		w.options(r.Options)
		w.bool(r.Contended)
		w.uint(uint64(r.Cache))
		w.bool(r.Revoked != nil)
		if r.Revoked != nil {
			w.revocation(*r.Revoked)
		}
	}
}

func (l Lease) extended() bool { return !l.isZero() || l.Contended || l.Revoked != nil }

// request reads the fields common to leases and waiters.
func (r *reader) request(id LeaseID) Lease {
	l := Lease{
		ID:        id,
		TTL:       time.Duration(r.int("TTL")),
		MaxHold:   time.Duration(r.int("max hold")),
		Ticket:    r.uint("ticket"),
		Since:     r.int("since"),
		RequestID: r.bin("request id", MaxRequestIDBytes),
		Metadata:  r.bin("metadata", MaxMetadataBytes),
		Trace:     r.bin("trace", MaxTraceBytes),
		Claims:    r.claims(),
	}
	if r.rest() > 0 {
		l.Options = r.options()
		l.Contended = r.bool("contended")
		l.Cache = CacheState(r.uintUpTo("cache state", uint64(CacheRecalled)))
		if l.Cache != CacheNone && l.Tokens == 0 {
			r.fail("cached request has no tokens")
		}
		if r.bool("revoked") {
			revoked := r.revocation()
			l.Revoked = &revoked
		}
		if !l.extended() {
			r.fail("empty extension")
		}
	}
	return l
}

// record is a decoded record. kind selects the valid field.
type record struct {
	kind    recordKind
	meta    metaValue
	catalog SetCatalog
	evicted SetEvicted
	session Session // for a delay, only ID and Process are set
	lease   Lease   // also used for a waiter, without Token and LastBatch
}

// recordDecoder decodes records, reusing its buffers between calls.
type recordDecoder struct {
	r          *reader
	maxVersion Version
}

func newRecordDecoder(maxVersion Version) *recordDecoder {
	r := newReader(nil)
	r.claimBuf = make([]Claim, 0, 1)
	return &recordDecoder{r, maxVersion}
}

// close returns the msgpack decoder to its pool.
func (d *recordDecoder) close() { d.r.close() }

// decode decodes one record with the same strictness as DecodeBatch. The claims
// in the result are valid until the next call.
func (d *recordDecoder) decode(key, value []byte) (rec record, err error) {
	defer func() {
		if cause := recover(); cause != nil {
			rec, err = record{}, fmt.Errorf("%w: decoder panicked: %v", ErrMalformed, cause)
		}
	}()
	kind, id, err := splitKey(key)
	if err != nil {
		return record{}, err
	}
	rec.kind = kind
	r := d.r
	r.reset(value)
	if r.format("record format", recordFormat) {
		switch kind {
		case recordMeta:
			rec.meta = r.meta(d.maxVersion)
		case recordCatalog:
			rec.catalog = r.catalog()
		case recordEvicted:
			rec.evicted = r.evicted()
		case recordSession:
			rec.session = r.session(id.Session)
		case recordLease:
			rec.lease = r.lease(id)
		case recordDelay:
			seq := Seq(r.uint("seq"))
			rec.session = Session{ID: id.Session, Process: r.process()}
			rec.lease = r.lease(LeaseID{id.Session, seq})
			if rec.lease.Ticket != uint64(id.Seq) {
				r.fail("ticket %d does not match the key", rec.lease.Ticket)
			}
		default: // recordWaiter; splitKey rejects other kinds
			rec.lease = r.request(id)
		}
	}
	r.end("value")
	if r.err != nil {
		return record{}, r.err
	}
	return rec, nil
}

// recordWriter encodes records into a shared buffer to save allocations. Encoding
// cannot fail, because the machine holds only validated data.
type recordWriter struct {
	w           *writer
	start, body int     // buffer offsets of the current key and value
	claims      []Claim // scratch space
}

// newRecordWriter returns a writer with the given initial capacity.
func newRecordWriter(bytes int) *recordWriter {
	return &recordWriter{w: newWriter(make([]byte, 0, bytes))}
}

// close returns the msgpack encoder to its pool. The records remain valid.
func (rw *recordWriter) close() { _, _ = rw.w.finish() }

// begin writes a record's key and format byte, and returns the writer for the
// rest of the value.
func (rw *recordWriter) begin(kind recordKind, id LeaseID) *writer {
	w := rw.w
	buf := append(w.buf, byte(kind))
	if kind != recordMeta && kind != recordCatalog && kind != recordEvicted {
		buf = binary.BigEndian.AppendUint64(buf, uint64(id.Session))
	}
	if kind == recordLease || kind == recordWaiter || kind == recordDelay {
		buf = binary.BigEndian.AppendUint64(buf, uint64(id.Seq))
	}
	rw.start = len(w.buf)
	rw.body = len(buf)
	w.buf = append(buf, recordFormat)
	return w
}

// end returns the record started by begin.
func (rw *recordWriter) end() Record {
	buf := rw.w.buf
	r := Record{Key: buf[rw.start:rw.body:rw.body], Value: buf[rw.body:len(buf):len(buf)]}
	if rw.w.err != nil {
		panicf("record %x: %w", r.Key, rw.w.err)
	}
	return r
}

// splitKey parses a record key.
func splitKey(key []byte) (kind recordKind, id LeaseID, err error) {
	if len(key) == 0 {
		return 0, LeaseID{}, fmt.Errorf("%w: empty key", ErrMalformed)
	}
	kind = recordKind(key[0])
	numbers := 0
	switch kind {
	case recordMeta, recordCatalog, recordEvicted:
	case recordSession:
		numbers = 1
	case recordLease, recordWaiter, recordDelay:
		numbers = 2
	default:
		return 0, LeaseID{}, fmt.Errorf("%w: unknown kind %d", ErrMalformed, kind)
	}
	if rest := len(key) - 1; rest != numbers*8 {
		return 0, LeaseID{}, fmt.Errorf("%w: %d bytes after the kind, expected %d", ErrMalformed, rest, numbers*8)
	}
	if numbers > 0 {
		id.Session = SessionID(binary.BigEndian.Uint64(key[1:]))
	}
	if numbers > 1 {
		id.Seq = Seq(binary.BigEndian.Uint64(key[9:]))
	}
	return kind, id, nil
}
