package logs_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/logs"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

func TestMain(m *testing.M) { harness.Main(m) }

var request = coordinator.RequestMeta{
	Request: 7, Keys: []string{"order/4711", "stock/1"}, RequestID: "id", TTL: time.Minute, Group: 3, Token: token.Token(42),
	Access: coordinator.Access{Mode: coordinator.ModeSemaphore, Permits: 2, Capacity: 5},
	Values: context.WithValue(context.Background(), secretKey{}, "secret"),
}

type secretKey struct{}

// newLog returns a buffer and a logger that writes to it without timestamps.
func newLog(level slog.Level) (*testutil.Buffer, *slog.Logger) {
	b := &testutil.Buffer{}
	withoutTime := func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey {
			return slog.Attr{}
		}
		return a
	}
	return b, slog.New(slog.NewTextHandler(b, &slog.HandlerOptions{Level: level, ReplaceAttr: withoutTime}))
}

func TestObserver_Records(t *testing.T) {
	const attrs = `key=order/4711 keys=2 mode=semaphore permits=2 capacity=5 request=7 request_id=id token=42 group=3 ttl=1m0s`
	cause := errors.New("cause")
	for _, test := range []struct {
		event coordinator.Event
		want  string
	}{
		{
			&coordinator.StateEvent{RequestMeta: request, From: coordinator.StateRequested, To: coordinator.StateQueued, Duration: time.Second},
			`level=DEBUG msg="request queued" ` + attrs + ` from=requested to=queued duration=1s`,
		}, {
			&coordinator.StateEvent{RequestMeta: request, From: coordinator.StateQueued, To: coordinator.StateActive, Duration: time.Second, Result: coordinator.ResultAcquired},
			`level=DEBUG msg="lease acquired" ` + attrs + ` from=queued to=active duration=1s`,
		}, {
			&coordinator.StateEvent{RequestMeta: request, From: coordinator.StateActive, To: coordinator.StateReleasing, Duration: time.Second, Remaining: time.Hour},
			`level=DEBUG msg="lease released" ` + attrs + ` from=active to=releasing duration=1s remaining=1h0m0s`,
		}, {
			&coordinator.StateEvent{RequestMeta: request, From: coordinator.StateReleasing, To: coordinator.StateReleased, Duration: time.Second},
			`level=DEBUG msg="release confirmed" ` + attrs + ` from=releasing to=released duration=1s`,
		}, {
			&coordinator.StateEvent{RequestMeta: request, From: coordinator.StateActive, To: coordinator.StateLost, Duration: time.Second, Loss: coordinator.LossRenewalTimeout, Err: cause},
			`level=WARN msg="lease lost" ` + attrs + ` from=active to=lost duration=1s loss=renewal_timeout error=cause`,
		}, {
			&coordinator.StateEvent{RequestMeta: request, From: coordinator.StateActive, To: coordinator.StateLost, Duration: time.Second, Loss: coordinator.LossStopped, Err: cause},
			`level=WARN msg="lease lost" ` + attrs + ` from=active to=lost duration=1s loss=stopped error=cause`,
		}, {
			&coordinator.StateEvent{RequestMeta: request, From: coordinator.StateActive, To: coordinator.StateLost, Duration: time.Second, Loss: coordinator.LossClosed, Err: cause},
			`level=INFO msg="lease ended by close" ` + attrs + ` from=active to=lost duration=1s loss=closed error=cause`,
		}, {
			&coordinator.LateReleaseEvent{RequestMeta: request, After: time.Second, Loss: coordinator.LossExpired},
			`level=WARN msg="lease released after loss" ` + attrs + ` duration=1s loss=expired`,
		}, {
			&coordinator.LateReleaseEvent{RequestMeta: request, After: time.Second, Loss: coordinator.LossClosed},
			`level=INFO msg="lease released after close" ` + attrs + ` duration=1s loss=closed`,
		}, {
			&coordinator.RenewalEvent{Group: 3, Failing: true, Leases: 9},
			`level=DEBUG msg="renewal attempt failed" group=3 leases=9`,
		}, {
			&coordinator.RenewalEvent{Group: 3, Leases: 9},
			`level=DEBUG msg="renewal recovered" group=3 leases=9`,
		}, {
			&coordinator.RenewalEvent{Group: 3, Failing: true, Persistent: true, Leases: 9},
			`level=WARN msg="renewal failing" group=3 leases=9`,
		}, {
			&coordinator.RenewalEvent{Group: 3, Persistent: true, Leases: 9},
			`level=INFO msg="renewal recovered" group=3 leases=9`,
		}, {
			&coordinator.RenewalEvent{Group: 3, Failing: true, Persistent: true},
			`level=DEBUG msg="renewal failing" group=3 leases=0`,
		}, {
			&coordinator.ExpiryEvent{Group: 3, Leases: 9},
			`level=WARN msg="leases expired" group=3 leases=9`,
		}, {
			&coordinator.LeaderEvent{Group: 3, Leader: 2, LeaderName: "pod-2", Term: 5},
			`level=INFO msg="leader elected" group=3 leader=pod-2 term=5`,
		}, {
			&coordinator.DroppedEvent{Events: 5},
			`level=WARN msg="events dropped: logger too slow" events=5`,
		}, {
			&coordinator.CommitEvent{Group: 3, Bytes: 100, Duration: time.Second, Attempts: 1},
			``,
		},
	} {
		lines, logger := newLog(slog.LevelDebug)
		logs.New(logger, logs.Options{}).Observe(test.event)
		require.Equal(t, test.want, strings.TrimSuffix(lines.String(), "\n"))
		require.NotContains(t, lines.String(), "secret")
	}
}

