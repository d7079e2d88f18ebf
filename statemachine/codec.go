package statemachine

import (
	"encoding/binary"
	"fmt"
)

// Batches and snapshots are sequences of the following values, without tags:
//
//	uint  a varint of package encoding/binary, in its shortest form
//	int   a signed varint, likewise
//	bool  the uint 0 or 1
//	bin   a uint, followed by that many bytes

// writer appends values to a buffer.
type writer struct {
	buf []byte
	err error // first error
}

func (w *writer) setErr(err error) {
	if w.err == nil {
		w.err = err
	}
}

func (w *writer) uint(n uint64) { w.buf = binary.AppendUvarint(w.buf, n) }
func (w *writer) int(n int64)   { w.buf = binary.AppendVarint(w.buf, n) }

func (w *writer) bool(b bool) {
	if b {
		w.uint(1)
	} else {
		w.uint(0)
	}
}

// bin writes s, or records an error if it is longer than limit.
func (w *writer) bin(field, s string, limit int) {
	if len(s) > limit {
		w.setErr(fmt.Errorf("statemachine: %s has %d bytes, limit is %d", field, len(s), limit))
		return
	}
	w.uint(uint64(len(s)))
	w.buf = append(w.buf, s...)
}

// count writes an element count, or records an error if it exceeds limit.
func (w *writer) count(field string, n, limit int) {
	if n > limit {
		w.setErr(fmt.Errorf("statemachine: %d %s, limit is %d", n, field, limit))
		return
	}
	w.uint(uint64(n))
}

// reader decodes values from untrusted bytes. It accepts only the canonical encoding that writer
// produces. After the first error, all reads return zero values.
type reader struct {
	data []byte // the unread part of the input, or of the current command body
	err  error
	// claimBuf, if not nil, is reused for decoded claims.
	claimBuf []Claim
}

func (r *reader) fail(format string, args ...any) {
	if r.err == nil {
		r.err = fmt.Errorf("%w: %s", ErrMalformed, fmt.Sprintf(format, args...))
	}
}

// rest returns the number of unread bytes.
func (r *reader) rest() int { return len(r.data) }

// end records an error unless all bytes have been read.
func (r *reader) end(what string) {
	if r.rest() > 0 {
		r.fail("%s: %d trailing bytes", what, r.rest())
	}
}

// take consumes n bytes. The caller must check that they are available.
func (r *reader) take(n int) []byte {
	taken := r.data[:n]
	r.data = r.data[n:]
	return taken
}

// byte reads one raw byte.
func (r *reader) byte(field string) byte {
	if r.rest() == 0 {
		r.fail("%s: unexpected end of input", field)
	}
	if r.err != nil {
		return 0
	}
	return r.take(1)[0]
}

func (r *reader) uint(field string) uint64 { return readVarint(r, field, binary.Uvarint) }
func (r *reader) int(field string) int64   { return readVarint(r, field, binary.Varint) }
func (r *reader) bool(field string) bool   { return r.uintUpTo(field, 1) == 1 }

func readVarint[T uint64 | int64](r *reader, field string, decode func([]byte) (T, int)) T {
	n, size := decode(r.data)
	switch {
	case r.err != nil:
	case size == 0:
		r.fail("%s: unexpected end of input", field)
	case size < 0:
		r.fail("%s: exceeds 64 bits", field)
	case size > 1 && r.data[size-1] == 0: // the last byte has the highest bits
		r.fail("%s: not in its shortest form", field)
	default:
		r.take(size)
		return n
	}
	return 0
}

func (r *reader) uintUpTo(field string, limit uint64) uint64 {
	n := r.uint(field)
	if n > limit {
		r.fail("%s: %d, limit is %d", field, n, limit)
	}
	return n
}

// bin reads a bin of at most limit bytes. The result is a copy.
func (r *reader) bin(field string, limit int) string { return string(r.bytes(field, limit)) }

// bytes is like bin, but the result is a part of the input.
func (r *reader) bytes(field string, limit int) []byte { return r.take(r.count(field, limit, 1)) }

// count reads an element count and checks that the remaining input could hold
// that many elements of minSize bytes. The result is safe to use for allocation.
func (r *reader) count(field string, limit, minSize int) int {
	n := r.uint(field)
	switch {
	case n > uint64(limit):
		r.fail("%s: %d, limit is %d", field, n, limit)
	case int(n)*minSize > r.rest():
		r.fail("%s: %d in %d bytes", field, n, r.rest())
	default:
		return int(n)
	}
	return 0
}
