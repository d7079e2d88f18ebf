package coordinator

import (
	"context"
	"sync"
	"time"
)

// feed hands events to the observers of a node. A nil feed has none.
type feed struct {
	outlets  []*outlet
	carriers []TracePropagator
}

// maxFeedEnd is how long a closing node lets its observers be told of the rest.
const maxFeedEnd = time.Second

const (
	// maxGather is how long events gather before an observer is told of them, unless
	// gatherCount are there before. To wake a goroutine costs several times what an
	// event does, and a pair of an acquire and a release has three.
	maxGather   = 50 * time.Millisecond
	gatherCount = ObserverBacklog / 4
)

// newFeed returns a feed that runs, or nil without observers.
func newFeed(observers []Observer) *feed {
	if len(observers) == 0 {
		return nil
	}
	f := &feed{}
	for _, o := range observers {
		out := &outlet{observer: o, wake: make(chan struct{}, 1), ending: make(chan struct{}), stopped: make(chan struct{})}
		f.outlets = append(f.outlets, out)
		if carrier, ok := o.(TracePropagator); ok {
			f.carriers = append(f.carriers, carrier)
		}
		go out.run()
	}
	return f
}

// tell never blocks.
func (f *feed) tell(e Event) {
	for _, out := range f.outlets {
		out.put(e)
	}
}

// trace returns what travels of the trace of an acquire, empty for nothing.
func (f *feed) trace(ctx context.Context) string {
	if f == nil {
		return ""
	}
	for _, carrier := range f.carriers {
		if trace := carrier.Trace(ctx); trace != "" {
			return trace
		}
	}
	return ""
}

// end tells the observers of what is left, and waits for them a while.
func (f *feed) end() {
	if f == nil {
		return
	}
	for _, out := range f.outlets {
		out.end()
	}
	patience := time.NewTimer(maxFeedEnd)
	defer patience.Stop()
	for _, out := range f.outlets {
		select {
		case <-out.stopped:
		case <-patience.C:
			return
		}
	}
}

// outlet is the end of a feed at one observer.
type outlet struct {
	observer Observer
	// wake has room for one: it says that something is there that was not before, or
	// that gatherCount events are.
	wake    chan struct{}
	ending  chan struct{} // closed by end
	stopped chan struct{} // closed by the goroutine at its end

	mu      sync.Mutex
	waiting []Event
	dropped uint64 // since the last of waiting was put there
	ended   bool
}

// put never blocks.
func (out *outlet) put(e Event) {
	out.mu.Lock()
	if out.ended || len(out.waiting) >= ObserverBacklog {
		out.dropped++
		out.mu.Unlock()
		return
	}
	out.waiting = append(out.waiting, e)
	count := len(out.waiting)
	out.mu.Unlock()
	if count == 1 || count == gatherCount {
		select {
		case out.wake <- struct{}{}:
		default:
		}
	}
}

// end is called once.
func (out *outlet) end() {
	out.mu.Lock()
	out.ended = true
	out.mu.Unlock()
	close(out.ending)
}

// run is the goroutine of the observer. It ends when the feed does.
func (out *outlet) run() {
	defer close(out.stopped)
	var events []Event
	for ended := false; !ended; {
		select {
		case <-out.wake:
			out.gather()
		case <-out.ending:
		}
		var dropped uint64
		events, dropped, ended = out.take(events)
		for i, e := range events {
			out.observer.Observe(e)
			events[i] = nil
		}
		if dropped > 0 {
			out.observer.Observe(&DroppedEvent{dropped})
		}
	}
}

// gather waits for more events. All observers stop waiting at the same moments, so
// that a process which sleeps is woken once for all of them.
func (out *outlet) gather() {
	select {
	case <-time.After(maxGather - time.Duration(time.Now().UnixNano())%maxGather):
	case <-out.wake:
	case <-out.ending:
	}
}

// take empties the outlet into spare, whose memory is used again.
func (out *outlet) take(spare []Event) (events []Event, dropped uint64, ended bool) {
	out.mu.Lock()
	defer out.mu.Unlock()
	events, dropped = out.waiting, out.dropped
	out.waiting, out.dropped = spare[:0], 0
	return events, dropped, out.ended
}
