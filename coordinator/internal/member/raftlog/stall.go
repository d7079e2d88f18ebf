package raftlog

import (
	"sync/atomic"

	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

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
	wait.Notify(s.changed)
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
