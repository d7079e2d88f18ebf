package integration

import (
	"fmt"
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

// The wall clock is used only for display. Shifting it on any node must not
// affect leases.
func TestClock_WallClockJump(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		var leases []*coordinator.Lease
		for _, n := range c.Nodes() {
			leases = append(leases, n.Acquire(t, fmt.Sprint("key-", n.ID())))
		}
		for _, n := range c.Nodes() {
			for _, jump := range []time.Duration{time.Hour, -time.Hour} {
				n.Clock().ShiftWall(jump)
				probe := n.Acquire(t, "probe")
				holder := c.Node(n.ID()%3+1).Inspect(t, "probe").Holder
				require.WithinDuration(t, time.Now().Add(jump), holder.Since, time.Second)
				harness.Release(t, probe)
				time.Sleep(harness.TTL / 4)
				for _, lease := range leases {
					harness.RequireHeld(t, lease)
				}
				n.Clock().ShiftWall(-jump)
			}
		}
		require.Zero(t, c.Stats().ExpiriesProposed)
	})
}

// Expiry works when the nodes' wall clocks and monotonic clocks are hours apart.
func TestClock_SkewDoesNotAffectExpiry(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		ctx := harness.Context(t)
		shifts := map[int]time.Duration{1: time.Hour, 2: 0, 3: -time.Hour}
		for node, shift := range shifts {
			c.Node(node).Clock().ShiftWall(shift)
			c.Node(node).Clock().Advance(time.Hour + shift)
		}
		for leader := 1; leader <= 3; leader++ {
			holder, third := leader%3+1, (leader+1)%3+1
			require.NoError(t, c.MoveLeader(ctx, "key", leader))
			start := time.Now()
			lease := c.Node(holder).Acquire(t, "key")
			require.WithinDuration(t, time.Now().Add(shifts[holder]), c.Node(third).Inspect(t, "key").Holder.Since, time.Second)
			next := c.Node(third).StartAcquire(t, "key")
			c.Node(third).WaitQueueLen(t, "key", 1)
			before := c.Stats().ExpiriesProposed
			c.Node(holder).Kill()

			// Neither potential leader expires the lease before its TTL.
			for _, to := range []int{leader, third, leader, third} {
				require.NoError(t, c.MoveLeader(ctx, "key", to))
				time.Sleep(harness.TTL / 8)
			}
			requireGrantedByExpiry(t, start, next)
			require.Greater(t, next.Lease().Token(), lease.Token())
			require.Greater(t, c.Stats().ExpiriesProposed, before)

			harness.Release(t, next.Lease())
			c.Node(holder).Restart()
			require.NoError(t, c.WaitReady(ctx))
		}
	})
}

// The holder's clock runs 5% slow and the others 5% fast. Wherever a partition
// falls in the renewal cycle, the holder must stop before the group expires its
// lease.
func TestClock_MaximumDrift(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	type partition struct {
		name      string
		partition func(*harness.Cluster)
		expires   bool // false if the holder's own release can still commit
	}
	cases := []partition{
		{"both directions", func(c *harness.Cluster) { c.Isolate(1) }, true},
		{"outbound", func(c *harness.Cluster) { c.BlackHole(1, 2); c.BlackHole(1, 3) }, true},
		{"inbound", func(c *harness.Cluster) { c.BlackHole(2, 1); c.BlackHole(3, 1) }, false},
	}
	for _, tc := range cases {
		runInBubble(t, tc.name, func(t *testing.T) {
			c := harness.New(t, 3, harness.Layout(1, 0))
			c.Node(1).Clock().SetRate(0.95)
			c.Node(2).Clock().SetRate(1.05)
			c.Node(3).Clock().SetRate(1.05)
			const ttl, rounds = locktest.MinTTL, 4
			for round := range rounds {
				require.NoError(t, c.MoveLeader(harness.Context(t), "key", 2+round%2))
				lease := c.Node(1).Acquire(t, "key", coordinator.WithTTL(ttl))
				next := c.Node(2).StartAcquire(t, "key")
				time.Sleep(ttl / 3 * time.Duration(round) / rounds)
				expiries, dropped := c.Stats().ExpiriesProposed, c.Dropped(1)
				tc.partition(c)
				harness.RequireHeld(t, lease)
				c.WaitFor(t, func() bool {
					return next.Returned() || c.Stats().ExpiriesProposed > expiries
				})
				require.False(t, lease.Held(), "round %d", round)
				require.Greater(t, next.Lease().Token(), lease.Token())
				require.Greater(t, c.Dropped(1), dropped)
				if tc.expires {
					require.Greater(t, c.Stats().ExpiriesProposed, expiries)
				}
				c.Heal()
				require.NoError(t, c.WaitReady(harness.Context(t)))
				harness.Release(t, next.Lease())
			}
		})
	}
}

