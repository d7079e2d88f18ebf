package raftlog

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"github.com/lni/dragonboat/v4/raftio"

	"github.com/palisade-go/palisade/internal/pebbleutil"
)

var (
	// ErrInUse means that this or another process has the directory open.
	ErrInUse = errors.New("log store is in use")

	// ErrCorrupt means that stored data failed validation.
	ErrCorrupt = errors.New("log store is corrupt")

	// ErrInvalidUpdate means that an update would violate a log invariant. Nothing
	// was written.
	ErrInvalidUpdate = errors.New("invalid log update")

	// ErrClosed is returned after Close.
	ErrClosed = errors.New("log store is closed")
)

// FormatError reports that a directory does not hold a log store in the supported
// format. The data in the directory is unchanged.
type FormatError struct {
	Dir   string
	Found string // description of the contents
}

// Error implements error.
func (e *FormatError) Error() string {
	return fmt.Sprintf("%s is not a log store of version %d: found %s", e.Dir, storeVersion, e.Found)
}

// Store is a node's Raft log store. Its methods return ErrClosed after Close and
// ErrCorrupt if they read an invalid record.
type Store struct {
	dir     string
	db      *pebble.DB
	failure *pebbleutil.Health
	flushed chan struct{}

	// order makes batches reach the WAL in the order in which they were validated. It is
	// held from reading a replica's metadata until its batch is queued in the WAL. Each
	// batch rewrites the replica's whole status record, so without it RemoveEntriesTo could
	// overwrite the bounds that a concurrent append has just stored.
	//
	// SaveRaftState takes a read lock, because each Dragonboat worker that calls it writes a
	// different set of replicas. Other writes may touch any replica and take the write lock.
	// It is never held during a sync, so that concurrent writes can share one.
	order sync.RWMutex

	mu       sync.Mutex // guards the replicas map; order guards its values
	replicas map[replicaID]*replica

	closeMu  sync.RWMutex // read-locked by every call, locked by Close
	closed   bool
	closeErr error // result of the first Close
}

var _ raftio.ILogDB = (*Store)(nil)

// Name implements raftio.ILogDB.
func (*Store) Name() string { return Name }

// BinaryFormat implements raftio.ILogDB.
func (*Store) BinaryFormat() uint32 { return BinaryFormat }

// Close waits for running calls, makes all writes durable and unlocks the
// directory. Repeated calls return the same result. After an error the directory
// is still unlocked, but unsynced writes may be lost.
func (s *Store) Close() error {
	s.closeMu.Lock()
	defer s.closeMu.Unlock()
	if s.closed {
		return s.closeErr
	}
	s.closed = true
	if err := s.db.Close(); err != nil {
		s.closeErr = fmt.Errorf("close log store %s: %w", s.dir, err)
	}
	s.closeErr = errors.Join(s.closeErr, s.failure.Err())
	return s.closeErr
}

// Flushed returns a channel that receives a value after a memtable was written to disk.
// DiskUsage grows only at those times, so package raftnode checks it then.
func (s *Store) Flushed() <-chan struct{} { return s.flushed }

// DiskUsage estimates the bytes on disk of the replica's entries from index on, excluding the
// WAL. It returns 0 after an error.
func (s *Store) DiskUsage(group, replica, index uint64) uint64 {
	if s.enter() != nil {
		return 0
	}
	defer s.leave()
	id := replicaID{group, replica}
	bytes, _ := s.db.EstimateDiskUsage(entryKey(id, index), entryKey(id, math.MaxUint64))
	return bytes
}

// Failure returns the latch that holds the store's first disk error.
func (s *Store) Failure() *pebbleutil.Latch { return s.failure.Latch }

// enter keeps the store open until leave is called. It returns the store's failure or ErrClosed
// instead, if there is one.
func (s *Store) enter() error {
	if err := s.failure.Err(); err != nil {
		return err
	}
	s.closeMu.RLock()
	if s.closed {
		s.closeMu.RUnlock()
		return cmp.Or(s.failure.Err(), fmt.Errorf("%w: %s", ErrClosed, s.dir))
	}
	return nil
}

func (s *Store) leave() { s.closeMu.RUnlock() }

func (s *Store) readError(err error) error {
	return fmt.Errorf("read log store %s: %w", s.dir, pebbleutil.WrapCorruption(err, ErrCorrupt))
}

func (s *Store) recordError(id replicaID, err error) error {
	return fmt.Errorf("read log store %s: %s: %w", s.dir, id, err)
}

// replicaMeta is the state against which a replica's updates are validated.
type replicaMeta struct {
	status
	snapshot uint64 // snapshot index, or 0
}

// replica caches a replica's metadata so that writes do not have to read it.
type replica struct {
	id replicaID
	// current reflects the last committed batch; next includes the open transaction.
	current, next replicaMeta
	editing       bool // next is in use
}

// replica returns the cache entry for id, loading it on first use.
func (s *Store) replica(id replicaID) (*replica, error) {
	s.mu.Lock()
	r := s.replicas[id]
	s.mu.Unlock()
	if r != nil {
		return r, nil
	}
	meta, _, err := s.load(id)
	if err != nil {
		return nil, err
	}
	r = &replica{id: id, current: meta}
	s.mu.Lock()
	s.replicas[id] = r
	s.mu.Unlock()
	return r, nil
}

// load reads a replica's metadata and reports whether it has a status record.
func (s *Store) load(id replicaID) (meta replicaMeta, exists bool, err error) {
	// Read both records from one view. If a snapshot were saved between the reads, its index
	// would exceed the commit index read earlier, and the store would seem corrupt.
	view := s.db.NewSnapshot()
	defer view.Close()
	err = s.get(view, id, recordKey(id, kindStatus), func(value []byte) (err error) {
		exists = true
		meta.status, err = decodeStatus(value)
		return err
	})
	if err != nil {
		return replicaMeta{}, false, err
	}
	err = s.get(view, id, recordKey(id, kindSnapshot), func(value []byte) error {
		ss, err := decodeSnapshot(value)
		meta.snapshot = ss.Index
		return err
	})
	if err != nil {
		return replicaMeta{}, false, err
	}
	if meta.snapshot > meta.Commit {
		return replicaMeta{}, false, s.recordError(id, fmt.Errorf("%w: snapshot %d is beyond the commit index %d", ErrCorrupt, meta.snapshot, meta.Commit))
	}
	return meta, exists, nil
}

// get calls fn with key's value if the key exists, and annotates fn's error with
// id.
func (s *Store) get(from pebble.Reader, id replicaID, key []byte, fn func(value []byte) error) error {
	value, closer, err := from.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil
	}
	if err != nil {
		return s.readError(err)
	}
	if err := fn(value); err != nil {
		return errors.Join(s.recordError(id, err), closer.Close())
	}
	if err := closer.Close(); err != nil {
		return s.readError(err)
	}
	return nil
}
