package raftlog

import (
	"bytes"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/internal/pebbleutil"
)

// IterateEntries appends the replica's entries in [low, high) to entries and adds
// their SizeUpperLimit to size. It stops after the first entry that takes size
// above maxSize. If entry low does not exist, it appends nothing.
func (s *Store) IterateEntries(entries []raftpb.Entry, size uint64, group, replica uint64,
	low, high, maxSize uint64) ([]raftpb.Entry, uint64, error) {
	if err := s.enter(); err != nil {
		return nil, 0, err
	}
	defer s.leave()
	id := replicaID{group, replica}
	add := func(index uint64, value []byte) error {
		e, err := decodeEntry(index, value)
		if err == nil {
			entries = append(entries, e)
			size += uint64(e.SizeUpperLimit())
		}
		return err
	}
	var err error
	if low+1 == high {
		// Term lookups read a single entry and are frequent, so avoid an iterator.
		err = s.get(s.db, id, entryKey(id, low), func(value []byte) error { return add(low, value) })
	} else {
		err = s.forEachEntry(id, low, high, func(index uint64, value []byte) (more bool, err error) {
			err = add(index, value)
			return size <= maxSize, err
		})
	}
	if err != nil {
		return nil, 0, err
	}
	return entries, size, nil
}

// forEachEntry calls fn for the entries in [low, high) if entry low exists.
func (s *Store) forEachEntry(id replicaID, low, high uint64, fn func(index uint64, value []byte) (more bool, err error)) (err error) {
	if low >= high {
		return nil
	}
	iter, err := s.db.NewIter(&pebble.IterOptions{LowerBound: entryKey(id, low), UpperBound: entryKey(id, high)})
	if err != nil {
		return s.readError(err)
	}
	defer func() {
		if closeErr := iter.Close(); closeErr != nil && err == nil {
			err = s.readError(closeErr)
		}
	}()
	next := low // the index that the iterator must yield
	for ok := iter.First(); ok; ok = iter.Next() {
		index, err := parseEntryKey(iter.Key())
		if err != nil {
			return s.recordError(id, err)
		}
		if index != next {
			if next == low {
				return nil // entry low was removed
			}
			return s.recordError(id, fmt.Errorf("%w: entry %d follows entry %d", ErrCorrupt, index, next-1))
		}
		value, err := iter.ValueAndErr()
		if err != nil {
			return s.readError(err)
		}
		more, err := fn(index, value)
		if err != nil {
			return s.recordError(id, err)
		}
		if !more {
			return nil
		}
		next++
	}
	return nil
}

// ReadRaftState returns the replica's hard state and the range of its entries
// starting at index snapshot. It verifies that the first and last entries exist.
// It returns raftio.ErrNoSavedLog if the replica has no saved state.
func (s *Store) ReadRaftState(group, replica, snapshot uint64) (raftio.RaftState, error) {
	if err := s.enter(); err != nil {
		return raftio.RaftState{}, err
	}
	defer s.leave()
	id := replicaID{group, replica}
	meta, exists, err := s.load(id)
	if err != nil {
		return raftio.RaftState{}, err
	}
	if !exists {
		return raftio.RaftState{}, raftio.ErrNoSavedLog
	}
	state := raftio.RaftState{State: meta.State, FirstIndex: snapshot}
	first := max(snapshot, meta.removed+1)
	// If no entry follows the snapshot, return only the hard state.
	if first > meta.last || snapshot == meta.last {
		return state, nil
	}
	for _, index := range [...]uint64{first, meta.last} {
		found := false
		err := s.get(s.db, id, entryKey(id, index), func(value []byte) error {
			found = true
			_, err := decodeEntry(index, value)
			return err
		})
		if err != nil {
			return raftio.RaftState{}, err
		}
		if !found {
			return raftio.RaftState{}, s.recordError(id, fmt.Errorf("%w: entry %d of %d to %d is missing", ErrCorrupt, index, meta.removed+1, meta.last))
		}
	}
	state.FirstIndex = first
	state.EntryCount = meta.last - first + 1
	return state, nil
}

// State returns a replica's hard state and the index at which its log ends. Both are zero if it has
// no log.
func (s *Store) State(group, replica uint64) (state raftpb.State, last uint64, err error) {
	if err := s.enter(); err != nil {
		return raftpb.State{}, 0, err
	}
	defer s.leave()
	meta, _, err := s.load(replicaID{group, replica})
	return meta.State, meta.last, err
}

// GetSnapshot returns the metadata of the replica's latest snapshot, or the zero
// value if there is none.
func (s *Store) GetSnapshot(group, replica uint64) (ss raftpb.Snapshot, err error) {
	if err := s.enter(); err != nil {
		return raftpb.Snapshot{}, err
	}
	defer s.leave()
	id := replicaID{group, replica}
	err = s.get(s.db, id, recordKey(id, kindSnapshot), func(value []byte) (err error) {
		ss, err = decodeSnapshot(value)
		return err
	})
	return ss, err
}

// GetBootstrapInfo returns the replica's bootstrap record, or
// raftio.ErrNoBootstrapInfo.
func (s *Store) GetBootstrapInfo(group, replica uint64) (b raftpb.Bootstrap, err error) {
	if err := s.enter(); err != nil {
		return raftpb.Bootstrap{}, err
	}
	defer s.leave()
	id := replicaID{group, replica}
	found := false
	err = s.get(s.db, id, recordKey(id, kindBootstrap), func(value []byte) (err error) {
		found = true
		b, err = decodeBootstrap(value)
		return err
	})
	if err == nil && !found {
		err = raftio.ErrNoBootstrapInfo
	}
	return b, err
}

// ListNodeInfo returns the bootstrapped replicas in key order. It reads one key
// per replica.
func (s *Store) ListNodeInfo() ([]raftio.NodeInfo, error) {
	if err := s.enter(); err != nil {
		return nil, err
	}
	defer s.leave()
	found := []raftio.NodeInfo{}
	for lower := []byte{spaceReplica}; ; {
		key, err := s.firstKey(lower)
		if err != nil || key == nil {
			return found, err
		}
		id, err := parsePrefix(key)
		if err != nil {
			return nil, fmt.Errorf("read log store %s: %w", s.dir, err)
		}
		if bytes.Equal(key, recordKey(id, kindBootstrap)) { // sorts first among a replica's keys
			found = append(found, raftio.GetNodeInfo(id.group, id.replica))
		}
		_, lower = span(id)
	}
}

// firstKey returns the first key at or after lower, or nil.
func (s *Store) firstKey(lower []byte) ([]byte, error) {
	key, err := pebbleutil.FirstKey(s.db, lower, nil)
	if err != nil {
		return nil, s.readError(err)
	}
	return key, nil
}
