package partition_test

import (
	"context"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/partition"
)

// A partition's key is free between two terms. The last lookup before the router is cut off from
// the cluster falls into that time.
func TestDo_KeepsOwnerAcrossReload(t *testing.T) {
	const delay = 500 * time.Millisecond // of the owner's next acquire
	runServing(t, func(f *fixture, p *process, _ *state) {
		node, router := f.caller(f.count)
		f.stateOf(router, "a")
		f.cluster.Delay(p.ID(), 1, delay, delay)
		require.ErrorIs(f, p.router.DoLocal(f.Context(), "b", failAtOnce), io.EOF)
		waiting := harness.Go(func() error { return f.do(f.Context(), router, "a", doNothing) })

		set := partition.New(f.cluster.Node(1).Coordinator(), "orders", f.count)
		require.NoError(f, f.cluster.Await(harness.Context(f), "the key to be free", func() bool {
			_, err := set.Owner(f.Context(), 0)
			return errors.Is(err, partition.ErrNoOwner)
		}))
		time.Sleep(delay / 2)
		f.cluster.Isolate(node.ID())
		require.NoError(f, harness.Receive(f, waiting))
	})
}

func TestServe_FailingKeyAfterSlowLoadCountsAsIdle(t *testing.T) {
	const loadTime = 20 * time.Second
	run(t, 1, 1, func(f *fixture) {
		f.load = func(ctx context.Context, lease *coordinator.Lease) (*state, error) {
			return new(state), takeTime(loadTime)(ctx)
		}
		f.join(1)
		p := f.processes[0]
		f.repeat(p.router, always("bad"), failAtOnce)

		time.Sleep(3 * loadTime)
		for range 10 {
			time.Sleep(loadTime / 3)
			require.EqualValues(f, 1, bridge.AdminOf(p.Coordinator()).Partitions().Idle())
		}
	})
}
