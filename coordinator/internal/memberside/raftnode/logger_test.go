package raftnode

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	sm "github.com/lni/dragonboat/v4/statemachine"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/internal/testutil"
)

// captureLog collects Dragonboat's log output for the duration of a test.
func captureLog(t *testing.T) *testutil.Buffer {
	buffer := &testutil.Buffer{}
	t.Cleanup(addLogger(slog.New(slog.NewTextHandler(buffer, &slog.HandlerOptions{Level: slog.LevelDebug}))))
	return buffer
}

func TestDragonboatLogger(t *testing.T) {
	dragonboatLog.mu.Lock()
	clear(dragonboatLog.last)
	dragonboatLog.mu.Unlock()

	t.Run("levels", func(t *testing.T) {
		buffer := captureLog(t)
		l := dragonboatLogger("raft")
		l.Debugf("debug-of-%s", t.Name())
		l.Infof("info-of-%s", t.Name())
		l.Warningf("warning-of-%s", t.Name())
		l.Errorf("error-of-%s", t.Name())
		require.NotContains(t, buffer.String(), "debug-of-")
		require.NotContains(t, buffer.String(), "info-of-")
		require.Contains(t, buffer.String(), "level=DEBUG msg=warning-of-")
		require.Contains(t, buffer.String(), "level=ERROR msg=error-of-")
		require.Contains(t, buffer.String(), "engine=raft")
	})

	t.Run("snapshot stopped by Close", func(t *testing.T) {
		buffer := captureLog(t)
		dragonboatLogger("rsm").Errorf("failed to load, %v", sm.ErrSnapshotStopped)
		require.Contains(t, buffer.String(), `level=DEBUG msg="failed to load`)
	})

	t.Run("writes once per logger", func(t *testing.T) {
		first, second := captureLog(t), captureLog(t)
		both := slog.New(slog.NewTextHandler(first, &slog.HandlerOptions{Level: slog.LevelDebug}))
		t.Cleanup(addLogger(both))
		t.Cleanup(addLogger(both))
		dragonboatLogger("raft").Warningf("each-once")
		require.Equal(t, 2, strings.Count(first.String(), "each-once"), "two loggers share this buffer")
		require.Equal(t, 1, strings.Count(second.String(), "each-once"))
	})

	t.Run("removed logger", func(t *testing.T) {
		buffer := &testutil.Buffer{}
		remove := addLogger(slog.New(slog.NewTextHandler(buffer, nil)))
		remove()
		remove() // idempotent
		dragonboatLogger("raft").Errorf("after removal")
		require.Empty(t, buffer.String())
	})

	t.Run("rate limit", func(t *testing.T) {
		now := time.Now()
		kind := t.Name()
		suppressed, allowed := allowLog(kind, now)
		require.True(t, allowed)
		require.Zero(t, suppressed)
		for i := range 3 {
			_, allowed = allowLog(kind, now.Add(time.Duration(i)*time.Second))
			require.False(t, allowed)
		}
		_, allowed = allowLog(kind+" another", now)
		require.True(t, allowed)
		suppressed, allowed = allowLog(kind, now.Add(logInterval))
		require.True(t, allowed)
		require.Equal(t, 3, suppressed)
		suppressed, allowed = allowLog(kind, now.Add(2*logInterval))
		require.True(t, allowed)
		require.Zero(t, suppressed)
	})

	t.Run("panic value holds the cause", func(t *testing.T) {
		buffer := captureLog(t)
		err := pebbleutil.CatchPanic(func() error {
			dragonboatLogger("rsm").Panicf("broken %d", 7)
			return nil
		})
		var failure *fatalError
		require.True(t, errors.As(err, &failure))
		require.EqualError(t, err, "rsm: broken 7")
		require.Contains(t, buffer.String(), "broken 7")
	})
}

// initialStderr is os.Stderr before the testing package replaces it for go test -json.
var initialStderr = os.Stderr

// initialLogger is the default logger of slog before any test replaces it.
var initialLogger = slog.Default()

// Linking Dragonboat must not change the standard logger.
func TestStandardLogger_Restored(t *testing.T) {
	require.Same(t, initialStderr, log.Writer())
	require.Equal(t, log.LstdFlags, log.Flags())
	require.Empty(t, log.Prefix())
}

func TestStandardLogger_KeepsCustomOutput(t *testing.T) {
	var out bytes.Buffer
	log.SetOutput(&out)
	log.SetFlags(log.Lmicroseconds)
	t.Cleanup(func() {
		log.SetOutput(initialStderr)
		log.SetFlags(log.LstdFlags)
	})
	resetIfRedirected()
	require.Same(t, &out, log.Writer())
	require.Equal(t, log.Lmicroseconds, log.Flags())
}

// redirectLikeDragonboat changes the standard logger as the initialization of Dragonboat does. When
// the test ends, the standard logger and the default logger of slog are restored.
func redirectLikeDragonboat(t *testing.T) {
	log.SetOutput(io.Discard)
	log.SetFlags(0)
	t.Cleanup(func() {
		slog.SetDefault(initialLogger)
		log.SetOutput(initialStderr)
		log.SetFlags(log.LstdFlags)
	})
}

func TestStandardLogger_KeepsCustomFlags(t *testing.T) {
	redirectLikeDragonboat(t)
	log.SetFlags(log.Lshortfile)
	resetStandardLogger()
	require.Equal(t, log.Lshortfile, log.Flags())
}

// The CI job "consumer" checks this with the order of initialization of a real program; see
// internal/repotest/testdata/logs.
func TestStandardLogger_FollowsJSONAndTextHandlers(t *testing.T) {
	var out bytes.Buffer
	for want, handler := range map[string]slog.Handler{
		`"msg":"hello"`: slog.NewJSONHandler(&out, nil),
		"msg=hello":     slog.NewTextHandler(&out, nil).WithAttrs([]slog.Attr{slog.Int("pid", 1)}),
	} {
		slog.SetDefault(slog.New(handler))
		redirectLikeDragonboat(t)
		resetStandardLogger()
		log.Print("hello")
		require.Contains(t, out.String(), want)
	}
}

// forwardingHandler passes its records to a logger that it keeps in a field.
type forwardingHandler struct {
	slog.Handler
	next *slog.Logger
}

func (h forwardingHandler) Handle(ctx context.Context, record slog.Record) error {
	return h.next.Handler().Handle(ctx, record)
}

// The test examines the standard logger's output instead of logging a message, which would hang
// if that output were the handler.
func TestStandardLogger_DoesNotFollowOtherHandlers(t *testing.T) {
	// These are the calls of a program's init function that runs before Dragonboat's.
	handler := forwardingHandler{Handler: slog.NewTextHandler(io.Discard, nil), next: slog.Default()}
	slog.SetDefault(slog.New(handler))
	log.SetOutput(os.Stderr)

	redirectLikeDragonboat(t)
	resetStandardLogger()
	require.Same(t, os.Stderr, log.Writer(), "the standard logger would call itself")
}
