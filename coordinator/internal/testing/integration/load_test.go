package integration

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/internal/testutil"
)

// The cost of a release does not depend on the queue length.
func TestLoad_NoThunderingHerd(t *testing.T) {
	testutil.Integration(t) // CPU-bound, so not parallel
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		const waiters, releases = 1000, 50
		ctx, cancel := context.WithCancel(harness.Context(t))
		defer cancel()
		lease := c.Node(2).Acquire(t, "key")
		granted := make(chan *coordinator.Lease, waiters)
		done := make(chan struct{})
		go func() {
			defer close(done)
			harness.Parallel(waiters, func(i int) {
				l, err := c.Node(i%3+1).Coordinator().Acquire(ctx, "key")
				if err == nil {
					granted <- l
				} else if ctx.Err() == nil {
					t.Errorf("acquire: %v", err)
				}
			})
		}()
		c.Node(1).WaitQueueLen(t, "key", waiters)
		index, sent := c.Node(2).GroupStatus("key").AppliedIndex, framesSent(c)
		for range releases {
			harness.Release(t, lease)
			lease = <-granted
			require.Empty(t, granted)
		}
		index, sent = c.Node(2).GroupStatus("key").AppliedIndex-index, framesSent(c)-sent
		cancel()
		<-done
		t.Logf("%d releases with %d waiters: %d entries, %d frames", releases, waiters, index, sent)
		// Expect one entry per release, plus retries. Notifying every waiter would exceed
		// the frame limit tenfold.
		require.LessOrEqual(t, index, uint64(releases*5/4))
		require.Less(t, sent, uint64(releases*waiters/10))
		harness.Release(t, lease)
		c.WaitIdle(t)
	})
}
