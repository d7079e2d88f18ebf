package metrics_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/metrics"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

func TestMetrics_Partitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, members := newCluster(t, 1)
		ctx, cancel := context.WithCancel(t.Context())
		var failed atomic.Bool
		returned := harness.Go(func() error {
			set := partition.New(c.Node(1).Coordinator(), "orders", 8)
			return set.Run(ctx, "", func(ctx context.Context, _ int, _ *coordinator.Lease) error {
				if !failed.Swap(true) {
					return token.ErrStale
				}
				<-ctx.Done()
				return nil
			})
		})
		time.Sleep(time.Second)
		require.Subset(t, scrape(t, members[1]), map[string]float64{
			"partitions_owned": 8, "partition_moves_total": 8, "partition_failures_total": 1, "election_stale_terms_total": 1,
			"partitions_idle": 1,
		})
		time.Sleep(5 * time.Second)
		require.Subset(t, scrape(t, members[1]), map[string]float64{"partitions_idle": 0})

		cancel()
		require.ErrorIs(t, harness.Receive(t, returned), context.Canceled)
		synctest.Wait()
		require.Subset(t, scrape(t, members[1]), map[string]float64{"partitions_owned": 0, "partitions_idle": 0, "partition_failures_total": 1})
	})
}

func TestMetrics_RoutedCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, members := newCluster(t, 1)
		serving := partition.New(c.AddClient().Coordinator(), "orders", 1)
		routing := partition.New(c.Node(1).Coordinator(), "orders", 1)
		router := partition.NewRouter[int](routing)
		local := func(context.Context, int) error { return nil }
		ctx, stop := context.WithCancel(t.Context())
		returned := harness.Go(func() error { return serving.Run(ctx, "", untilCanceled) })

		answers := []error{partition.ErrNotOwner, partition.ErrNotOwner, nil}
		require.NoError(t, router.Do(t.Context(), "a", local, func(context.Context, partition.Owner) error {
			defer func() { answers = answers[1:] }()
			return answers[0]
		}))
		stop()
		require.ErrorIs(t, harness.Receive(t, returned), context.Canceled)

		go func() {
			_ = routing.Run(t.Context(), "", func(ctx context.Context, _ int, lease *coordinator.Lease) error {
				return router.Serve(ctx, lease, 0)
			})
		}()
		time.Sleep(time.Second)
		require.NoError(t, router.DoLocal(t.Context(), "a", local))
		require.Subset(t, scrape(t, members[1]), map[string]float64{
			"partition_calls_total local": 1, "partition_calls_total forwarded": 1, "partition_calls_total repeated": 2,
		})
	})
}

func TestMetrics_ServiceCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, members := newCluster(t, 1)
		spare := metrics.New()
		caller := c.AddNode(func(cfg *member.Config) { cfg.Observers = []coordinator.Observer{spare} })
		results := map[string]error{"unchanged": partition.Unchanged(io.EOF), "unknown": io.EOF}
		owner := partition.NewService[int](partition.New(c.Node(1).Coordinator(), "orders", 1), partition.ServiceConfig{})
		owner.Handle("do", func(_ context.Context, _ int, key string, _ int) (int, error) { return 0, results[key] })
		go func() {
			_ = owner.Run(t.Context(), func(context.Context, int, *coordinator.Lease) (int, error) { return 0, nil })
		}()
		time.Sleep(time.Minute)

		service := partition.NewService[int](partition.New(caller.Coordinator(), "orders", 1), partition.ServiceConfig{})
		const methods = 300
		_, _ = service.Method[int, int]("do")(t.Context(), "ok", 0)
		for i := range methods {
			_, _ = service.Method[int, int](fmt.Sprint(i))(t.Context(), "ok", 0)
		}
		for _, key := range []string{"unchanged", "unknown"} {
			_, _ = service.Method[int, int]("do")(t.Context(), key, 0)
		}
		require.Subset(t, scrape(t, spare), map[string]float64{
			"partition_call_duration_seconds do ok": 1, "partition_call_duration_seconds do unchanged": 1, "partition_call_duration_seconds do unknown": 1,
			"partition_call_duration_seconds 0 not_run": 1, "partition_call_duration_seconds (other) not_run": methods - 255,
			"partition_calls_total forwarded": methods + 3,
		})
		require.Subset(t, scrape(t, members[1]), map[string]float64{"partition_calls_total local": 3, "partition_handler_duration_seconds do": 3})
	})
}

func TestMetrics_WaitingCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, router := runRouter(t, 1)
		ctx, cancel := context.WithCancel(t.Context())
		for range 3 {
			go func() {
				_ = router.Do(ctx, "a", func(context.Context, int) error { return untilCanceled(ctx, 0, nil) }, refuse)
			}()
		}
		synctest.Wait()
		require.Subset(t, scrape(t, m), map[string]float64{"partition_calls_waiting owner": 3, "partition_calls_waiting key": 0})
		time.Sleep(2 * loadTime)
		require.Subset(t, scrape(t, m), map[string]float64{"partition_calls_waiting owner": 0, "partition_calls_waiting key": 2})
		cancel()
		synctest.Wait()
		require.Subset(t, scrape(t, m), map[string]float64{"partition_calls_waiting owner": 0, "partition_calls_waiting key": 0})
	})
}

