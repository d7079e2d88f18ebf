package integration

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/internal/testutil"
)

// A holder whose clock stopped during a pause learns of the expiry from the log,
// and must not renew the expired leases.
func TestClock_ExpiredLeasesAreNotRevived(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3, harness.Layout(1, 0)) // Status.Batches covers all groups
		ctx := harness.Context(t)
		const count = 20
		var leases []*coordinator.Lease
		for i := range count {
			leases = append(leases, c.Node(1).Acquire(t, fmt.Sprintf("{key}%d", i)))
		}
		c.Node(1).Clock().Freeze()
		require.NoError(t, c.MoveLeader(ctx, "key", 2))
		c.Isolate(1)
		c.WaitFor(t, func() bool { return c.Node(2).GroupStatus("key").Leases == 0 })
		for _, lease := range leases {
			require.True(t, lease.Held())
		}
		c.Heal()
		for _, lease := range leases {
			harness.Receive(t, lease.Done())
			require.ErrorIs(t, lease.Err(), coordinator.ErrLeaseLost)
		}
		c.Node(1).Clock().Thaw()
		c.WaitIdle(t)
		status := c.Node(1).Status()
		counters := c.Node(1).Counters()
		require.EqualValues(t, count, counters.LostExpired)
		require.NotZero(t, c.Stats().ExpiriesProposed)

		// From now on, the node sends one batch per Acquire, Release, leader change or
		// switch to another member.
		again := c.Node(1).Acquire(t, "{key}0")
		require.Greater(t, again.Token(), leases[count-1].Token())
		harness.Release(t, again)
		require.NoError(t, c.WaitAvailable(ctx))
		before := c.Node(1).Status()
		const pairs = 2
		for range pairs {
			time.Sleep(harness.TTL / 2)
			harness.Release(t, c.Node(1).Acquire(t, "{key}1"))
		}
		after := c.Node(1).Status()
		changes := c.Node(1).Counters().LeaderChanges - counters.LeaderChanges + after.MemberSwitches - status.MemberSwitches
		require.LessOrEqual(t, after.Batches, before.Batches+2*pairs+changes)
	})
}
