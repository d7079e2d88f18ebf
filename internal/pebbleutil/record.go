package pebbleutil

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/cockroachdb/pebble/v2"
)

// Get returns a copy of key's value and whether the key exists.
func Get(db *pebble.DB, key []byte) (value []byte, found bool, err error) {
	stored, closer, err := db.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, false, nil
	}
	if err != nil {
		return nil, false, err
	}
	value = bytes.Clone(stored)
	return value, true, closer.Close()
}

// FirstKey returns the first key in [lower, upper), or nil if there is none. A nil
// bound leaves that end of the range open.
func FirstKey(db *pebble.DB, lower, upper []byte) (key []byte, err error) {
	iter, err := db.NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return nil, err
	}
	if iter.First() {
		key = append([]byte{}, iter.Key()...) // non-nil even for the empty key
	}
	return key, iter.Close()
}

// PrefixEnd returns the smallest key greater than all keys with the given prefix,
// or nil if the prefix consists only of 0xff bytes.
func PrefixEnd(prefix []byte) []byte {
	for i := len(prefix) - 1; i >= 0; i-- {
		if prefix[i] != 0xff {
			end := bytes.Clone(prefix[:i+1])
			end[i]++
			return end
		}
	}
	return nil
}

// FormatRecord returns the value that identifies a store's format: magic followed
// by the big-endian version.
func FormatRecord(magic string, version uint16) []byte {
	return binary.BigEndian.AppendUint16([]byte(magic), version)
}

// ChecksumBytes is the number of bytes that AppendChecksum adds.
const ChecksumBytes = 4

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func checksum(key, value []byte) uint32 {
	return crc32.Update(crc32.Checksum(key, castagnoli), castagnoli, value)
}

// AppendChecksum appends the CRC-32C of key and value to value. Including the key
// detects a record that was copied to another key.
func AppendChecksum(key, value []byte) []byte {
	return binary.BigEndian.AppendUint32(value, checksum(key, value))
}

// VerifyChecksum returns record without its checksum, or an error wrapping sentinel.
func VerifyChecksum(key, record []byte, sentinel error) ([]byte, error) {
	n := len(record) - ChecksumBytes
	if n < 0 {
		return nil, fmt.Errorf("%w: truncated to %d bytes", sentinel, len(record))
	}
	if binary.BigEndian.Uint32(record[n:]) != checksum(key, record[:n]) {
		return nil, fmt.Errorf("%w: checksum mismatch", sentinel)
	}
	return record[:n], nil
}
