package raftlog

import (
	"fmt"
	"log/slog"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"github.com/palisade-go/palisade/internal/pebbleutil"
)

// failure decides which disk errors crash the process.
//
// A failed write or sync is returned to its caller, unless Pebble would not survive
// that; see walError. A failed flush or compaction has no caller, and Pebble would retry
// it forever, so it crashes the process.
type failure struct {
	*pebbleutil.Health

	// open is false during Open and Close, which return errors instead of crashing.
	open atomic.Bool
	// writing counts the goroutines inside a Pebble call that may rotate the WAL.
	writing atomic.Int32
}

func newFailure(dir string, log *slog.Logger) *failure {
	return &failure{Health: pebbleutil.NewHealth("log store", dir, log)}
}

// fatal records cause and crashes the process.
func (f *failure) fatal(cause error) { crash(f.Fail(cause)) }

// walError records and returns the result of a WAL operation.
//
// When a WAL is full, the write that finds it so also rotates to a new file. If that fails,
// Pebble panics and then unlocks an unlocked mutex, which kills the process without printing
// the cause. walError cannot tell whether a write is rotating, so it crashes first, with the
// cause, whenever one is inside Pebble.
//
// If none is, the error comes from Pebble's background write or sync. Pebble returns it to
// the callers that wait for the sync, and txn.commit keeps later writes from reaching
// Pebble.
func (f *failure) walError(err error) error {
	if err == nil || !f.open.Load() {
		return err
	}
	failed := f.Fail(err)
	if f.writing.Load() > 0 {
		crash(failed)
	}
	return err
}

// crash panics with err and does not return. The caller may be inside Pebble, where a panic
// would run Pebble's deferred calls, which could deadlock or fail and hide err. So crash
// panics on a new goroutine and blocks the calling one.
func crash(err error) {
	go func() { panic(err) }()
	select {}
}

// listener returns the store's event listener. Pebble calls it with its mutex held, so it
// must not call back into Pebble.
//
// A background error, which is a failed flush or compaction, crashes the process. Writers
// that Pebble has stalled wait for that work. They cannot be woken with an error and would
// wait forever.
func listener(failure *failure, stall *stallNotifier) *pebble.EventListener {
	return &pebble.EventListener{
		BackgroundError: func(cause error) {
			if err := failure.Fail(cause); failure.open.Load() {
				crash(err)
			}
		},
		DataCorruption: func(info pebble.DataCorruptionInfo) {
			// Pebble's default handler is fatal. The reader also gets an error.
			_ = failure.Fail(fmt.Errorf("%w: %s: %w", ErrCorrupt, info.Path, info.Details))
		},
		WriteStallBegin: func(info pebble.WriteStallBeginInfo) {
			stall.set(true)
			failure.LogStall(info)
		},
		WriteStallEnd: func() { stall.set(false) },
	}
}

// stallNotifier tells Dragonboat about Pebble's write stalls. Dragonboat then rejects
// proposals with ErrSystemBusy instead of queuing them behind a blocked worker.
//
// It calls Dragonboat from its own goroutine. A call from the event listener could deadlock:
//
//  1. Pebble reports a stall while it holds its own mutex.
//  2. NodeHost.RemoveData holds a Dragonboat mutex and writes to this store, so it waits
//     for Pebble's mutex.
//  3. Dragonboat's stall callback waits for the mutex that RemoveData holds.
type stallNotifier struct {
	stalled atomic.Bool
	changed chan struct{} // capacity 1
	stop    chan struct{}
	done    chan struct{} // nil until start; closed when the goroutine exits
}

func newStallNotifier() *stallNotifier {
	return &stallNotifier{changed: make(chan struct{}, 1), stop: make(chan struct{})}
}

// set never blocks.
func (s *stallNotifier) set(stalled bool) {
	s.stalled.Store(stalled)
	select {
	case s.changed <- struct{}{}:
	default: // a notification is already pending
	}
}

// start calls fn sequentially on state changes until close. Rapid changes are
// coalesced, and fn may block. start must be called at most once.
func (s *stallNotifier) start(fn func(stalled bool)) {
	s.done = make(chan struct{})
	go func() {
		defer close(s.done)
		notified := false // the value last passed to fn
		for {
			select {
			case <-s.stop:
				return
			case <-s.changed:
			}
			if stalled := s.stalled.Load(); stalled != notified {
				notified = stalled
				fn(stalled)
			}
		}
	}()
}

// close stops the notifier and waits for a running callback. It must be called
// once.
func (s *stallNotifier) close() {
	close(s.stop)
	if s.done != nil {
		<-s.done
	}
}
