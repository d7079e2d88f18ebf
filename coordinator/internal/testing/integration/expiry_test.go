package integration

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

// Repeated leader changes must not postpone the expiry of a crashed node's lease
// indefinitely.
func TestExpiry_DespiteFrequentElections(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		ctx := harness.Context(t)
		dead := c.Node(1).Acquire(t, "key")
		next := c.Node(2).StartAcquire(t, "key")
		c.Node(2).WaitQueueLen(t, "key", 1)
		require.NoError(t, c.MoveLeader(ctx, "key", 2))
		c.Node(1).Kill()
		changes := c.Stats().LeaderChanges
		for round, leader := range []int{3, 2, 3} {
			require.NoError(t, c.MoveLeader(ctx, "key", leader))
			if round == 0 {
				require.Equal(t, dead.Token(), c.Node(2).Inspect(t, "key").Holder.Token)
			}
			time.Sleep(harness.TTL * 7 / 10)
		}
		require.True(t, next.Returned())
		require.Greater(t, next.Lease().Token(), dead.Token())
		require.Greater(t, c.Stats().LeaderChanges, changes+2)
		require.NotZero(t, c.Stats().ExpiriesProposed)
	})
}

// A mass expiry is split into bounded log entries, and spares the leases of other nodes.
func TestExpiry_ManyLeasesAtOnce(t *testing.T) {
	testutil.Integration(t) // CPU-bound, so not parallel
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		ctx := harness.Context(t)
		const count, ttl = 4 * statemachine.MaxExpiriesPerEntry, harness.TTL
		require.NoError(t, c.MoveLeader(ctx, "key", 3))
		live := c.Node(2).Acquire(t, "{key}living")
		acquireMany(t, c.Node(1), "key", count, func(int) time.Duration { return ttl })
		c.WaitFor(t, func() bool { return c.Node(3).GroupStatus("key").Leases == count+1 })
		c.Node(1).Kill()
		term := c.Node(3).GroupStatus("key").Term

		// Each expiry entry triggers the next one, without waiting for a timer.
		remaining := func() int { return c.Node(3).GroupStatus("key").Leases }
		c.WaitFor(t, func() bool { return remaining() <= count })
		synctest.Wait()
		require.Equal(t, 1, remaining())
		harness.RequireHeld(t, live)
		require.Equal(t, term, c.Node(3).GroupStatus("key").Term)
		// One proposal per MaxExpiriesPerEntry leases, plus retries.
		proposed := c.Stats().ExpiriesProposed
		require.GreaterOrEqual(t, proposed, uint64(count/statemachine.MaxExpiriesPerEntry))
		require.LessOrEqual(t, proposed, uint64(3*count/statemachine.MaxExpiriesPerEntry))
	})
}

// Downtime of the whole cluster does not count toward a TTL. A lease gets a full
// TTL after the restart, whether its node restarts or stays down.
func TestRestart_AfterOutageLongerThanTTL(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		restarted, down, third := c.Node(1), c.Node(2), c.Node(3)
		a := restarted.Acquire(t, c.KeyIn(2, "a"))
		b := down.Acquire(t, c.KeyIn(2, "b"))
		harness.Parallel(3, func(i int) { c.Node(i + 1).Kill() })
		require.ErrorIs(t, a.Err(), coordinator.ErrLeaseLost)
		time.Sleep(3 * harness.TTL)
		start := time.Now()
		restarted.Restart()
		third.Restart()
		require.NoError(t, c.MoveLeader(harness.Context(t), b.Key(), third.ID()))
		nextA, nextB := restarted.StartAcquire(t, a.Key()), third.StartAcquire(t, b.Key())
		requireGrantedByExpiry(t, start, nextA, nextB)
		require.Greater(t, nextA.Lease().Token(), a.Token())
		require.Greater(t, nextB.Lease().Token(), b.Token())
		require.NotZero(t, c.Stats().ExpiriesProposed)
	})
}
