package coordinator

import (
	"context"
	"log/slog"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

const (
	// eventBatchInterval is how long events accumulate before delivery. Waking a
	// goroutine costs several times as much as an event. Log records are not
	// batched, because the process may be about to crash.
	eventBatchInterval = 50 * time.Millisecond

	logBacklog = 1024
)

// dispatcher isolates the coordinator from the application's observers and log
// handler. Each runs on its own goroutine behind a bounded queue.
type dispatcher struct {
	observers   []*subscriber
	propagators []TracePropagator
	copiers     []ContextObserver
	logs        *subscriber       // nil if logging is disabled
	logger      *slog.Logger      // never nil and never blocks
	redaction   *bridge.Redaction // nil if keys are not hidden
}

func newDispatcher(observers []Observer, logger *slog.Logger) *dispatcher {
	d := &dispatcher{logger: slog.New(slog.DiscardHandler)}
	for _, o := range observers {
		d.observers = append(d.observers, newSubscriber(o, observerBacklog, eventBatchInterval))
		if p, ok := o.(TracePropagator); ok {
			d.propagators = append(d.propagators, p)
		}
		if c, ok := o.(ContextObserver); ok {
			d.copiers = append(d.copiers, c)
		}
		if r, ok := o.(bridge.LoggerReceiver); ok {
			r.SetLogger(logger)
		}
		if r, ok := o.(bridge.RedactingObserver); ok && d.redaction == nil {
			d.redaction = r.Redaction()
		}
	}
	minLevel := slog.Level(math.MinInt)
	if logger == nil {
		logger = slog.Default()
		minLevel = slog.LevelWarn
	}
	if logger.Handler() != slog.DiscardHandler {
		d.logs = newSubscriber(logWriter{logger, d.redaction}, logBacklog, 0)
		d.logger = slog.New(&asyncHandler{d.logs, minLevel, logger.Handler})
	}
	return d
}

// notifyOpen gives c to the observers that report its status as well as its events.
func (d *dispatcher) notifyOpen(c *Coordinator) {
	for _, s := range d.observers {
		if o, ok := s.observer.(StatusObserver); ok {
			o.Attach(c)
		}
	}
}

// enabled reports whether there are observers. Hot paths check it before they
// allocate an event.
func (d *dispatcher) enabled() bool { return len(d.observers) > 0 }

// emit queues e for every observer without blocking.
func (d *dispatcher) emit(e Event) {
	for _, s := range d.observers {
		s.put(e)
	}
}

func (d *dispatcher) trace(ctx context.Context) string {
	for _, p := range d.propagators {
		if trace := p.Trace(ctx); trace != "" && len(trace) <= statemachine.MaxTraceBytes {
			return strings.Clone(trace)
		}
	}
	return ""
}

// copyValues returns RequestMeta.Values for a call with this context.
func (d *dispatcher) copyValues(ctx context.Context) context.Context {
	values := context.Background()
	for _, c := range d.copiers {
		values = c.CopyValues(values, ctx)
	}
	return values
}

func (d *dispatcher) droppedLogRecords() uint64 {
	if d.logs == nil {
		return 0
	}
	return d.logs.dropped.Load()
}

// close stops all subscribers and waits up to bridge.FlushTimeout for them to drain.
func (d *dispatcher) close() {
	all := slices.Clone(d.observers)
	if d.logs != nil {
		all = append(all, d.logs)
	}
	for _, s := range all {
		close(s.stop)
	}
	timeout := time.After(bridge.FlushTimeout)
	for _, s := range all {
		select {
		case <-s.stopped:
		case <-timeout:
			return
		}
	}
}

// subscriber delivers events to one Observer.
type subscriber struct {
	observer Observer
	backlog  int
	interval time.Duration
	ready    chan struct{} // notified when pending becomes non-empty or a quarter full
	stop     chan struct{}
	stopped  chan struct{}
	dropped  atomic.Uint64 // total; incremented under mu

	mu      sync.Mutex
	pending []Event
}

func newSubscriber(o Observer, backlog int, interval time.Duration) *subscriber {
	s := &subscriber{
		observer: o,
		backlog:  backlog,
		interval: interval,
		ready:    make(chan struct{}, 1),
		stop:     make(chan struct{}),
		stopped:  make(chan struct{}),
	}
	go s.run()
	return s
}

func (s *subscriber) put(e Event) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case wait.IsClosed(s.stop):
	case len(s.pending) >= s.backlog:
		s.dropped.Add(1)
	default:
		s.pending = append(s.pending, e)
		// The first event starts the batch interval. A burst could fill the backlog before
		// that interval ends, so a second notification cuts it short.
		first := len(s.pending) == 1
		quarterFull := len(s.pending) == s.backlog/4
		if first || quarterFull {
			wait.Notify(s.ready)
		}
	}
}

func (s *subscriber) run() {
	defer close(s.stopped)
	var (
		batch    []Event
		reported uint64
	)
	for {
		select {
		case <-s.ready:
			s.waitForBatch()
		case <-s.stop:
		}
		s.mu.Lock()
		batch, s.pending = s.pending, batch[:0]
		dropped := s.dropped.Load() - reported
		last := wait.IsClosed(s.stop) // if so, put accepts no more events
		s.mu.Unlock()

		for _, e := range batch {
			s.observer.Observe(e)
		}
		clear(batch)
		if dropped > 0 {
			s.observer.Observe(&DroppedEvent{dropped})
			reported += dropped
		}
		if last {
			return
		}
	}
}

// waitForBatch waits for more events. Deadlines are aligned to the wall clock, so
// an idle process wakes once for all its observers.
func (s *subscriber) waitForBatch() {
	if s.interval == 0 {
		return
	}
	elapsed := time.Duration(time.Now().UnixNano()) % s.interval
	select {
	case <-time.After(s.interval - elapsed):
	case <-s.ready:
	case <-s.stop:
	}
}
