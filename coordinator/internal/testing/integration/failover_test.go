package integration

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

// The leader crashes at each stage between proposing a grant and returning it.
// Whether or not the grant survives, its token is never issued again.
func TestFailover_TokensAreNotReused(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	for _, tc := range []struct {
		name   string
		client int // node that calls Acquire
		fault  func(*harness.Cluster)
		// reached waits for the crash point. It returns false if an election
		// interfered. retries is node 1's Status.Retries before the fault.
		reached func(t *testing.T, c *harness.Cluster, first *harness.Pending, retries uint64) bool
		granted bool // whether the grant survives
	}{
		{"not replicated", 1, func(c *harness.Cluster) { c.Isolate(1) },
			func(t *testing.T, c *harness.Cluster, first *harness.Pending, _ uint64) bool {
				dropped := func() uint64 { return c.Traffic(1, 2).Dropped + c.Traffic(1, 3).Dropped }
				c.WaitFor(t, func() bool { return dropped() > 4 })
				return !first.Returned()
			}, false},
		{"replicated but not acknowledged", 1, func(c *harness.Cluster) { c.BlackHole(2, 1); c.BlackHole(3, 1) },
			func(t *testing.T, c *harness.Cluster, first *harness.Pending, retries uint64) bool {
				// A retry follows after an election timeout, by which time the followers have the
				// entry.
				c.WaitFor(t, func() bool {
					return c.Node(1).Status().Retries > retries
				})
				return !first.Returned() && c.Traffic(2, 1).Dropped+c.Traffic(3, 1).Dropped > 0
			}, true},
		{"committed but not returned", 3, func(c *harness.Cluster) { c.BlackHole(1, 3) },
			func(t *testing.T, c *harness.Cluster, first *harness.Pending, _ uint64) bool {
				// Under CPU load, node 3 may lose the leader before it sends the request.
				granted := false
				c.WaitFor(t, func() bool {
					info, err := c.Node(2).Coordinator().Inspect(harness.Context(t), "key")
					granted = err == nil && info.Holder != nil
					return granted || c.Node(3).Status().Groups[c.Group("key")-1].Leader == 0
				})
				return granted && !first.Returned() && c.Traffic(1, 3).Dropped > 0
			}, true},
		{"returned", 1, func(*harness.Cluster) {},
			func(_ *testing.T, _ *harness.Cluster, first *harness.Pending, _ uint64) bool {
				first.Lease()
				return true
			}, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			c := harness.New(t, 3)
			last := token.Token(0)
			requireIncrease := func(tok token.Token, grant string) {
				t.Helper()
				require.Greater(t, tok, last, grant)
				last = tok
			}
			// Retry if an unplanned election interferes.
			for attempt := 1; ; attempt++ {
				require.LessOrEqual(t, attempt, 10)
				requireIncrease(acquireAndRelease(t, c, 1), "before the crash")
				require.NoError(t, c.MoveLeader(harness.Context(t), "key", 1))
				changes, retries := c.Stats().LeaderChanges, c.Node(1).Status().Retries
				tc.fault(c)
				first := c.Node(tc.client).StartAcquire(t, "key")
				reached := tc.reached(t, c, first, retries)
				c.Node(1).Kill()
				c.Heal()
				require.NoError(t, c.WaitReady(harness.Context(t)))
				require.Greater(t, c.Stats().LeaderChanges, changes)
				if !reached && tc.client != 1 {
					requireIncrease(first.Lease().Token(), "surviving client")
					harness.Release(t, first.Lease())
					c.Node(1).Restart()
					continue
				}

				holder := c.Node(2).Inspect(t, "key").Holder
				if holder != nil {
					requireIncrease(holder.Token, "surviving grant")
				}
				second := c.Node(2).StartAcquire(t, "key", coordinator.WithTTL(harness.LongTTL))
				if tc.client != 1 {
					require.NotNil(t, holder)
					require.Equal(t, holder.Token, first.Lease().Token())
					harness.Release(t, first.Lease())
				} else {
					c.SyncAndAdvance(t, 2*harness.TTL, 2, 3)
				}
				requireIncrease(second.Lease().Token(), "next grant")
				if lease, err := first.Result(); err == nil {
					require.NotNil(t, holder)
					require.Equal(t, holder.Token, lease.Token())
				}
				harness.Release(t, second.Lease())
				c.Node(1).Restart()
				requireIncrease(acquireAndRelease(t, c, 1), "after the restart")
				if reached && tc.granted == (holder != nil) {
					return
				}
			}
		})
	}
	t.Run("random time under load", func(t *testing.T) {
		t.Parallel()
		c := harness.New(t, 3)
		rng := harness.Rand(t)
		last := token.Token(0)
		for range 4 {
			require.NoError(t, c.MoveLeader(harness.Context(t), "key", 1))
			co, ctx := c.Node(1).Coordinator(), harness.Context(t)
			tokens := []token.Token{acquireAndRelease(t, c, 1)}
			stopped := harness.Go(func() error {
				for {
					lease, err := co.Acquire(ctx, "key")
					if err != nil {
						return err
					}
					tokens = append(tokens, lease.Token())
					_ = lease.Release(ctx) // fails once the node is killed
				}
			})
			time.Sleep(time.Duration(rng.IntN(100_000)) * time.Microsecond)
			c.Node(1).Kill()
			harness.Receive(t, stopped)
			require.NoError(t, c.WaitReady(harness.Context(t)))
			c.SyncAndAdvance(t, 2*harness.TTL, 2, 3)
			second := c.Node(2).Acquire(t, "key", coordinator.WithTTL(harness.LongTTL))
			for _, tok := range append(tokens, second.Token()) {
				require.Greater(t, tok, last)
				last = tok
			}
			harness.Release(t, second)
			c.Node(1).Restart()
			require.NoError(t, c.WaitReady(harness.Context(t)))
		}
	})
}

