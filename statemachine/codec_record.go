package statemachine

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/palisade-go/palisade/token"
)

// recordKind is the first byte of a record. The values are stored on disk. Do
// not renumber them.
type recordKind uint8

const (
	recordMeta    recordKind = 1
	recordSession recordKind = 2
	recordLease   recordKind = 3
	recordWaiter  recordKind = 4
	recordCatalog recordKind = 5
	recordDelay   recordKind = 6
	recordTraffic recordKind = 7
)

// recordLengthBytes is the size of the length that precedes each record.
const recordLengthBytes = 4

// Snapshot encoding. A snapshot is a sequence of records, each preceded by its big-endian length. A
// length of zero ends it. The meta record comes first, and a session precedes its requests.
//
// A record starts with its kind. The other fields are encoded as in a batch:
//
//	meta     version, group, applied index, counter
//	session  ID, owner (bin 16), process, max sessions, max bytes, last batch,
//	         last used, closed (bool), wall time (int),
//	         nonces (only the last), count, revoked requests
//	lease    token, last batch, request
//	waiter   request
//	catalog  version, data (bin)
//	delay    process, lease
//	traffic  grants, waits, expiries, revocations
//	request  session, seq, TTL (int), max hold (int), ticket, since (int), request ID (bin),
//	         metadata (bin), trace (bin), count, claims, [extension]
//
// The extension is omitted if it is zero. It consists of options, contended (bool),
// cache state, revoked (bool) and, if revoked, a revocation. A detachment follows unless it is
// zero: digest (bin 16), remaining (int) and extensions. Each of a session's revoked
// requests consists of a seq and a revocation.
//
// The version must stay first in the meta record, so that any binary
// can detect state written by a newer one.

// metaValue is the content of the meta record.
type metaValue struct {
	Meta
	group GroupID
}

func (rw *recordWriter) meta(m metaValue) {
	w := rw.begin(recordMeta)
	w.uint(uint64(m.Version))
	w.uint(uint64(m.group))
	w.uint(uint64(m.Applied))
	w.uint(m.Counter)
	rw.end()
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
			Counter: r.uint("counter"),
		},
	}
}

func (rw *recordWriter) traffic(t Traffic) {
	w := rw.begin(recordTraffic)
	w.uint(t.Grants)
	w.uint(t.Waits)
	w.uint(t.Expiries)
	w.uint(t.Revocations)
	rw.end()
}

func (r *reader) traffic() Traffic {
	return Traffic{
		Grants:      r.uint("grants"),
		Waits:       r.uint("waits"),
		Expiries:    r.uint("expiries"),
		Revocations: r.uint("revocations"),
	}
}

func (rw *recordWriter) catalog(c SetCatalog) {
	rw.begin(recordCatalog).body(c)
	rw.end()
}

func (rw *recordWriter) session(s Session) {
	w := rw.begin(recordSession)
	w.uint(uint64(s.ID))
	w.owner(s.Owner)
	w.process(s.Process)
	w.uint(s.MaxSessions)
	w.uint(s.MaxBytes)
	w.uint(uint64(s.LastBatch))
	w.uint(uint64(s.LastUsed))
	w.bool(s.Closed)
	w.int(s.WallTime)
	w.nonces([]Nonce{s.LastNonce})
	w.count("revoked requests", len(s.Revoked), MaxRevoked)
	for _, r := range s.Revoked {
		w.uint(uint64(r.Seq))
		w.revocation(r.Revocation)
	}
	rw.end()
}

func (r *reader) session() Session {
	s := Session{
		ID:          SessionID(r.uint("session")),
		Owner:       r.owner(),
		Process:     r.process(),
		MaxSessions: r.uint("max sessions"),
		MaxBytes:    r.uint("max bytes"),
		LastBatch:   BatchNumber(r.uint("last batch")),
		LastUsed:    Index(r.uint("last used")),
		Closed:      r.bool("closed"),
		WallTime:    r.int("wall time"),
	}
	if nonces := r.nonces(); len(nonces) == 1 {
		s.LastNonce = nonces[0]
	} else {
		r.fail("session has %d nonces, expected 1", len(nonces))
	}
	const minBytes = 3 // a seq and two empty strings
	for range r.count("revoked requests", MaxRevoked, minBytes) {
		s.Revoked = append(s.Revoked, RevokedRequest{Seq(r.uint("seq")), r.revocation()})
	}
	return s
}

func (w *writer) lease(l Lease) {
	w.uint(uint64(l.Token))
	w.uint(uint64(l.LastBatch))
	w.request(l)
}

func (r *reader) lease() Lease {
	tok := token.Token(r.uint("token"))
	last := BatchNumber(r.uint("last batch"))
	l := r.request()
	l.Token = tok
	l.LastBatch = last
	return l
}

