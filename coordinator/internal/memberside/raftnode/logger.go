package raftnode

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/logger"
	sm "github.com/lni/dragonboat/v4/statemachine"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
)

// dragonboatLog forwards Dragonboat's log output to the loggers of all open
// Nodes. Warnings are logged at debug level, because Dragonboat warns about
// routine events such as elections and dropped proposals.
//
// Dragonboat has one logger per process and does not say which Node a message
// concerns, so every logger receives every message. If the program has set
// Dragonboat's logger factory before the first Open, that logger stays in place
// and must not block.
var dragonboatLog struct {
	once  sync.Once
	mu    sync.Mutex
	sinks []*slog.Logger // one for each open Node
	last  map[string]*logLimit
}

// logLimit is the rate limit of one kind of message.
type logLimit struct {
	next       time.Time
	suppressed int
}

// logInterval is the minimum time between two messages of the same kind.
const logInterval = 5 * time.Second

// addLogger forwards Dragonboat's output to log until remove is called.
//
// A Node in a testing/synctest bubble receives nothing. Suppose two tests run in parallel,
// each with a cluster in its own bubble. Dragonboat logs on a goroutine of the first, which
// then wakes the log handler of the second, and the runtime aborts the process.
func addLogger(log *slog.Logger) (remove func()) {
	dragonboatLog.once.Do(func() {
		// SetLoggerFactory panics if the program has already set a factory.
		defer func() { _ = recover() }()
		logger.SetLoggerFactory(func(name string) logger.ILogger { return dragonboatLogger(name) })
	})
	if clock.InBubble() {
		return func() {}
	}
	dragonboatLog.mu.Lock()
	defer dragonboatLog.mu.Unlock()
	dragonboatLog.sinks = append(dragonboatLog.sinks, log)
	var once sync.Once
	return func() {
		once.Do(func() {
			dragonboatLog.mu.Lock()
			defer dragonboatLog.mu.Unlock()
			at := slices.Index(dragonboatLog.sinks, log)
			dragonboatLog.sinks = slices.Delete(dragonboatLog.sinks, at, at+1)
		})
	}
}

// dragonboatLogger is the logger of the named Dragonboat package.
type dragonboatLogger string

var _ logger.ILogger = dragonboatLogger("")

func (dragonboatLogger) SetLevel(logger.LogLevel) {}
func (dragonboatLogger) Debugf(string, ...any)    {}
func (dragonboatLogger) Infof(string, ...any)     {}

func (l dragonboatLogger) Warningf(format string, args ...any) { l.log(slog.LevelDebug, format, args) }

// Errorf logs an error, unless it only reports that closing a replica interrupted a snapshot.
func (l dragonboatLogger) Errorf(format string, args ...any) {
	level := slog.LevelError
	for _, arg := range args {
		if err, ok := arg.(error); ok && errors.Is(err, sm.ErrSnapshotStopped) {
			level = slog.LevelDebug
		}
	}
	l.log(level, format, args)
}

// Panicf fails the Node whose worker calls it; see stopWorker. If that returns, Panicf panics with
// an error, because NewNodeHost swallows other panic values.
func (l dragonboatLogger) Panicf(format string, args ...any) {
	// With %+v, Dragonboat's errors would include a stack trace.
	err := &fatalError{pkg: string(l), text: fmt.Sprintf(strings.ReplaceAll(format, "%+v", "%v"), args...)}
	for _, arg := range args {
		if cause, ok := arg.(error); ok {
			err.cause = cause
		}
	}
	if !errors.Is(err, errInvalidSnapshot) { // the transport logs that as a warning
		l.emit(slog.LevelError, err.text, 0)
	}
	stopWorker(err)
	panic(err)
}

// fatalError is the panic value for a fatal Dragonboat error.
type fatalError struct {
	pkg, text string
	cause     error // the last error among the arguments, or nil
}

func (e *fatalError) Error() string { return e.pkg + ": " + e.text }
func (e *fatalError) Unwrap() error { return e.cause }

func (l dragonboatLogger) log(level slog.Level, format string, args []any) {
	suppressed, allowed := allowLog(string(l)+format, time.Now())
	if allowed {
		l.emit(level, fmt.Sprintf(format, args...), suppressed)
	}
}

// allowLog reports whether a message may be logged now, and how many of its kind
// were suppressed since the last one. Kinds are Dragonboat's format strings, so
// their number is bounded.
func allowLog(kind string, now time.Time) (suppressed int, allowed bool) {
	dragonboatLog.mu.Lock()
	defer dragonboatLog.mu.Unlock()
	if dragonboatLog.last == nil {
		dragonboatLog.last = make(map[string]*logLimit)
	}
	q := dragonboatLog.last[kind]
	if q == nil {
		q = &logLimit{}
		dragonboatLog.last[kind] = q
	}
	if now.Before(q.next) {
		q.suppressed++
		return 0, false
	}
	suppressed = q.suppressed
	*q = logLimit{next: now.Add(logInterval)}
	return suppressed, true
}

func (l dragonboatLogger) emit(level slog.Level, text string, suppressed int) {
	dragonboatLog.mu.Lock()
	sinks := slices.Clone(dragonboatLog.sinks)
	dragonboatLog.mu.Unlock()
	attrs := []slog.Attr{slog.String("engine", string(l))}
	if suppressed > 0 {
		attrs = append(attrs, slog.Int("suppressed", suppressed))
	}
	seen := make(map[*slog.Logger]bool)
	for _, sink := range sinks {
		if !seen[sink] {
			seen[sink] = true
			sink.LogAttrs(context.Background(), level, text, attrs...)
		}
	}
}

// Dragonboat's logging library, capnslog, redirects the standard logger and clears its flags and
// prefix during package initialization. This init runs later. The packages that import this one,
// including main, are initialized after it, but Go may initialize any other package earlier.
func init() { resetIfRedirected() }

// resetIfRedirected resets the standard logger, unless the program has set its output since
// Dragonboat did.
func resetIfRedirected() {
	if fmt.Sprintf("%T", log.Writer()) == "capnslog.packageWriter" {
		resetStandardLogger()
	}
}

// resetStandardLogger sends the standard logger's output to the default handler of slog if that is
// slog's JSON or text handler, and otherwise to standard error. If the program called
// log.SetOutput, SetFlags or SetPrefix before Dragonboat did, those values are lost.
//
// Any other handler may write to the standard logger, so that logger must not write to the handler:
//
//  1. A program's handler passes its records to slog's initial handler, which writes to the
//     standard logger. The program calls slog.SetDefault, which redirects the standard logger to
//     the program's handler.
//  2. The program undoes that with log.SetOutput, as https://go.dev/issue/61892 advises.
//  3. Dragonboat overwrites that output. Suppose that this function then repeats slog.SetDefault.
//  4. The standard logger locks its mutex and calls the handler, which calls the standard logger.
//     The program hangs at its first message.
//
// docs/operations/operations.md therefore asks programs to set other handlers in main, which runs
// later.
func resetStandardLogger() {
	log.SetOutput(os.Stderr)
	if log.Flags() == 0 { // as Dragonboat left them
		log.SetFlags(log.LstdFlags)
	}
	switch slog.Default().Handler().(type) {
	case *slog.JSONHandler, *slog.TextHandler:
		slog.SetDefault(slog.Default()) // redirects the standard logger again
	}
}
