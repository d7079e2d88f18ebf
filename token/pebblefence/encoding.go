package pebblefence

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/token"
)

// Record kinds, encoded as the first key byte after the prefix. These values are
// stored and must not change.
const (
	kindFormat    byte = 0x00
	kindGuard     byte = 0x01
	kindFence     byte = 0x02
	kindOperation byte = 0x03
	kindSeq       byte = 0x04
)

// keyspace builds the keys under a prefix. Resource names are length-prefixed so
// that keys cannot collide.
type keyspace struct {
	prefix []byte
	// end is the exclusive upper bound of the prefix, or nil if it has none.
	end []byte
}

func newKeyspace(prefix []byte) keyspace {
	return keyspace{prefix: bytes.Clone(prefix), end: pebbleutil.PrefixEnd(prefix)}
}

func (k keyspace) contains(key []byte) bool { return bytes.HasPrefix(key, k.prefix) }

// overlaps reports whether [start, end) can contain a key with the prefix.
func (k keyspace) overlaps(start, end []byte) bool {
	return (k.end == nil || bytes.Compare(start, k.end) < 0) && bytes.Compare(end, k.prefix) > 0
}

func (k keyspace) key(kind byte, extra int) []byte {
	key := make([]byte, 0, len(k.prefix)+1+extra)
	return append(append(key, k.prefix...), kind)
}

func (k keyspace) format() []byte { return k.key(kindFormat, 0) }
func (k keyspace) guard() []byte  { return k.key(kindGuard, 0) }

func (k keyspace) resourceKey(kind byte, resource string, extra int) []byte {
	key := k.key(kind, 2+len(resource)+extra)
	key = binary.BigEndian.AppendUint16(key, uint16(len(resource))) // at most token.MaxResourceBytes
	return append(key, resource...)
}

func (k keyspace) fence(resource string) []byte { return k.resourceKey(kindFence, resource, 0) }

func (k keyspace) operation(resource string, id token.IdempotencyKey) []byte {
	return append(k.resourceKey(kindOperation, resource, len(id)), id...)
}

func (k keyspace) seq(resource string, seq uint64) []byte {
	return binary.BigEndian.AppendUint64(k.resourceKey(kindSeq, resource, 8), seq)
}

// These values define the stored format and must not change.
const (
	formatMagic   = "PALFENCE"
	formatVersion = 1
	guardBytes    = 16
	fenceBytes    = 8 + 8 + 8
	firstSeq      = uint64(1)
)

// fence is the stored state of a resource. Its fields never decrease.
type fence struct {
	// highest is the highest accepted token, or zero.
	highest token.Token
	// The retained operations have sequence numbers in [first, next).
	first, next uint64
}

// operation records a completed write that had an idempotency key.
type operation struct {
	seq   uint64
	token token.Token
	value []byte
}

func (o operation) receipt() token.Receipt {
	return token.Receipt{Token: o.token, Value: o.value, Replayed: true}
}

func (f fence) encode() []byte {
	value := make([]byte, 0, fenceBytes+pebbleutil.ChecksumBytes)
	value = binary.BigEndian.AppendUint64(value, uint64(f.highest))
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
	case !f.highest.Valid():
		return fence{}, fmt.Errorf("%w: invalid token %s", ErrCorrupt, f.highest)
	case f.first < firstSeq || f.next < f.first:
		return fence{}, fmt.Errorf("%w: invalid sequence range [%d, %d)", ErrCorrupt, f.first, f.next)
	}
	return f, nil
}

func (o operation) encode() []byte {
	value := make([]byte, 0, 16+len(o.value)+pebbleutil.ChecksumBytes)
	value = binary.BigEndian.AppendUint64(value, o.seq)
	value = binary.BigEndian.AppendUint64(value, uint64(o.token))
	return append(value, o.value...)
}

// decodeOperation decodes an operation and validates it against the resource's
// fence.
func decodeOperation(value []byte, f fence) (operation, error) {
	if len(value) < 16 || len(value) > 16+MaxValueBytes {
		return operation{}, fmt.Errorf("%w: invalid operation length %d", ErrCorrupt, len(value))
	}
	o := operation{
		seq:   binary.BigEndian.Uint64(value),
		token: token.Token(binary.BigEndian.Uint64(value[8:])),
		value: cloneValue(value[16:]),
	}
	switch {
	case o.seq < f.first || o.seq >= f.next:
		return operation{}, fmt.Errorf("%w: sequence number %d outside [%d, %d)", ErrCorrupt, o.seq, f.first, f.next)
	case !o.token.Valid() || o.token > f.highest:
		return operation{}, fmt.Errorf("%w: invalid operation token %s for fence %s", ErrCorrupt, o.token, f.highest)
	}
	return o, nil
}

// cloneValue copies value and maps empty to nil, so that original and replayed
// receipts have equal values.
func cloneValue(value []byte) []byte {
	return append([]byte(nil), value...)
}
