package raftlog

import (
	"github.com/cockroachdb/pebble/v2"
)

// txn builds and commits one batch. It is used by a single goroutine, which holds
// Store.order until finish returns.
type txn struct {
	store   *Store
	batch   *pebble.Batch
	durable bool // the batch must be synced
	waiting bool // a sync was requested but not yet awaited
	edited  []*replica
	erased  []replicaID
}

// begin starts a transaction. The caller must close it.
func (s *Store) begin() txn { return txn{store: s, batch: s.db.NewBatch()} }

// updateExclusive runs fill in a transaction that may modify any replica. If fill
// returns an error, nothing is written.
func (s *Store) updateExclusive(fill func(*txn) error) error {
	if err := s.enter(); err != nil {
		return err
	}
	defer s.leave()
	return s.updateEntered(fill)
}

// updateEntered is updateExclusive for a caller that has called enter.
func (s *Store) updateEntered(fill func(*txn) error) error {
	tx := s.begin()
	defer tx.close()
	s.order.Lock()
	err := tx.finish(fill(&tx))
	s.order.Unlock()
	if err != nil {
		return err
	}
	return tx.wait()
}

// edit adds a replica to the transaction. The caller may modify its next field.
func (tx *txn) edit(id replicaID) (*replica, error) {
	r, err := tx.store.replica(id)
	if err != nil {
		return nil, err
	}
	if !r.editing {
		r.editing = true
		r.next = r.current
		tx.edited = append(tx.edited, r)
	}
	return r, nil
}

// erase deletes all records of a replica. Records put later in the same batch are
// kept, but the transaction must not also call edit for the replica.
func (tx *txn) erase(id replicaID) error {
	lower, upper := span(id)
	tx.durable = true
	tx.erased = append(tx.erased, id)
	return tx.batch.DeleteRange(lower, upper, nil)
}

// finish discards the batch if err is non-nil. Otherwise it queues the batch in
// the WAL and makes it visible to readers.
func (tx *txn) finish(err error) error {
	if err == nil {
		err = tx.apply()
	}
	for _, r := range tx.edited {
		r.editing = false
		if err == nil {
			r.current = r.next
		}
	}
	if err != nil || len(tx.erased) == 0 {
		return err
	}
	s := tx.store
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, id := range tx.erased {
		delete(s.replicas, id) // reloaded on next use
	}
	return nil
}

// apply adds the changed status records to the batch and commits it. A new term or vote
// makes the batch durable, but a new commit index does not.
func (tx *txn) apply() error {
	for _, r := range tx.edited {
		if r.next.status == r.current.status {
			continue
		}
		if r.next.Term != r.current.Term || r.next.Vote != r.current.Vote {
			tx.durable = true
		}
		if err := tx.putStatus(r.id, r.next.status); err != nil {
			return err
		}
	}
	if tx.batch.Empty() {
		return nil
	}
	if err := tx.commit(); err != nil {
		return tx.store.failure.Fail(err)
	}
	return nil
}

// commit applies the batch without waiting for the sync.
func (tx *txn) commit() error {
	s := tx.store
	if !tx.durable {
		return s.db.Apply(tx.batch, pebble.NoSync)
	}
	tx.waiting = true
	return s.db.ApplyNoSyncWait(tx.batch, pebble.Sync)
}

// wait blocks until the requested sync, if any, completes. Pebble does not see disk errors and
// reports success after one, so only the store's failure tells whether the batch was written.
func (tx *txn) wait() error {
	if tx.waiting {
		tx.waiting = false
		if err := tx.batch.SyncWait(); err != nil {
			return tx.store.failure.Fail(err)
		}
	}
	return tx.store.failure.Err()
}

func (tx *txn) close() {
	_ = tx.batch.Close() // only releases memory
}

func (tx *txn) putStatus(id replicaID, s status) error {
	op := tx.batch.SetDeferred(keyBytes, statusBytes)
	putKey(op.Key, id, kindStatus)
	s.put(op.Value)
	return op.Finish()
}

func (tx *txn) put(id replicaID, kind byte, record interface{ Marshal() ([]byte, error) }) error {
	value, err := record.Marshal()
	if err != nil {
		return err
	}
	return tx.batch.Set(recordKey(id, kind), value, nil)
}

// deleteEntries deletes the entries in [first, last].
func (tx *txn) deleteEntries(id replicaID, first, last uint64) error {
	return tx.batch.DeleteRange(entryKey(id, first), entryKey(id, last+1), nil)
}
