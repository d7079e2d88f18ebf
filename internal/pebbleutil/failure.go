package pebbleutil

import (
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// Latch holds the first error set on it. It is safe for concurrent use.
//
// Stores latch disk errors instead of retrying. After a failed sync, the kernel may
// drop the unwritten pages or mark them clean. A second sync then succeeds although
// the data never reached the disk.
type Latch struct {
	once sync.Once
	err  error // written before done is closed
	done chan struct{}
}

// NewLatch returns an unset latch.
func NewLatch() *Latch { return &Latch{done: make(chan struct{})} }

// Set stores err if the latch is unset, and reports whether it did.
func (l *Latch) Set(err error) (first bool) {
	l.once.Do(func() {
		l.err = err
		first = true
		close(l.done)
	})
	return first
}

// Err returns the stored error, or nil. It does not block.
func (l *Latch) Err() error {
	select {
	case <-l.done:
		return l.err
	default:
		return nil
	}
}

// Done returns a channel that is closed when the latch is set.
func (l *Latch) Done() <-chan struct{} { return l.done }

// Health latches a store's first failure and logs its problems. A store that uses it never
// panics because of its disk: it fails, and closes itself.
type Health struct {
	*Latch
	name, dir  string
	errCorrupt error
	log        *slog.Logger

	fatal      *Latch       // set by Logger.Fatalf
	running    atomic.Bool  // set by Start
	closeStore func() error // valid once running is set
	stalled    atomic.Bool  // Pebble is stalling a writer
}

// NewHealth returns the Health of the store in dir. The name, such as "log store", prefixes errors
// and log messages. Corruption is reported as errCorrupt. If log is nil, logging is disabled.
func NewHealth(name, dir string, errCorrupt error, log *slog.Logger) *Health {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	return &Health{Latch: NewLatch(), fatal: NewLatch(), name: name, dir: dir, errCorrupt: errCorrupt, log: log}
}

// configure makes a database report its failures to h.
func (h *Health) configure(opts *pebble.Options) {
	opts.FS = failStopFS{FS: opts.FS, health: h, dirSync: new(sync.Mutex)}
	opts.Logger = Logger{health: h}
	// Pebble calls the listener with its mutex held, so it must not call back into Pebble.
	events := opts.EventListener
	events.BackgroundError = h.backgroundError
	events.WriteStallBegin = func(info pebble.WriteStallBeginInfo) {
		h.stalled.Store(true)
		h.log.Warn(h.name+" writes stalled", "dir", h.dir, "reason", info.Reason)
	}
	events.WriteStallEnd = func() { h.stalled.Store(false) }
	if events.DataCorruption == nil {
		// Pebble's default handler is fatal. The reader also gets an error.
		events.DataCorruption = func(info pebble.DataCorruptionInfo) {
			_ = h.Fail(fmt.Errorf("%w: %s: %w", h.errCorrupt, info.Path, info.Details))
		}
	}
}

// Start is called once the store is open.
//
// When the store fails, closeStore is called on a new goroutine, possibly more than once. Only
// closing the database keeps Pebble from retrying, without a pause, a compaction that cannot read
// its input.
func (h *Health) Start(closeStore func() error) {
	h.closeStore = closeStore
	h.running.Store(true)
	if h.Err() != nil {
		go h.close()
	}
}

// close ignores the result, which the owner of the store gets from its own call of Close.
func (h *Health) close() { _ = h.closeStore() }

// Fail marks the store as failed and returns its first failure. The error includes
// the store's name, its directory and the cause.
func (h *Health) Fail(cause error) error {
	if h.Set(fmt.Errorf("%s %s failed: %w", h.name, h.dir, cause)) {
		// Formatting Pebble's error itself would add a stack trace.
		h.log.Error(h.name+" failed", "dir", h.dir, "cause", cause.Error())
		if h.running.Load() {
			go h.close()
		}
	}
	return h.Err()
}

// stalledRetryDelay is the pause after a background error while a writer is stalled.
const stalledRetryDelay = 100 * time.Millisecond

// backgroundError handles a failed read of a compaction or of Pebble's other background work.
//
// If a writer is stalled until that compaction succeeds, the store cannot be closed, because
// Pebble cannot wake the writer with an error. The pause keeps the retries from using a whole CPU.
func (h *Health) backgroundError(cause error) {
	_ = h.Fail(WrapCorruption(cause, h.errCorrupt))
	if h.stalled.Load() {
		time.Sleep(stalledRetryDelay)
	}
}

// Logger is a pebble.Logger that, unlike the default, never calls os.Exit. The zero
// value discards messages and panics on fatal errors.
type Logger struct {
	health *Health
}

// Infof discards the message.
func (Logger) Infof(string, ...any) {}

// Errorf logs the message.
func (l Logger) Errorf(format string, args ...any) {
	if h := l.health; h != nil {
		h.log.Error(fmt.Sprintf(format, args...), "dir", h.dir)
	}
}

// Fatalf does not return. Pebble calls it when the state on disk is unknown, or one of its
// invariants is violated. With a Health, Fatalf fails the store and blocks forever.
func (l Logger) Fatalf(format string, args ...any) {
	err := fmt.Errorf(format, args...)
	if l.health != nil {
		l.health.fatal.Set(l.health.Fail(err))
		select {}
	}
	panic(err)
}

// WrapCorruption wraps err in sentinel if it is a Pebble corruption error, and
// otherwise returns it unchanged.
func WrapCorruption(err, sentinel error) error {
	if err != nil && pebble.IsCorruptionError(err) {
		return fmt.Errorf("%w: %w", sentinel, err)
	}
	return err
}
