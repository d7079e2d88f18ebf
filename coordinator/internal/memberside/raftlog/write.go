package raftlog

import (
	"errors"
	"fmt"

	"github.com/lni/dragonboat/v4/raftpb"
)

// SaveRaftState atomically writes the entries, hard states and received snapshots
// in updates. Those of one replica take effect in order. It waits for a sync only if the
// batch contains an entry, a snapshot, or a new term or vote.
//
// After an error, either nothing was written or the store has failed permanently.
func (s *Store) SaveRaftState(updates []raftpb.Update, _ uint64) error {
	if err := s.enter(); err != nil {
		return err
	}
	defer s.leave()
	tx := s.begin()
	defer tx.close()
	s.order.RLock()
	err := tx.finish(tx.saveAll(updates))
	s.order.RUnlock()
	if err != nil {
		return err
	}
	return tx.wait()
}

func (tx *txn) saveAll(updates []raftpb.Update) error {
	for i := range updates {
		if err := tx.save(&updates[i]); err != nil {
			return err
		}
	}
	return nil
}

// save adds one replica's update to the batch. A received snapshot replaces the log, so it
// is saved before the entries, which follow it.
func (tx *txn) save(u *raftpb.Update) error {
	id := replicaID{u.ShardID, u.ReplicaID}
	if raftpb.IsEmptyState(u.State) && raftpb.IsEmptySnapshot(u.Snapshot) && len(u.EntriesToSave) == 0 {
		return nil
	}
	r, err := tx.edit(id)
	if err != nil {
		return err
	}
	if err := tx.saveState(r, u.State); err != nil {
		return err
	}
	if u.Snapshot.Index > r.next.snapshot {
		if err := tx.install(r, &u.Snapshot); err != nil {
			return err
		}
	}
	if err := tx.saveEntries(r, u.EntriesToSave); err != nil {
		return err
	}
	return r.check()
}

func (tx *txn) saveState(r *replica, state raftpb.State) error {
	if raftpb.IsEmptyState(state) {
		return nil
	}
	if state.Term < r.next.Term {
		return fmt.Errorf("%w: %s: term decreases from %d to %d", ErrInvalidUpdate, r.id, r.next.Term, state.Term)
	}
	// Saving a snapshot raises the stored commit index (invariant 3). An update with a lower
	// one must not undo that.
	state.Commit = max(state.Commit, r.next.snapshot)
	r.next.State = state
	return nil
}

// install replaces the whole log with a snapshot.
func (tx *txn) install(r *replica, ss *raftpb.Snapshot) error {
	if r.next.removed < r.next.last {
		if err := tx.deleteEntries(r.id, r.next.removed+1, r.next.last); err != nil {
			return err
		}
	}
	r.next.removed = ss.Index
	r.next.last = ss.Index
	return tx.saveSnapshot(r, ss)
}

// saveSnapshot stores the metadata of ss, which must be newer than the current
// snapshot.
func (tx *txn) saveSnapshot(r *replica, ss *raftpb.Snapshot) error {
	tx.durable = true
	r.next.snapshot = ss.Index
	r.next.Commit = max(r.next.Commit, ss.Index)
	return tx.put(r.id, kindSnapshot, ss)
}

func (tx *txn) saveEntries(r *replica, entries []raftpb.Entry) error {
	if len(entries) == 0 {
		return nil
	}
	first := entries[0].Index
	if first <= r.next.removed || first > r.next.last+1 {
		return fmt.Errorf("%w: %s: cannot append entry %d to log [%d, %d]",
			ErrInvalidUpdate, r.id, first, r.next.removed+1, r.next.last)
	}
	tx.durable = true
	for i := range entries {
		if entries[i].Index != first+uint64(i) {
			return fmt.Errorf("%w: %s: got entry %d, want %d", ErrInvalidUpdate, r.id, entries[i].Index, first+uint64(i))
		}
		if err := tx.putEntry(r.id, &entries[i]); err != nil {
			return err
		}
	}
	last := entries[len(entries)-1].Index
	if last < r.next.last {
		// The new entries conflict with the old log, so truncate its tail.
		if err := tx.deleteEntries(r.id, last+1, r.next.last); err != nil {
			return err
		}
	}
	r.next.last = last
	return nil
}

