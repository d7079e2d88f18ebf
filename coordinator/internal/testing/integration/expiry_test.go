package integration

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

// The leases of a crashed node expire after at least one TTL and at most two.
func TestExpiry_Bounds(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := harness.New(t, 3, harness.StableLeaders())
	ctx := harness.Context(t)
	var keys []string
	for group := 1; group <= locktest.Groups; group++ {
		keys = append(keys, c.KeyIn(group, "key"))
	}
	var dead []*coordinator.Lease
	var next []*harness.Pending
	for _, key := range keys {
		require.NoError(t, c.MoveLeader(ctx, key, 2))
		dead = append(dead, c.Node(1).Acquire(t, key))
		next = append(next, c.Node(2).StartAcquire(t, key, coordinator.WithTTL(harness.LongTTL)))
		c.Node(2).WaitQueueLen(t, key, 1)
	}
	before := c.Stats().ExpiriesProposed
	c.Node(1).Kill()

	elapsed := time.Duration(0)
	for _, d := range []time.Duration{harness.TTL / 5, harness.TTL / 5, harness.TTL / 5, harness.TTL / 5, harness.TTL * 3 / 20} {
		c.AdvanceLeader(t, 2, 3, d, keys...)
		elapsed += d
		for i, lease := range dead {
			require.Equal(t, lease.Token(), c.Node(3).Inspect(t, lease.Key()).Holder.Token, "after %v", elapsed)
			next[i].RequireBlocked()
		}
	}

	c.Advance(2*harness.TTL-elapsed, 2)
	for i, l := range next {
		c.KeepLeaderUntil(t, 2, keys[i], l.Done())
		require.Greater(t, l.Lease().Token(), dead[i].Token())
		harness.Release(t, l.Lease())
	}
	require.Greater(t, c.Stats().ExpiriesProposed, before)
}

// Repeated leader changes must not postpone the expiry of a crashed node's lease
// indefinitely.
func TestExpiry_DespiteFrequentElections(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := harness.New(t, 3)
	ctx := harness.Context(t)
	dead := c.Node(1).Acquire(t, "key")
	next := c.Node(2).StartAcquire(t, "key", coordinator.WithTTL(harness.LongTTL))
	c.Node(2).WaitQueueLen(t, "key", 1)
	require.NoError(t, c.MoveLeader(ctx, "key", 2))
	c.Node(1).Kill()
	changes := c.Stats().LeaderChanges
	for round, leader := range []int{3, 2, 3} {
		require.NoError(t, c.MoveLeader(ctx, "key", leader))
		if round == 0 {
			require.Equal(t, dead.Token(), c.Node(2).Inspect(t, "key").Holder.Token)
		}
		c.SyncAndAdvance(t, harness.TTL*7/10, 2, 3)
	}
	require.Greater(t, next.Lease().Token(), dead.Token())
	require.Greater(t, c.Stats().LeaderChanges, changes+2)
	require.NotZero(t, c.Stats().ExpiriesProposed)
}

func TestExpiry_LeaderlessPeriodKeepsLeases(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := harness.New(t, 3)
	ctx := harness.Context(t)
	var leases []*coordinator.Lease
	for _, n := range c.Nodes() {
		for group := 1; group <= 3; group++ {
			leases = append(leases, n.Acquire(t, c.KeyIn(group, "key-"+string(rune('a'+n.ID())))))
		}
	}
	for _, lease := range leases {
		require.NoError(t, lease.EnsureRemaining(ctx, harness.TTL*85/100))
	}
	for i := 1; i <= 3; i++ {
		c.Isolate(i)
	}
	c.WaitFor(t, func() bool {
		for _, lease := range leases {
			if c.Leader(lease.Key()) != 0 {
				return false
			}
		}
		return true
	})
	c.Advance(harness.TTL/4, 1, 2, 3) // simulates a longer outage
	c.Heal()
	require.NoError(t, c.WaitReady(ctx))
	for _, lease := range leases {
		require.NoError(t, lease.EnsureRemaining(ctx, harness.TTL*85/100))
		harness.RequireHeld(t, lease)
	}
	require.Zero(t, c.Stats().ExpiriesProposed)
	for _, n := range c.Nodes() {
		require.Zero(t, n.Status().LostRenewalTimeout)
	}
}