func acquireAndRelease(t *testing.T, c *harness.Cluster, node int) token.Token {
	t.Helper()
	lease := c.Node(node).Acquire(t, "key")
	harness.Release(t, lease)
	return lease.Token()
}

// The leader, node 2, crashes while node 1's request is partly replicated. The
// request must be granted exactly once.
func TestFailover_DuringAcquire(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := harness.New(t, 3, harness.StableLeaders())
	ctx := harness.Context(t)
	for _, phase := range []struct {
		name       string
		blackHoles [][2]int
		reached    func() bool // reports whether the entry has reached this stage
	}{
		{"appended by the leader", [][2]int{{2, 1}, {2, 3}}, nil},
		{"appended by one follower", [][2]int{{2, 1}, {3, 2}}, nil},
		{"committed but not returned", [][2]int{{2, 1}}, func() bool {
			holder := c.Node(3).Inspect(t, "key").Holder
			return holder != nil && holder.Node == 1
		}},
	} {
		ok := t.Run(phase.name, func(t *testing.T) {
			// Move the other groups away, so that all frames from node 1 to node 2 belong to
			// the key's group.
			for group := 1; group <= locktest.Groups; group++ {
				key := c.KeyIn(group, "key")
				if group != c.Group("key") {
					require.NoError(t, c.MoveLeader(ctx, key, 3))
				}
			}
			require.NoError(t, c.MoveLeader(ctx, "key", 2))
			require.NoError(t, c.WaitReady(ctx))
			first := c.Node(1).Acquire(t, "key")
			harness.Release(t, first)
			changes, lost := c.Stats().LeaderChanges, c.Traffic(2, 1).Dropped

			c.BlackHole(3, 1) // otherwise node 1 could learn the outcome through node 3
			for _, link := range phase.blackHoles {
				c.BlackHole(link[0], link[1])
			}
			delivered := c.Traffic(1, 2).Delivered
			pending := c.Node(1).StartAcquire(t, "key")
			c.WaitFor(t, func() bool { return c.Traffic(1, 2).Delivered > delivered })
			if phase.reached == nil {
				// One of the next frames carries the entry.
				to := c.Traffic(2, 3)
				phase.reached = func() bool {
					now := c.Traffic(2, 3)
					return now.Delivered+now.Dropped > to.Delivered+to.Dropped+1
				}
			}
			c.WaitFor(t, phase.reached)
			pending.RequireBlocked()
			c.Node(2).Kill()
			c.Heal()

			lease := pending.Lease()
			require.Equal(t, first.Token()+1, lease.Token())
			require.Greater(t, c.Stats().LeaderChanges, changes)
			require.Greater(t, c.Traffic(2, 1).Dropped, lost)
			other := c.Node(3).Acquire(t, "{key}other")
			require.Equal(t, lease.Token()+1, other.Token())
			require.Empty(t, c.Node(3).Inspect(t, "key").Waiters)

			c.Node(2).Restart()
			require.NoError(t, c.WaitReady(ctx))
			require.NoError(t, c.WaitEqualDumps(ctx))
			harness.RequireHeld(t, lease)
			require.Equal(t, lease.Token(), c.Node(2).Inspect(t, "key").Holder.Token)
			harness.Release(t, lease)
			harness.Release(t, other)
			c.WaitIdle(t)
		})
		if !ok {
			return // later cases need a healthy cluster
		}
	}
}

