package statemachine

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/palisade-go/palisade/token"
)

// batchFormat is the first byte of an encoded batch. A replica skips an entry that it cannot
// decode, so an old binary that met a new format would diverge from the others. A new format
// may therefore be used only after an Upgrade, which all members support.
const batchFormat = 1

// Batch encoding. Each value has one form, which codec.go describes, so equal
// batches have equal encodings. Fields are unsigned unless
// marked otherwise, and durations are in nanoseconds.
//
//	batch    format (raw byte), session, owner (bin 16), number,
//	         wall time (int), count, commands, nonces, raise counter (omitted if zero)
//	nonces   count, and 4 big-endian bytes for each
//	command  code, version, body (bin)
//	claim    mode, key (bin)
//	process  node, client (bin), instance (bin), admin (bool)
//
// A command's version is the machine version that introduced its encoding. It is
// checked before the body is read. The bodies, by code:
//
//	 1 Acquire        seq, wait (bool), TTL (int), max hold (int), request ID (bin),
//	                  metadata (bin), trace (bin), max waiters, count, claims, options
//	 2 Cancel         seq
//	 3 Release        seq, abandoned (bool)
//	 4 CloseSession   (empty)
//	 5 Expire         session, last batch, TTL (int)
//	 6 ExpireMaxHold  session, seq
//	 7 OpenSession    owner (bin 16), process, max sessions, max bytes
//	 8 Upgrade        version
//	 9 SetCatalog     version, data (bin)
//	10 AdvanceTimer   session, seq, token, kind, remaining (int), extensions
//	11 Revoke         key (bin), token, revocation, end delay (bool)
//	12 ConfirmUse     seq
//	13 Deny           seq, right, claim, limit (int)
//	14 Resume         key (bin)
//	15 Detach           lock, session, seq, owner (bin 16), duration (int)
//	16 ExtendDetached   lock, duration (int)
//	17 ReleaseDetached  lock
//
//	lock        key (bin), token, digest (bin 16)
//	options     permits, capacity, minimum hold (int), lock-delay (int), tokens,
//	            nested (bool), tentative (bool), count, (group, session, seq)...
//	revocation  by (bin), reason (bin)

// minCommandBytes is the encoded size of a command with an empty body.
const minCommandBytes = 3

// AppendBatch appends the encoding of b to dst. It returns dst and an error if b
// exceeds a size limit or contains a command that cannot be encoded. All other
// validation is left to [Machine.Apply].
func AppendBatch(dst []byte, b Batch) ([]byte, error) {
	w := writer{buf: append(dst, batchFormat)}
	w.uint(uint64(b.Session))
	w.owner(b.Owner)
	w.uint(uint64(b.Number))
	w.int(b.WallTime)
	w.count("commands", len(b.Commands), MaxCommands)
	for i, c := range b.Commands {
		if w.err != nil {
			break
		}
		w.command(c)
		if w.err != nil {
			w.err = fmt.Errorf("command %d: %w", i, w.err)
		}
	}
	w.nonces(b.Nonces)
	if b.RaiseCounter != 0 {
		w.uint(b.RaiseCounter)
	}
	if size := len(w.buf) - len(dst); size > MaxBatchBytes {
		w.setErr(fmt.Errorf("batch has %d bytes, limit is %d", size, MaxBatchBytes))
	}
	if w.err != nil {
		return dst, fmt.Errorf("statemachine: encode batch: %w", w.err)
	}
	return w.buf, nil
}

// WithRaiseCounter returns a copy of an encoded batch with its RaiseCounter set to counter. The
// batch must not have one yet, and counter must not be zero. It does not decode the batch.
func WithRaiseCounter(batch []byte, counter uint64) []byte {
	return binary.AppendUvarint(slices.Clip(batch), counter)
}

