package coordinator_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
)

func TestRevoke_EndsMistakenMinHold(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		_, n := r.setup(t, 1)
		harness.Release(t, n.Acquire(t, "key", coordinator.WithMinHold(24*time.Hour)))
		waiter := enqueue(t, n, "key")
		tok := n.Inspect(t, "key").Delayed[0].Token

		err := revoke(t, n, "key", tok)
		require.ErrorIs(t, err, coordinator.ErrNotFound)
		require.ErrorContains(t, err, "use WithEndDelay")
		waiter.RequireBlocked()

		require.NoError(t, n.Coordinator().Revoke(harness.Context(t), "key", tok, "mistake", coordinator.WithEndDelay()))
		require.Empty(t, n.Inspect(t, "key").Delayed)
		harness.Release(t, waiter.Lease())
	})
}

func TestRevoke_EndDelayWaitsForHolder(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		_, n := r.setup(t, 1)
		lease := n.Acquire(t, "key", coordinator.WithMinHold(24*time.Hour), coordinator.WithLockDelay(time.Minute))
		require.NoError(t, n.Coordinator().Revoke(harness.Context(t), "key", lease.Token(), "mistake", coordinator.WithEndDelay()))
		time.Sleep(harness.TTL * 3 / 4)
		require.True(t, n.Inspect(t, "key").Holder.Revoked)
		time.Sleep(harness.TTL / 2)
		info := n.Inspect(t, "key")
		require.Empty(t, info.Holders)
		require.Empty(t, info.Delayed)
	})
}

// The holder ignores the revocation. It has a second lease in the group, so its session keeps
// renewing.
func TestRevoke_RemainingCountsDown(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		const (
			steps     = 10
			step      = harness.TTL / steps
			tolerance = harness.TTL / 100
		)
		c, holder := r.setup(t, 1)
		other := c.AddClient()
		holder.Acquire(t, c.KeyIn(c.Group("key"), "second"))
		lease := holder.Acquire(t, "key")
		require.NoError(t, revoke(t, holder, "key", lease.Token()))
		end := time.Now().Add(harness.TTL)
		for range steps {
			for _, n := range []*harness.Node{holder, other} {
				remaining := n.Inspect(t, "key").Remaining
				require.InDelta(t, time.Until(end), remaining, float64(tolerance))
			}
			time.Sleep(step)
		}
	})
}
