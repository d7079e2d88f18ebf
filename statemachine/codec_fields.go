package statemachine

import (
	"fmt"
	"slices"
	"time"

	"github.com/vmihailenco/msgpack/v5"
	"github.com/vmihailenco/msgpack/v5/msgpcode"
)

// Four structs are too frequent for the library's reflection. Each lock has an Acquire and a
// Release, which every replica decodes, each batch has a header, and a snapshot can have millions
// of requestRecords. This file handles them field by field. The bytes are the same, as
// TestFields_MatchStructEncoding checks, except that an empty slice is written and read as nil.
//
// The encoders check only the errors that they return, because they write to a bytes.Buffer.

// fieldReader reads the fields of a value that has passed checkValue. It keeps the first error.
type fieldReader struct {
	d   *msgpack.Decoder
	err error
}

// readField calls read and records its error, unless there has been one already.
func readField[T any](r *fieldReader, read func(*msgpack.Decoder) (T, error)) (v T) {
	if r.err == nil {
		v, r.err = read(r.d)
	}
	return v
}

func (r *fieldReader) uint() uint64   { return readField(r, (*msgpack.Decoder).DecodeUint64) }
func (r *fieldReader) int() int64     { return readField(r, (*msgpack.Decoder).DecodeInt64) }
func (r *fieldReader) bool() bool     { return readField(r, (*msgpack.Decoder).DecodeBool) }
func (r *fieldReader) string() string { return readField(r, (*msgpack.Decoder).DecodeString) }

// begin reads the start of a struct with the given number of fields.
func (r *fieldReader) begin(fields int) {
	if n := readField(r, (*msgpack.Decoder).DecodeArrayLen); r.err == nil && n != fields {
		r.err = fmt.Errorf("struct has %d fields, expected %d", n, fields)
	}
}

// optional leaves the next field to the library, unless it is nil.
func optional[T any](r *fieldReader) T {
	if readField(r, (*msgpack.Decoder).PeekCode) == msgpcode.Nil {
		r.err = r.d.DecodeNil()
		var zero T
		return zero
	}
	return readField(r, func(d *msgpack.Decoder) (v T, err error) {
		err = d.Decode(&v)
		return v, err
	})
}

// The numbers of fields, including those of embedded structs.
const (
	headerFields  = 6
	claimFields   = 2
	acquireFields = 16
	releaseFields = 2
	recordFields  = 10
)

// claims appends the elements of a []Claim to dst.
func (r *fieldReader) claims(dst []Claim) []Claim {
	n := max(0, readField(r, (*msgpack.Decoder).DecodeArrayLen))
	dst = slices.Grow(dst, n)
	for range n {
		r.begin(claimFields)
		dst = append(dst, Claim{Key: r.string(), Mode: Mode(r.uint())})
	}
	return dst
}

func (r *fieldReader) owner() (o Owner) {
	if n := readField(r, (*msgpack.Decoder).DecodeBytesLen); r.err == nil && n != len(o) {
		r.err = fmt.Errorf("owner has %d bytes, expected %d", n, len(o))
	}
	if r.err == nil {
		r.err = r.d.ReadFull(o[:])
	}
	return o
}

func (r *fieldReader) batchHeader() (h batchHeader) {
	r.begin(headerFields)
	h.Session = SessionID(r.uint())
	h.Owner = r.owner()
	h.Number = BatchNumber(r.uint())
	nonces := max(0, readField(r, (*msgpack.Decoder).DecodeArrayLen))
	h.Nonces = slices.Grow(h.Nonces, nonces)
	for range nonces {
		h.Nonces = append(h.Nonces, Nonce(r.uint()))
	}
	h.WallTime = r.int()
	h.Commands = r.uint()
	return h
}

func encodeBatchHeader(e *msgpack.Encoder, h *batchHeader) error {
	_ = e.EncodeArrayLen(headerFields)
	_ = e.EncodeUint(uint64(h.Session))
	_ = e.EncodeBytes(h.Owner[:])
	_ = e.EncodeUint(uint64(h.Number))
	encodeSliceLen(e, len(h.Nonces))
	for _, nonce := range h.Nonces {
		_ = e.EncodeUint(uint64(nonce))
	}
	_ = e.EncodeInt(h.WallTime)
	return e.EncodeUint(h.Commands)
}