// DecodeBatch decodes a batch encoded by [AppendBatch]. Unrecognized commands
// decode as [Unknown] and empty slices as nil. The result does not alias data.
//
// It is safe on untrusted input: it checks each length before allocating, and
// rejects non-canonical encodings and trailing bytes. Every error wraps
// [ErrMalformed]. The error for a newer format also wraps
// [ErrUnsupportedVersion].
func DecodeBatch(data []byte) (b Batch, err error) {
	// Recovering is safe here because decoding modifies no state.
	defer func() {
		if cause := recover(); cause != nil {
			b, err = Batch{}, fmt.Errorf("%w: batch: decoder panicked: %v", ErrMalformed, cause)
		}
	}()
	if len(data) > MaxBatchBytes {
		return Batch{}, fmt.Errorf("%w: batch of %d bytes, limit is %d", ErrMalformed, len(data), MaxBatchBytes)
	}
	r := reader{data: data}
	if r.format("batch format", batchFormat) {
		b = r.batch()
	}
	r.end("batch")
	if r.err != nil {
		return Batch{}, r.err
	}
	return b, nil
}

func (r *reader) batch() Batch {
	b := Batch{
		Session:  SessionID(r.uint("session")),
		Owner:    r.owner(),
		Number:   BatchNumber(r.uint("number")),
		WallTime: r.int("wall time"),
	}
	n := r.count("commands", MaxCommands, minCommandBytes)
	if n > 0 {
		b.Commands = make([]Command, 0, n)
	}
	for range n {
		c := r.command()
		if r.err != nil {
			return Batch{}
		}
		b.Commands = append(b.Commands, c)
	}
	b.Nonces = r.nonces()
	if r.err == nil && r.rest() > 0 {
		b.RaiseCounter = r.uint("raise counter")
		if r.err == nil && b.RaiseCounter == 0 {
			r.fail("raise counter: zero must be omitted")
		}
	}
	return b
}

// format reads a format byte and reports whether it equals known, the format that
// this binary supports. If not, it records an error.
func (r *reader) format(field string, known byte) bool {
	v := r.byte(field)
	if r.err == nil && v > known {
		r.err = fmt.Errorf("%w: %w: %s %d, this binary supports %d", ErrMalformed, ErrUnsupportedVersion, field, v, known)
	}
	if r.err == nil && v != known {
		r.fail("%s %d, expected %d", field, v, known)
	}
	return r.err == nil
}

func (w *writer) owner(o Owner) { w.bin("owner", string(o[:]), len(o)) }

func (r *reader) owner() Owner { return r.bin16("owner") }

func (r *reader) bin16(field string) (b [16]byte) {
	s := r.bin(field, len(b))
	if r.err == nil && len(s) != len(b) {
		r.fail("%s: %d bytes, expected %d", field, len(s), len(b))
	}
	copy(b[:], s)
	return b
}

func (w *writer) digest(d Digest) { w.bin("digest", string(d[:]), len(d)) }

func (w *writer) detachedLock(l DetachedLock) {
	w.bin("key", l.Key, MaxKeyBytes)
	w.uint(uint64(l.Token))
	w.digest(l.Digest)
}

func (r *reader) detachedLock() DetachedLock {
	return DetachedLock{r.bin("key", MaxKeyBytes), token.Token(r.uint("token")), r.bin16("digest")}
}

// nonceBytes is the encoded size of a Nonce.
const nonceBytes = 4

func (w *writer) nonces(nonces []Nonce) {
	w.count("nonces", len(nonces), MaxNonces)
	for _, n := range nonces {
		w.buf = binary.BigEndian.AppendUint32(w.buf, uint32(n))
	}
}

func (r *reader) nonces() (nonces []Nonce) {
	n := r.count("nonces", MaxNonces, nonceBytes)
	nonces = slices.Grow(nonces, n)
	for range n {
		nonces = append(nonces, Nonce(binary.BigEndian.Uint32(r.take(nonceBytes))))
	}
	return nonces
}

func (w *writer) process(p Process) {
	w.uint(uint64(p.Node))
	w.bin("client", p.Client, MaxNameBytes)
	w.bin("instance", p.Instance, MaxNameBytes)
	w.bool(p.Admin)
}

func (r *reader) process() Process {
	return Process{
		Node:     NodeID(r.uint("node")),
		Client:   r.bin("client", MaxNameBytes),
		Instance: r.bin("instance", MaxNameBytes),
		Admin:    r.bool("admin"),
	}
}