func TestExpiry_CrashedFollowerDoesNotAffectOthers(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := harness.New(t, 3)
	ctx := harness.Context(t)
	for _, leader := range []int{1, 2} { // the holder's node, then another node
		require.NoError(t, c.MoveLeader(ctx, "key", leader))
		lease := c.Node(1).Acquire(t, "key")
		c.Node(3).Kill()
		before := c.Node(1).GroupStatus("key").AppliedIndex
		for range 20 {
			c.Advance(harness.TTL/4, 1, 2)
			require.NoError(t, lease.EnsureRemaining(ctx, harness.TTL*85/100))
		}
		require.GreaterOrEqual(t, c.Node(1).GroupStatus("key").AppliedIndex, before+20)
		c.AdvanceLeader(t, leader, 3-leader, harness.TTL/10, "key")
		c.Advance(harness.TTL/10, 3-leader)
		require.NoError(t, lease.EnsureRemaining(ctx, harness.TTL*85/100))
		harness.RequireHeld(t, lease)
		harness.Release(t, lease)
		again, err := c.Node(1).TryAcquire(t, "key")
		require.NoError(t, err)
		require.Greater(t, again.Token(), lease.Token())
		harness.Release(t, again)
		require.False(t, c.Node(3).Running())
		c.Node(3).Restart()
		require.NoError(t, c.WaitReady(ctx))
	}
	status := c.Node(1).Status()
	require.Zero(t, status.Expiries)
	require.Zero(t, status.LostRenewalTimeout)
	c.WaitIdle(t)
}

// Each request has its own TTL. A node's lease and queued request with a short
// TTL expire without affecting its lease with a long TTL in the same group.
func TestExpiry_MixedTTLs(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := harness.New(t, 3)
	const outerTTL = 5 * harness.TTL
	outer := c.Node(1).Acquire(t, "key", coordinator.WithTTL(outerTTL))
	left := outer.Remaining()
	short := c.Node(1).Acquire(t, "{key}beside")
	require.Greater(t, outer.Remaining(), left-harness.TTL)
	inner := c.Node(1).StartAcquire(t, "key")
	c.Node(1).WaitQueueLen(t, "key", 1)
	next := c.Node(2).StartAcquire(t, "key", coordinator.WithTTL(harness.LongTTL))
	c.Node(2).WaitQueueLen(t, "key", 2)
	successor := c.Node(2).StartAcquire(t, "{key}beside", coordinator.WithTTL(harness.LongTTL))
	c.Node(2).WaitQueueLen(t, "{key}beside", 1)

	// The holder's view.
	c.Isolate(1)
	c.Advance(harness.TTL, 1)
	require.ErrorIs(t, short.Err(), coordinator.ErrLeaseLost)
	c.WaitFor(t, func() bool { return c.Node(1).Status().Requeues > 0 })
	inner.RequireBlocked()
	harness.RequireHeld(t, outer)

	// The group's view.
	c.SyncAndAdvance(t, 2*harness.TTL, 2, 3)
	require.Greater(t, successor.Lease().Token(), short.Token())
	c.Node(2).WaitQueueLen(t, "key", 1) // node 1's waiter has expired too
	require.Equal(t, outer.Token(), c.Node(3).Inspect(t, "key").Holder.Token)
	next.RequireBlocked()
	c.Advance(outerTTL, 1)
	require.False(t, outer.Held())
	c.SyncAndAdvance(t, 2*outerTTL, 2, 3)
	require.Greater(t, next.Lease().Token(), outer.Token())
	require.NotZero(t, c.Stats().ExpiriesProposed)
}

func TestExpiry_PartitionedWaiterIsRemoved(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := harness.New(t, 3)
	lease := c.Node(1).Acquire(t, "key", coordinator.WithTTL(harness.LongTTL))
	partitioned := c.Node(2).StartAcquire(t, "key")
	c.Node(1).WaitQueueLen(t, "key", 1)
	next := c.Node(3).StartAcquire(t, "key", coordinator.WithTTL(harness.LongTTL))
	c.Node(1).WaitQueueLen(t, "key", 2)
	// Node 2 must see its request queued.
	c.Node(2).WaitQueueLen(t, "key", 2)
	c.Node(2).LookupRequest(t, "key", "nothing")

	c.Isolate(2)
	c.Advance(harness.TTL, 2)
	c.WaitFor(t, func() bool { return c.Node(2).Status().Requeues > 0 })
	c.SyncAndAdvance(t, 2*harness.TTL, 1, 3)
	c.Node(1).WaitQueueLen(t, "key", 1)
	require.NotZero(t, c.Stats().ExpiriesProposed)

	// The waiter rejoins at the end of the queue.
	c.Heal()
	c.Node(1).WaitQueueLen(t, "key", 2)
	for _, waiter := range []*harness.Pending{next, partitioned} {
		waiter.RequireBlocked()
		harness.Release(t, lease)
		require.Greater(t, waiter.Lease().Token(), lease.Token())
		lease = waiter.Lease()
	}
}

