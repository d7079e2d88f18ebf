package coordinator_test

import (
	"context"
	"log"
	"log/slog"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestLease_SurvivesGarbageCollection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var logs testutil.Buffer
		defer log.SetOutput(log.Writer()) // that of slog.Default
		log.SetOutput(&logs)
		defer slog.SetLogLoggerLevel(slog.SetLogLoggerLevel(slog.LevelWarn))
		withoutLogger := locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.Logger = nil })
		c := locktest.New(t, 1, withoutLogger).Node(1).Coordinator()
		lease, err := c.Acquire(t.Context(), "dropped")
		require.NoError(t, err)
		tok := lease.Token()

		// The runtime runs the cleanup outside the bubble, some time after a collection.
		for deadline := time.Now().Add(time.Hour); !strings.Contains(logs.String(), "key=dropped"); {
			require.True(t, time.Now().Before(deadline), "leak was not logged")
			runtime.GC()
			time.Sleep(harness.ShortTTL)
		}

		_, err = c.TryAcquire(t.Context(), "dropped")
		var locked *coordinator.LockedError
		require.ErrorAs(t, err, &locked)
		require.Equal(t, tok, locked.Holders[0].Token)
	})
}

// blockingHandler blocks from the time full is set until drained is closed. Unlike a
// slog.TextHandler it has no mutex, on which a second node would wait and stop virtual time.
type blockingHandler struct {
	full, blocked atomic.Bool
	drained       <-chan struct{}
}

func (h *blockingHandler) Enabled(context.Context, slog.Level) bool { return true }
func (h *blockingHandler) WithAttrs([]slog.Attr) slog.Handler       { return h }
func (h *blockingHandler) WithGroup(string) slog.Handler            { return h }

func (h *blockingHandler) Handle(context.Context, slog.Record) error {
	if h.full.Load() {
		h.blocked.Store(true)
		<-h.drained
	}
	return nil
}

// The loop that proposes expiries also logs when it detects a pause, so a blocked
// log handler must not block that loop.
func TestLogger_BlockedHandlerDoesNotStallExpiry(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		handler := &blockingHandler{drained: t.Context().Done()}
		c := harness.New(t, 3, locktest.WithLogger(slog.New(handler)))
		require.NoError(t, c.MoveLeader(ctx, "key", 1))
		lease, err := c.Node(2).Coordinator().Acquire(ctx, "key", coordinator.WithTTL(harness.ShortTTL))
		require.NoError(t, err)

		time.Sleep(harness.ElectionTimeout) // the new leader's loop detects a pause only once it is active
		handler.full.Store(true)
		c.Node(1).Clock().Advance(6 * time.Second)
		require.NoError(t, c.Await(ctx, "a blocked write", handler.blocked.Load))
		c.Node(2).Kill()

		next, err := c.Node(3).Coordinator().Acquire(ctx, "key")
		require.NoError(t, err)
		require.Greater(t, next.Token(), lease.Token())
		c.Node(1).Close()
	})
}

func TestClose_TransfersLeadershipToReachableMember(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		c := locktest.New(t, 5, locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.Groups = 1 }))
		require.NoError(t, c.MoveLeader(ctx, "key", 1))
		leader := c.Node(1).Coordinator()

		c.Node(3).Kill()
		c.Node(1).Close()

		// Node 1 sends heartbeats until it stops, so it can only have seen a new
		// leader through a transfer.
		require.Contains(t, []coordinator.NodeID{2, 4, 5}, leader.Status().Groups[0].Leader)
	})
}
