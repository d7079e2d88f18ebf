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

// levelHandler wraps a handler, like the example in the documentation of slog.
type levelHandler struct {
	slog.Handler
	level slog.Level
}

func (h *levelHandler) Enabled(_ context.Context, level slog.Level) bool { return level >= h.level }

// multiHandler has the fields of a handler that passes records to several others.
type multiHandler struct {
	slog.Handler
	others []slog.Handler
}

// The CI job "consumer" checks this with the order of initialization of a real program; see
// internal/repotest/testdata/logs.
func TestStandardLogger_KeepsProgramSettings(t *testing.T) {
	initial := slog.Default()
	t.Cleanup(func() {
		slog.SetDefault(initial)
		log.SetOutput(initialStderr)
		log.SetFlags(log.LstdFlags)
	})
	redirect := func() { // as Dragonboat does
		log.SetOutput(io.Discard)
		log.SetFlags(0)
	}

	redirect()
	log.SetFlags(log.Lshortfile)
	resetStandardLogger()
	require.Equal(t, log.Lshortfile, log.Flags())

	var out bytes.Buffer
	wrapper := &levelHandler{slog.NewJSONHandler(&out, nil), slog.LevelInfo}
	cycle := &multiHandler{Handler: wrapper}
	for range 100 {
		cycle.others = append(cycle.others, &multiHandler{Handler: cycle}, nil)
	}
	for _, h := range []slog.Handler{wrapper, cycle} {
		out.Reset()
		slog.SetDefault(slog.New(h))
		redirect()
		resetStandardLogger()
		log.Print("hello")
		require.Contains(t, out.String(), `"msg":"hello"`)
	}

	once := &levelHandler{initial.Handler(), slog.LevelDebug}
	deep := once
	for range 20 {
		deep = &levelHandler{deep, slog.LevelDebug}
	}
	for _, h := range []slog.Handler{once, deep, multiHandler{slog.DiscardHandler, []slog.Handler{once}}} {
		slog.SetDefault(slog.New(h))
		redirect()
		resetStandardLogger()
		require.True(t, log.Writer() == initialStderr, "the standard logger would call itself through %#v", h)
	}
}