// Command codes are part of the log format. Do not renumber them.
const (
	codeAcquire         = 1
	codeCancel          = 2
	codeRelease         = 3
	codeCloseSession    = 4
	codeExpire          = 5
	codeExpireMaxHold   = 6
	codeOpenSession     = 7
	codeUpgrade         = 8
	codeSetCatalog      = 9
	codeAdvanceTimer    = 10
	codeRevoke          = 11
	codeConfirmUse      = 12
	codeDeny            = 13
	codeResume          = 14
	codeDetach          = 15
	codeExtendDetached  = 16
	codeReleaseDetached = 17
)

// commandHeader identifies a command's encoding by its code and the machine
// version that introduced it.
type commandHeader struct {
	code  uint64
	since Version
}

// firstVersion is the machine version that introduced all of the present commands.
const firstVersion Version = 1

// headerOf returns the header of c. It returns false for Unknown, nil and
// pointers.
func headerOf(c Command) (commandHeader, bool) {
	switch c.(type) {
	case Acquire:
		return commandHeader{codeAcquire, firstVersion}, true
	case Cancel:
		return commandHeader{codeCancel, firstVersion}, true
	case Release:
		return commandHeader{codeRelease, firstVersion}, true
	case CloseSession:
		return commandHeader{codeCloseSession, firstVersion}, true
	case Expire:
		return commandHeader{codeExpire, firstVersion}, true
	case ExpireMaxHold:
		return commandHeader{codeExpireMaxHold, firstVersion}, true
	case OpenSession:
		return commandHeader{codeOpenSession, firstVersion}, true
	case Upgrade:
		return commandHeader{codeUpgrade, firstVersion}, true
	case SetCatalog:
		return commandHeader{codeSetCatalog, firstVersion}, true
	case AdvanceTimer:
		return commandHeader{codeAdvanceTimer, firstVersion}, true
	case Revoke:
		return commandHeader{codeRevoke, firstVersion}, true
	case Resume:
		return commandHeader{codeResume, firstVersion}, true
	case ConfirmUse:
		return commandHeader{codeConfirmUse, firstVersion}, true
	case Deny:
		return commandHeader{codeDeny, firstVersion}, true
	case Detach:
		return commandHeader{codeDetach, firstVersion}, true
	case ExtendDetached:
		return commandHeader{codeExtendDetached, firstVersion}, true
	case ReleaseDetached:
		return commandHeader{codeReleaseDetached, firstVersion}, true
	}
	return commandHeader{}, false
}

// decodable reports whether this binary can decode a command with header f.
func decodable(f commandHeader) bool {
	return f.since == firstVersion && f.code >= codeAcquire && f.code <= codeReleaseDetached
}

// minClaimBytes is the encoded size of a claim with an empty key.
const minClaimBytes = 2

// command writes c. Unknown has an empty body because decoding discards it.
func (w *writer) command(c Command) {
	f, ok := headerOf(c)
	if u, unknown := c.(Unknown); unknown {
		f, ok = commandHeader{u.Code, u.Version}, true
		if decodable(f) || f.since < firstVersion {
			w.setErr(fmt.Errorf("unknown command with the known code %d and version %d", u.Code, u.Version))
		}
	}
	if !ok {
		w.setErr(fmt.Errorf("%T is not a command", c))
		return
	}
	w.uint(f.code)
	w.uint(uint64(f.since))
	var body writer
	body.body(c)
	w.setErr(body.err)
	w.bin("body", string(body.buf), MaxBatchBytes)
}