func TestFailover_LeasesRequestedDuringElectionAreRenewed(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := harness.New(t, 3)
	ctx := harness.Context(t)
	const elections, perNode = 3, 20
	for round := range elections {
		leader := round%3 + 1
		require.NoError(t, c.MoveLeader(ctx, "key", leader))
		term := c.Node(leader%3 + 1).GroupStatus("key").Term
		var pending []*harness.Pending
		request := func(node int) {
			for i := range perNode {
				pending = append(pending, c.Node(node).StartAcquire(t, fmt.Sprintf("{key}%d-%d", node, i)))
			}
		}
		c.Isolate(leader) // delays all grants until the next leader
		request(leader%3 + 1)
		request((leader+1)%3 + 1)
		c.Node(leader).Kill()
		c.Heal()
		c.Node(leader).Restart()
		request(leader)
		var leases []*coordinator.Lease
		for _, l := range pending {
			leases = append(leases, l.Lease())
		}
		waitElection(t, c, leader%3+1, "key", term)

		// Renew for longer than one TTL.
		for range 5 {
			c.Advance(harness.TTL/4, 1, 2, 3)
			for _, lease := range leases {
				require.NoError(t, lease.EnsureRemaining(ctx, harness.TTL*85/100))
			}
		}
		for _, lease := range leases {
			harness.RequireHeld(t, lease)
		}
		errs := make([]error, len(leases))
		harness.Parallel(len(leases), func(i int) { errs[i] = leases[i].Release(ctx) })
		for _, err := range errs {
			require.NoError(t, err)
		}
	}
	require.Zero(t, c.Stats().ExpiriesProposed)
	c.WaitIdle(t)
}

func TestFailover_PreservesQueueOrder(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := harness.New(t, 3)
	ctx := harness.Context(t)
	lease := c.Node(1).Acquire(t, "key")
	var waiters []*harness.Pending
	for i, node := range []int{2, 1, 2} {
		waiters = append(waiters, c.Node(node).StartAcquire(t, "key"))
		c.Node(1).WaitQueueLen(t, "key", i+1)
	}
	for range 2 {
		require.NoError(t, c.MoveLeader(ctx, "key", 3))
		changes := c.Stats().LeaderChanges
		c.Node(3).Kill()
		_, err := c.WaitLeader(ctx, "key")
		require.NoError(t, err)
		require.Greater(t, c.Stats().LeaderChanges, changes)
		c.Node(3).Restart()
		require.NoError(t, c.WaitReady(ctx))
	}
	require.Len(t, c.Node(3).Inspect(t, "key").Waiters, 3)
	for i, l := range waiters {
		for _, later := range waiters[i:] {
			later.RequireBlocked()
		}
		harness.Release(t, lease)
		next := l.Lease()
		require.Equal(t, lease.Token()+1, next.Token())
		lease = next
	}
	harness.Release(t, lease)
	c.WaitIdle(t)
}

