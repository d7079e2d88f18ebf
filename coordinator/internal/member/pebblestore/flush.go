package pebblestore

import (
	"fmt"
	"log/slog"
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
	failure *failure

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

// flushMemTables waits until the current memtables are synced or the store fails.
func (f *flusher) flushMemTables() error {
	done := f.failure.addWaiter()
	defer done()
	if err := f.failure.propagate(); err != nil {
		return err
	}
	flushed, err := f.db.AsyncFlush()
	if err != nil {
		return err
	}
	select {
	case <-flushed:
		return nil
	case <-f.failure.Done():
		return f.failure.propagate()
	}
}

// failure decides whether a background error is returned or causes a panic.
//
// Pebble retries a failed flush or compaction forever, which would block Flush.
// Instead, commits and flushes return the first error, Dragonboat panics, and the
// next start replays the Raft log. If no running call can return the error, the
// store panics itself, because there may never be another commit.
type failure struct {
	*pebbleutil.Health
	stalled    atomic.Bool  // Pebble is stalling a writer
	waiters    atomic.Int32 // running calls that would return a failure
	propagated atomic.Bool  // a call has returned the failure
}

func newFailure(dir string, log *slog.Logger) *failure {
	return &failure{Health: pebbleutil.NewHealth("lock store", dir, log)}
}

// propagate returns the first failure, or nil. The caller must return a failure to its own
// caller, because later background errors then no longer panic on its behalf.
func (f *failure) propagate() error {
	err := f.Err()
	if err != nil {
		f.propagated.Store(true)
	}
	return err
}

// addWaiter registers a call that will return any failure that occurs before it
// calls done.
func (f *failure) addWaiter() (done func()) {
	f.waiters.Add(1)
	return func() { f.waiters.Add(-1) }
}

// record stores cause unless a failure is already stored, and panics if a writer is stalled.
// That writer waits for a flush or compaction that may never succeed, and cannot be woken
// with an error. A crash is better than a replica that silently stops applying entries.
// WriteStallBegin handles writers that stall later.
func (f *failure) record(cause error) {
	if err := f.Fail(cause); f.stalled.Load() {
		panic(err)
	}
}

// listener returns the store's event listener. Pebble calls it with its mutex
// held, so it must not block or call back into Pebble.
func (f *failure) listener() *pebble.EventListener {
	return &pebble.EventListener{
		BackgroundError: func(cause error) {
			f.record(cause)
			if f.waiters.Load() == 0 && !f.propagated.Load() {
				panic(f.Err())
			}
		},
		DataCorruption: func(info pebble.DataCorruptionInfo) {
			// Pebble's default handler is fatal. The reader also gets an error.
			f.record(fmt.Errorf("%w: %s: %w", ErrCorrupt, info.Path, info.Details))
		},
		WriteStallBegin: func(info pebble.WriteStallBeginInfo) {
			f.stalled.Store(true)
			f.LogStall(info)
			if err := f.propagate(); err != nil {
				// A panic on the writer's goroutine could run a deferred Close, which would
				// deadlock on the writer's locks.
				go func() { panic(err) }()
			}
		},
		WriteStallEnd: func() {
			f.stalled.Store(false)
		},
	}
}
