package pebblestore

import (
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"github.com/palisade-go/palisade/internal/pebbleutil"
)

// flusher makes commits durable. A caller that arrives during a flush cannot rely on that
// flush, because the caller's commits may be in a newer memtable. All such callers share the
// next flush, so any number of groups that sync at about the same time cost two flushes in
// total.
type flusher struct {
	db      *pebble.DB
	failure *pebbleutil.Health

	// commits counts applied batches. It is incremented before a commit returns, so
	// flush always sees its caller's commits.
	commits atomic.Uint64

	mu struct {
		sync.Mutex
		durable uint64     // number of commits known to be on disk
		running *flushCall // nil if idle
		next    *flushCall // queued behind running, or nil
	}
}

// flushCall is one flush, shared by all callers waiting for it.
type flushCall struct {
	done chan struct{} // closed when err is set
	err  error
}

// flush makes all earlier commits durable. It waits for at most two Pebble
// flushes, and for none if there are no new commits.
func (f *flusher) flush() error {
	f.mu.Lock()
	if f.mu.durable >= f.commits.Load() {
		f.mu.Unlock()
		return nil
	}
	if call := f.mu.next; call != nil {
		f.mu.Unlock()
		<-call.done
		return call.err
	}
	call := &flushCall{done: make(chan struct{})}
	previous := f.mu.running
	f.mu.next = call
	f.mu.Unlock()

	if previous != nil {
		<-previous.done
	}
	call.err = f.run(call)
	close(call.done)
	return call.err
}

// run performs the flush for call. Only commits counted before the flush starts
// are marked durable. They include the commits of every waiting caller, because
// callers can join a flush only before it starts.
func (f *flusher) run(call *flushCall) error {
	f.mu.Lock()
	f.mu.next = nil
	f.mu.running = call
	target := f.commits.Load()
	done := f.mu.durable >= target
	f.mu.Unlock()

	var err error
	if !done {
		err = f.flushMemTables()
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.running = nil
	if err == nil {
		f.mu.durable = target
	}
	return err
}

// flushMemTables waits until the current memtables are synced or the store fails. Pebble does not
// see disk errors and completes the flush after one, so only the store's failure tells whether the
// data was written.
func (f *flusher) flushMemTables() error {
	if err := f.failure.Err(); err != nil {
		return err
	}
	flushed, err := f.db.AsyncFlush()
	if err != nil {
		return err
	}
	select {
	case <-flushed:
	case <-f.failure.Done():
	}
	return f.failure.Err()
}