const loadTime = 50 * time.Millisecond

func refuse(context.Context, partition.Owner) error { return partition.ErrNotOwner }

// runRouter starts a process that serves count partitions, each after loadTime.
func runRouter(t *testing.T, count int) (*metrics.Metrics, *partition.Router[int]) {
	c, members := newCluster(t, 1)
	set := partition.New(c.Node(1).Coordinator(), "orders", count)
	router := partition.NewRouter[int](set)
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		_ = set.Run(t.Context(), "", func(ctx context.Context, p int, lease *coordinator.Lease) error {
			time.Sleep(loadTime)
			return router.Serve(ctx, lease, p)
		})
	})
	return members[1], router
}

// routeCalls starts a process that serves count partitions. At each interval, it makes call number
// n for the next of the given number of keys. Its result is that of write.
func routeCalls(t *testing.T, count, keys int, interval time.Duration, write func(ctx context.Context, n int) error) *metrics.Metrics {
	m, router := runRouter(t, count)
	var calls sync.WaitGroup
	t.Cleanup(calls.Wait)
	calls.Go(func() {
		for n := 0; t.Context().Err() == nil; n++ {
			local := func(ctx context.Context, _ int) error { return write(ctx, n) }
			calls.Go(func() { _ = router.Do(t.Context(), fmt.Sprint(n%keys), local, refuse) })
			time.Sleep(interval)
		}
	})
	return m
}

func untilCanceled(ctx context.Context, _ int, _ *coordinator.Lease) error {
	<-ctx.Done()
	return nil
}

type workFunc = func(context.Context, int, *coordinator.Lease) error

// runSet runs a set in a new client, until stop is called or the test ends.
func runSet(t *testing.T, c *locktest.Cluster, count int, work workFunc) (m *metrics.Metrics, stop func()) {
	m = metrics.New()
	client := c.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Observers = []coordinator.Observer{m} })
	ctx, cancel := context.WithCancel(t.Context())
	returned := make(chan struct{})
	go func() {
		defer close(returned)
		_ = partition.New(client.Coordinator(), "orders", count).Run(ctx, "", work)
	}()
	stop = func() {
		cancel()
		<-returned
	}
	t.Cleanup(stop)
	return m, stop
}

// failAfter returns work for one partition, which fails after each of delays in turn.
func failAfter(delays ...time.Duration) workFunc {
	var calls atomic.Int64
	return func(context.Context, int, *coordinator.Lease) error {
		time.Sleep(delays[int(calls.Add(1))%len(delays)])
		return errors.New("cannot connect to the database")
	}
}

// An idleCase starts a cluster, and returns the metrics of the process to scrape.
type idleCase struct {
	start func(*testing.T) *metrics.Metrics
	fires bool
}

