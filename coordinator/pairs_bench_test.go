package coordinator_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/dashboard"
	"github.com/palisade-go/palisade/coordinator/logs"
	"github.com/palisade-go/palisade/coordinator/metrics"
	"github.com/palisade-go/palisade/coordinator/tracing"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
)

// openForBenchmark opens three nodes in this process, over TCP, with the default
// settings and without TLS. Each has its own of the observers.
func openForBenchmark(b *testing.B, observers ...func() coordinator.Observer) (nodes []*coordinator.Coordinator) {
	peers := make(map[coordinator.NodeID]string)
	for i, address := range testutil.ReserveAddrs(b, 3) {
		peers[coordinator.NodeID(i+1)] = address
	}
	dir := b.TempDir()
	for number := range coordinator.NodeID(len(peers)) {
		number++
		cfg := coordinator.Config{
			Dir: filepath.Join(dir, fmt.Sprint(number)), Cluster: "benchmark", NodeID: number, Peers: peers,
			Listen: peers[number], TLS: transport.Insecure,
		}
		for _, observer := range observers {
			cfg.Observers = append(cfg.Observers, observer())
		}
		c, err := coordinator.Open(context.Background(), cfg)
		require.NoError(b, err)
		b.Cleanup(func() { require.NoError(b, c.Close()) })
		nodes = append(nodes, c)
	}
	for _, c := range nodes {
		require.NoError(b, c.WaitReady(context.Background()))
	}
	return nodes
}

// BenchmarkPairs is an acquire and a confirmed release by workers on three nodes,
// each with a key of its own, or all with one.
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

// BenchmarkObservers is what observing costs: pairs with and without the observers
// of this module, in short turns on two clusters in one process, each pair with a key
// of its own. Of the ratios of all turns it tells the quartiles, for the time that the
// pairs took and for the processor time.
//
// The spans are made by the SDK of OpenTelemetry, for one trace in a hundred or for
// all, and nobody is there to send them to: what an exporter does comes on top.
func BenchmarkObservers(b *testing.B) {
	quiet := slog.New(slog.NewTextHandler(io.Discard, nil))
	untraced := []func() coordinator.Observer{
		func() coordinator.Observer { return metrics.New() },
		func() coordinator.Observer { return logs.New(quiet, logs.Options{}) },
		func() coordinator.Observer { return dashboard.New(dashboard.Options{}) },
	}
	traced := func(share float64) []func() coordinator.Observer {
		spans := sdktrace.NewTracerProvider(sdktrace.WithSampler(sdktrace.TraceIDRatioBased(share)), sdktrace.WithSpanProcessor(forgetful{}))
		return append(slices.Clone(untraced), func() coordinator.Observer { return tracing.New(spans, tracing.Options{}) })
	}
	for _, workers := range []int{1, 16, 64} {
		b.Run(fmt.Sprintf("%dWorkers", workers), func(b *testing.B) {
			b.Run("None", func(b *testing.B) { benchmarkObservers(b, workers, nil) }) // how far to trust the others
			b.Run("LogsMetricsPage", func(b *testing.B) { benchmarkObservers(b, workers, untraced) })
			b.Run("AndSomeTraces", func(b *testing.B) { benchmarkObservers(b, workers, traced(0.01)) })
			b.Run("AndAllTraces", func(b *testing.B) { benchmarkObservers(b, workers, traced(1)) })
		})
	}
}

func benchmarkObservers(b *testing.B, workers int, observers []func() coordinator.Observer) {
	const turns = 40
	var pairs atomic.Int64
	newKey := func(int) string { return fmt.Sprintf("key %d", pairs.Add(1)) }
	clusters := [][]*coordinator.Coordinator{openForBenchmark(b), openForBenchmark(b, observers...)}
	var elapsed, processor []float64
	for range turns {
		var took, spent [2]float64
		for i, nodes := range clusters {
			began, before := time.Now(), testutil.CPUTime()
			makePairs(b, nodes, workers, b.N, newKey)
			took[i], spent[i] = time.Since(began).Seconds(), (testutil.CPUTime() - before).Seconds()
		}
		elapsed, processor = append(elapsed, took[1]/took[0]), append(processor, spent[1]/spent[0])
	}
	for unit, ratios := range map[string][]float64{"time": elapsed, "cpu": processor} {
		slices.Sort(ratios)
		b.ReportMetric(ratios[turns/4], unit+"-q1")
		b.ReportMetric(ratios[turns/2], unit+"-median")
		b.ReportMetric(ratios[turns*3/4], unit+"-q3")
	}
	b.ReportMetric(0, "ns/op")
}

// forgetful takes spans and keeps none. Without a processor the SDK makes none.
type forgetful struct{}

func (forgetful) OnStart(context.Context, sdktrace.ReadWriteSpan) {}
func (forgetful) OnEnd(sdktrace.ReadOnlySpan)                     {}
func (forgetful) Shutdown(context.Context) error                  { return nil }
func (forgetful) ForceFlush(context.Context) error                { return nil }

func benchmarkPairs(b *testing.B, nodes []*coordinator.Coordinator, workers int, key func(worker int) string) {
	b.ReportAllocs()
	before, entries := testutil.CPUTime(), entriesOf(nodes[0])
	makePairs(b, nodes, workers, b.N, key)
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "pairs/s")
	b.ReportMetric(float64((testutil.CPUTime()-before).Microseconds())/float64(b.N), "cpu-µs/op")
	b.ReportMetric(float64(entriesOf(nodes[0])-entries)/float64(b.N), "entries/op")
}

// makePairs has workers make so many pairs together.
func makePairs(b *testing.B, nodes []*coordinator.Coordinator, workers, count int, key func(worker int) string) {
	ctx := context.Background()
	var done atomic.Int64
	var all sync.WaitGroup
	for w := range workers {
		all.Add(1)
		go func() {
			defer all.Done()
			for done.Add(1) <= int64(count) {
				lease, err := nodes[w%len(nodes)].Acquire(ctx, key(w))
				if err == nil {
					err = lease.Release(ctx)
				}
				if err != nil {
					b.Errorf("a pair: %v", err)
					return
				}
			}
		}()
	}
	all.Wait()
}

// entriesOf is how many log entries a node has applied.
func entriesOf(c *coordinator.Coordinator) (sum uint64) {
	for _, g := range c.Status().Groups {
		sum += g.AppliedIndex
	}
	return sum
}