// The cost of a failover must not grow with the number of leases.
func TestFailover_ManyLeases(t *testing.T) {
	testutil.Integration(t) // CPU-bound, so not parallel
	c := harness.New(t, 3, harness.StableLeaders())
	ctx := harness.Context(t)
	count := testutil.ByTier(0, 40_000, 200_000)
	if testutil.Race {
		count /= 4
	}
	require.NoError(t, c.MoveLeader(ctx, "key", 3))
	ttl := func(i int) time.Duration { return harness.TTL + time.Duration(i%1000)*time.Second }
	var leases []*coordinator.Lease
	for node := 1; node <= 2; node++ {
		leases = append(leases, acquireMany(t, c.Node(node), "key", count/2, ttl)...)
	}
	c.WaitFor(t, func() bool { return c.Node(1).GroupStatus("key").Leases == count })
	require.Equal(t, 3, c.Leader("key"))
	term := c.Node(1).GroupStatus("key").Term

	for _, node := range []int{1, 2} {
		require.NoError(t, c.Node(node).WaitReady(ctx))
	}
	start, applied := time.Now(), c.Node(1).GroupStatus("key").AppliedIndex
	cpu := testutil.CPUTime()
	c.Node(3).Kill()
	harness.Release(t, c.Node(1).Acquire(t, "{key}after"))
	entries := c.Node(1).GroupStatus("key").AppliedIndex - applied
	t.Logf("%d leases: first Acquire after %v and %d entries", count, time.Since(start), entries)
	elections := waitElection(t, c, 1, "key", term)
	require.LessOrEqual(t, elections, uint64(2))
	// One batch renews all of a node's leases.
	require.Less(t, entries, uint64(count/200))

	// The new leader keeps the live leases and enforces max hold.
	require.Zero(t, c.Stats().ExpiriesProposed)
	for _, lease := range leases {
		require.NoError(t, lease.Err())
	}
	limited := c.Node(1).Acquire(t, "{key}limited", coordinator.WithMaxHold(harness.TTL/2))
	next := c.Node(2).StartAcquire(t, "{key}limited")
	c.Node(2).WaitQueueLen(t, "{key}limited", 1)
	c.SyncAndAdvance(t, harness.TTL/2, 1, 2)
	require.Greater(t, next.Lease().Token(), limited.Token())
	// This loose bound catches a leader that does quadratic work before it starts
	// expiring leases.
	require.Less(t, testutil.CPUTime()-cpu, 15*time.Second)
	require.Equal(t, elections, c.Node(1).GroupStatus("key").Term-term)
}