func encodeSliceLen(e *msgpack.Encoder, n int) {
	if n == 0 {
		_ = e.EncodeNil()
	} else {
		_ = e.EncodeArrayLen(n)
	}
}

func encodeClaims(e *msgpack.Encoder, claims []Claim) {
	encodeSliceLen(e, len(claims))
	for _, c := range claims {
		_ = e.EncodeArrayLen(claimFields)
		_ = e.EncodeString(c.Key)
		_ = e.EncodeUint(uint64(c.Mode))
	}
}

func (r *fieldReader) acquire() (a Acquire) {
	r.begin(acquireFields)
	a.Seq = Seq(r.uint())
	a.Claims = r.claims(nil)
	a.Wait = r.bool()
	a.TTL = time.Duration(r.int())
	a.MaxHold = time.Duration(r.int())
	a.RequestID = r.string()
	a.Metadata = r.string()
	a.Trace = r.string()
	a.MaxWaiters = r.uint()
	a.Permits = uint32(r.uint())
	a.Capacity = uint32(r.uint())
	a.MinHold = time.Duration(r.int())
	a.LockDelay = time.Duration(r.int())
	if holding := optional[[]LeaseRef](r); len(holding) > 0 {
		a.Holding = holding
	}
	a.Nested = r.bool()
	a.Tentative = r.bool()
	return a
}

func encodeAcquire(e *msgpack.Encoder, a Acquire) (err error) {
	_ = e.EncodeArrayLen(acquireFields)
	_ = e.EncodeUint(uint64(a.Seq))
	encodeClaims(e, a.Claims)
	_ = e.EncodeBool(a.Wait)
	_ = e.EncodeInt(int64(a.TTL))
	_ = e.EncodeInt(int64(a.MaxHold))
	_ = e.EncodeString(a.RequestID)
	_ = e.EncodeString(a.Metadata)
	_ = e.EncodeString(a.Trace)
	_ = e.EncodeUint(a.MaxWaiters)
	_ = e.EncodeUint(uint64(a.Permits))
	_ = e.EncodeUint(uint64(a.Capacity))
	_ = e.EncodeInt(int64(a.MinHold))
	_ = e.EncodeInt(int64(a.LockDelay))
	if len(a.Holding) == 0 {
		err = e.EncodeNil()
	} else {
		err = e.Encode(a.Holding)
	}
	_ = e.EncodeBool(a.Nested)
	_ = e.EncodeBool(a.Tentative)
	return err
}

func (r *fieldReader) release() (c Release) {
	r.begin(releaseFields)
	c.Seq = Seq(r.uint())
	c.Abandoned = r.bool()
	return c
}

func encodeRelease(e *msgpack.Encoder, c Release) error {
	_ = e.EncodeArrayLen(releaseFields)
	_ = e.EncodeUint(uint64(c.Seq))
	return e.EncodeBool(c.Abandoned)
}

// decodeRequestRecord reuses rec.Claims.
func decodeRequestRecord(d *msgpack.Decoder, rec *requestRecord) error {
	r := &fieldReader{d: d}
	r.begin(recordFields)
	rec.Session = SessionID(r.uint())
	rec.Seq = Seq(r.uint())
	rec.Phase = phase(r.uint())
	rec.Claims = r.claims(rec.Claims[:0])
	rec.TTL = time.Duration(r.int())
	rec.Ticket = r.uint()
	rec.Since = r.int()
	rec.LastBatch = BatchNumber(r.uint())
	rec.Contended = r.bool()
	rec.Extra = optional[*extraRecord](r)
	return r.err
}

// EncodeMsgpack implements [msgpack.CustomEncoder].
func (rec *requestRecord) EncodeMsgpack(e *msgpack.Encoder) error {
	_ = e.EncodeArrayLen(recordFields)
	_ = e.EncodeUint(uint64(rec.Session))
	_ = e.EncodeUint(uint64(rec.Seq))
	_ = e.EncodeUint(uint64(rec.Phase))
	encodeClaims(e, rec.Claims)
	_ = e.EncodeInt(int64(rec.TTL))
	_ = e.EncodeUint(rec.Ticket)
	_ = e.EncodeInt(rec.Since)
	_ = e.EncodeUint(uint64(rec.LastBatch))
	_ = e.EncodeBool(rec.Contended)
	if rec.Extra == nil {
		return e.EncodeNil()
	}
	return e.Encode(rec.Extra)
}
