package statemachine

import (
	"bytes"
	"fmt"
	"math"

	"github.com/vmihailenco/msgpack/v5"
	"github.com/vmihailenco/msgpack/v5/msgpcode"
)

// writer appends msgpack values to a buffer.
type writer struct {
	buf []byte
	enc *msgpack.Encoder
	err error // first error
}

func newWriter(dst []byte) *writer {
	w := &writer{buf: dst, enc: msgpack.GetEncoder()}
	w.enc.Reset(w)
	return w
}

// finish releases the msgpack encoder and returns the buffer and the first error.
func (w *writer) finish() ([]byte, error) {
	msgpack.PutEncoder(w.enc)
	w.enc = nil
	return w.buf, w.err
}

// Write implements io.Writer for the encoder. It never fails.
func (w *writer) Write(p []byte) (int, error) {
	w.buf = append(w.buf, p...)
	return len(p), nil
}

// WriteByte implements io.ByteWriter for the encoder. It never fails.
func (w *writer) WriteByte(c byte) error {
	w.buf = append(w.buf, c)
	return nil
}

func (w *writer) setErr(err error) {
	if w.err == nil {
		w.err = err
	}
}

func (w *writer) uint(n uint64) { w.setErr(w.enc.EncodeUint(n)) }
func (w *writer) int(n int64)   { w.setErr(w.enc.EncodeInt(n)) }
func (w *writer) bool(b bool)   { w.setErr(w.enc.EncodeBool(b)) }

// bin writes s as a msgpack bin, or records an error if it is longer than limit.
func (w *writer) bin(field, s string, limit int) {
	if len(s) > limit {
		w.setErr(fmt.Errorf("statemachine: %s has %d bytes, limit is %d", field, len(s), limit))
		return
	}
	w.setErr(w.enc.EncodeBytesLen(len(s)))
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

// reader decodes msgpack values from untrusted bytes. It accepts only the
// canonical encoding that writer produces. After the first error, all reads
// return zero values.
type reader struct {
	data  []byte
	src   bytes.Reader // unread suffix of data
	dec   *msgpack.Decoder
	limit int // end offset of data or of the current command body
	err   error
	// claimBuf, if not nil, is reused for decoded claims.
	claimBuf []Claim
}

func newReader(data []byte) *reader {
	r := &reader{dec: msgpack.GetDecoder()}
	r.reset(data)
	return r
}

func (r *reader) reset(data []byte) {
	r.data = data
	r.limit = len(data)
	r.err = nil
	r.src.Reset(data)
	r.dec.Reset(&r.src)
}

// finish closes r and returns its first error. Trailing bytes are an error.
func (r *reader) finish(what string) error {
	r.close()
	r.end(what)
	return r.err
}

// close returns the msgpack decoder to its pool.
func (r *reader) close() {
	msgpack.PutDecoder(r.dec)
	r.dec = nil
}

// end records an error unless r is exactly at its limit.
func (r *reader) end(what string) {
	switch {
	case r.rest() > 0:
		r.fail("%s: %d trailing bytes", what, r.rest())
	case r.rest() < 0:
		r.fail("%s: %d missing bytes", what, -r.rest())
	}
}

func (r *reader) fail(format string, args ...any) {
	if r.err == nil {
		r.err = fmt.Errorf("%w: %s", ErrMalformed, fmt.Sprintf(format, args...))
	}
}

func (r *reader) at() int   { return len(r.data) - r.src.Len() }
func (r *reader) rest() int { return r.limit - r.at() }

// peek returns the next byte, or false at the limit or after an error.
func (r *reader) peek(field string) (byte, bool) {
	if r.err != nil {
		return 0, false
	}
	if r.rest() <= 0 {
		r.fail("%s: unexpected end of input", field)
		return 0, false
	}
	return r.data[r.at()], true
}

// take consumes n bytes. The caller must check that they are available.
func (r *reader) take(n int) []byte {
	start := r.at()
	r.src.Reset(r.data[start+n:])
	return r.data[start : start+n]
}

// byte reads one raw byte.
func (r *reader) byte(field string) byte {
	if _, ok := r.peek(field); !ok {
		return 0
	}
	return r.take(1)[0]
}

func (r *reader) uint(field string) uint64 {
	code, ok := r.peek(field)
	if !ok {
		return 0
	}
	n, err := r.dec.DecodeUint64()
	if !r.accept(field, err, code, uintCode(n)) {
		return 0
	}
	return n
}

func (r *reader) uintUpTo(field string, limit uint64) uint64 {
	n := r.uint(field)
	if n > limit {
		r.fail("%s: %d, limit is %d", field, n, limit)
	}
	return n
}

func (r *reader) int(field string) int64 {
	code, ok := r.peek(field)
	if !ok {
		return 0
	}
	n, err := r.dec.DecodeInt64()
	if !r.accept(field, err, code, intCode(n)) {
		return 0
	}
	return n
}

func (r *reader) bool(field string) bool {
	code, ok := r.peek(field)
	if !ok {
		return false
	}
	b, err := r.dec.DecodeBool()
	want := msgpcode.False
	if b {
		want = msgpcode.True
	}
	return r.accept(field, err, code, want) && b
}

// bin reads a msgpack bin of at most limit bytes. The result is a copy.
func (r *reader) bin(field string, limit int) string {
	n := r.binLen(field, limit)
	if r.err != nil || n == 0 {
		return ""
	}
	return string(r.take(n))
}

// binLen reads the length of a msgpack bin and checks that the content is
// available.
func (r *reader) binLen(field string, limit int) int {
	code, ok := r.peek(field)
	if !ok {
		return 0
	}
	n, err := r.dec.DecodeBytesLen()
	if !r.accept(field, err, code, binCode(n)) {
		return 0
	}
	switch {
	case n > limit:
		r.fail("%s: %d bytes, limit is %d", field, n, limit)
	case n > r.rest():
		r.fail("%s: %d bytes, only %d remain", field, n, r.rest())
	default:
		return n
	}
	return 0
}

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

// accept reports whether a value was decoded without error and its first byte,
// code, is the canonical one.
func (r *reader) accept(field string, err error, code, want byte) bool {
	switch {
	case err != nil:
		r.fail("%s: %v", field, err)
	case code != want:
		r.fail("%s: begins with %#x, expected %#x", field, code, want)
	}
	return r.err == nil
}

// uintCode returns the first byte of the shortest form of n.
func uintCode(n uint64) byte {
	switch {
	case n <= math.MaxInt8:
		return byte(n)
	case n <= math.MaxUint8:
		return msgpcode.Uint8
	case n <= math.MaxUint16:
		return msgpcode.Uint16
	case n <= math.MaxUint32:
		return msgpcode.Uint32
	}
	return msgpcode.Uint64
}

// intCode returns the first byte of the shortest form of n.
func intCode(n int64) byte {
	switch {
	case n >= 0:
		return uintCode(uint64(n))
	case n >= int64(int8(msgpcode.NegFixedNumLow)):
		return byte(n)
	case n >= math.MinInt8:
		return msgpcode.Int8
	case n >= math.MinInt16:
		return msgpcode.Int16
	case n >= math.MinInt32:
		return msgpcode.Int32
	}
	return msgpcode.Int64
}

// binCode returns the first byte of a bin of n bytes.
func binCode(n int) byte {
	switch {
	case n < 1<<8:
		return msgpcode.Bin8
	case n < 1<<16:
		return msgpcode.Bin16
	}
	return msgpcode.Bin32
}
