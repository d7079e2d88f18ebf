package coordinator_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
)

// Work that a crashed holder started may still be running, so a restart must not
// shorten the time that EnsureRemaining confirmed.
func TestRestart_CrashedLeaseExpiresByTTL(t *testing.T) {
	t.Parallel()
	for _, members := range []int{1, 3} {
		t.Run(fmt.Sprint("members=", members), func(t *testing.T) {
			forEachRole(t, func(t *testing.T, r role) {
				_, n := r.setup(t, members, oneGroup)
				const confirmed = harness.TTL * 8 / 10
				crashed := n.Acquire(t, "key")
				require.NoError(t, crashed.EnsureRemaining(harness.Context(t), confirmed))
				start := time.Now()
				n.Kill()
				n.Restart()

				require.Greater(t, n.Acquire(t, "key").Token(), crashed.Token())
				require.WithinRange(t, time.Now(), start.Add(confirmed), start.Add(2*harness.TTL))
			})
		})
	}
}

func TestFailover_BlackHoledLinkToLeader(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup)
		ctx := harness.Context(t)
		const leader = 2
		require.NoError(t, c.MoveLeader(ctx, "key", leader))
		lease := n.Acquire(t, "key")
		waitPreferredMember(t, c, n, "key")
		c.BlackHole(n.ID(), leader)
		c.BlackHole(leader, n.ID())

		time.Sleep(2 * harness.TTL)
		harness.RequireHeld(t, lease)
		harness.Release(t, n.Acquire(t, "{key}other"))
		require.Equal(t, lease.Token(), n.Inspect(t, "key").Holder.Token)
		require.NoError(t, testcluster.CheckCaughtUp(n.Coordinator()))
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
		time.Sleep(2 * harness.TTL)
		c.WaitFor(t, func() bool { return co.Status().Requeues >= 2 })
		c.WaitFor(t, func() bool { return co.Available() != nil })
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