// body writes the fields of c.
func (w *writer) body(c Command) {
	switch c := c.(type) {
	case Acquire:
		w.uint(uint64(c.Seq))
		w.bool(c.Wait)
		w.int(int64(c.TTL))
		w.int(int64(c.MaxHold))
		w.bin("request id", c.RequestID, MaxRequestIDBytes)
		w.bin("metadata", c.Metadata, MaxMetadataBytes)
		w.bin("trace", c.Trace, MaxTraceBytes)
		w.uint(c.MaxWaiters)
		w.claims(c.Claims)
		w.options(c.Options)
	case Cancel:
		w.uint(uint64(c.Seq))
	case Release:
		w.uint(uint64(c.Seq))
		w.bool(c.Abandoned)
	case Expire:
		w.uint(uint64(c.Session))
		w.uint(uint64(c.LastBatch))
		w.int(int64(c.TTL))
	case ExpireMaxHold:
		w.leaseID(c.Lease)
	case AdvanceTimer:
		w.leaseID(c.Lease)
		w.uint(uint64(c.Token))
		w.uint(uint64(c.Kind))
		w.int(int64(c.Remaining))
		w.uint(c.Extensions)
	case Detach:
		w.detachedLock(c.DetachedLock)
		w.leaseID(c.Lease)
		w.owner(c.Owner)
		w.int(int64(c.Duration))
	case ExtendDetached:
		w.detachedLock(c.DetachedLock)
		w.int(int64(c.Duration))
	case ReleaseDetached:
		w.detachedLock(c.DetachedLock)
	case Revoke:
		w.bin("key", c.Key, MaxKeyBytes)
		w.uint(uint64(c.Token))
		w.revocation(c.Revocation)
		w.bool(c.EndDelay)
	case Resume:
		w.bin("key", c.Key, MaxKeyBytes)
	case ConfirmUse:
		w.uint(uint64(c.Seq))
	case Deny:
		w.uint(uint64(c.Seq))
		w.uint(uint64(c.Right))
		w.uint(uint64(c.Claim))
		w.int(c.Limit)
	case OpenSession:
		w.owner(c.Owner)
		w.process(c.Process)
		w.uint(c.MaxSessions)
		w.uint(c.MaxBytes)
	case Upgrade:
		w.uint(uint64(c.Version))
	case SetCatalog:
		w.uint(c.Version)
		w.bin("catalog", c.Data, MaxCatalogBytes)
	}
}

func (w *writer) claims(claims []Claim) {
	w.count("claims", len(claims), MaxClaims)
	for _, c := range claims {
		w.uint(uint64(c.Mode))
		w.bin("key", c.Key, MaxKeyBytes)
	}
}

// command reads one command, skipping the body if the header is unrecognized.
func (r *reader) command() Command {
	f := commandHeader{code: r.uint("command code"), since: Version(r.uint("command version"))}
	body := reader{data: r.bytes("command body", MaxBatchBytes)}
	if r.err != nil {
		return nil
	}
	if f.since < firstVersion {
		r.fail("command version %d", f.since)
		return nil
	}
	if !decodable(f) {
		return Unknown{Code: f.code, Version: f.since}
	}
	c := body.body(f)
	body.end("command body")
	r.err = body.err
	return c
}

