package diskstore

import (
	"encoding/binary"
	"fmt"
	"maps"
	"net/http"
	"slices"

	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/token/httpfence"
	"github.com/palisade-go/palisade/token/internal/fencetable"
)

// These values define the stored format and must not change.
const (
	formatMagic   = "PALHTTPF"
	formatVersion = 2
)

// A stored response has a final status code of three digits.
const (
	minStatus = 200
	maxStatus = 999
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

// encodeRecord returns the stored form of r, without a sequence number.
func encodeRecord(r *httpfence.Record) fencetable.Record {
	value := slices.Clone(r.Fingerprint[:])
	resp := r.Response
	switch {
	case resp == nil:
		value = append(value, stateStarted)
	case resp.Omitted:
		value = append(value, stateOmitted)
		value = binary.BigEndian.AppendUint16(value, uint16(resp.Status))
	default:
		value = append(value, stateCompleted)
		value = binary.BigEndian.AppendUint16(value, uint16(resp.Status))
		value = appendFields(value, resp.Header)
		value = appendFields(value, resp.Trailer)
		value = append(value, resp.Body...)
	}
	return fencetable.Record{Token: r.Token, Value: value}
}

func appendText(dst []byte, text string) []byte {
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(text)))
	return append(dst, text...)
}

func appendFields(dst []byte, fields http.Header) []byte {
	at := len(dst)
	dst = binary.BigEndian.AppendUint32(dst, 0)
	count := uint32(0)
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		for _, value := range fields[name] {
			dst = appendText(dst, name)
			dst = appendText(dst, value)
			count++
		}
	}
	binary.BigEndian.PutUint32(dst[at:], count)
	return dst
}

func decodeRecord(stored fencetable.Record) (*httpfence.Record, error) {
	d := decoder{buf: stored.Value}
	r := &httpfence.Record{Token: stored.Token}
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
	if d.err == nil && r.Response != nil && (r.Response.Status < minStatus || r.Response.Status > maxStatus) {
		d.fail("invalid status %d", r.Response.Status)
	}
	if d.err != nil {
		return nil, d.err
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

func (d *decoder) text() string { return string(d.take(int(d.uint32()))) }

// fields reads header fields. Names must be sorted, so that each header has one
// encoding. They are not canonicalized.
func (d *decoder) fields() http.Header {
	var fields http.Header
	prev := ""
	for count := d.uint32(); count > 0 && d.err == nil; count-- {
		name := d.text()
		value := d.text()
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
