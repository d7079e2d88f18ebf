package pebblestore

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/palisade-go/palisade/internal/pebbleutil"
)

var (
	// ErrFormat means that a directory or snapshot image has an unsupported format.
	ErrFormat = errors.New("unknown store format")

	// ErrInUse means that this or another process has the directory open.
	ErrInUse = errors.New("store directory is in use")

	// ErrCorrupt means that stored data or a snapshot image failed validation.
	ErrCorrupt = errors.New("store data is corrupt")

	// ErrTooLarge means that a record exceeds MaxKeyBytes or MaxValueBytes.
	ErrTooLarge = errors.New("record too large")

	// ErrRemoved means that the replica was removed from this node.
	ErrRemoved = errors.New("replica removed")

	// ErrStopped means that the caller's stop channel was closed.
	ErrStopped = errors.New("stopped by caller")

	// ErrClosed means that the store or snapshot is closed.
	ErrClosed = errors.New("store or snapshot is closed")
)

// Options configures a store. The zero value is valid.
type Options struct {
	// FS is the file system to use. If nil, privatefs.Pebble is used.
	FS vfs.FS

	// Logger receives warnings and errors. If nil, logging is disabled.
	Logger *slog.Logger
}

// Store holds the state of all replicas on a node.
type Store struct {
	dir     string
	db      *pebble.DB
	guard   *closeGuard
	failure *pebbleutil.Health
	flusher *flusher

	mu struct {
		sync.Mutex
		replicas  map[replicaID]*ReplicaState
		snapshots map[*Snapshot]struct{} // snapshots with an open Pebble view
	}

	closeOnce sync.Once
	closeErr  error // result of the first Close
}

// ReplicaState returns the state of a replica, which is empty until its first
// commit. Calls with the same arguments return the same value.
//
// It returns ErrRemoved, ErrCorrupt, ErrClosed or a read error.
func (s *Store) ReplicaState(group, replica uint64) (*ReplicaState, error) {
	if err := s.guard.enter(); err != nil {
		return nil, err
	}
	defer s.guard.leave()
	state, err := s.handle(replicaID{group, replica})
	if err != nil {
		return nil, err
	}
	if state.isRemoved() {
		return nil, state.removedError()
	}
	return state, nil
}

// handle returns the cached state for id, loading it on first use.
func (s *Store) handle(id replicaID) (*ReplicaState, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if state, ok := s.mu.replicas[id]; ok {
		return state, nil
	}
	if _, removed, err := s.get(replicaKey(kindRemoved, id)); err != nil {
		return nil, err
	} else if removed {
		return nil, fmt.Errorf("%w: %s", ErrRemoved, id)
	}
	gen, err := s.readGeneration(id)
	if err != nil {
		return nil, err
	}
	state := newReplicaState(s, id, gen)
	s.mu.replicas[id] = state
	return state, nil
}

// Flush blocks until all earlier commits of all replicas are durable. Concurrent
// calls share a flush, and a call with no new commits returns immediately.
//
// It returns ErrClosed or the store's disk error. A disk error is permanent, and
// any prefix of the commits since the last successful Flush may survive it.
func (s *Store) Flush() error {
	if err := s.guard.enter(); err != nil {
		return err
	}
	defer s.guard.leave()
	return s.flusher.flush()
}

// Failure returns the latch that holds the store's first disk error.
func (s *Store) Failure() *pebbleutil.Latch { return s.failure.Latch }

// DiskBytes returns the store's disk usage, including obsolete files and files
// being written. It does no I/O and returns 0 after Close.
func (s *Store) DiskBytes() uint64 {
	if err := s.guard.enter(); err != nil {
		return 0
	}
	defer s.guard.leave()
	return s.db.Metrics().DiskSpaceUsage()
}

// Close flushes the store, closes open snapshots and unlocks the directory. It
// waits for running calls; Restore, WriteTo and ForEach return early with
// ErrClosed. Repeated calls return the same result. After an error the directory
// is still unlocked, but unflushed commits may be lost.
//
// Close must not be called from a ForEach callback.
func (s *Store) Close() error {
	s.closeOnce.Do(func() {
		s.guard.close()
		s.closeSnapshots()
		err := s.flusher.flush()
		if closeErr := s.db.Close(); closeErr != nil {
			err = errors.Join(err, fmt.Errorf("close lock store %s: %w", s.dir, closeErr))
		}
		s.closeErr = cmp.Or(s.failure.Err(), err)
	})
	return s.closeErr
}

func (s *Store) get(key []byte) ([]byte, bool, error) {
	value, found, err := pebbleutil.Get(s.db, key)
	if err != nil {
		return nil, false, s.readError(err)
	}
	return value, found, nil
}

// readGeneration returns the replica's current generation, or noGeneration.
func (s *Store) readGeneration(id replicaID) (uint64, error) {
	value, ok, err := s.get(replicaKey(kindCurrent, id))
	if err != nil || !ok {
		return noGeneration, err
	}
	return decodeGeneration(id, value)
}

// apply commits batch atomically without flushing.
func (s *Store) apply(batch *pebble.Batch) error {
	if err := s.failure.Err(); err != nil {
		return err
	}
	if err := s.db.Apply(batch, pebble.NoSync); err != nil {
		return fmt.Errorf("commit to lock store %s: %w", s.dir, err)
	}
	s.flusher.commits.Add(1)
	return nil
}

// update commits the batch that fill builds, unless fill returns an error.
func (s *Store) update(fill func(*pebble.Batch) error) error {
	batch := s.db.NewBatch()
	defer batch.Close()
	if err := fill(batch); err != nil {
		return err
	}
	return s.apply(batch)
}

func (s *Store) readError(err error) error {
	return fmt.Errorf("read lock store %s: %w", s.dir, pebbleutil.WrapCorruption(err, ErrCorrupt))
}

// closeGuard delays Close until running calls finish, because Pebble panics if it
// is used after Close.
type closeGuard struct {
	failure *pebbleutil.Latch // a store that has failed closes itself

	mu struct {
		sync.Mutex
		active int
		closed bool
	}
	closing chan struct{} // closed by close, to interrupt long calls
	idle    chan struct{} // closed after that, when no call is active
}

func newCloseGuard(failure *pebbleutil.Latch) *closeGuard {
	return &closeGuard{failure: failure, closing: make(chan struct{}), idle: make(chan struct{})}
}

// closedErr returns the store's failure, or else ErrClosed.
func (g *closeGuard) closedErr() error { return cmp.Or(g.failure.Err(), ErrClosed) }

// enter registers a call, or returns closedErr. On success the caller must call
// leave.
func (g *closeGuard) enter() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.closed {
		return g.closedErr()
	}
	g.mu.active++
	return nil
}

func (g *closeGuard) leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mu.active--
	if g.mu.closed && g.mu.active == 0 {
		close(g.idle)
	}
}

// close rejects new calls and waits for active ones. It must be called once.
func (g *closeGuard) close() {
	g.mu.Lock()
	g.mu.closed = true
	close(g.closing)
	if g.mu.active == 0 {
		close(g.idle)
	}
	g.mu.Unlock()
	<-g.idle
}

// check returns ErrStopped if stop is closed, or ErrClosed if the store is
// closing. It does not block, and stop may be nil.
func (g *closeGuard) check(stop <-chan struct{}) error {
	select {
	case <-stop:
		return ErrStopped
	case <-g.closing:
		return g.closedErr()
	default:
		return nil
	}
}
