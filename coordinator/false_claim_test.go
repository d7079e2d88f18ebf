package coordinator_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/callerside/deadlock"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
)

// acquireWithin starts a request that is nested in outer, and waits until it is queued.
func acquireWithin(t *testing.T, n *harness.Node, outer *coordinator.Lease, key string) <-chan error {
	waiters := n.Inspect(t, key).QueueLength
	result := harness.Go(func() error {
		return n.Coordinator().Do(outer.Context(), key, func(context.Context, *coordinator.Lease) error { return nil })
	})
	n.WaitQueueLen(t, key, waiters+1)
	return result
}

// queueWithFalseClaim makes a new client wait for key, and claim to hold another client's lease.
func queueWithFalseClaim(t *testing.T, c *harness.Cluster, key string, claimed *coordinator.Lease) <-chan error {
	faulty := c.AddClient()
	own := faulty.Acquire(t, c.KeyIn(c.Group(key), "faulty"))
	t.Cleanup(func() { _ = own.ReleaseAsync() })
	defer own.ClaimToBe(claimed)()
	return acquireWithin(t, faulty, own, key)
}

// The victim of a deadlock would be the request in the higher group.
func TestDeadlock_FalseClaimHasNoEffect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 1)
		first, second := c.KeyIn(1, "first"), c.KeyIn(2, "second")
		client := c.AddClient()
		outer := client.Acquire(t, first)
		claimed := c.AddClient().Acquire(t, second)
		faulty := queueWithFalseClaim(t, c, first, claimed)
		inner := acquireWithin(t, client, outer, second)

		time.Sleep(3 * deadlock.Timeout)
		harness.Release(t, claimed)
		require.NoError(t, harness.Receive(t, inner))
		harness.Release(t, outer)
		require.NoError(t, harness.Receive(t, faulty))
	})
}

func TestDeadlock_FalseClaimInUnavailableGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 6, harness.Layout(2, 3))
		groups := admin.DescribeLocal(c.Node(1).Coordinator()).Groups
		unavailable := groups[1].Voters
		require.False(t, slices.ContainsFunc(groups[0].Voters, func(id coordinator.NodeID) bool { return slices.Contains(unavailable, id) }))
		p, q := c.AddClient(), c.AddClient() // q opens its session later, so its request is the victim
		ofP, ofQ := p.Acquire(t, c.KeyIn(1, "p")), q.Acquire(t, c.KeyIn(1, "q"))
		claimed := p.Acquire(t, c.KeyIn(2, "claimed"))
		defer claimed.ReleaseAsync()
		queueWithFalseClaim(t, c, ofQ.Key(), claimed)
		for _, id := range unavailable {
			c.Isolate(int(id))
		}

		survivor := acquireWithin(t, p, ofP, ofQ.Key())
		victim := acquireWithin(t, q, ofQ, ofP.Key())
		require.ErrorIs(t, harness.Receive(t, victim), coordinator.ErrWouldDeadlock)
		harness.Release(t, ofQ)
		require.NoError(t, harness.Receive(t, survivor))
		harness.Release(t, ofP)
		c.Heal()
	})
}
