package integration

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

// newStallCluster starts three members with one group, which the given one leads.
func newStallCluster(t *testing.T, leader int, opts ...locktest.Option) *harness.Cluster {
	c := harness.New(t, 3, append(opts, harness.DefaultTimeouts, harness.Layout(1, 0))...)
	c.MoveAllLeaders(t, leader)
	synctest.Wait() // so that a stall meets only the batches that the test causes
	return c
}

// withoutRelay keeps a stalled member from using another one.
var withoutRelay = harness.Prepare(func(_ int, p *testcluster.Process) {
	refuse := func(*serviceConn) error { return errors.New("the relay is disabled") }
	p.Env.Network = &serviceNetwork{Network: p.Env.Network, service: protocol.ServiceRelay, beforeWrite: refuse}
})

func stallApply(f *testcluster.Faults) { f.ApplyStalled = true }
func stallLog(f *testcluster.Faults)   { f.LogStalled = true }
func endStall(f *testcluster.Faults)   { *f = testcluster.NoFaults() }

func appliedIndex(n *harness.Node) uint64 { return n.Status().Groups[0].AppliedIndex }

// A member whose replica is stalled keeps its lease and acquires through another
// member. It returns to its own replica afterwards.
func TestStall_ServesThroughAnotherMember(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	for stalled, stall := range map[string]func(*testcluster.Faults){"apply loop": stallApply, "disk": stallLog} {
		for role, leader := range map[string]int{"leader": 1, "follower": 2} {
			runInBubble(t, stalled+" of a "+role, func(t *testing.T) {
				n := newStallCluster(t, leader).Node(1)
				held := n.Acquire(t, "held")
				serve := func() {
					time.Sleep(coordinator.DefaultTTL / 4)
					harness.RequireRenewal(t, held, coordinator.DefaultTTL)
					lease := n.Acquire(t, "key")
					info := n.Inspect(t, "key")
					require.Equal(t, lease.Token(), info.Holder.Token)
					harness.Release(t, lease)
				}
				local := func() bool { return n.Status().Groups[0].Via == 1 }

				n.SetFaults(stall)
				for range 5 { // longer than the TTL
					serve()
				}
				require.False(t, local())
				require.NoError(t, testcluster.CheckCaughtUp(n.Coordinator()))

				n.SetFaults(endStall)
				testutil.Poll(t, "return to the local replica", local)
				serve()
				harness.Release(t, held)
			})
		}
	}
}

// A leader with a stalled apply loop commits its renewals but never sees them
// applied. If it cannot use another member, its lease must end at the
// deadline that it had before the stall.
func TestStall_UnappliedRenewalDoesNotExtendLease(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newStallCluster(t, 1, withoutRelay)
		ctx := harness.Context(t)
		a, b := c.Node(1), c.Node(2)
		lease := a.Acquire(t, "key")
		a.SetFaults(stallApply)
		next := b.StartAcquire(t, "key")
		synctest.Wait() // until the apply loop has stalled
		stalled, deadline := appliedIndex(a), time.Now().Add(lease.Remaining())

		time.Sleep(coordinator.DefaultTTL / 8) // forces EnsureRemaining to renew
		renewed := make(chan error, 1)
		go func() { renewed <- lease.EnsureRemaining(ctx, coordinator.DefaultTTL*85/100) }()
		testutil.Poll(t, "renewal applied on node 2", func() bool { return appliedIndex(b) > stalled+1 })
		require.Empty(t, renewed)
		next.RequireBlocked()

		time.Sleep(time.Until(deadline))
		require.False(t, lease.Held())
		require.ErrorIs(t, <-renewed, coordinator.ErrLeaseLost)
		require.Equal(t, stalled, appliedIndex(a))
		next.RequireBlocked()

		a.SetFaults(endStall)
		second := next.Lease()
		require.Greater(t, second.Token(), lease.Token())
		require.NoError(t, a.WaitAvailable(ctx))
		require.ErrorIs(t, lease.Err(), coordinator.ErrLeaseLost)
		require.ErrorIs(t, lease.EnsureRemaining(ctx, 1), coordinator.ErrLeaseLost)
		require.NoError(t, second.Release(ctx))
	})
}

