package pebblefence

import (
	"errors"
	"fmt"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"github.com/palisade-go/palisade/token"
)

// store is the database as the guard uses it: calls that the engine ends with a
// panic because it is closed return an error, and no call is made after a commit
// has failed.
type store struct {
	db *pebble.DB
	// failure is what went wrong at the first commit that failed. It is set
	// once, and never taken back: the engine shows a commit to readers before it
	// is on disk, so after a failure what can be read may be lost at the next
	// start. An operation that is found then must not be reported as done.
	failure error
	happens chan struct{} // closed by fail when failure is set
	once    sync.Once
}

func newStore(db *pebble.DB) *store { return &store{db: db, happens: make(chan struct{})} }

func (s *store) fail(cause error) {
	s.once.Do(func() {
		s.failure = cause
		close(s.happens)
	})
}

func (s *store) failed() error {
	select {
	case <-s.happens:
		return fmt.Errorf("%w: %w", ErrFailed, s.failure)
	default:
		return nil
	}
}

// get returns a copy of the value of key, and whether there is one.
func (s *store) get(key []byte) (value []byte, found bool, err error) {
	if err := s.failed(); err != nil {
		return nil, false, err
	}
	defer func() {
		if r := recover(); r != nil {
			value, found, err = nil, false, closed(r)
		}
	}()
	stored, closer, err := s.db.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, false, nil
	}
	if err != nil {
		return nil, false, fmt.Errorf("pebblefence: read: %w", err)
	}
	value = append([]byte{}, stored...)
	if err := closer.Close(); err != nil {
		return nil, false, fmt.Errorf("pebblefence: read: %w", err)
	}
	return value, true, nil
}

// commit makes the batch durable, whole or not at all. On token.ErrUnknown, and
// when it leaves by a panic of the engine, it is one of the two; the store then
// has failed. On every other error nothing was applied.
//
// The engine is called in a goroutine of its own. When it can't write its log it
// panics, with a lock that it never gives back: whoever commits at that time would
// wait for it for ever.
func (s *store) commit(batch *pebble.Batch) error {
	if err := s.failed(); err != nil {
		return err
	}
	ended := make(chan applied, 1)
	go apply(s.db, batch, ended)
	select {
	case a := <-ended:
		return s.outcome(batch, a)
	case <-s.happens:
		return fmt.Errorf("%w: another commit failed before this one returned: %w", token.ErrUnknownOutcome, s.failure)
	}
}

// applied is how a call of the engine's Apply ended.
type applied struct {
	returned bool
	err      error // if it returned
	panicked any   // if it did not; nil if the logger's Fatalf ended the goroutine
}

func apply(db *pebble.DB, batch *pebble.Batch, ended chan<- applied) {
	var a applied
	defer func() {
		if !a.returned {
			a.panicked = recover()
		}
		ended <- a
	}()
	a.err = db.Apply(batch, pebble.Sync)
	a.returned = true
}

// outcome returns what has become of the batch, or panics as the engine did.
func (s *store) outcome(batch *pebble.Batch, a applied) error {
	if a.returned {
		if a.err != nil {
			// The engine returns only what it finds before it begins.
			return fmt.Errorf("pebblefence: nothing was written: %w", a.err)
		}
		// Apply returns nil also after a Fatalf that returned. What the log said is
		// kept in the batch.
		if err := batch.SyncWait(); err != nil {
			s.fail(err)
			return fmt.Errorf("%w: commit: %w", token.ErrUnknownOutcome, err)
		}
		return nil
	}
	if begun := batch.SeqNum() != 0; !begun && a.panicked != nil {
		return closed(a.panicked)
	}
	// A failed commit goes to the Fatalf of the database's logger, which ends the
	// process, or panics because its owner wants that. So the panic goes on; the note
	// stays for a program that catches it further up, as an HTTP server does.
	err := fmt.Errorf("commit did not return: %v", a.panicked)
	s.fail(err)
	if a.panicked != nil {
		panic(a.panicked)
	}
	return fmt.Errorf("%w: %w", token.ErrUnknownOutcome, err)
}

// closed returns the error of a panic with which the engine says that it is
// closed, and panics again with every other.
func closed(r any) error {
	if err, ok := r.(error); ok && errors.Is(err, pebble.ErrClosed) {
		return fmt.Errorf("pebblefence: nothing was written: %w", err)
	}
	panic(r)
}
