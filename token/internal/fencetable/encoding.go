package fencetable

import (
	"encoding/binary"
	"fmt"

	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/token"
)

// These values define the stored format and must not change.
const (
	firstSeq          = 1
	fenceBytes        = 8 + 8 + 8
	recordHeaderBytes = 8 + 8
)

// Fence is the stored state of a resource.
type Fence struct {
	// Highest is the highest accepted token, or zero.
	Highest token.Token
	// The retained records have sequence numbers in [First, Next).
	First, Next uint64
}

// Len returns the number of sequence numbers in use, including those of deleted
// records that have not been evicted yet.
func (f Fence) Len() uint64 { return f.Next - f.First }

func (f Fence) encode() []byte {
	value := make([]byte, 0, fenceBytes+pebbleutil.ChecksumBytes)
	value = binary.BigEndian.AppendUint64(value, uint64(f.Highest))
	value = binary.BigEndian.AppendUint64(value, f.First)
	return binary.BigEndian.AppendUint64(value, f.Next)
}

func decodeFence(value []byte) (Fence, error) {
	if len(value) != fenceBytes {
		return Fence{}, fmt.Errorf("fence has %d bytes, want %d", len(value), fenceBytes)
	}
	f := Fence{
		Highest: token.Token(binary.BigEndian.Uint64(value)),
		First:   binary.BigEndian.Uint64(value[8:]),
		Next:    binary.BigEndian.Uint64(value[16:]),
	}
	switch {
	case f.Highest != 0 && !f.Highest.Valid():
		return Fence{}, fmt.Errorf("invalid token %s", f.Highest)
	case f.First < firstSeq || f.Next < f.First:
		return Fence{}, fmt.Errorf("invalid sequence range [%d, %d)", f.First, f.Next)
	}
	return f, nil
}

// Record is what a table stores for an idempotency key.
type Record struct {
	// Seq is the record's sequence number.
	Seq uint64
	// Token is the token of the write that used the key.
	Token token.Token
	// Value is defined by the caller.
	Value []byte
}

func (r Record) encode() []byte {
	value := make([]byte, 0, recordHeaderBytes+len(r.Value)+pebbleutil.ChecksumBytes)
	value = binary.BigEndian.AppendUint64(value, r.Seq)
	value = binary.BigEndian.AppendUint64(value, uint64(r.Token))
	return append(value, r.Value...)
}

// decodeRecord returns a record whose Value points into value.
func decodeRecord(value []byte) (Record, error) {
	if len(value) < recordHeaderBytes {
		return Record{}, fmt.Errorf("record has %d bytes, want at least %d", len(value), recordHeaderBytes)
	}
	r := Record{
		Seq:   binary.BigEndian.Uint64(value),
		Token: token.Token(binary.BigEndian.Uint64(value[8:])),
		Value: value[recordHeaderBytes:],
	}
	switch {
	case r.Seq < firstSeq:
		return Record{}, fmt.Errorf("invalid sequence number %d", r.Seq)
	case !r.Token.Valid():
		return Record{}, fmt.Errorf("invalid token %s", r.Token)
	}
	return r, nil
}