// A new leader that has not applied all committed entries must return
// ErrUnavailable instead of a stale result.
func TestStall_NewLeaderServesNoStaleState(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	requireUnavailable := func(t *testing.T, n *harness.Node) {
		t.Helper()
		_, err := n.TryAcquire(t, "key")
		require.ErrorIs(t, err, coordinator.ErrUnavailable)
		_, err = n.Coordinator().Inspect(harness.Context(t), "key")
		require.ErrorIs(t, err, coordinator.ErrUnavailable)
	}
	holder := func(t *testing.T, n *harness.Node) token.Token {
		t.Helper()
		require.NoError(t, n.WaitAvailable(harness.Context(t)))
		info := n.Inspect(t, "key")
		require.NotNil(t, info.Holder)
		var locked *coordinator.LockedError
		_, err := n.TryAcquire(t, "key")
		require.ErrorAs(t, err, &locked)
		require.Equal(t, info.Holder.Token, locked.Holders[0].Token)
		return info.Holder.Token
	}
	// Node 3 lacks the grant in both cases, so only node 2 can be elected.
	runInBubble(t, "committed by the old leader", func(t *testing.T) {
		c := newStallCluster(t, 1, withoutRelay)
		node1, node2, node3 := c.Node(1), c.Node(2), c.Node(3)
		node2.SetFaults(stallApply)
		node1.Acquire(t, "filler")
		synctest.Wait() // until the apply loop has stalled
		c.Isolate(3)
		lease := node1.Acquire(t, "key")
		fence, committed := lease.Token(), appliedIndex(node1)
		node1.Kill()
		c.Network.Rejoin(node3.Address())

		requireUnavailable(t, node2)
		requireUnavailable(t, node3)
		require.Less(t, appliedIndex(node2), committed)
		node2.SetFaults(endStall)
		require.Equal(t, fence, holder(t, node2))
		require.Equal(t, fence, holder(t, node3))
		require.Equal(t, 2, c.Leader("key"))
	})
	runInBubble(t, "committed by the new leader", func(t *testing.T) {
		c, fence := electStalledNode(t)
		node2, node3 := c.Node(2), c.Node(3)
		require.Less(t, appliedIndex(node2), appliedIndex(node3))
		requireUnavailable(t, node2)
		node2.SetFaults(endStall)
		require.Equal(t, fence, holder(t, node2))
		require.Equal(t, fence, holder(t, node3))
	})
}

// electStalledNode replicates a grant to node 2 only, kills the leader and lets
// node 2 win the election with its apply loop stalled. It returns the grant's
// token.
func electStalledNode(t *testing.T) (*harness.Cluster, token.Token) {
	t.Helper()
	c := newStallCluster(t, 1, withoutRelay)
	node1, node2, node3 := c.Node(1), c.Node(2), c.Node(3)
	node2.SetFaults(stallApply)
	// Node 2 receives the entries, but its acknowledgments are dropped.
	c.Isolate(3)
	c.BlackHole(2, 1)
	var wg sync.WaitGroup
	for _, key := range []string{"filler", "key"} {
		sent := node1.Status().Batches
		wg.Go(func() {
			_, _ = node1.Coordinator().Acquire(context.Background(), key) // fails when the node is killed
		})
		testutil.Poll(t, "batch sent", func() bool { return node1.Status().Batches > sent })
	}
	traffic := func() uint64 { return c.Traffic(1, 2).Sent }
	sent := traffic()
	testutil.Poll(t, "entry delivered", func() bool { return traffic() > sent+2 })
	testutil.Poll(t, "acknowledgment dropped", func() bool {
		return c.Traffic(2, 1).Dropped > 0
	})
	node1.Kill()
	wg.Wait()
	c.Network.Rejoin(node3.Address())

	testutil.Poll(t, "election", func() bool { return c.Leader("key") > 1 })
	require.Equal(t, 2, c.Leader("key"))
	synctest.Wait() // until the apply loop has stalled
	require.NoError(t, node3.WaitAvailable(harness.Context(t)))
	info := node3.Inspect(t, "key")
	require.NotNil(t, info.Holder)
	return c, info.Holder.Token
}
