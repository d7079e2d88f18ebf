package coordinator_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
)

// Work that a crashed holder started may still be running, so a restart must not
// shorten the time that EnsureRemaining confirmed.
func TestRestart_CrashedLeaseExpiresByTTL(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		for _, members := range [][]int{{1}, {1, 2, 3}} {
			t.Run(fmt.Sprint("members=", len(members)), func(t *testing.T) {
				t.Parallel()
				c, n := r.setup(t, len(members))
				const confirmed = harness.TTL * 8 / 10
				crashed := n.Acquire(t, "key")
				require.NoError(t, crashed.EnsureRemaining(harness.Context(t), confirmed))
				n.Kill()
				n.Restart()

				next := n.StartAcquire(t, "key", coordinator.WithTTL(harness.LongTTL))
				n.WaitQueueLen(t, "key", 1)
				c.SyncAndAdvance(t, confirmed, members...)
				harness.Release(t, n.Acquire(t, "{key}other"))
				require.Equal(t, crashed.Token(), n.Inspect(t, "key").Holder.Token)
				next.RequireBlocked()

				c.SyncAndAdvance(t, 2*harness.TTL, members...)
				require.Greater(t, next.Lease().Token(), crashed.Token())
			})
		}
	})
}

func TestFailover_BlackHoledLinkToLeader(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, harness.StableLeaders())
		ctx := harness.Context(t)
		const leader = 2
		require.NoError(t, c.MoveLeader(ctx, "key", leader))
		lease := n.Acquire(t, "key")
		waitPreferredMember(t, c, n, "key")
		c.BlackHole(n.ID(), leader)
		c.BlackHole(leader, n.ID())

		for range 4 { // two TTLs
			n.Clock().Advance(harness.TTL / 2)
			require.NoError(t, lease.EnsureRemaining(ctx, harness.TTL*8/10))
		}
		harness.Release(t, n.Acquire(t, "{key}other"))
		require.Equal(t, lease.Token(), n.Inspect(t, "key").Holder.Token)
		require.NoError(t, n.Coordinator().Ready())
		require.NotContains(t, []int{n.ID(), leader}, int(n.GroupStatus("key").Via))
		require.NotZero(t, n.Status().MemberSwitches)

		c.Heal()
		waitPreferredMember(t, c, n, "key")
		harness.Release(t, lease)
		c.WaitIdle(t)
	})
}

func TestFailover_StandbySurvivesQuorumLoss(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3)
		co, ctx := n.Coordinator(), harness.Context(t)
		free, key := c.KeyIn(1, "free"), c.KeyIn(2, "key")
		holder := c.Node(2).Acquire(t, key, coordinator.WithTTL(harness.LongTTL))
		work := func(context.Context, *coordinator.LeaseSet) error { return nil }
		standbys := []<-chan error{
			harness.Go(func() error { return co.DoAll(ctx, []string{key}, work) }),
			harness.Go(func() error { return co.DoAll(ctx, []string{key}, work, coordinator.WithRequestID("id")) }),
			harness.Go(func() error { return co.DoAll(ctx, []string{free, key}, work) }),
		}
		n.WaitQueueLen(t, key, len(standbys))
		n.LookupRequest(t, key, "absent") // commits an entry, so the session has seen the queued events

		c.Isolate(2)
		c.Isolate(3)
		n.Clock().Advance(2 * harness.TTL)
		c.WaitFor(t, func() bool { return co.Status().Requeues >= 2 })
		c.WaitFor(t, func() bool { return co.Ready() != nil })
		require.NoError(t, co.Live())
		for _, result := range standbys {
			require.Empty(t, result)
		}

		c.Heal()
		harness.Release(t, holder)
		for _, result := range standbys {
			require.NoError(t, harness.Receive(t, result))
		}
		c.WaitIdle(t)
	})
}