var idleCases = map[string]idleCase{
	"wrong password": {fires: true, start: func(t *testing.T) *metrics.Metrics {
		m, _ := runSet(t, locktest.New(t, 1), 1, failAfter(10*time.Millisecond))
		return m
	}},
	"database times out": {fires: true, start: func(t *testing.T) *metrics.Metrics {
		m, _ := runSet(t, locktest.New(t, 1), 1, failAfter(time.Second, 30*time.Second, 2*time.Second, 25*time.Second))
		return m
	}},
	"every routed call fails": {fires: true, start: func(t *testing.T) *metrics.Metrics {
		return routeCalls(t, 1, 1000, time.Second, func(context.Context, int) error { return io.EOF })
	}},
	"every routed call times out": {fires: true, start: func(t *testing.T) *metrics.Metrics {
		return routeCalls(t, 1, 1000, time.Second, func(ctx context.Context, _ int) error {
			ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
			defer cancel()
			<-ctx.Done()
			return ctx.Err()
		})
	}},
	"some routed calls fail": {start: func(t *testing.T) *metrics.Metrics {
		return routeCalls(t, 1, 1000, 410*time.Millisecond, func(_ context.Context, n int) error {
			if n%7 == 0 {
				return io.EOF
			}
			return nil
		})
	}},
	"one routed call keeps failing": {start: func(t *testing.T) *metrics.Metrics {
		return routeCalls(t, 1, 1, 3*time.Second, func(context.Context, int) error { return io.EOF })
	}},
	"rare routed calls fail": {start: func(t *testing.T) *metrics.Metrics {
		return routeCalls(t, 64, 1000, 3*time.Second, func(context.Context, int) error { return io.EOF })
	}},
	"stuck call prevents a reload": {fires: true, start: func(t *testing.T) *metrics.Metrics {
		return routeCalls(t, 1, 1000, time.Second, func(_ context.Context, n int) error {
			if n == 0 {
				<-t.Context().Done()
			}
			return io.EOF
		})
	}},
	"stuck work prevents a move": {fires: true, start: func(t *testing.T) *metrics.Metrics {
		c := locktest.New(t, 1)
		runSet(t, c, 2, func(context.Context, int, *coordinator.Lease) error { return untilCanceled(t.Context(), 0, nil) })
		time.Sleep(time.Second)
		m, _ := runSet(t, c, 2, untilCanceled)
		return m
	}},
	"full quota": {fires: true, start: func(t *testing.T) *metrics.Metrics {
		small := locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.ClientLimits.MaxBytes = 1 << 20 })
		m, _ := runSet(t, locktest.New(t, 1, small), 2000, untilCanceled)
		return m
	}},
	"not on the roster": {fires: true, start: func(t *testing.T) *metrics.Metrics {
		c := locktest.New(t, 1)
		roster, err := c.Node(1).Coordinator().Acquire(t.Context(), "orders/roster")
		require.NoError(t, err)
		t.Cleanup(func() { _ = roster.ReleaseAsync() })
		m, _ := runSet(t, c, 1, untilCanceled)
		return m
	}},
	"other group is down": {fires: true, start: func(t *testing.T) *metrics.Metrics {
		c := locktest.New(t, 6, harness.Layout(2, 3))
		m, _ := runSet(t, c, 8, untilCanceled)
		time.Sleep(time.Second)
		otherGroup := 3 - c.Group("orders/roster")
		for _, id := range admin.DescribeLocal(c.Node(1).Coordinator()).Groups[otherGroup-1].Voters {
			c.Isolate(int(id))
		}
		time.Sleep(coordinator.DefaultTTL)
		require.Positive(t, scrape(t, m)["partitions_owned"])
		return m
	}},
	"rollout": {start: func(t *testing.T) *metrics.Metrics {
		const stopTime = 10 * time.Second
		stopSlowly := func(ctx context.Context, _ int, _ *coordinator.Lease) error {
			<-ctx.Done()
			time.Sleep(stopTime)
			return nil
		}
		c := locktest.New(t, 1)
		m, _ := runSet(t, c, 16, stopSlowly)
		_, stopOld := runSet(t, c, 16, stopSlowly)
		done := make(chan struct{})
		go func() {
			defer close(done)
			for range 15 {
				time.Sleep(2 * stopTime)
				stopOld()
				_, stopOld = runSet(t, c, 16, stopSlowly)
			}
		}()
		t.Cleanup(func() { <-done })
		return m
	}},
}

// scrapeIdle returns the values of palisade_partitions_idle at the given interval.
//
// The cases make their calls at whole seconds. Without the offset, every scrape would race with a
// call, and could always see the reload that follows its failure.
func scrapeIdle(t *testing.T, test idleCase, interval, total time.Duration) (values []string) {
	const offset = 900 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		m := test.start(t)
		time.Sleep(offset)
		for range total / interval {
			time.Sleep(interval)
			values = append(values, fmt.Sprint(scrape(t, m)["partitions_idle"]))
		}
	})
	return values
}

func TestMetrics_IdlePartitions(t *testing.T) {
	for name, test := range idleCases {
		t.Run(name, func(t *testing.T) {
			values := scrapeIdle(t, test, 7*time.Second, 2*time.Minute)
			afterFirstFailure := values[5:]
			if test.fires {
				require.NotContains(t, afterFirstFailure, "0")
			} else {
				require.Contains(t, afterFirstFailure, "0")
			}
		})
	}
}

const idleRuleTest = `
rule_files: [%q]
tests:
  - interval: 15s
    input_series:
      - series: palisade_partitions_idle{job="w", instance="a"}
        values: %s
    promql_expr_test:
      - expr: sum(max_over_time(ALERTS{alertname="PalisadePartitionsIdle", alertstate="firing"}[10m])) or vector(0)
        eval_time: 7m
        exp_samples: [{value: %d}]
`

// The rule gets the values that the processes have exported.
func TestAlertRules_IdlePartitions(t *testing.T) {
	testutil.Integration(t)
	rules, err := filepath.Abs(rulesFile)
	require.NoError(t, err)
	for name, test := range idleCases {
		t.Run(name, func(t *testing.T) {
			values := scrapeIdle(t, test, 15*time.Second, 8*time.Minute)
			alerts := 0
			if test.fires {
				alerts = 1
			}
			file := filepath.Join(t.TempDir(), "test.yml")
			require.NoError(t, os.WriteFile(file, fmt.Appendf(nil, idleRuleTest, rules, strings.Join(values, " "), alerts), 0o600))
			promtool(t, "test", "rules", file)
		})
	}
}