// putEntry marshals e directly into the batch to avoid a copy.
func (tx *txn) putEntry(id replicaID, e *raftpb.Entry) error {
	size := e.Size()
	op := tx.batch.SetDeferred(entryKeyBytes, size)
	putEntryKey(op.Key, id, e.Index)
	switch n, err := e.MarshalTo(op.Value); {
	case err != nil:
		return fmt.Errorf("marshal entry %d of %s: %w", e.Index, id, err)
	case n != size:
		return fmt.Errorf("marshal entry %d of %s: wrote %d bytes, want %d", e.Index, id, n, size)
	}
	return op.Finish()
}

// check verifies that r.next satisfies snapshot <= commit <= last.
func (r *replica) check() error {
	if n := r.next; n.snapshot > n.Commit || n.Commit > n.last {
		return fmt.Errorf("%w: %s would have snapshot %d, commit %d, last entry %d", ErrInvalidUpdate, r.id, n.snapshot, n.Commit, n.last)
	}
	return nil
}

// SaveSnapshots stores the metadata of locally created snapshots, raises each
// replica's commit index to at least the snapshot index, and syncs. It ignores a
// snapshot that is not newer than the stored one.
func (s *Store) SaveSnapshots(updates []raftpb.Update) error {
	return s.updateExclusive(func(tx *txn) error {
		for i := range updates {
			u := &updates[i]
			if raftpb.IsEmptySnapshot(u.Snapshot) {
				continue
			}
			r, err := tx.edit(replicaID{u.ShardID, u.ReplicaID})
			if err != nil {
				return err
			}
			if u.Snapshot.Index <= r.next.snapshot {
				continue
			}
			if err := tx.saveSnapshot(r, &u.Snapshot); err != nil {
				return err
			}
			if err := r.check(); err != nil {
				return err
			}
		}
		return nil
	})
}

// SaveBootstrapInfo stores the replica's bootstrap record and syncs.
func (s *Store) SaveBootstrapInfo(group, replica uint64, b raftpb.Bootstrap) error {
	return s.updateExclusive(func(tx *txn) error {
		tx.durable = true
		return tx.put(replicaID{group, replica}, kindBootstrap, &b)
	})
}

// RemoveEntriesTo removes the replica's entries up to and including index. It
// does not sync, so the entries may reappear after a crash. Compactions triggered
// by later writes reclaim the space.
func (s *Store) RemoveEntriesTo(group, replica, index uint64) error {
	return s.updateExclusive(func(tx *txn) error {
		r, err := tx.edit(replicaID{group, replica})
		if err != nil {
			return err
		}
		index := min(index, r.next.last)
		if index <= r.next.removed {
			return nil
		}
		if err := tx.deleteEntries(r.id, r.next.removed+1, index); err != nil {
			return err
		}
		r.next.removed = index
		return nil
	})
}

// CompactEntriesTo does nothing and returns a closed channel. Removed entries
// occupy only a few memtables' worth of space until Pebble compacts them, so a
// manual compaction per snapshot is not worthwhile.
func (s *Store) CompactEntriesTo(uint64, uint64, uint64) (<-chan struct{}, error) {
	if err := s.enter(); err != nil {
		return nil, err
	}
	defer s.leave()
	done := make(chan struct{})
	close(done)
	return done, nil
}

// RemoveNodeData removes all records of the replica and syncs.
func (s *Store) RemoveNodeData(group, replica uint64) error {
	return s.updateExclusive(func(tx *txn) error { return tx.erase(replicaID{group, replica}) })
}

// ImportSnapshot returns errors.ErrUnsupported. Only Dragonboat's repair tool calls it, and a
// recovery starts from empty logs instead.
func (*Store) ImportSnapshot(raftpb.Snapshot, uint64) error { return errors.ErrUnsupported }
