package tracing_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/tracing"
)

// observedBy gives each member an observer that sends its spans to processor.
func observedBy(processor sdktrace.SpanProcessor, sampler sdktrace.Sampler) locktest.Option {
	provider := sdktrace.NewTracerProvider(sdktrace.WithSampler(sampler), sdktrace.WithSpanProcessor(processor))
	return locktest.WithConfig(func(_ int, cfg *member.Config) {
		cfg.Observers = []coordinator.Observer{tracing.New(provider, tracing.Options{})}
	})
}

func TestObserver_LeaseIsLostOnRealNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		spans := tracetest.NewSpanRecorder()
		n := locktest.New(t, 1, observedBy(spans, sdktrace.AlwaysSample())).Node(1)
		lease, err := n.Coordinator().Acquire(t.Context(), "key", coordinator.WithMaxHold(coordinator.DefaultTTL))
		require.NoError(t, err)
		time.Sleep(coordinator.DefaultTTL)
		require.False(t, lease.Held())
		n.Close() // flushes the events

		var names []string
		for _, span := range spans.Ended() {
			names = append(names, span.Name())
		}
		require.Subset(t, names, []string{"palisade.acquire", "palisade.hold"})
	})
}

// BenchmarkObserver measures an acquire and its release, with spans that are not exported. The case
// without an observer is the control.
func BenchmarkObserver(b *testing.B) {
	run := func(name string, opts ...locktest.Option) {
		b.Run(name, func(b *testing.B) {
			c := locktest.New(b, 3, opts...).Node(1).Coordinator()
			b.ReportAllocs()
			for b.Loop() {
				require.NoError(b, c.Do(b.Context(), "key", func(context.Context, *coordinator.Lease) error { return nil }))
			}
		})
	}
	run("None")
	for _, ratio := range []float64{0.01, 1} {
		discard := sdktrace.NewSimpleSpanProcessor(tracetest.NewNoopExporter())
		run(fmt.Sprint("Sampled", ratio), observedBy(discard, sdktrace.TraceIDRatioBased(ratio)))
	}
}
