package coordinator_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
)

// The program in example_node_test.go exports once for each look at the clock,
// also after a failure, and ends for what can't succeed.
func TestTheExampleOfANodeExportsOnceALook(t *testing.T) {
	t.Parallel()
	cluster := newCluster(t, 1)
	node, ctx := cluster.Node(1), patient(t)
	look := make(chan time.Time)
	run := func(stop context.Context, opts ...coordinator.AcquireOption) chan error {
		ended := make(chan error, 1)
		go func() { ended <- exportUntil(stop, node.Coordinator(), look, opts...) }()
		return ended
	}
	// Only who waits for it takes one, so each that is taken ends a turn.
	turns := func(ended chan error, n int) {
		for range n {
			select {
			case look <- time.Time{}:
			case err := <-ended:
				require.FailNow(t, "it does not go on", "it ended: %v", err)
			}
		}
	}

	ended := run(ctx, coordinator.WithTTL(1))
	turns(ended, 1)
	require.ErrorIs(t, <-ended, coordinator.ErrInvalid)

	stop, end := context.WithCancel(ctx)
	defer end()
	ended = run(stop)
	turns(ended, 3)
	node.SetDiskFree(coordinator.MinFreeDiskBytes - 1)
	require.NoError(t, cluster.Await(ctx, "the node to be short of disk space", func() bool {
		return node.Coordinator().Status().DiskErr != nil
	}))
	turns(ended, 3)
	end()
	require.NoError(t, <-ended)

	require.NoError(t, node.Coordinator().Close())
	ended = run(ctx)
	turns(ended, 1)
	require.ErrorIs(t, <-ended, coordinator.ErrClosed)
}
