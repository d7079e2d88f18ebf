package integration

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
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

// Replica state does not grow with the number of distinct keys ever used.
func TestLoad_ReleasedKeysLeaveNoState(t *testing.T) {
	testutil.Integration(t) // CPU-bound, so not parallel
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3, locktest.WithSnapshotEntries(20))
		const workers, perWorker = 50, 8
		keys := 0
		useNewKeys := func() {
			harness.Parallel(workers, func(w int) {
				node := c.Node(w%2 + 1).Coordinator()
				for i := range perWorker {
					lease, err := node.Acquire(harness.Context(t), fmt.Sprintf("customer/%08d/billing", keys+w*perWorker+i))
					if err == nil {
						err = lease.Release(context.Background())
					}
					if err != nil {
						t.Errorf("acquire and release: %v", err)
						return
					}
				}
			})
			keys += workers * perWorker
		}
		last := make(map[int]token.Token)
		requireIncrease := func(node int) {
			t.Helper()
			for group := 1; group <= locktest.Groups; group++ {
				lease := c.Node(node).Acquire(t, c.KeyIn(group, "lasting"))
				require.Greater(t, lease.Token(), last[group])
				last[group] = lease.Token()
				harness.Release(t, lease)
			}
			c.WaitIdle(t)
		}
		useNewKeys()
		requireIncrease(3)
		base := stateLines(c)

		// Node 3 misses more keys and catches up from a snapshot.
		c.Node(3).Kill()
		time.Sleep(harness.LogRetention)
		installed := c.Node(3).Stats().SnapshotsInstalled
		for range 3 {
			useNewKeys()
		}
		c.Node(1).CompactLogs(t)
		c.Node(3).Restart()
		require.NoError(t, c.WaitReady(harness.Context(t)))
		requireIncrease(3)
		require.GreaterOrEqual(t, c.Node(3).Stats().SnapshotsInstalled, installed+locktest.Groups)
		require.Equal(t, base, stateLines(c), "after %d keys", keys)
		require.Greater(t, last[1], token.Token(keys/locktest.Groups/2))

		// The state is also unchanged after loading it from disk.
		harness.Parallel(3, func(i int) { c.Node(i + 1).Kill() })
		for _, n := range c.Nodes() {
			n.Restart()
		}
		require.NoError(t, c.WaitReady(harness.Context(t)))
		requireIncrease(1)
		require.Equal(t, base, stateLines(c))
	})
}

// stateLines returns the total number of lines in all replicas' dumps. It omits
// sessions, because each crash leaves one behind.
func stateLines(c *harness.Cluster) int {
	lines := 0
	for group := 1; group <= locktest.Groups; group++ {
		for _, d := range c.Dumps(group) {
			lines += strings.Count(d.Text, "\n") - strings.Count(d.Text, "\nsession ")
		}
	}
	return lines
}