// body reads the fields of a decodable command.
func (r *reader) body(f commandHeader) Command {
	switch f.code {
	case codeAcquire:
		return Acquire{
			Seq:        Seq(r.uint("seq")),
			Wait:       r.bool("wait"),
			TTL:        time.Duration(r.int("TTL")),
			MaxHold:    time.Duration(r.int("max hold")),
			RequestID:  r.bin("request id", MaxRequestIDBytes),
			Metadata:   r.bin("metadata", MaxMetadataBytes),
			Trace:      r.bin("trace", MaxTraceBytes),
			MaxWaiters: r.uint("max waiters"),
			Claims:     r.claims(),
			Options:    r.options(),
		}
	case codeCancel:
		return Cancel{Seq: Seq(r.uint("seq"))}
	case codeRelease:
		return Release{Seq: Seq(r.uint("seq")), Abandoned: r.bool("abandoned")}
	case codeCloseSession:
		return CloseSession{}
	case codeExpire:
		return Expire{
			Session:   SessionID(r.uint("session")),
			LastBatch: BatchNumber(r.uint("last batch")),
			TTL:       time.Duration(r.int("TTL")),
		}
	case codeExpireMaxHold:
		return ExpireMaxHold{Lease: r.leaseID()}
	case codeAdvanceTimer:
		timer := Timer{r.leaseID(), token.Token(r.uint("token")), TimerKind(r.uintUpTo("kind", math.MaxUint8))}
		return AdvanceTimer{timer, time.Duration(r.int("remaining")), r.uint("extensions")}
	case codeDetach:
		return Detach{r.detachedLock(), r.leaseID(), r.owner(), time.Duration(r.int("duration"))}
	case codeExtendDetached:
		return ExtendDetached{r.detachedLock(), time.Duration(r.int("duration"))}
	case codeReleaseDetached:
		return ReleaseDetached{r.detachedLock()}
	case codeResume:
		return Resume{Key: r.bin("key", MaxKeyBytes)}
	case codeConfirmUse:
		return ConfirmUse{Seq: Seq(r.uint("seq"))}
	case codeDeny:
		return Deny{Seq: Seq(r.uint("seq")), Denial: Denial{
			Right: Right(r.uintUpTo("right", math.MaxUint8)),
			Claim: uint8(r.uintUpTo("claim", math.MaxUint8)),
			Limit: r.int("limit"),
		}}
	case codeRevoke:
		return Revoke{r.bin("key", MaxKeyBytes), token.Token(r.uint("token")), r.revocation(), r.bool("end delay")}
	case codeOpenSession:
		return OpenSession{Owner: r.owner(), Process: r.process(), MaxSessions: r.uint("max sessions"), MaxBytes: r.uint("max bytes")}
	case codeSetCatalog:
		return r.catalog()
	default: // codeUpgrade; decodable rejects other codes
		return Upgrade{Version: Version(r.uint("version"))}
	}
}

func (r *reader) claims() []Claim {
	n := r.count("claims", MaxClaims, minClaimBytes)
	if r.err != nil || n == 0 {
		return nil
	}
	claims := r.claimBuf[:0]
	if r.claimBuf == nil {
		claims = make([]Claim, 0, n)
	}
	for range n {
		mode := r.uintUpTo("mode", math.MaxUint8)
		claims = append(claims, Claim{Mode: Mode(mode), Key: r.bin("key", MaxKeyBytes)})
	}
	return claims
}

func (r *reader) catalog() SetCatalog {
	return SetCatalog{Version: r.uint("version"), Data: r.bin("catalog", MaxCatalogBytes)}
}

func (w *writer) leaseID(id LeaseID) {
	w.uint(uint64(id.Session))
	w.uint(uint64(id.Seq))
}

func (r *reader) leaseID() LeaseID { return LeaseID{SessionID(r.uint("session")), Seq(r.uint("seq"))} }

func (w *writer) options(o Options) {
	w.uint(uint64(o.Permits))
	w.uint(uint64(o.Capacity))
	w.int(int64(o.MinHold))
	w.int(int64(o.LockDelay))
	w.uint(uint64(o.Tokens))
	w.bool(o.Nested)
	w.bool(o.Tentative)
	w.count("held leases", len(o.Holding), MaxHolding)
	for _, ref := range o.Holding {
		w.uint(uint64(ref.Group))
		w.leaseID(ref.Lease)
	}
}

func (r *reader) options() Options {
	o := Options{
		Permits:   uint32(r.uintUpTo("permits", math.MaxUint32)),
		Capacity:  uint32(r.uintUpTo("capacity", math.MaxUint32)),
		MinHold:   time.Duration(r.int("minimum hold")),
		LockDelay: time.Duration(r.int("lock-delay")),
		Tokens:    uint32(r.uintUpTo("tokens", math.MaxUint32)),
		Nested:    r.bool("nested"),
		Tentative: r.bool("tentative"),
	}
	for range r.count("held leases", MaxHolding, 3) {
		o.Holding = append(o.Holding, LeaseRef{GroupID(r.uint("group")), r.leaseID()})
	}
	return o
}

func (w *writer) revocation(v Revocation) {
	w.bin("by", v.By, MaxReasonBytes)
	w.bin("reason", v.Reason, MaxReasonBytes)
}

func (r *reader) revocation() Revocation {
	return Revocation{r.bin("by", MaxReasonBytes), r.bin("reason", MaxReasonBytes)}
}