// request writes the record of a lease, waiter or delay.
func (rw *recordWriter) request(r *request) {
	rw.claims = r.appendClaims(rw.claims[:0])
	l := r.leaseWithClaims(rw.claims)
	switch r.phase {
	case waiting:
		rw.begin(recordWaiter).request(l)
	case held:
		rw.begin(recordLease).lease(l)
	default:
		w := rw.begin(recordDelay)
		w.process(r.bucket.session.Process)
		w.lease(l)
	}
	rw.end()
}

func (w *writer) request(r Lease) {
	w.uint(uint64(r.ID.Session))
	w.uint(uint64(r.ID.Seq))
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
		if d := r.Detachment; d.Remaining > 0 {
			w.digest(d.Digest)
			w.int(int64(d.Remaining))
			w.uint(d.Extensions)
		}
	}
}

func (l Lease) extended() bool {
	return !l.isZero() || l.Contended || l.Revoked != nil || l.Detachment.Remaining > 0
}

// request reads the fields common to leases and waiters.
func (r *reader) request() Lease {
	l := Lease{
		ID:        LeaseID{Session: SessionID(r.uint("session")), Seq: Seq(r.uint("seq"))},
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
		if r.rest() > 0 {
			l.Detachment = Detachment{r.bin16("digest"), time.Duration(r.int("remaining")), r.uint("extensions")}
			if !ValidDetachDuration(l.Detachment.Remaining) {
				r.fail("detached for %v", l.Detachment.Remaining)
			}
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
	traffic Traffic
	session Session // for a delay, only ID and Process are set
	lease   Lease   // also used for a waiter, without Token and LastBatch
}

// recordDecoder decodes records, reusing its buffers between calls.
type recordDecoder struct {
	claimBuf   []Claim
	maxVersion Version
}

func newRecordDecoder(maxVersion Version) *recordDecoder {
	return &recordDecoder{make([]Claim, 0, 1), maxVersion}
}

// decode decodes one record with the same strictness as DecodeBatch. The claims
// in the result are valid until the next call.
func (d *recordDecoder) decode(encoded []byte) (rec record, err error) {
	defer func() {
		if cause := recover(); cause != nil {
			rec, err = record{}, fmt.Errorf("%w: decoder panicked: %v", ErrMalformed, cause)
		}
	}()
	r := reader{data: encoded, claimBuf: d.claimBuf}
	rec.kind = recordKind(r.byte("kind"))
	switch rec.kind {
	case recordMeta:
		rec.meta = r.meta(d.maxVersion)
	case recordCatalog:
		rec.catalog = r.catalog()
	case recordTraffic:
		rec.traffic = r.traffic()
	case recordSession:
		rec.session = r.session()
	case recordLease:
		rec.lease = r.lease()
	case recordDelay:
		rec.session.Process = r.process()
		rec.lease = r.lease()
		rec.session.ID = rec.lease.ID.Session
	case recordWaiter:
		rec.lease = r.request()
	default:
		r.fail("unknown kind %d", rec.kind)
	}
	r.end("record")
	if r.err != nil {
		return record{}, r.err
	}
	return rec, nil
}

// forEachRecord calls fn for each encoded record of a snapshot, until it returns an error.
func forEachRecord(snapshot []byte, fn func(encoded []byte) error) error {
	rest := snapshot
	for i := 0; len(rest) >= recordLengthBytes; i++ {
		length := uint64(binary.BigEndian.Uint32(rest))
		rest = rest[recordLengthBytes:]
		if length == 0 && len(rest) == 0 {
			return nil
		}
		if length > uint64(len(rest)) {
			break
		}
		if err := fn(rest[:length]); err != nil {
			return fmt.Errorf("record %d: %w", i, err)
		}
		rest = rest[length:]
	}
	return fmt.Errorf("%w: snapshot is truncated", ErrMalformed)
}

// recordWriter encodes a snapshot. Encoding cannot fail, because the machine holds only validated
// data.
type recordWriter struct {
	w      *writer
	start  int     // buffer offset of the current record's length
	claims []Claim // scratch space
}

// newRecordWriter returns a writer with the given initial capacity.
func newRecordWriter(bytes int) *recordWriter {
	return &recordWriter{w: &writer{buf: make([]byte, 0, bytes)}}
}

// begin starts a record, and returns the writer for its fields.
func (rw *recordWriter) begin(kind recordKind) *writer {
	w := rw.w
	rw.start = len(w.buf)
	w.buf = binary.BigEndian.AppendUint32(w.buf, 0) // set by end
	w.buf = append(w.buf, byte(kind))
	return w
}

// end completes the record that begin has started.
func (rw *recordWriter) end() {
	written := rw.w.buf[rw.start:]
	binary.BigEndian.PutUint32(written, uint32(len(written)-recordLengthBytes))
}

// finish returns the snapshot. The writer must not be used afterwards.
func (rw *recordWriter) finish() []byte {
	if err := rw.w.err; err != nil {
		panicf("encode snapshot: %w", err)
	}
	return binary.BigEndian.AppendUint32(rw.w.buf, 0)
}
