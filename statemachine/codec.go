package statemachine

import (
	"bytes"
	"errors"
	"fmt"
	"io"

	"github.com/vmihailenco/msgpack/v5"
	"github.com/vmihailenco/msgpack/v5/msgpcode"
)

// A batch or snapshot is a sequence of MessagePack values. The library encodes a struct as an array
// of its exported fields, in which those of an embedded struct take its place. Adding, removing or
// moving a field of an encoded struct therefore changes the format. The golden tests detect that.

// Limits on one value. They decide which log entries are valid, so changing one requires a new
// batch format.
const (
	maxDepth       = 8 // of nested arrays
	maxArrayLen    = max(MaxClaims, MaxHolding, MaxNonces, MaxRevoked)
	maxStringBytes = MaxCatalogBytes
)

// checkValue checks the lengths and the depth of the first value in data, and returns the bytes
// that follow it. depth is the number of arrays that enclose the value.
//
// The library trusts its input. Given five bytes that announce an array of four billion claims, it
// allocates them all, and it skips nested arrays by recursion. Neither running out of memory nor a
// stack overflow can be recovered from, so one log entry would crash every replica, and again after
// each restart. A value that passes this check is entirely present, and has only the types that the
// encoder writes. It never needs Array32, Bin16 or Bin32, because no array or byte string is that
// long.
func checkValue(data []byte, depth int) (rest []byte, err error) {
	if len(data) == 0 {
		return nil, io.ErrUnexpectedEOF
	}
	code, rest := data[0], data[1:]
	var length uint64
	switch {
	case msgpcode.IsFixedNum(code), code == msgpcode.Nil, code == msgpcode.False, code == msgpcode.True:
		return rest, nil
	case code >= msgpcode.Uint8 && code <= msgpcode.Uint64:
		_, rest, err = cutUint(rest, numberBytes(code, msgpcode.Uint8))
		return rest, err
	case code >= msgpcode.Int8 && code <= msgpcode.Int64:
		_, rest, err = cutUint(rest, numberBytes(code, msgpcode.Int8))
		return rest, err
	case msgpcode.IsFixedArray(code):
		return checkArray(rest, uint64(code&msgpcode.FixedArrayMask), depth)
	case code == msgpcode.Array16:
		if length, rest, err = cutUint(rest, 2); err != nil {
			return nil, err
		}
		return checkArray(rest, length, depth)
	case msgpcode.IsFixedString(code):
		length = uint64(code & msgpcode.FixedStrMask)
	case code >= msgpcode.Str8 && code <= msgpcode.Str32:
		length, rest, err = cutUint(rest, numberBytes(code, msgpcode.Str8))
	case code == msgpcode.Bin8:
		length, rest, err = cutUint(rest, 1)
	default:
		return nil, fmt.Errorf("unexpected MessagePack code %#x", code)
	}
	switch {
	case err != nil:
		return nil, err
	case length > maxStringBytes:
		return nil, fmt.Errorf("string has %d bytes, limit is %d", length, maxStringBytes)
	case length > uint64(len(rest)):
		return nil, io.ErrUnexpectedEOF
	}
	return rest[length:], nil
}

// checkArray is like checkValue for the elements of an array.
func checkArray(data []byte, length uint64, depth int) (rest []byte, err error) {
	if length > maxArrayLen {
		return nil, fmt.Errorf("array has %d elements, limit is %d", length, maxArrayLen)
	}
	if depth == maxDepth {
		return nil, errors.New("arrays are nested too deeply")
	}
	for range length {
		if data, err = checkValue(data, depth+1); err != nil {
			return nil, err
		}
	}
	return data, nil
}

// numberBytes returns the size of the number that follows code. The codes of one type are
// consecutive, beginning with first for one byte, and each doubles the size.
func numberBytes(code, first byte) int { return 1 << (code - first) }

// cutUint splits data into a big-endian number of the given size and the rest.
func cutUint(data []byte, size int) (n uint64, rest []byte, err error) {
	if len(data) < size {
		return 0, nil, io.ErrUnexpectedEOF
	}
	for _, b := range data[:size] {
		n = n<<8 | uint64(b)
	}
	return n, data[size:], nil
}

// encoder appends values to a buffer. After the first error, it does nothing.
type encoder struct {
	buf     *bytes.Buffer
	msgpack *msgpack.Encoder
	err     error
}

func newEncoder(dst []byte) *encoder {
	buf := bytes.NewBuffer(dst)
	e := &encoder{buf: buf, msgpack: msgpack.NewEncoder(buf)}
	e.msgpack.UseArrayEncodedStructs(true)
	e.msgpack.UseCompactInts(true)
	return e
}

// encode appends v. It records an error if a decoder would refuse the result.
func (e *encoder) encode(v any) {
	if e.err != nil {
		return
	}
	start := e.buf.Len()
	switch v := v.(type) {
	case *batchHeader:
		e.err = encodeBatchHeader(e.msgpack, v)
	case Acquire:
		e.err = encodeAcquire(e.msgpack, v)
	case Release:
		e.err = encodeRelease(e.msgpack, v)
	default:
		e.err = e.msgpack.Encode(v)
	}
	if e.err == nil {
		_, e.err = checkValue(e.buf.Bytes()[start:], 0)
	}
}

// decoder reads values from untrusted bytes.
type decoder struct {
	data    []byte
	unread  *bytes.Reader // of data; the library does not read ahead in it
	msgpack *msgpack.Decoder
}

func newDecoder(data []byte) *decoder {
	unread := bytes.NewReader(data)
	return &decoder{data: data, unread: unread, msgpack: msgpack.NewDecoder(unread)}
}

// more reports whether any bytes are left.
func (d *decoder) more() bool { return d.unread.Len() > 0 }

// check applies checkValue to the next value.
func (d *decoder) check() error {
	_, err := checkValue(d.data[len(d.data)-d.unread.Len():], 0)
	return err
}

// fields returns a reader for the next value, which it has checked.
func (d *decoder) fields() fieldReader { return fieldReader{d: d.msgpack, err: d.check()} }

// uint reads the next value, which must be a number. It is faster than decode.
func (d *decoder) uint() (uint64, error) {
	r := d.fields()
	n := r.uint()
	return n, r.err
}

// decode stores the next value in what v points to, or skips it if v is nil. The result does not
// alias the input.
func (d *decoder) decode(v any) (err error) {
	defer catchDecoderPanic(&err)
	if err := d.check(); err != nil {
		return err
	}
	switch v := v.(type) {
	case nil:
		return d.msgpack.Skip()
	case *requestRecord:
		return decodeRequestRecord(d.msgpack, v)
	}
	return d.msgpack.Decode(v)
}

// catchDecoderPanic converts a panic of the library into an error. It must be deferred. Recovering
// is safe because decoding modifies no state of the machine.
func catchDecoderPanic(err *error) {
	if cause := recover(); cause != nil {
		*err = fmt.Errorf("decoder panicked: %v", cause)
	}
}

// end returns an error unless all bytes have been read.
func (d *decoder) end() error {
	if d.more() {
		return fmt.Errorf("%d trailing bytes", d.unread.Len())
	}
	return nil
}
