package logs_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/logs"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

var subject = coordinator.RequestMeta{
	Request: 7, Keys: []string{"order/4711", "stock/1"}, RequestID: "id", TTL: time.Minute, Group: 3, Token: token.Token(42),
	Context: context.WithValue(context.Background(), secretKey{}, "secret"),
}

type secretKey struct{}

// newLog returns what is logged and a logger that writes lines without their time to it.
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

func TestLines(t *testing.T) {
	const about = `key=order/4711 keys=2 request=7 request_id=id token=42 group=3 ttl=1m0s`
	cause := errors.New("cause")
	for _, test := range []struct {
		event coordinator.Event
		want  string
	}{
		{
			&coordinator.StateEvent{RequestMeta: subject, From: coordinator.StateRequested, To: coordinator.StateQueued, Duration: time.Second},
			`level=DEBUG msg="a request is queued" ` + about + ` from=asked to=queued took=1s`,
		}, {
			&coordinator.StateEvent{RequestMeta: subject, From: coordinator.StateQueued, To: coordinator.StateActive, Duration: time.Second, Result: coordinator.ResultAcquired},
			`level=DEBUG msg="a lease is acquired" ` + about + ` from=queued to=active took=1s`,
		}, {
			&coordinator.StateEvent{RequestMeta: subject, From: coordinator.StateActive, To: coordinator.StateReleasing, Duration: time.Second, Remaining: time.Hour},
			`level=DEBUG msg="a lease is released" ` + about + ` from=active to=releasing took=1s remaining=1h0m0s`,
		}, {
			&coordinator.StateEvent{RequestMeta: subject, From: coordinator.StateReleasing, To: coordinator.StateReleased, Duration: time.Second},
			`level=DEBUG msg="a release is confirmed" ` + about + ` from=releasing to=released took=1s`,
		}, {
			&coordinator.StateEvent{RequestMeta: subject, From: coordinator.StateActive, To: coordinator.StateLost, Duration: time.Second, Loss: coordinator.LossRenewalTimeout, Err: cause},
			`level=WARN msg="a lease is lost" ` + about + ` from=active to=lost took=1s loss=window error=cause`,
		}, {
			&coordinator.StateEvent{RequestMeta: subject, From: coordinator.StateActive, To: coordinator.StateLost, Duration: time.Second, Loss: coordinator.LossStopped, Err: cause},
			`level=WARN msg="a lease is lost" ` + about + ` from=active to=lost took=1s loss=stopped error=cause`,
		}, {
			&coordinator.StateEvent{RequestMeta: subject, From: coordinator.StateActive, To: coordinator.StateLost, Duration: time.Second, Loss: coordinator.LossClosed, Err: cause},
			`level=INFO msg="a lease has ended with its node" ` + about + ` from=active to=lost took=1s loss=closed error=cause`,
		}, {
			&coordinator.LateReleaseEvent{RequestMeta: subject, After: time.Second, Loss: coordinator.LossExpired},
			`level=WARN msg="a lost lease was released only now" ` + about + ` took=1s loss=expired`,
		}, {
			&coordinator.LateReleaseEvent{RequestMeta: subject, After: time.Second, Loss: coordinator.LossClosed},
			`level=INFO msg="a lease was released after the end of its node" ` + about + ` took=1s loss=closed`,
		}, {
			&coordinator.RenewalEvent{Group: 3, Failing: true, Leases: 9},
			`level=DEBUG msg="an attempt to renew has failed" group=3 leases=9`,
		}, {
			&coordinator.RenewalEvent{Group: 3, Leases: 9},
			`level=DEBUG msg="renewing works again" group=3 leases=9`,
		}, {
			&coordinator.RenewalEvent{Group: 3, Failing: true, Persistent: true, Leases: 9},
			`level=WARN msg="renewing fails" group=3 leases=9`,
		}, {
			&coordinator.RenewalEvent{Group: 3, Persistent: true, Leases: 9},
			`level=INFO msg="renewing works again" group=3 leases=9`,
		}, {
			&coordinator.RenewalEvent{Group: 3, Failing: true, Persistent: true},
			`level=DEBUG msg="renewing fails" group=3 leases=0`,
		}, {
			&coordinator.ExpiryEvent{Group: 3, Leases: 9},
			`level=WARN msg="a group has expired leases of this node" group=3 leases=9`,
		}, {
			&coordinator.LeaderEvent{Group: 3, Leader: 2, Term: 5},
			`level=INFO msg="a group is led by a node" group=3 leader=2 term=5`,
		}, {
			&coordinator.DroppedEvent{Events: 5},
			`level=WARN msg="events were not logged: the log is too slow" events=5`,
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

func TestLinesOfARequestThatFails(t *testing.T) {
	for end, want := range map[coordinator.AcquireResult]string{
		coordinator.ResultLocked:      `level=DEBUG msg="a request has ended without a lease"`,
		coordinator.ResultTimeout:     `level=DEBUG msg="a request has ended without a lease"`,
		coordinator.ResultCanceled:    `level=DEBUG msg="a request has ended without a lease"`,
		coordinator.ResultClosed:      `level=INFO msg="a request has ended with its node"`,
		coordinator.ResultQueueFull:   `level=WARN msg="a request has failed"`,
		coordinator.ResultNodeFull:    `level=WARN msg="a request has failed"`,
		coordinator.ResultUnavailable: `level=WARN msg="a request has failed"`,
		coordinator.ResultLost:        `level=WARN msg="a request has failed"`,
		coordinator.ResultOther:       `level=WARN msg="a request has failed"`,
	} {
		lines, logger := newLog(slog.LevelDebug)
		failed := &coordinator.StateEvent{
			RequestMeta: coordinator.RequestMeta{Request: 7, Keys: []string{"key"}, TTL: time.Minute, Group: 3},
			From:        coordinator.StateQueued, To: coordinator.StateFailed, Duration: time.Second, Result: end, Err: errors.New("cause"),
		}
		logs.New(logger, logs.Options{}).Observe(failed)
		name := end.String()
		if strings.Contains(name, " ") {
			name = `"` + name + `"`
		}
		require.Equal(t, want+` key=key request=7 group=3 ttl=1m0s from=queued to=failed took=1s wait=`+name+
			" outcome=unknown error=cause\n", lines.String())
	}
}

func TestNormalizeKeyKeepsKeysOutOfTheLog(t *testing.T) {
	lines, logger := newLog(slog.LevelDebug)
	o := logs.New(logger, logs.Options{NormalizeKey: func(key string) string {
		head, _, _ := strings.Cut(key, "/")
		return head + "/{id}"
	}})
	o.Observe(&coordinator.StateEvent{
		RequestMeta: subject, From: coordinator.StateQueued, To: coordinator.StateFailed,
		Result: coordinator.ResultTimeout, Err: errors.New(`order/4711 is taken`),
	})
	o.Observe(&coordinator.LateReleaseEvent{RequestMeta: subject})
	require.Equal(t, 2, strings.Count(lines.String(), "key=order/{id} keys=2"))
	require.NotContains(t, lines.String(), "4711")
}

func TestLinesOfOneKindAreLimited(t *testing.T) {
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
	require.Equal(t, logs.DefaultLinesPerMinute, count("renewing fails"))
	o.Observe(&coordinator.RenewalEvent{At: start, Group: 1, Persistent: true, Leases: 1})
	require.Equal(t, 1, count("renewing works again"), "another kind has a limit of its own")
	for range logs.DefaultLinesPerMinute + 5 {
		o.Observe(&coordinator.StateEvent{RequestMeta: subject, At: start, To: coordinator.StateActive})
	}
	require.Equal(t, logs.DefaultLinesPerMinute+5, count("a lease is acquired"), "debug is not limited")

	o.Observe(&coordinator.CommitEvent{At: start.Add(59 * time.Second), Group: 1, Attempts: 1})
	require.Zero(t, count("left_out="), "the minute is not over")
	for range 2 {
		o.Observe(&coordinator.CommitEvent{At: start.Add(61 * time.Second), Group: 1, Attempts: 1})
		require.Equal(t, 1, count("left_out="), "%v", lines)
		require.Equal(t, 1, count(`level=WARN msg="lines were left out" line="renewing fails" left_out=5`))
	}
	fails(2 * time.Minute)
	require.Equal(t, logs.DefaultLinesPerMinute+2, count("renewing fails"), "with the line about what was left out")
}

func TestNormalizeKeyLeavesTheCauseOfAnError(t *testing.T) {
	lines, logger := newLog(slog.LevelDebug)
	o := logs.New(logger, logs.Options{NormalizeKey: func(string) string { return "order/{id}" }})
	refused := &coordinator.PeerRejectedError{Peer: 2, Reason: "lost", Detail: "detail", Advice: "advice"}
	cause := fmt.Errorf("%w: order/4711: %w; %w", coordinator.ErrUnavailable, context.DeadlineExceeded, refused)
	o.Observe(&coordinator.StateEvent{RequestMeta: subject, To: coordinator.StateFailed, Result: coordinator.ResultUnavailable, Err: cause})
	require.Contains(t, lines.String(), `error="the key's group does not answer; context deadline exceeded; `+refused.Error()+`"`)
	space := &coordinator.DiskSpaceError{Dir: "dir"}
	o.Observe(&coordinator.StateEvent{RequestMeta: subject, To: coordinator.StateFailed, Result: coordinator.ResultUnavailable, Err: fmt.Errorf("order/4711: %w", space)})
	require.Contains(t, lines.String(), space.Error())
	require.NotContains(t, lines.String(), "4711")
}

func TestNodesMayShareALog(t *testing.T) {
	lines, logger := newLog(slog.LevelDebug)
	o := logs.New(logger, logs.Options{LinesPerMinute: 1000})
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	var nodes sync.WaitGroup
	for range 4 {
		nodes.Add(1)
		go func() {
			defer nodes.Done()
			for range 500 {
				o.Observe(&coordinator.ExpiryEvent{At: start, Group: 1, Leases: 1})
				o.Observe(&coordinator.LeaderEvent{At: start, Group: 1, Leader: 1, Term: 1})
			}
		}()
	}
	nodes.Wait()
	require.Equal(t, 2*1000, strings.Count(lines.String(), "\n"))
}

func TestAnOlderEventDoesNotBeginAnotherMinute(t *testing.T) {
	lines, logger := newLog(slog.LevelDebug)
	o := logs.New(logger, logs.Options{LinesPerMinute: 2})
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	for i := range 10 { // by goroutines that overtake each other
		o.Observe(&coordinator.ExpiryEvent{At: start.Add(-time.Duration(i) * time.Microsecond), Group: 1, Leases: 1})
	}
	require.Equal(t, 2, strings.Count(lines.String(), "\n"))
	o.Observe(&coordinator.ExpiryEvent{At: start.Add(-time.Hour), Group: 1, Leases: 1})
	require.Contains(t, lines.String(), "left_out=8", "a clock that was set back does")
}

func TestABusyNodeThatIsWellLogsNothingAtInfo(t *testing.T) {
	lines, logger := newLog(slog.LevelInfo)
	c := locktest.New(t, 1, locktest.WithConfig(func(_ int, cfg *coordinator.Config) {
		cfg.Observers = []coordinator.Observer{logs.New(logger, logs.Options{})}
	}))
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for i := range 200 {
		lease, err := c.Node(1).Coordinator().Acquire(ctx, fmt.Sprintf("key %d", i%7), coordinator.WithTTL(time.Hour))
		require.NoError(t, err)
		_, err = c.Node(1).Coordinator().TryAcquire(ctx, lease.Key())
		require.ErrorIs(t, err, coordinator.ErrLocked)
		require.NoError(t, lease.Release(ctx))
	}
	c.Node(1).Close() // every event was told of then
	for _, line := range strings.Split(strings.TrimSpace(lines.String()), "\n") {
		require.Contains(t, line, "a group is led by a node")
	}
}

func TestThatAGroupHasNoLeaderIsNewsAfterItHadOne(t *testing.T) {
	lines, logger := newLog(slog.LevelInfo)
	o := logs.New(logger, logs.Options{})
	for _, leader := range []coordinator.NodeID{0, 0, 2, 0} {
		o.Observe(&coordinator.LeaderEvent{Group: 3, Leader: leader, Term: 5})
	}
	o.Observe(&coordinator.LeaderEvent{Group: 4, Term: 5})
	require.Equal(t, `level=INFO msg="a group is led by a node" group=3 leader=2 term=5
level=INFO msg="a group has no leader" group=3 term=5
`, lines.String())
}

func TestALineHasTheTimeOfItsEventAndThePlaceOfItsWriter(t *testing.T) {
	lines := &testutil.Buffer{}
	logger := slog.New(slog.NewTextHandler(lines, &slog.HandlerOptions{AddSource: true}))
	o := logs.New(logger.With("node", 1), logs.Options{})
	o.Observe(&coordinator.ExpiryEvent{At: time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC), Group: 1, Leases: 1})
	require.Regexp(t, `^time=2026-01-01T12:00:00.000Z level=WARN source=\S+/logs\.go:\d+ msg="a group has expired leases of this node" node=1 `, lines.String())
}
