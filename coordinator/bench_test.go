package coordinator_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/dashboard"
	"github.com/palisade-go/palisade/coordinator/logs"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/metrics"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
)

// openForBenchmark starts three nodes with default settings over plain TCP. It
// calls each observer constructor once per node.
func openForBenchmark(b *testing.B, observers ...func() coordinator.Observer) (nodes []*coordinator.Coordinator) {
	seeds := testutil.ReserveAddrs(b, 3)
	for _, address := range seeds {
		cfg := member.Config{Dir: b.TempDir(), Storage: member.Persistent, Cluster: "benchmark", Seeds: seeds, Listen: address, TLS: transport.Insecure}
		for _, observer := range observers {
			cfg.Observers = append(cfg.Observers, observer())
		}
		c, err := member.Open(context.Background(), cfg)
		require.NoError(b, err)
		b.Cleanup(func() { require.NoError(b, c.Close()) })
		nodes = append(nodes, c)
	}
	for _, c := range nodes {
		require.NoError(b, c.WaitAvailable(context.Background()))
	}
	return nodes
}

// BenchmarkPairs measures an Acquire followed by a Release, with either one key
// per worker or a single contended key.
func BenchmarkPairs(b *testing.B) {
	nodes := openForBenchmark(b)
	for _, workers := range []int{1, 16, 256, 1024} {
		b.Run(fmt.Sprintf("%dOwnKeys", workers), func(b *testing.B) {
			benchmarkPairs(b, nodes, workers, func(w int) string { return fmt.Sprintf("key %d", w) })
		})
	}
	for _, workers := range []int{16, 256} {
		b.Run(fmt.Sprintf("%dOnOneKey", workers), func(b *testing.B) {
			benchmarkPairs(b, nodes, workers, func(int) string { return "key" })
		})
	}
}

// BenchmarkObservers measures the overhead of the built-in observers. It
// alternates between a cluster with observers and one without, and reports the
// quartiles of the wall time and CPU time ratios. Package tracing has its own.
func BenchmarkObservers(b *testing.B) {
	quiet := slog.New(slog.NewTextHandler(io.Discard, nil))
	observers := []func() coordinator.Observer{
		func() coordinator.Observer { return metrics.New() },
		func() coordinator.Observer { return logs.New(quiet, logs.Options{}) },
		func() coordinator.Observer { return dashboard.New(dashboard.Options{}) },
	}
	for _, workers := range []int{1, 16, 64} {
		b.Run(fmt.Sprintf("%dWorkers", workers), func(b *testing.B) {
			b.Run("None", func(b *testing.B) { benchmarkObservers(b, workers, nil) }) // measures the noise
			b.Run("LogsMetricsDashboard", func(b *testing.B) { benchmarkObservers(b, workers, observers) })
		})
	}
}

func benchmarkObservers(b *testing.B, workers int, observers []func() coordinator.Observer) {
	const rounds = 40
	var pairs atomic.Int64
	newKey := func(int) string { return fmt.Sprintf("key %d", pairs.Add(1)) }
	clusters := [][]*coordinator.Coordinator{openForBenchmark(b), openForBenchmark(b, observers...)}
	var elapsed, cpu []float64
	for range rounds {
		var took, spent [2]float64
		for i, nodes := range clusters {
			start, before := time.Now(), testutil.CPUTime()
			runPairs(b, nodes, workers, b.N, newKey)
			took[i], spent[i] = time.Since(start).Seconds(), (testutil.CPUTime() - before).Seconds()
		}
		elapsed, cpu = append(elapsed, took[1]/took[0]), append(cpu, spent[1]/spent[0])
	}
	for unit, ratios := range map[string][]float64{"time": elapsed, "cpu": cpu} {
		slices.Sort(ratios)
		b.ReportMetric(ratios[rounds/4], unit+"-q1")
		b.ReportMetric(ratios[rounds/2], unit+"-median")
		b.ReportMetric(ratios[rounds*3/4], unit+"-q3")
	}
	b.ReportMetric(0, "ns/op")
}

func benchmarkPairs(b *testing.B, nodes []*coordinator.Coordinator, workers int, key func(worker int) string) {
	b.ReportAllocs()
	before, entries := testutil.CPUTime(), appliedEntries(nodes[0])
	runPairs(b, nodes, workers, b.N, key)
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "pairs/s")
	b.ReportMetric(float64((testutil.CPUTime()-before).Microseconds())/float64(b.N), "cpu-µs/op")
	b.ReportMetric(float64(appliedEntries(nodes[0])-entries)/float64(b.N), "entries/op")
}

// runPairs spreads count acquire-release pairs over the workers.
func runPairs(b *testing.B, nodes []*coordinator.Coordinator, workers, count int, key func(worker int) string) {
	ctx := context.Background()
	var done atomic.Int64
	var wg sync.WaitGroup
	for w := range workers {
		wg.Go(func() {
			for done.Add(1) <= int64(count) {
				lease, err := nodes[w%len(nodes)].Acquire(ctx, key(w))
				if err == nil {
					err = lease.Release(ctx)
				}
				if err != nil {
					b.Errorf("acquire and release: %v", err)
					return
				}
			}
		})
	}
	wg.Wait()
}

func appliedEntries(c *coordinator.Coordinator) (sum uint64) {
	for _, g := range c.Status().Groups {
		sum += g.AppliedIndex
	}
	return sum
}
