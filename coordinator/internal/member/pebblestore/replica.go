package pebblestore

import (
	"errors"
	"fmt"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/statemachine"
)

// Record size limits. They bound the memory that a corrupt snapshot image can
// make a reader allocate, and are part of the image format, so they must not be
// lowered. State machine records are far smaller.
const (
	MaxKeyBytes   = 4 << 10
	MaxValueBytes = 4 << 20
)

// ReplicaState holds the persisted records of one replica. Obtain it from
// [Store.ReplicaState].
type ReplicaState struct {
	store *Store
	id    replicaID

	writeMu sync.Mutex // serializes Commit, Restore and Remove
	next    uint64     // next unused generation; guarded by writeMu

	// mu is never held during a commit, so a write stall does not block readers.
	//
	// A reader must not pick a generation and then open its Pebble view after Restore or
	// Remove has deleted that generation. So it does both under mu. A writer first commits
	// the record that switches or removes the generation, then updates these fields, and
	// only then deletes the old data.
	mu struct {
		sync.Mutex
		gen     uint64 // current generation, or noGeneration
		removed bool
	}
}

func newReplicaState(s *Store, id replicaID, gen uint64) *ReplicaState {
	state := &ReplicaState{store: s, id: id, next: max(gen+1, firstGeneration)}
	state.mu.gen = gen
	return state
}

// Commit applies records in order as one atomic batch. A nil Value deletes the
// key. Keys and values are copied.
//
// The records are visible when Commit returns and durable after the next
// [Store.Flush]. Commit waits for the disk only during a write stall.
//
// It returns ErrTooLarge, ErrRemoved, ErrClosed or the store's disk error. After
// an error, no record was applied.
func (rs *ReplicaState) Commit(records []statemachine.Record) error {
	for _, record := range records {
		if err := checkBounds(len(record.Key), len(record.Value)); err != nil {
			return err
		}
	}
	leave, err := rs.enter()
	if err != nil {
		return err
	}
	defer leave()
	if len(records) == 0 {
		return nil
	}
	gen := rs.current()
	if gen != noGeneration {
		return rs.write(gen, records)
	}
	// Make the first generation current in the same batch, to keep the commit
	// atomic.
	gen = rs.next
	err = rs.store.update(func(batch *pebble.Batch) error {
		if err := rs.fill(batch, gen, records); err != nil {
			return err
		}
		return batch.Set(replicaKey(kindCurrent, rs.id), encodeGeneration(gen), nil)
	})
	if err != nil {
		return err
	}
	rs.next++
	rs.setCurrent(gen)
	return nil
}

// ForEach calls fn for each record in key order, using a consistent view taken at
// the start of the call. It stops at the first error from fn and returns it. It
// can also return ErrRemoved, ErrClosed or a read error.
//
// The key and value are read-only and valid only until fn returns. fn may call
// other methods of the ReplicaState but must not close the store.
func (rs *ReplicaState) ForEach(fn func(key, value []byte) error) error {
	if err := rs.store.guard.enter(); err != nil {
		return err
	}
	defer rs.store.guard.leave()

	rs.mu.Lock()
	if rs.mu.removed {
		rs.mu.Unlock()
		return rs.removedError()
	}
	if rs.mu.gen == noGeneration {
		rs.mu.Unlock()
		return nil
	}
	records, err := rs.store.scan(rs.store.db, generationPrefix(rs.id, rs.mu.gen))
	rs.mu.Unlock()
	if err != nil {
		return err
	}
	return records.forEach(func(key, value []byte) error {
		if err := rs.store.guard.check(nil); err != nil {
			return err
		}
		return fn(key, value)
	})
}

// Empty reports whether the replica has no records. It returns false if they
// cannot be read; use ForEach to get the error.
func (rs *ReplicaState) Empty() bool {
	empty := true
	err := rs.ForEach(func([]byte, []byte) error {
		empty = false
		return errStopScan
	})
	return empty && err == nil
}

// enter acquires exclusive write access and returns a function that releases it.
func (rs *ReplicaState) enter() (leave func(), err error) {
	if err := rs.store.guard.enter(); err != nil {
		return nil, err
	}
	rs.writeMu.Lock()
	if rs.isRemoved() {
		rs.writeMu.Unlock()
		rs.store.guard.leave()
		return nil, rs.removedError()
	}
	return func() {
		rs.writeMu.Unlock()
		rs.store.guard.leave()
	}, nil
}

// current returns the current generation.
func (rs *ReplicaState) current() uint64 {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	return rs.mu.gen
}

func (rs *ReplicaState) setCurrent(gen uint64) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	rs.mu.gen = gen
}

func (rs *ReplicaState) isRemoved() bool {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	return rs.mu.removed
}

func (rs *ReplicaState) removedError() error { return fmt.Errorf("%w: %s", ErrRemoved, rs.id) }

