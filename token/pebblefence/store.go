package pebblefence

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/token"
)

// store wraps the database. It converts Pebble's use-after-close panics into
// errors and rejects all calls after a failed commit.
type store struct {
	db *pebble.DB
	// failure records the first failed commit. Pebble makes a commit visible before
	// it is durable, so after a failure, a receipt read from the database may not be
	// on disk and must not be reported.
	failure *pebbleutil.Latch
}

func newStore(db *pebble.DB) *store { return &store{db: db, failure: pebbleutil.NewLatch()} }

func (s *store) failed() error {
	if err := s.failure.Err(); err != nil {
		return fmt.Errorf("%w: %w", ErrFailed, err)
	}
	return nil
}

// get returns a copy of key's value and whether the key exists.
func (s *store) get(key []byte) (value []byte, found bool, err error) {
	if err := s.failed(); err != nil {
		return nil, false, err
	}
	defer func() {
		if r := recover(); r != nil {
			err = closedError(r)
		}
	}()
	value, found, err = pebbleutil.Get(s.db, key)
	if err != nil {
		return nil, false, fmt.Errorf("pebblefence: read: %w", err)
	}
	return value, found, nil
}

// commit applies batch atomically and syncs. After token.ErrUnknownOutcome or a
// panic, the batch may have been applied. After any other error it was not.
//
// If Pebble cannot write its log, it can panic while holding a lock, which blocks
// concurrent Apply calls forever. Apply therefore runs on its own goroutine, so
// that commit can return when a concurrent commit fails.
func (s *store) commit(batch *pebble.Batch) error {
	if err := s.failed(); err != nil {
		return err
	}
	result := make(chan applyResult, 1)
	go apply(s.db, batch, result)
	select {
	case res := <-result:
		return s.outcome(batch, res)
	case <-s.failure.Done():
		return fmt.Errorf("%w: concurrent commit failed: %w", token.ErrUnknownOutcome, s.failure.Err())
	}
}

// applyResult describes how DB.Apply ended.
type applyResult struct {
	returned bool
	err      error // valid if returned
	panicked any   // valid if !returned; nil if Fatalf called runtime.Goexit
}

func apply(db *pebble.DB, batch *pebble.Batch, result chan<- applyResult) {
	var res applyResult
	defer func() {
		if !res.returned {
			res.panicked = recover()
		}
		result <- res
	}()
	res.err = db.Apply(batch, pebble.Sync)
	res.returned = true
}

// outcome converts the result of Apply into commit's error, or propagates its
// panic.
func (s *store) outcome(batch *pebble.Batch, res applyResult) error {
	if res.returned {
		if res.err != nil {
			// Apply returns only errors that it detects before writing.
			return fmt.Errorf("pebblefence: nothing was written: %w", res.err)
		}
		// A nil error does not prove that the batch is durable. If the sync fails, Apply
		// calls the application's Logger.Fatalf, and if that returns, Apply returns nil.
		// Only the batch still holds the sync error.
		if err := batch.SyncWait(); err != nil {
			s.failure.Set(err)
			return fmt.Errorf("%w: commit: %w", token.ErrUnknownOutcome, err)
		}
		return nil
	}
	started := batch.SeqNum() != 0
	if !started && res.panicked != nil {
		return closedError(res.panicked)
	}
	// Propagate the panic of the application's Fatalf, but record the failure first.
	// A caller such as net/http may recover and serve a retry, which would otherwise
	// find the receipt in Pebble's memory and report a write that is not on disk.
	err := fmt.Errorf("commit did not return: %v", res.panicked)
	s.failure.Set(err)
	if res.panicked != nil {
		panic(res.panicked)
	}
	return fmt.Errorf("%w: %w", token.ErrUnknownOutcome, err)
}

// closedError converts a recovered pebble.ErrClosed into an error and panics
// again with any other value.
func closedError(r any) error {
	if err, ok := r.(error); ok && errors.Is(err, pebble.ErrClosed) {
		return fmt.Errorf("pebblefence: nothing was written: %w", err)
	}
	panic(r)
}
