// Package fencetable stores fences and idempotency records in a Pebble database.
// It is the storage layer of httpfence/diskstore.
//
// For each resource, a table holds a [Fence] and one [Record] per retained
// idempotency key. Records are numbered from 1 in creation order, and an index
// from sequence number to idempotency key finds the oldest one for eviction.
//
// A table neither locks nor commits. To change a resource, the caller excludes
// its other writers, reads its fence, adds changes to a batch, adds the updated
// fence with [Table.SetFence], and commits the batch.
//
// # Format
//
// Numbers in parentheses are lengths in bytes, and integers are big-endian.
//
//	key                                       value
//	00                                        the caller's format record
//	02 length (2) resource                    highest (8)  first (8)  next (8)  checksum (4)
//	03 length (2) resource idempotency-key    seq (8)  token (8)  value  checksum (4)
//	04 length (2) resource seq (8)            idempotency-key  checksum (4)
//
// A checksum is the CRC-32C of the key and the value.
//
// Every sequence number in [first, next) has an index entry (04). If its record
// was deleted, the entry's idempotency key is empty.
//
// The golden file of diskstore pins this format. A change needs a new format
// version.
package fencetable

import (
	"encoding/binary"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/token"
)

// Kinds of key, encoded as the first byte. These values are
// stored and must not change.
const (
	KindFormat byte = 0x00
	KindFence  byte = 0x02
	KindRecord byte = 0x03
	KindIndex  byte = 0x04
)

// Table reads and writes the keys of one database. It has no state of its own,
// and is safe for concurrent use if Get is.
type Table struct {
	// Get returns a copy of key's committed value and whether the key exists.
	Get func(key []byte) (value []byte, found bool, err error)
	// ErrCorrupt is wrapped by the errors that report invalid stored data.
	ErrCorrupt error
}

// resourceKey puts the name's length before the name. Otherwise resource "a" with
// idempotency key "bc" would have the same key as resource "ab" with "c".
// token.MaxResourceBytes ensures that the length fits.
func (t Table) resourceKey(kind byte, resource string) []byte {
	key := binary.BigEndian.AppendUint16([]byte{kind}, uint16(len(resource)))
	return append(key, resource...)
}

// FenceKey returns the key of a resource's fence.
func (t Table) FenceKey(resource string) []byte {
	return t.resourceKey(KindFence, resource)
}

// RecordKey returns the key of the record for an idempotency key.
func (t Table) RecordKey(resource string, id token.IdempotencyKey) []byte {
	return append(t.resourceKey(KindRecord, resource), id...)
}

// IndexKey returns the key of the index entry for a sequence number.
func (t Table) IndexKey(resource string, seq uint64) []byte {
	return binary.BigEndian.AppendUint64(t.resourceKey(KindIndex, resource), seq)
}

// Fence returns a resource's fence. An unknown resource
// has a fence with no token and no records.
func (t Table) Fence(resource string) (Fence, error) {
	value, found, err := t.get(t.FenceKey(resource))
	if err != nil {
		return Fence{}, fmt.Errorf("fence of %.64q: %w", resource, err)
	}
	if !found {
		return Fence{First: firstSeq, Next: firstSeq}, nil
	}
	f, err := decodeFence(value)
	if err != nil {
		return Fence{}, fmt.Errorf("fence of %.64q: %w: %w", resource, t.ErrCorrupt, err)
	}
	return f, nil
}

// SetFence adds a resource's fence to batch.
func (t Table) SetFence(batch *pebble.Batch, resource string, f Fence) error {
	return t.set(batch, t.FenceKey(resource), f.encode())
}

// Record returns the record for an idempotency key and whether there is one.
func (t Table) Record(resource string, id token.IdempotencyKey) (r Record, found bool, err error) {
	value, found, err := t.get(t.RecordKey(resource, id))
	if err != nil {
		return Record{}, false, RecordError(resource, id, err)
	}
	if !found {
		return Record{}, false, nil
	}
	r, err = decodeRecord(value)
	if err != nil {
		return Record{}, false, RecordError(resource, id, fmt.Errorf("%w: %w", t.ErrCorrupt, err))
	}
	return r, true, nil
}

// RecordError adds a record's resource and idempotency key to err.
func RecordError(resource string, id token.IdempotencyKey, err error) error {
	return fmt.Errorf("idempotency key %.64q of %.64q: %w", string(id), resource, err)
}

// SetRecord adds a record to batch. The idempotency key must not be empty.
//
// To replace a record, set r.Seq to its sequence number. If r.Seq is zero, the
// record is new: SetRecord gives it the next sequence number and updates f.
func (t Table) SetRecord(batch *pebble.Batch, resource string, f *Fence, id token.IdempotencyKey, r Record) error {
	if r.Seq == 0 {
		r.Seq = f.Next
		f.Next++
		if err := t.set(batch, t.IndexKey(resource, r.Seq), []byte(id)); err != nil {
			return err
		}
	}
	return t.set(batch, t.RecordKey(resource, id), r.encode())
}

// DeleteRecord adds the deletion of a stored record to batch, and updates f.
func (t Table) DeleteRecord(batch *pebble.Batch, resource string, f *Fence, id token.IdempotencyKey, seq uint64) error {
	if err := batch.Delete(t.RecordKey(resource, id), nil); err != nil {
		return err
	}
	if seq == f.Next-1 {
		// Reuse the newest sequence number. Suppose that a client retries a request
		// that keeps failing, so that each attempt adds a record and deletes it. Evict
		// counts sequence numbers. If each attempt used up a number, the attempts
		// would evict the records of completed requests, whose retries would then run
		// a second time.
		f.Next--
		return batch.Delete(t.IndexKey(resource, seq), nil)
	}
	// Keep an empty index entry, so that Evict can tell a deleted record from a lost
	// entry. The entry must not keep the idempotency key: if the key were added again
	// with a later number, evicting this number would delete the new record.
	return t.set(batch, t.IndexKey(resource, seq), nil)
}

// Evict adds deletions of the oldest records to batch until f.Len() is at most
// keep, and updates f. It reads only committed data, so keep must be at least the
// number of new records in batch.
func (t Table) Evict(batch *pebble.Batch, resource string, f *Fence, keep uint64) error {
	for f.Len() > keep {
		indexKey := t.IndexKey(resource, f.First)
		id, found, err := t.get(indexKey)
		if err != nil {
			return fmt.Errorf("index entry %d of %.64q: %w", f.First, resource, err)
		}
		if !found {
			return fmt.Errorf("%w: index entry %d of %.64q is missing", t.ErrCorrupt, f.First, resource)
		}
		if err := batch.Delete(indexKey, nil); err != nil {
			return err
		}
		if len(id) > 0 {
			if err := batch.Delete(t.RecordKey(resource, token.IdempotencyKey(id)), nil); err != nil {
				return err
			}
		}
		f.First++
	}
	return nil
}

// get reads a value, and verifies and strips its checksum.
func (t Table) get(key []byte) (value []byte, found bool, err error) {
	stored, found, err := t.Get(key)
	if err != nil || !found {
		return nil, false, err
	}
	value, err = pebbleutil.VerifyChecksum(key, stored, t.ErrCorrupt)
	if err != nil {
		return nil, false, err
	}
	return value, true, nil
}

// set adds a value and its checksum to batch.
func (t Table) set(batch *pebble.Batch, key, value []byte) error {
	return batch.Set(key, pebbleutil.AppendChecksum(key, value), nil)
}
