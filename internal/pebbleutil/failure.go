package pebbleutil

import (
	"fmt"
	"log/slog"
	"sync"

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

// Health latches a store's first failure and logs its problems.
type Health struct {
	*Latch
	name, dir string
	log       *slog.Logger
}

// NewHealth returns the Health of the store in dir. The name, such as "log store",
// prefixes errors and log messages. If log is nil, logging is disabled.
func NewHealth(name, dir string, log *slog.Logger) *Health {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	return &Health{Latch: NewLatch(), name: name, dir: dir, log: log}
}

// Fail marks the store as failed and returns its first failure. The error includes
// the store's name, its directory and the cause. Use it as the value of any
// resulting panic, because the log record may not be written before the process exits.
func (h *Health) Fail(cause error) error {
	if h.Set(h.wrap(cause)) {
		h.logFailure(cause)
	}
	return h.Err()
}

// Panic logs cause and panics with an error in the same form as that of Fail.
func (h *Health) Panic(cause error) {
	h.logFailure(cause)
	panic(h.wrap(cause))
}

func (h *Health) wrap(cause error) error {
	return fmt.Errorf("%s %s failed: %w", h.name, h.dir, cause)
}

func (h *Health) logFailure(cause error) {
	h.log.Error(h.name+" failed", "dir", h.dir, "cause", cause)
}

// LogStall logs the start of a write stall.
func (h *Health) LogStall(info pebble.WriteStallBeginInfo) {
	h.log.Warn(h.name+" writes stalled", "dir", h.dir, "reason", info.Reason)
}

// Logger returns a Pebble logger that writes to the store's log and passes fatal
// errors to onFatal, which must not return.
func (h *Health) Logger(onFatal func(error)) Logger { return Logger{h, onFatal} }

// Logger is a pebble.Logger that, unlike the default, never calls os.Exit. The zero
// value discards messages and panics on fatal errors.
type Logger struct {
	health  *Health
	onFatal func(error)
}

// Infof discards the message.
func (Logger) Infof(string, ...any) {}

// Errorf logs the message.
func (l Logger) Errorf(format string, args ...any) {
	if h := l.health; h != nil {
		h.log.Error(fmt.Sprintf(format, args...), "dir", h.dir)
	}
}

// Fatalf does not return. Pebble calls it when the state on disk is unknown.
func (l Logger) Fatalf(format string, args ...any) {
	err := newFatalError(format, args...)
	if l.onFatal != nil {
		l.onFatal(err)
	}
	panic(err)
}

// fatalError is a Fatalf message. It wraps the last error among the arguments.
type fatalError struct {
	message string
	cause   error
}

func newFatalError(format string, args ...any) error {
	err := &fatalError{message: fmt.Sprintf(format, args...)}
	for _, arg := range args {
		if cause, ok := arg.(error); ok {
			err.cause = cause
		}
	}
	return err
}

func (e *fatalError) Error() string { return e.message }
func (e *fatalError) Unwrap() error { return e.cause }

// WrapCorruption wraps err in sentinel if it is a Pebble corruption error, and
// otherwise returns it unchanged.
func WrapCorruption(err, sentinel error) error {
	if err != nil && pebble.IsCorruptionError(err) {
		return fmt.Errorf("%w: %w", sentinel, err)
	}
	return err
}
