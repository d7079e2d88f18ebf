package diskstore

import (
	"encoding/binary"
	"fmt"
	"maps"
	"net/http"
	"slices"

	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
)

// The first byte of each key. These values are stored and must not change.
const (
	kindFormat byte = 0x00
	kindFence  byte = 0x01
	kindRecord byte = 0x02
	kindSeq    byte = 0x03
)

func formatKey() []byte { return []byte{kindFormat} }

func fenceKey(resource string) []byte { return append([]byte{kindFence}, resource...) }

// resourcePrefix starts a key with the length-prefixed resource name, so that
// keys cannot collide. token.MaxResourceBytes ensures that the length fits.
func resourcePrefix(kind byte, resource string) []byte {
	key := binary.BigEndian.AppendUint16([]byte{kind}, uint16(len(resource)))
	return append(key, resource...)
}

func recordKey(resource string, id token.IdempotencyKey) []byte {
	return append(resourcePrefix(kindRecord, resource), id...)
}

func seqKey(resource string, seq uint64) []byte {
	return binary.BigEndian.AppendUint64(resourcePrefix(kindSeq, resource), seq)
}

// These values define the stored format and must not change.
const (
	formatMagic   = "PALHTTPF"
	formatVersion = 1
	firstSeq      = uint64(1)
	fenceBytes    = 8 + 8 + 8
)

// Record states. These values are stored and must not change.
const (
	stateStarted   byte = 0
	stateCompleted byte = 1
	stateOmitted   byte = 2
)

func formatValue() []byte { return pebbleutil.FormatRecord(formatMagic, formatVersion) }

func checkFormat(value []byte) error {
	return pebbleutil.CheckFormatRecord(value, formatMagic, formatVersion, ErrFormat)
}

// fence is the stored state of a resource.
type fence struct {
	// highest is the highest accepted token, or zero. It never decreases.
	highest token.Token
	// The retained records have sequence numbers in [first, next).
	first, next uint64
}

func (f fence) encode() []byte {
	value := binary.BigEndian.AppendUint64(make([]byte, 0, fenceBytes+pebbleutil.ChecksumBytes), uint64(f.highest))
	value = binary.BigEndian.AppendUint64(value, f.first)
	return binary.BigEndian.AppendUint64(value, f.next)
}

func decodeFence(value []byte) (fence, error) {
	if len(value) != fenceBytes {
		return fence{}, fmt.Errorf("%w: fence has %d bytes, want %d", ErrCorrupt, len(value), fenceBytes)
	}
	f := fence{
		highest: token.Token(binary.BigEndian.Uint64(value)),
		first:   binary.BigEndian.Uint64(value[8:]),
		next:    binary.BigEndian.Uint64(value[16:]),
	}
	switch {
	case f.highest != 0 && !f.highest.Valid():
		return fence{}, fmt.Errorf("%w: invalid token %s", ErrCorrupt, f.highest)
	case f.first < firstSeq || f.next < f.first:
		return fence{}, fmt.Errorf("%w: invalid sequence range [%d, %d)", ErrCorrupt, f.first, f.next)
	}
	return f, nil
}

// record is an httpfence.Record with its sequence number.
type record struct {
	seq uint64
	httpfence.Record
}

func (r record) encode() []byte {
	value := binary.BigEndian.AppendUint64(nil, r.seq)
	value = binary.BigEndian.AppendUint64(value, uint64(r.Token))
	value = append(value, r.Fingerprint[:]...)
	switch resp := r.Response; {
	case resp == nil:
		return append(value, stateStarted)
	case resp.Omitted:
		return binary.BigEndian.AppendUint16(append(value, stateOmitted), uint16(resp.Status))
	default:
		value = binary.BigEndian.AppendUint16(append(value, stateCompleted), uint16(resp.Status))
		value = appendFields(value, resp.Header)
		value = appendFields(value, resp.Trailer)
		return append(value, resp.Body...)
	}
}

// setSeq overwrites the sequence number of an encoded record.
func setSeq(encoded []byte, seq uint64) []byte {
	binary.BigEndian.PutUint64(encoded, seq)
	return encoded
}

func appendFields(dst []byte, fields http.Header) []byte {
	at := len(dst)
	dst = binary.BigEndian.AppendUint32(dst, 0)
	count := uint32(0)
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		for _, value := range fields[name] {
			dst = append(binary.BigEndian.AppendUint32(dst, uint32(len(name))), name...)
			dst = append(binary.BigEndian.AppendUint32(dst, uint32(len(value))), value...)
			count++
		}
	}
	binary.BigEndian.PutUint32(dst[at:], count)
	return dst
}

func decodeRecord(value []byte) (record, error) {
	d := decoder{buf: value}
	var r record
	r.seq = d.uint64()
	r.Token = token.Token(d.uint64())
	copy(r.Fingerprint[:], d.take(len(r.Fingerprint)))
	switch state := d.byte(); state {
	case stateStarted:
	case stateOmitted:
		r.Response = &httpfence.Response{Status: d.uint16(), Omitted: true}
	case stateCompleted:
		r.Response = &httpfence.Response{Status: d.uint16(), Header: d.fields(), Trailer: d.fields()}
		r.Response.Body = append([]byte(nil), d.buf...)
		d.buf = nil
	default:
		d.fail("invalid state %d", state)
	}
	if d.err == nil && len(d.buf) > 0 {
		d.fail("%d trailing bytes", len(d.buf))
	}
	if d.err == nil && (r.seq < firstSeq || !r.Token.Valid()) {
		d.fail("invalid sequence number %d or token %s", r.seq, r.Token)
	}
	if d.err == nil && r.Response != nil && (r.Response.Status < 200 || r.Response.Status > 999) {
		d.fail("invalid status %d", r.Response.Status)
	}
	if d.err != nil {
		return record{}, d.err
	}
	return r, nil
}

// decoder reads fields from a value. After the first error it returns zero
// values. It checks lengths before allocating.
type decoder struct {
	buf []byte
	err error
}

func (d *decoder) fail(format string, args ...any) {
	if d.err == nil {
		d.err = fmt.Errorf("%w: "+format, append([]any{ErrCorrupt}, args...)...)
	}
	d.buf = nil
}

// take returns the next n bytes, or nil.
func (d *decoder) take(n int) []byte {
	if d.err != nil || n > len(d.buf) {
		d.fail("truncated record")
		return nil
	}
	taken := d.buf[:n]
	d.buf = d.buf[n:]
	return taken
}

func (d *decoder) byte() byte {
	if b := d.take(1); b != nil {
		return b[0]
	}
	return 0
}

func (d *decoder) uint16() int {
	if b := d.take(2); b != nil {
		return int(binary.BigEndian.Uint16(b))
	}
	return 0
}

func (d *decoder) uint32() uint32 {
	if b := d.take(4); b != nil {
		return binary.BigEndian.Uint32(b)
	}
	return 0
}

func (d *decoder) uint64() uint64 {
	if b := d.take(8); b != nil {
		return binary.BigEndian.Uint64(b)
	}
	return 0
}

func (d *decoder) text() string { return string(d.take(int(d.uint32()))) }

// fields reads header fields. Names must be sorted, so that each header has one
// encoding. They are not canonicalized.
func (d *decoder) fields() http.Header {
	var fields http.Header
	prev := ""
	for count := d.uint32(); count > 0 && d.err == nil; count-- {
		name, value := d.text(), d.text()
		if name < prev {
			d.fail("field %.32q after %.32q", name, prev)
		}
		prev = name
		if fields == nil {
			fields = make(http.Header)
		}
		fields[name] = append(fields[name], value)
	}
	return fields
}