// write commits records to generation gen.
func (rs *ReplicaState) write(gen uint64, records []statemachine.Record) error {
	return rs.store.update(func(batch *pebble.Batch) error {
		return rs.fill(batch, gen, records)
	})
}

func (rs *ReplicaState) fill(batch *pebble.Batch, gen uint64, records []statemachine.Record) error {
	key := generationPrefix(rs.id, gen)
	for _, record := range records {
		key = append(key[:generationPrefixBytes], record.Key...)
		var err error
		if record.Value == nil {
			err = batch.Delete(key, nil)
		} else {
			err = batch.Set(key, record.Value, nil)
		}
		if err != nil {
			return fmt.Errorf("batch for %s: %w", rs.id, err)
		}
	}
	return nil
}

// drop deletes generation gen without flushing.
func (rs *ReplicaState) drop(gen uint64) error {
	prefix := generationPrefix(rs.id, gen)
	return rs.store.update(func(batch *pebble.Batch) error {
		return batch.DeleteRange(prefix, pebbleutil.PrefixEnd(prefix), nil)
	})
}

func checkBounds(keyBytes, valueBytes int) error {
	if keyBytes > MaxKeyBytes {
		return fmt.Errorf("%w: key has %d bytes, the limit is %d", ErrTooLarge, keyBytes, MaxKeyBytes)
	}
	if valueBytes > MaxValueBytes {
		return fmt.Errorf("%w: value has %d bytes, the limit is %d", ErrTooLarge, valueBytes, MaxValueBytes)
	}
	return nil
}

// Remove permanently deletes the replica's records, waiting for two flushes. It is
// idempotent. From then on [Store.ReplicaState] returns ErrRemoved, even after a restart, so
// the replica ID cannot be reused. Package raftnode deletes the replica's Raft log
// afterwards.
//
// It returns ErrClosed or the store's disk error. If the removal marker reached the disk
// before an error, the next Open completes the removal.
func (rs *ReplicaState) Remove() error {
	leave, err := rs.enter()
	if errors.Is(err, ErrRemoved) {
		return nil
	}
	if err != nil {
		return err
	}
	defer leave()

	// Make the marker durable before deleting the records. Otherwise a crash could leave a
	// replica that has neither, but still has its truncated Raft log. The next start would
	// apply the rest of that log to an empty lock table.
	if err := rs.markRemoved(); err != nil {
		return err
	}
	if err := rs.store.flusher.flush(); err != nil {
		return err
	}
	if err := rs.store.erase(rs.id); err != nil {
		return err
	}
	return rs.store.flusher.flush()
}

// markRemoved writes the removal marker without flushing and rejects further
// calls.
func (rs *ReplicaState) markRemoved() error {
	err := rs.store.update(func(batch *pebble.Batch) error {
		return batch.Set(replicaKey(kindRemoved, rs.id), nil, nil)
	})
	if err != nil {
		return err
	}
	rs.mu.Lock()
	defer rs.mu.Unlock()
	rs.mu.removed = true
	return nil
}

// erase deletes all keys of a replica except its removal marker, without
// flushing.
func (s *Store) erase(id replicaID) error {
	prefix := replicaKey(kindRecord, id)
	return s.update(func(batch *pebble.Batch) error {
		return errors.Join(
			batch.DeleteRange(prefix, pebbleutil.PrefixEnd(prefix), nil),
			batch.Delete(replicaKey(kindCurrent, id), nil),
		)
	})
}

// errStopScan ends a scan early.
var errStopScan = errors.New("stop scan")

// scan iterates over a consistent view of the keys with one prefix.
type scan struct {
	store  *Store
	prefix int
	iter   *pebble.Iterator
}

// scan starts a scan. The caller must call forEach, which closes it.
func (s *Store) scan(reader pebble.Reader, prefix []byte) (*scan, error) {
	iter, err := reader.NewIter(&pebble.IterOptions{
		LowerBound: prefix,
		UpperBound: pebbleutil.PrefixEnd(prefix),
	})
	if err != nil {
		return nil, s.readError(err)
	}
	return &scan{store: s, prefix: len(prefix), iter: iter}, nil
}

// forEach calls fn with each key, without its prefix, and value until fn returns
// an error. Both slices are valid only until fn returns.
func (sc *scan) forEach(fn func(key, value []byte) error) (err error) {
	defer func() {
		// Close also returns any iteration error.
		if closeErr := sc.iter.Close(); err == nil && closeErr != nil {
			err = sc.store.readError(closeErr)
		}
	}()
	for ok := sc.iter.First(); ok; ok = sc.iter.Next() {
		value, err := sc.iter.ValueAndErr()
		if err != nil {
			return sc.store.readError(err)
		}
		if err := fn(sc.iter.Key()[sc.prefix:], value); err != nil {
			return err
		}
	}
	return nil
}