// A leader rejects proposals during a leadership transfer. It must accept them
// again after the transfer fails, and after it loses and regains leadership.
func TestFailover_InterruptedLeadershipTransfer(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := harness.New(t, 3, harness.StableLeaders())
	ctx := harness.Context(t)
	const key = "key"
	leader := c.Node(1)
	requireAvailable := func(n *harness.Node, when string) {
		t.Helper()
		lease, err := n.Coordinator().Acquire(ctx, key)
		require.NoError(t, err, when)
		harness.Release(t, lease)
	}
	for round := range testutil.ByTier(0, 1, 3) {
		require.NoError(t, c.MoveLeader(ctx, key, 1))
		c.Isolate(3)
		for i := range 20 { // makes node 3 lag
			requireAvailable(leader, fmt.Sprintf("round %d, entry %d", round, i))
		}
		retries, term := leader.Status().Retries, c.Node(1).GroupStatus(key).Term
		moving, cancel := context.WithCancel(ctx)
		moved := make(chan error, 1)
		go func() { moved <- c.MoveLeader(moving, key, 3) }() // retries until canceled
		// Wait until the leader rejects a proposal.
		c.WaitFor(t, func() bool {
			if s := leader.Status(); s.Retries > retries {
				return true
			}
			short, cancel := context.WithTimeout(ctx, locktest.ElectionTimeout/4)
			defer cancel()
			if lease, err := leader.Coordinator().Acquire(short, key); err == nil {
				require.NoError(t, lease.ReleaseAsync())
			}
			return false
		})
		cancel()
		require.ErrorIs(t, <-moved, context.Canceled)
		require.NotZero(t, c.Dropped(3))

		if round == 0 {
			requireAvailable(leader, "after the failed transfer")
			require.Equal(t, term, c.Node(1).GroupStatus(key).Term)
		}
		// Depose the leader during the next transfer.
		moving, cancel = context.WithCancel(ctx)
		go func() { moved <- c.MoveLeader(moving, key, 3) }()
		c.Heal()
		c.Isolate(1)
		c.WaitOtherLeader(t, key, 1)
		cancel()
		<-moved // may have succeeded
		c.Heal()
		require.NoError(t, c.MoveLeader(ctx, key, 1))
		require.Greater(t, c.Node(1).GroupStatus(key).Term, term+1)
		for _, n := range c.Nodes() {
			requireAvailable(n, fmt.Sprintf("round %d, node %d, after reelection", round, n.ID()))
		}
		c.WaitIdle(t)
	}
}

func leaderOf(t *testing.T, c *harness.Cluster, key string) int {
	t.Helper()
	leader, err := c.WaitLeader(harness.Context(t), key)
	require.NoError(t, err)
	return leader
}

// runLoad sends requests from the given nodes, and then advances the clocks past
// the interval at which leader placement measures load.
func runLoad(t *testing.T, c *harness.Cluster, key string, nodes ...int) {
	t.Helper()
	for range 24 {
		for _, node := range nodes {
			harness.Release(t, c.Node(node).Acquire(t, key))
		}
	}
	c.Advance(harness.StableElectionTimeout+time.Millisecond, 1, 2, 3)
}

func TestPlacement_LeaderFollowsLoad(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := harness.New(t, 3, harness.StableLeaders(), harness.Layout(1, 0), locktest.WithPlacement())
	require.NoError(t, c.MoveLeader(harness.Context(t), "key", 2))
	lease := c.Node(3).Acquire(t, c.KeyIn(c.Group("key"), "held"))
	for n := 0; leaderOf(t, c, "key") != 1; n++ {
		require.Less(t, n, 50)
		runLoad(t, c, "key", 1)
	}
	harness.RequireHeld(t, lease)

	// Alternating load does not move the leader.
	for range 8 {
		runLoad(t, c, "key", 1)
		runLoad(t, c, "key", 3)
		require.Equal(t, 1, leaderOf(t, c, "key"))
	}
	// Sustained load does, once the backoff has passed.
	c.Advance(60*harness.StableElectionTimeout, 1, 2, 3)
	for n := 0; leaderOf(t, c, "key") != 3; n++ {
		require.Less(t, n, 50)
		runLoad(t, c, "key", 3)
	}
	harness.RequireHeld(t, lease)
}

func TestPlacement_LeaderStays(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	for _, tc := range []struct {
		name  string
		opts  []locktest.Option
		nodes []int
	}{
		{"balanced load", []locktest.Option{harness.StableLeaders(), harness.Layout(1, 0), locktest.WithPlacement()}, []int{1, 3}},
		{"placement disabled", []locktest.Option{harness.StableLeaders()}, []int{1}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			c := harness.New(t, 3, tc.opts...)
			require.NoError(t, c.MoveLeader(harness.Context(t), "key", 2))
			for range 12 {
				runLoad(t, c, "key", tc.nodes...)
				require.Equal(t, 2, leaderOf(t, c, "key"))
			}
		})
	}
}
