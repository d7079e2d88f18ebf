package pebblestore

import (
	"errors"
	"fmt"
	"io"

	"github.com/cockroachdb/pebble/v2"
)

// Snapshot is a point-in-time view of a replica's records. Close it promptly,
// because it prevents Pebble from reclaiming overwritten data.
type Snapshot struct {
	store *Store
	id    replicaID
	gen   uint64
	// view is nil if gen is noGeneration or err is set. Only Store.release closes
	// it.
	view *pebble.Snapshot
	err  error // why the snapshot could not be taken
}

// Snapshot returns a view of the replica's current records, which the caller must
// close. It neither waits for nor blocks Commit and Restore. If the store is
// closed or the replica is removed, [Snapshot.WriteTo] returns the error.
func (rs *ReplicaState) Snapshot() *Snapshot {
	s := rs.store
	if err := s.guard.enter(); err != nil {
		return &Snapshot{store: s, id: rs.id, err: err}
	}
	defer s.guard.leave()

	sn := rs.view()
	if sn.view != nil {
		// Store.Close waits for this call, so it cannot miss the snapshot.
		s.mu.Lock()
		defer s.mu.Unlock()
		s.mu.snapshots[sn] = struct{}{}
	}
	return sn
}

// view returns a snapshot that is not yet registered with the store.
func (rs *ReplicaState) view() *Snapshot {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	sn := &Snapshot{store: rs.store, id: rs.id, gen: rs.mu.gen}
	switch {
	case rs.mu.removed:
		sn.err = rs.removedError()
	case rs.mu.gen != noGeneration:
		sn.view = rs.store.db.NewSnapshot()
	}
	return sn
}

// WriteTo writes the snapshot to w in the image format. It can be called more
// than once. It checks stop, which may be nil, before each record. Restore
// rejects the partial output of a failed call.
//
// It returns ErrStopped, ErrClosed, ErrRemoved, a read error or an error from w.
func (sn *Snapshot) WriteTo(w io.Writer, stop <-chan struct{}) error {
	if sn.err != nil {
		return sn.err
	}
	if err := sn.store.guard.enter(); err != nil {
		return err
	}
	defer sn.store.guard.leave()
	if err := sn.store.guard.check(stop); err != nil {
		return err
	}

	out, err := newImageWriter(w)
	if err != nil {
		return sn.writeError(err)
	}
	if sn.gen != noGeneration {
		records, err := sn.scan()
		if err != nil {
			return err
		}
		err = records.forEach(func(key, value []byte) error {
			if err := sn.store.guard.check(stop); err != nil {
				return err
			}
			if err := out.record(key, value); err != nil {
				return sn.writeError(err)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	if err := out.trailer(); err != nil {
		return sn.writeError(err)
	}
	return nil
}

// scan starts a scan of the snapshot. The iterator pins its own data, so the
// snapshot may be closed during the scan.
func (sn *Snapshot) scan() (*scan, error) {
	s := sn.store
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, open := s.mu.snapshots[sn]; !open {
		return nil, fmt.Errorf("%w: snapshot of %s", ErrClosed, sn.id)
	}
	return s.scan(sn.view, generationPrefix(sn.id, sn.gen))
}

// Close releases the snapshot without interrupting a running WriteTo. It is
// idempotent and may be called after [Store.Close].
func (sn *Snapshot) Close() {
	s := sn.store
	s.mu.Lock()
	defer s.mu.Unlock()
	s.release(sn)
}

// release closes sn if it is still open. s.mu must be held.
func (s *Store) release(sn *Snapshot) {
	if _, open := s.mu.snapshots[sn]; !open {
		return
	}
	delete(s.mu.snapshots, sn)
	// Closing a Pebble snapshot cannot fail.
	_ = sn.view.Close()
}

func (s *Store) closeSnapshots() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for sn := range s.mu.snapshots {
		s.release(sn)
	}
}

func (sn *Snapshot) writeError(err error) error {
	return fmt.Errorf("write snapshot of %s: %w", sn.id, err)
}

// VerifyImage reads a snapshot image to its end. It returns the error that [ReplicaState.Restore]
// would return because of the image: ErrCorrupt, ErrFormat or an error from r.
func VerifyImage(r io.Reader) error {
	image, err := newImageReader(r)
	for more := true; more && err == nil; {
		more, err = image.next()
	}
	return err
}

// restoreBatchBytes bounds a Restore batch, so that memory use does not grow with
// the snapshot.
const restoreBatchBytes = 512 << 10

// Restore atomically and durably replaces the replica's records with the snapshot
// image in r, which must contain nothing else. It checks stop, which may be nil,
// before each record. It needs disk space for both the old and new records. Open
// snapshots are unaffected.
//
// After a disk error or a crash, the next Open finds either all old or all new
// records. After any other error, the old records remain.
//
// It returns ErrCorrupt for an invalid image, ErrFormat for an unsupported
// version, ErrStopped, ErrRemoved, ErrClosed, an error from r, or the store's
// disk error.
func (rs *ReplicaState) Restore(r io.Reader, stop <-chan struct{}) error {
	leave, err := rs.enter()
	if err != nil {
		return err
	}
	defer leave()

	old := rs.current()
	gen := rs.next
	rs.next++
	if err := rs.load(gen, r, stop); err != nil {
		if dropErr := rs.drop(gen); dropErr != nil {
			return errors.Join(err, dropErr)
		}
		return err
	}
	// load has verified the checksum, so the new generation is complete. Make the switch
	// durable before dropping the old generation, so that a crash at any point leaves one of
	// the two both current and complete.
	if err := rs.activate(gen); err != nil {
		return err
	}
	if err := rs.store.flusher.flush(); err != nil {
		return err
	}
	if old == noGeneration {
		return nil
	}
	return rs.drop(old)
}

// load writes the image's records to generation gen and verifies the whole
// image.
func (rs *ReplicaState) load(gen uint64, r io.Reader, stop <-chan struct{}) error {
	if err := rs.store.guard.check(stop); err != nil {
		return err
	}
	image, err := newImageReader(r)
	if err != nil {
		return err
	}
	for more := true; more; {
		err := rs.store.update(func(batch *pebble.Batch) error {
			more, err = rs.loadBatch(batch, gen, image, stop)
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// loadBatch fills batch from image. It returns false after verifying the
// trailer.
func (rs *ReplicaState) loadBatch(batch *pebble.Batch, gen uint64, image *imageReader, stop <-chan struct{}) (bool, error) {
	key := generationPrefix(rs.id, gen)
	for batch.Len() < restoreBatchBytes {
		if err := rs.store.guard.check(stop); err != nil {
			return false, err
		}
		more, err := image.next()
		if err != nil || !more {
			return false, err
		}
		key = append(key[:generationPrefixBytes], image.key...)
		if err := batch.Set(key, image.value, nil); err != nil {
			return false, fmt.Errorf("batch for %s: %w", rs.id, err)
		}
	}
	return true, nil
}

// activate makes gen the current generation without flushing.
func (rs *ReplicaState) activate(gen uint64) error {
	err := rs.store.update(func(batch *pebble.Batch) error {
		return batch.Set(replicaKey(kindCurrent, rs.id), encodeGeneration(gen), nil)
	})
	if err != nil {
		return err
	}
	rs.setCurrent(gen)
	return nil
}