func TestObserver_FailedAcquire(t *testing.T) {
	for result, want := range map[coordinator.AcquireResult]string{
		coordinator.ResultLocked:      `level=DEBUG msg="lease not acquired"`,
		coordinator.ResultTimeout:     `level=DEBUG msg="lease not acquired"`,
		coordinator.ResultCanceled:    `level=DEBUG msg="lease not acquired"`,
		coordinator.ResultClosed:      `level=INFO msg="request ended by close"`,
		coordinator.ResultQueueFull:   `level=WARN msg="acquire failed"`,
		coordinator.ResultNodeFull:    `level=WARN msg="acquire failed"`,
		coordinator.ResultUnavailable: `level=WARN msg="acquire failed"`,
		coordinator.ResultDeadlock:    `level=WARN msg="acquire failed"`,
		coordinator.ResultLost:        `level=WARN msg="acquire failed"`,
		coordinator.ResultOther:       `level=WARN msg="acquire failed"`,
	} {
		lines, logger := newLog(slog.LevelDebug)
		failed := &coordinator.StateEvent{
			RequestMeta: coordinator.RequestMeta{Request: 7, Keys: []string{"key"}, TTL: time.Minute, Group: 3},
			From:        coordinator.StateQueued, To: coordinator.StateFailed, Duration: time.Second, Result: result, Err: errors.New("cause"),
		}
		logs.New(logger, logs.Options{}).Observe(failed)
		require.Equal(t, want+` key=key request=7 group=3 ttl=1m0s from=queued to=failed duration=1s result=`+result.String()+
			" outcome=unknown error=cause\n", lines.String())
	}
}

func TestNormalizeKey_HidesKeys(t *testing.T) {
	lines, logger := newLog(slog.LevelDebug)
	o := logs.New(logger, logs.Options{NormalizeKey: func(key string) string {
		head, _, _ := strings.Cut(key, "/")
		return head + "/{id}"
	}})
	o.Observe(&coordinator.StateEvent{
		RequestMeta: request, From: coordinator.StateQueued, To: coordinator.StateFailed,
		Result: coordinator.ResultTimeout, Err: errors.New(`order/4711 is taken`),
	})
	o.Observe(&coordinator.LateReleaseEvent{RequestMeta: request})
	require.Equal(t, 2, strings.Count(lines.String(), "key=order/{id} keys=2"))
	require.NotContains(t, lines.String(), "4711")
}

