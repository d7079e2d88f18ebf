package raftlog

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/internal/pebbleutil"
)

// Key spaces and record kinds. These values are stored and must not change.
const (
	spaceFormat  byte = 0x00
	spaceReplica byte = 0x01

	kindBootstrap byte = 0x01
	kindStatus    byte = 0x02
	kindSnapshot  byte = 0x03
	kindEntry     byte = 0x04
)

// These values define the stored format and must not change.
const (
	storeMagic       = "PALRAFTL"
	storeVersion     = 1
	formatValueBytes = len(storeMagic) + 2

	prefixBytes   = 1 + 8 + 8
	keyBytes      = prefixBytes + 1
	entryKeyBytes = keyBytes + 8
)

type replicaID struct{ group, replica uint64 }

func (id replicaID) String() string {
	return fmt.Sprintf("group %d replica %d", id.group, id.replica)
}

// putPrefix writes the replica's key prefix to key.
func putPrefix(key []byte, id replicaID) {
	key[0] = spaceReplica
	binary.BigEndian.PutUint64(key[1:], id.group)
	binary.BigEndian.PutUint64(key[9:], id.replica)
}

func putKey(key []byte, id replicaID, kind byte) {
	putPrefix(key, id)
	key[prefixBytes] = kind
}

func putEntryKey(key []byte, id replicaID, index uint64) {
	putKey(key, id, kindEntry)
	binary.BigEndian.PutUint64(key[keyBytes:], index)
}

// recordKey returns the key of a replica's bootstrap, status or snapshot record.
func recordKey(id replicaID, kind byte) []byte {
	key := make([]byte, keyBytes)
	putKey(key, id, kind)
	return key
}

func entryKey(id replicaID, index uint64) []byte {
	key := make([]byte, entryKeyBytes)
	putEntryKey(key, id, index)
	return key
}

// span returns the replica's key range, [lower, upper).
func span(id replicaID) (lower, upper []byte) {
	lower = make([]byte, prefixBytes)
	putPrefix(lower, id)
	return lower, pebbleutil.PrefixEnd(lower)
}

func parsePrefix(key []byte) (replicaID, error) {
	if len(key) < keyBytes || key[0] != spaceReplica {
		return replicaID{}, fmt.Errorf("%w: invalid replica key %x", ErrCorrupt, key)
	}
	return replicaID{
		group:   binary.BigEndian.Uint64(key[1:]),
		replica: binary.BigEndian.Uint64(key[9:]),
	}, nil
}

func parseEntryKey(key []byte) (uint64, error) {
	if len(key) != entryKeyBytes || key[prefixBytes] != kindEntry {
		return 0, fmt.Errorf("%w: invalid entry key %x", ErrCorrupt, key)
	}
	return binary.BigEndian.Uint64(key[keyBytes:]), nil
}

const statusBytes = 5 * 8

// status is a replica's hard state and the bounds of its log, (removed, last].
type status struct {
	raftpb.State
	removed, last uint64
}

func (s status) put(value []byte) {
	for i, n := range [...]uint64{s.Term, s.Vote, s.Commit, s.removed, s.last} {
		binary.BigEndian.PutUint64(value[8*i:], n)
	}
}

func decodeStatus(value []byte) (status, error) {
	if len(value) != statusBytes {
		return status{}, fmt.Errorf("%w: status has %d bytes, want %d", ErrCorrupt, len(value), statusBytes)
	}
	at := func(i int) uint64 { return binary.BigEndian.Uint64(value[8*i:]) }
	s := status{State: raftpb.State{Term: at(0), Vote: at(1), Commit: at(2)}, removed: at(3), last: at(4)}
	if s.removed > s.last || s.Commit > s.last {
		return status{}, fmt.Errorf("%w: status has removed %d, commit %d, last %d", ErrCorrupt, s.removed, s.Commit, s.last)
	}
	return s, nil
}

// decodeEntry decodes the entry stored at index. The result does not alias value.
func decodeEntry(index uint64, value []byte) (raftpb.Entry, error) {
	var e raftpb.Entry
	if err := e.Unmarshal(value); err != nil {
		return raftpb.Entry{}, fmt.Errorf("%w: entry %d: %w", ErrCorrupt, index, err)
	}
	// Compare sizes because Unmarshal ignores trailing bytes.
	if e.Index != index || e.Size() != len(value) {
		return raftpb.Entry{}, fmt.Errorf("%w: entry %d decodes to index %d using %d of %d bytes",
			ErrCorrupt, index, e.Index, e.Size(), len(value))
	}
	return e, nil
}

func decodeSnapshot(value []byte) (raftpb.Snapshot, error) {
	var ss raftpb.Snapshot
	if err := ss.Unmarshal(value); err != nil {
		return raftpb.Snapshot{}, fmt.Errorf("%w: snapshot: %w", ErrCorrupt, err)
	}
	if raftpb.IsEmptySnapshot(ss) {
		return raftpb.Snapshot{}, fmt.Errorf("%w: snapshot without an index", ErrCorrupt)
	}
	return ss, nil
}

func decodeBootstrap(value []byte) (raftpb.Bootstrap, error) {
	var b raftpb.Bootstrap
	if err := b.Unmarshal(value); err != nil {
		return raftpb.Bootstrap{}, fmt.Errorf("%w: bootstrap: %w", ErrCorrupt, err)
	}
	return b, nil
}

func formatValue() []byte {
	return pebbleutil.FormatRecord(storeMagic, storeVersion)
}

// describeFormat describes an unexpected format record for FormatError.
func describeFormat(value []byte) string {
	if version, ok := bytes.CutPrefix(value, []byte(storeMagic)); ok && len(value) == formatValueBytes {
		return fmt.Sprintf("a log store of version %d", binary.BigEndian.Uint16(version))
	}
	return fmt.Sprintf("format record %.64x", value)
}