func TestExpiry_LiveWaitersKeepTheirPositions(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := harness.New(t, 3)
	ctx := harness.Context(t)
	const ttls = 5
	var probes []*coordinator.Lease // used to wait for each node's renewal
	for node := 1; node <= 3; node++ {
		probes = append(probes, c.Node(node).Acquire(t, fmt.Sprintf("{key}%d", node)))
	}
	lease := c.Node(1).Acquire(t, "key")
	var waiters []*harness.Pending
	for i, node := range []int{2, 3, 1} {
		waiters = append(waiters, c.Node(node).StartAcquire(t, "key"))
		c.Node(1).WaitQueueLen(t, "key", i+1)
	}
	for range ttls * 4 {
		c.Advance(harness.TTL/4, 1, 2, 3)
		for _, probe := range probes {
			require.NoError(t, probe.EnsureRemaining(ctx, harness.TTL*85/100))
		}
	}
	require.Len(t, c.Node(2).Inspect(t, "key").Waiters, len(waiters))
	for i, l := range waiters {
		for _, later := range waiters[i:] {
			later.RequireBlocked()
		}
		harness.Release(t, lease)
		require.Greater(t, l.Lease().Token(), lease.Token())
		lease = l.Lease()
	}
	require.Zero(t, c.Stats().ExpiriesProposed)
}

// A mass expiry is split into bounded log entries, and other requests continue
// meanwhile.
func TestExpiry_ManyLeasesAtOnce(t *testing.T) {
	testutil.Integration(t) // CPU-bound, so not parallel
	c := harness.New(t, 3, harness.StableLeaders())
	ctx := harness.Context(t)
	const count, ttl = 10_000, harness.TTL
	require.NoError(t, c.MoveLeader(ctx, "key", 3))
	live := c.Node(2).Acquire(t, "{key}living", coordinator.WithTTL(harness.LongTTL))
	acquireMany(t, c.Node(1), "key", count, func(int) time.Duration { return ttl })
	c.WaitFor(t, func() bool { return c.Node(3).GroupStatus("key").Leases == count+1 })
	c.Node(1).Kill()
	term := c.Node(3).GroupStatus("key").Term

	// Keep a client running on node 2.
	var rounds atomic.Int64
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for {
			select {
			case <-stop:
				return
			default:
			}
			lease, err := c.Node(2).Coordinator().Acquire(ctx, "{key}client", coordinator.WithTTL(harness.LongTTL))
			if err != nil {
				t.Errorf("acquire: %v", err)
				return
			}
			if err := lease.Release(ctx); err != nil {
				t.Errorf("release: %v", err)
			}
			rounds.Add(1)
		}
	}()
	c.WaitFor(t, func() bool { return rounds.Load() > 0 })
	// With frozen clocks no retry timer fires, so each expiry entry must trigger the
	// next one.
	for _, n := range []int{2, 3} {
		c.Node(n).Clock().Freeze()
	}
	c.SyncAndAdvance(t, 2*ttl, 2, 3)
	remaining := func() int { return c.Node(2).GroupStatus("key").Leases }
	retries := 0 // CPU load can drop a proposal
	for now := remaining(); now > 2; now = remaining() {
		round, cancel := context.WithTimeout(ctx, 2*harness.StableElectionTimeout)
		if c.Await(round, "expiries", func() bool { return remaining() < now }) != nil {
			retries++
			c.Advance(2*harness.StableElectionTimeout, 2, 3)
		}
		cancel()
		require.LessOrEqual(t, retries, count/statemachine.MaxExpiriesPerEntry/3, "%d leases are left", remaining())
	}
	before := rounds.Load()
	c.WaitFor(t, func() bool { return rounds.Load() > before+1 })
	close(stop)
	<-stopped
	harness.RequireHeld(t, live)
	require.Equal(t, term, c.Node(3).GroupStatus("key").Term)
	// One proposal per MaxExpiriesPerEntry leases, plus retries.
	proposed := c.Stats().ExpiriesProposed
	require.GreaterOrEqual(t, proposed, uint64(count/statemachine.MaxExpiriesPerEntry))
	require.LessOrEqual(t, proposed, uint64(3*count/statemachine.MaxExpiriesPerEntry))
}