func TestRateLimit_PerMessage(t *testing.T) {
	lines, logger := newLog(slog.LevelDebug)
	o := logs.New(logger, logs.Options{})
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	fails := func(at time.Duration) {
		o.Observe(&coordinator.RenewalEvent{At: start.Add(at), Group: 1, Failing: true, Persistent: true, Leases: 1})
	}
	for range logs.DefaultLinesPerMinute + 5 {
		fails(time.Second)
	}
	count := func(what string) int { return strings.Count(lines.String(), what) }
	require.Equal(t, logs.DefaultLinesPerMinute, count("renewal failing"))
	o.Observe(&coordinator.RenewalEvent{At: start, Group: 1, Persistent: true, Leases: 1})
	require.Equal(t, 1, count("renewal recovered"))
	for range logs.DefaultLinesPerMinute + 5 {
		o.Observe(&coordinator.StateEvent{RequestMeta: request, At: start, To: coordinator.StateActive})
	}
	require.Equal(t, logs.DefaultLinesPerMinute+5, count("lease acquired"), "debug is not limited")

	o.Observe(&coordinator.CommitEvent{At: start.Add(59 * time.Second), Group: 1, Attempts: 1})
	require.Zero(t, count("count="))
	for range 2 {
		o.Observe(&coordinator.CommitEvent{At: start.Add(61 * time.Second), Group: 1, Attempts: 1})
		require.Equal(t, 1, count("count="), "%v", lines)
		require.Equal(t, 1, count(`level=WARN msg="log records suppressed" message="renewal failing" count=5`))
	}
	fails(2 * time.Minute)
	require.Equal(t, logs.DefaultLinesPerMinute+2, count("renewal failing"), "one summary and one new record")
}

func TestNormalizeKey_KeepsErrorCause(t *testing.T) {
	lines, logger := newLog(slog.LevelDebug)
	o := logs.New(logger, logs.Options{NormalizeKey: func(string) string { return "order/{id}" }})
	rejected := &protocol.PeerRejectedError{Peer: 2, Reason: "lost", Detail: "detail", Advice: "advice"}
	cause := fmt.Errorf("%w: order/4711: %w; %w", coordinator.ErrUnavailable, context.DeadlineExceeded, rejected)
	o.Observe(&coordinator.StateEvent{RequestMeta: request, To: coordinator.StateFailed, Result: coordinator.ResultUnavailable, Err: cause})
	require.Contains(t, lines.String(), fmt.Sprintf("%v; %v; %v", coordinator.ErrUnavailable, context.DeadlineExceeded, rejected))
	space := &protocol.DiskSpaceError{Dir: "dir"}
	o.Observe(&coordinator.StateEvent{RequestMeta: request, To: coordinator.StateFailed, Result: coordinator.ResultUnavailable, Err: fmt.Errorf("order/4711: %w", space)})
	require.Contains(t, lines.String(), space.Error())
	o.Observe(&coordinator.StateEvent{RequestMeta: request, To: coordinator.StateFailed, Result: coordinator.ResultOther, Err: errors.New("order/4711")})
	require.Contains(t, lines.String(), "=(withheld)")
	require.NotContains(t, lines.String(), "4711")
}

func TestObserver_SharedByNodes(t *testing.T) {
	lines, logger := newLog(slog.LevelDebug)
	o := logs.New(logger, logs.Options{LinesPerMinute: 1000})
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	var nodes sync.WaitGroup
	for range 4 {
		nodes.Go(func() {
			for range 500 {
				o.Observe(&coordinator.ExpiryEvent{At: start, Group: 1, Leases: 1})
				o.Observe(&coordinator.LeaderEvent{At: start, Group: 1, Leader: 1, Term: 1})
			}
		})
	}
	nodes.Wait()
	require.Equal(t, 2*1000, strings.Count(lines.String(), "\n"))
}

func TestRateLimit_OutOfOrderEvents(t *testing.T) {
	lines, logger := newLog(slog.LevelDebug)
	o := logs.New(logger, logs.Options{LinesPerMinute: 2})
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	for i := range 10 {
		o.Observe(&coordinator.ExpiryEvent{At: start.Add(-time.Duration(i) * time.Microsecond), Group: 1, Leases: 1})
	}
	require.Equal(t, 2, strings.Count(lines.String(), "\n"))
	o.Observe(&coordinator.ExpiryEvent{At: start.Add(-time.Hour), Group: 1, Leases: 1})
	require.Contains(t, lines.String(), "count=8", "a large clock step starts a new window")
}