// A holder whose clock stops during a pause cannot detect the expiry. Only the
// guard at the resource rejects its writes.
func TestClock_PausedHolderIsFenced(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		guard := token.NewGuard()
		lease := c.Node(1).Acquire(t, "key")
		c.Isolate(1)
		c.Node(1).Clock().Freeze()
		paused := time.Now()
		next := c.Node(2).StartAcquire(t, "key")
		second := next.Lease()
		require.NoError(t, guard.Accept("resource", second.Token()))

		require.True(t, lease.Held())
		require.ErrorIs(t, guard.Accept("resource", lease.Token()), token.ErrStale)
		// Once the clock includes the pause, the first call reports the loss.
		c.Node(1).Clock().Thaw()
		c.Node(1).Clock().Advance(time.Since(paused))
		require.False(t, lease.Held())
		require.ErrorIs(t, lease.Err(), coordinator.ErrLeaseLost)
		require.Error(t, lease.Context().Err())
	})
}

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
		require.NoError(t, c.WaitReady(ctx))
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

func TestClock_RemainingStaysInRange(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		ctx := harness.Context(t)
		const elections = 6
		lease := c.Node(1).Acquire(t, "key")
		set, err := c.Node(1).Coordinator().AcquireAll(ctx, []string{c.KeyIn(1, "a"), c.KeyIn(2, "b"), c.KeyIn(3, "c")})
		require.NoError(t, err)
		check := func() {
			for _, h := range []harness.Handle{lease, set} {
				if left := h.Remaining(); left < 0 || left > harness.TTL*9/10 {
					t.Errorf("Remaining() = %v", left)
				}
			}
		}
		checked, stopped := make(chan struct{}), make(chan struct{})
		stop := make(chan struct{})
		go func() {
			defer close(stopped)
			ticker := time.NewTicker(50 * time.Millisecond)
			defer ticker.Stop()
			for {
				check()
				select {
				case <-stop:
					return
				case checked <- struct{}{}:
				case <-ticker.C:
				}
			}
		}()
		changes := c.Stats().LeaderChanges
		for i := range elections {
			require.NoError(t, c.MoveLeader(ctx, "key", (i+1)%3+1))
			time.Sleep(harness.TTL / 10)
			harness.RequireRenewal(t, lease, harness.TTL)
			harness.RequireRenewal(t, set, harness.TTL)
			<-checked
		}
		require.GreaterOrEqual(t, c.Stats().LeaderChanges, changes+elections)
		close(stop)
		<-stopped

		// Approach the deadline, cross it, and then jump ahead by a century.
		c.Isolate(1)
		for lease.Held() {
			time.Sleep(max(lease.Remaining()/2, 1))
			check()
		}
		for _, jump := range []time.Duration{1, harness.TTL, 100 * 365 * 24 * time.Hour} {
			c.Node(1).Clock().Advance(jump)
			require.Zero(t, lease.Remaining())
			require.False(t, lease.Held())
		}
		require.Zero(t, set.Remaining())
		require.ErrorIs(t, set.Err(), coordinator.ErrLeaseLost)
		c.WaitDropped(t, 1)
	})
}