func TestObserver_HealthyNodeIsQuiet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lines, logger := newLog(slog.LevelInfo)
		c := locktest.New(t, 1, locktest.WithConfig(func(_ int, cfg *member.Config) {
			cfg.Observers = []coordinator.Observer{logs.New(logger, logs.Options{})}
		}))
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		for i := range 20 {
			lease, err := c.Node(1).Coordinator().Acquire(ctx, fmt.Sprintf("key %d", i%7))
			require.NoError(t, err)
			_, err = c.Node(1).Coordinator().TryAcquire(ctx, lease.Key())
			require.ErrorIs(t, err, coordinator.ErrLocked)
			require.NoError(t, lease.Release(ctx))
		}
		c.Node(1).Close() // flushes pending events
		for line := range strings.SplitSeq(strings.TrimSpace(lines.String()), "\n") {
			require.Contains(t, line, "leader elected")
		}
	})
}

func TestObserver_NoLeaderAtStartupIsDebug(t *testing.T) {
	lines, logger := newLog(slog.LevelInfo)
	o := logs.New(logger, logs.Options{})
	for _, leader := range []coordinator.NodeID{0, 0, 2, 0} {
		o.Observe(&coordinator.LeaderEvent{Group: 3, Leader: leader, LeaderName: map[coordinator.NodeID]string{2: "pod-2"}[leader], Term: 5})
	}
	o.Observe(&coordinator.LeaderEvent{Group: 4, Term: 5})
	require.Equal(t, `level=INFO msg="leader elected" group=3 leader=pod-2 term=5
level=INFO msg="no leader" group=3 previous=pod-2 term=5
`, lines.String())
}

func TestObserver_RecordTimeAndSource(t *testing.T) {
	lines := &testutil.Buffer{}
	logger := slog.New(slog.NewTextHandler(lines, &slog.HandlerOptions{AddSource: true}))
	o := logs.New(logger.With("node", 1), logs.Options{})
	o.Observe(&coordinator.ExpiryEvent{At: time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC), Group: 1, Leases: 1})
	require.Regexp(t, `^time=2026-01-01T12:00:00.000Z level=WARN source=\S+/logs\.go:\d+ msg="leases expired" node=1 `, lines.String())
}

func TestObserver_Client(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		lines, logger := newLog(slog.LevelDebug)
		c := locktest.New(t, 1)
		await := func(text string) {
			require.NoError(t, c.Await(ctx, text, func() bool { return strings.Contains(lines.String(), text) }), lines)
		}
		c.Node(1).Close()
		client := c.AddClient(func(cfg *coordinator.ClientConfig) {
			cfg.Name, cfg.Observers = "job", []coordinator.Observer{logs.New(logger, logs.Options{})}
		}).Coordinator()
		_, err := client.Acquire(ctx, "key", coordinator.WithWaitTimeout(time.Millisecond))
		require.ErrorIs(t, err, coordinator.ErrUnavailable)
		await("result=unavailable")

		c.Node(1).Restart()
		for range 2 {
			go func() { _, _ = client.Acquire(ctx, "key") }()
		}
		await(`blocked_by="client job/2"`)
	})
}

func TestLogs_NameMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var output testutil.Buffer
		logger := slog.New(slog.NewTextHandler(&output, nil))
		c := locktest.New(t, 3, locktest.WithLogger(logger), locktest.WithConfig(func(_ int, cfg *member.Config) {
			cfg.Observers = append(cfg.Observers, logs.New(logger, logs.Options{}))
		}))
		spare := c.AddNode()
		client := c.AddClient(func(cfg *coordinator.ClientConfig) {
			cfg.Observers = append(cfg.Observers, logs.New(logger.With("in", "client"), logs.Options{}), logs.New(nil, logs.Options{}))
		})
		_, err := client.Coordinator().Acquire(t.Context(), "key")
		require.NoError(t, err)

		leader := c.Leader("key")
		c.Node(leader).Kill()
		require.NoError(t, spare.WaitVoter(t.Context()))
		time.Sleep(time.Minute)

		require.NotRegexp(t, `\b(node|peer|member|leader)[ =]\d`, output.String())
		require.Regexp(t, fmt.Sprintf(`"peer unreachable" node=node-\d peer=node-%d`, leader), output.String())
		require.Regexp(t, fmt.Sprintf(`"leader elected" in=client group=\d leader=node-\d previous=node-%d`, leader), output.String())
	})
}
