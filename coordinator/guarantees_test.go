package coordinator_test

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

// This file checks G1 to G11 of docs/reference/guarantees.md on a real Raft cluster: in detail
// in virtual time, and once more in TestGuarantees_RealTime. locks_test.go checks G12.

// G1: a key has at most one holder, even while leaders crash.
func TestGuarantee_MutualExclusion(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup)
		ctx := harness.Context(t)
		var guard token.Guard
		var holder atomic.Pointer[coordinator.Lease]
		var grants atomic.Int32
		stop := make(chan struct{})
		stopped := make(chan struct{})
		go func() {
			defer close(stopped)
			harness.Parallel(6, func(i int) {
				node := []*harness.Node{n, c.Node(2)}[i%2].Coordinator() // node 3 is the leader that crashes
				for {
					select {
					case <-stop:
						return
					default:
					}
					lease, err := node.Acquire(ctx, "key")
					if err != nil {
						t.Errorf("acquire: %v", err)
						return
					}
					if other := holder.Swap(lease); other != nil && other.Held() && lease.Held() {
						t.Errorf("tokens %v and %v are both held", other.Token(), lease.Token())
					}
					if err := guard.Accept(lease); err != nil {
						t.Errorf("guard: %v", err)
					}
					grants.Add(1)
					time.Sleep(10 * time.Millisecond)
					if err := lease.Release(ctx); err != nil {
						t.Errorf("release: %v", err)
					}
				}
			})
		}()
		for round := range testutil.ByTier(2, 3, 10) {
			require.NoError(t, c.MoveLeader(ctx, "key", 3))
			before, changes := grants.Load(), c.Stats().LeaderChanges
			c.Node(3).Kill()
			c.WaitFor(t, func() bool { return grants.Load() > before+10 })
			require.Greater(t, c.Stats().LeaderChanges, changes, "round %d", round)
			c.Node(3).Restart()
			require.NoError(t, c.WaitAvailable(ctx))
		}
		close(stop)
		<-stopped
		c.WaitIdle(t)
	})
}

// G2: every grant of a key has a greater token than all earlier grants.
func TestGuarantee_MonotonicTokens(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup, locktest.WithSnapshotEntries(10))
		ctx := harness.Context(t)
		last := token.Token(0)
		requireIncrease := func(after string) {
			t.Helper()
			for _, n := range []*harness.Node{n, c.Node(2), c.Node(3)} {
				if !n.Running() {
					continue
				}
				lease := n.Acquire(t, "key")
				require.Greater(t, lease.Token(), last, "after %s", after)
				last = lease.Token()
				harness.Release(t, lease)
			}
		}
		requireIncrease("bootstrap")
		for to := 1; to <= 3; to++ {
			require.NoError(t, c.MoveLeader(ctx, "key", to))
			requireIncrease("a leader change")
		}

		c.Node(3).Kill()
		for range 10 {
			requireIncrease("deleting the key's record")
			synctest.Wait() // for the snapshots that truncate the log, which the writes could outrun
		}
		c.Node(3).Restart()
		require.NoError(t, c.WaitAvailable(ctx))
		require.NoError(t, c.MoveLeader(ctx, "key", 3))
		require.NotZero(t, c.Node(3).Stats().SnapshotsInstalled)
		requireIncrease("restoring the leader from a snapshot")

		for _, n := range c.Nodes() {
			n.Kill()
		}
		for _, n := range c.Nodes() {
			n.Restart()
		}
		require.NoError(t, c.WaitAvailable(ctx))
		requireIncrease("a restart of all nodes")
	})
}

// G3: a holder detects the loss of its lease from its own clock, before the key
// is granted again.
func TestGuarantee_LocalLossDetection(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup)
		for method, isLost := range map[string]func(*coordinator.Lease) bool{
			"Held":       func(l *coordinator.Lease) bool { return !l.Held() },
			"Err":        func(l *coordinator.Lease) bool { return l.Err() != nil },
			"State":      func(l *coordinator.Lease) bool { return l.State() == coordinator.StateLost },
			"Remaining":  func(l *coordinator.Lease) bool { return l.Remaining() == 0 },
			"ContextErr": func(l *coordinator.Lease) bool { return l.Context().Err() != nil },
		} {
			step(t, method+" after a suspension", func() {
				lease := n.Acquire(t, "key")
				require.False(t, isLost(lease))
				n.Clock().Advance(harness.TTL)
				require.True(t, isLost(lease))
				require.ErrorIs(t, lease.Err(), coordinator.ErrLeaseLost)
				harness.Receive(t, lease.Done())
			})
		}
		step(t, "partition while starved", func() {
			n.SetFaults(func(f *testcluster.Faults) { f.SchedulingDelay = harness.ElectionTimeout })
			defer n.SetFaults(func(f *testcluster.Faults) { f.SchedulingDelay = 0 })
			require.NoError(t, c.MoveLeader(harness.Context(t), "starved", 2))
			lease := n.Acquire(t, "starved")
			next := c.Node(2).StartAcquire(t, "starved")
			time.Sleep(harness.TTL) // the holder renews with extended timeouts
			c.Isolate(n.ID())
			defer c.Heal()
			harness.RequireHeld(t, lease)
			next.Lease()
			require.False(t, lease.Held())
		})
		step(t, "partition with maximum clock drift", func() {
			n.Clock().SetRate(0.95)
			c.Node(2).Clock().SetRate(1.05)
			c.Node(3).Clock().SetRate(1.05)
			require.NoError(t, c.MoveLeader(harness.Context(t), "drift", 2))
			lease := n.Acquire(t, "drift", coordinator.WithTTL(harness.MinTTL))
			next := c.Node(2).StartAcquire(t, "drift")
			expiries := c.Stats().ExpiriesProposed
			c.Isolate(n.ID())
			harness.RequireHeld(t, lease)
			second := next.Lease()
			require.False(t, lease.Held())
			require.Greater(t, second.Token(), lease.Token())
			require.Greater(t, c.Stats().ExpiriesProposed, expiries)
		})
	})
}

// G4: leases expire only through the Raft log, so all replicas agree.
func TestGuarantee_ReplicatedExpiry(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3)
		ctx := harness.Context(t)
		require.NoError(t, c.MoveLeader(ctx, "key", 2))
		lost := n.Acquire(t, "key")
		n.Kill()
		next := c.Node(2).StartAcquire(t, "key")
		c.Node(2).WaitQueueLen(t, "key", 1)

		// A follower's clock has no effect.
		c.Node(3).Clock().Advance(10 * harness.TTL)
		time.Sleep(harness.TTL / 2)
		other := c.Node(3).Acquire(t, "elsewhere")
		harness.Release(t, other)
		next.RequireBlocked()
		require.Zero(t, c.Stats().ExpiriesProposed)

		// The leader's clock triggers a proposal, which replicas apply regardless of
		// their own clocks.
		c.Node(3).Clock().Freeze()
		require.Greater(t, next.Lease().Token(), lost.Token())
		require.NotZero(t, c.Stats().ExpiriesProposed)
		require.NoError(t, c.WaitEqualDumps(ctx))
	})
}

// G5: a lease survives a failover that takes less than half its TTL.
func TestGuarantee_LeaseSurvivesFailover(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup)
		ctx := harness.Context(t)
		const ttl = harness.TTL
		lease := n.Acquire(t, "key")
		first := lease.Token()
		for _, leader := range []int{2, 3} {
			require.NoError(t, c.MoveLeader(ctx, "key", leader))
			require.NoError(t, lease.EnsureRemaining(ctx, ttl*85/100))
			changes := c.Stats().LeaderChanges
			c.Node(leader).Kill()
			isolateFor(c, c.Node(5-leader), ttl/2-4*harness.ElectionTimeout) // delays the election
			time.Sleep(ttl)
			require.Greater(t, c.Stats().LeaderChanges, changes)
			harness.RequireHeld(t, lease)
			c.Node(leader).Restart()
			require.NoError(t, c.WaitAvailable(ctx))
		}
		require.Equal(t, first, lease.Token())
		require.Zero(t, c.Stats().ExpiriesProposed)
	})
}

// G6: the keys of a crashed node are freed within two TTLs.
func TestGuarantee_BoundedExpiry(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup)
		ctx := harness.Context(t)
		require.NoError(t, c.MoveLeader(ctx, "key", 1))
		dead := n.Acquire(t, "key")
		next := c.Node(2).StartAcquire(t, "key")
		c.Node(2).WaitQueueLen(t, "key", 1)
		crashed := time.Now()
		validity := dead.Remaining()
		n.Kill()
		c.Node(1).Kill() // the leader crashes too
		_, err := c.WaitLeader(ctx, "key")
		require.NoError(t, err)
		require.Equal(t, dead.Token(), c.Node(2).Inspect(t, "key").Holder.Token)
		next.RequireBlocked()

		require.Greater(t, next.Lease().Token(), dead.Token())
		require.Greater(t, time.Since(crashed), validity)
		require.Less(t, time.Since(crashed), 2*harness.TTL)
		require.NotZero(t, c.Stats().ExpiriesProposed)
	})
}

// G7: waiters are granted a key in arrival order, however the key becomes free.
func TestGuarantee_FIFOFairness(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 5, oneGroup)
		lease := n.Acquire(t, "key")
		var waiters []*harness.Pending
		for i, opts := range [][]coordinator.AcquireOption{
			{}, // releases
			{coordinator.WithMaxHold(harness.TTL / 4)}, // reaches its max hold
			{}, // cancels
			{}, // crashes
			{},
		} {
			waiters = append(waiters, c.Node([]int{2, n.ID(), 4, 5, n.ID()}[i]).StartAcquire(t, "key", opts...))
			n.WaitQueueLen(t, "key", i+1)
		}
		_, err := n.TryAcquire(t, "key")
		require.ErrorIs(t, err, coordinator.ErrLocked)

		requireGrant := func(after string, waiter *harness.Pending, queueLen int) {
			t.Helper()
			next := waiter.Lease()
			require.Greater(t, next.Token(), lease.Token(), after)
			info := n.Inspect(t, "key")
			require.Equal(t, next.Token(), info.Holder.Token, after)
			require.Len(t, info.Waiters, queueLen, after)
			lease = next
		}
		harness.Release(t, lease)
		requireGrant("release", waiters[0], 4)
		harness.Release(t, lease)
		requireGrant("release", waiters[1], 3)
		waiters[2].Cancel()
		require.ErrorIs(t, waiters[2].Err(), context.Canceled)
		requireGrant("max hold", waiters[3], 1)
		c.Node(5).Kill()
		requireGrant("expiry", waiters[4], 0)
		require.NotZero(t, c.Stats().ExpiriesProposed)
	})
}

// G8: AcquireAll acquires all keys or none, and never deadlocks, whatever the
// order of the keys.
func TestGuarantee_DeadlockFreedom(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3)
		ctx := harness.Context(t)
		keys := []string{c.KeyIn(1, "a"), c.KeyIn(1, "b"), c.KeyIn(2, "c"), c.KeyIn(3, "d")}
		nodes := []*harness.Node{n, c.Node(2), c.Node(3)}
		holders := map[string]*atomic.Int32{}
		for _, key := range keys {
			holders[key] = new(atomic.Int32)
		}
		var guard token.Guard
		var acquired, timeouts atomic.Int32
		seed := harness.Rand(t).Uint64()
		harness.Parallel(6, func(i int) {
			rng := rand.New(rand.NewPCG(seed, uint64(i)))
			for range 20 {
				subset := slices.Clone(keys)
				rng.Shuffle(len(subset), func(i, j int) { subset[i], subset[j] = subset[j], subset[i] })
				subset = subset[:1+rng.IntN(len(subset))]
				var opts []coordinator.AcquireOption
				if rng.IntN(3) == 0 {
					opts = append(opts, coordinator.WithWaitTimeout(time.Duration(1+rng.IntN(5))*time.Millisecond))
				}
				set, err := nodes[i%3].Coordinator().AcquireAll(ctx, subset, opts...)
				if err != nil {
					if len(opts) == 0 || set != nil {
						t.Errorf("acquire %v: %v, %v", subset, set, err)
					}
					timeouts.Add(1)
					continue
				}
				acquired.Add(1)
				for _, key := range subset {
					if holders[key].Add(1) != 1 {
						t.Errorf("%q has two holders", key)
					}
					if tok, _ := set.Token(key); tok == guard.Highest(key) {
						t.Errorf("%q was granted twice with token %v", key, tok)
					}
				}
				if err := guard.Accept(set); err != nil {
					t.Errorf("tokens of %v: %v", subset, err)
				}
				time.Sleep(2 * time.Millisecond)
				for _, key := range subset {
					holders[key].Add(-1)
				}
				if err := set.Release(ctx); err != nil {
					t.Errorf("release: %v", err)
				}
			}
		})
		t.Logf("%d acquired, %d timed out", acquired.Load(), timeouts.Load())
		require.NotZero(t, acquired.Load())
		require.NotZero(t, timeouts.Load())
		c.WaitIdle(t)
	})
}

// G9: a command takes effect at most once, even if messages are lost or duplicated.
func TestGuarantee_AtMostOnce(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, harness.ConsecutiveTokens, oneGroup)
		ctx := harness.Context(t)
		require.NoError(t, c.MoveLeader(ctx, "key", 1))
		retries := func() (sum uint64) {
			for _, n := range c.Nodes() {
				sum += n.Counters().Retries
			}
			return sum
		}
		before := retries()
		for _, link := range [][2]int{{1, 2}, {2, 1}, {1, 3}, {3, 1}} {
			c.Drop(link[0], link[1], 0.05)
			c.Delay(link[0], link[1], 0, 3*time.Millisecond)
		}
		nodes := []*harness.Node{n, c.Node(2), c.Node(3)}
		var acquired atomic.Uint64
		faultsOccurred := func() bool {
			traffic := c.Traffic(1, 2)
			return traffic.Dropped > 0 && retries() > before
		}
		harness.Parallel(3, func(i int) {
			for round := 0; round < testutil.ByTier(10, 40, 200) || !faultsOccurred(); round++ {
				lease, err := nodes[i].Coordinator().Acquire(ctx, "key")
				if err != nil {
					t.Errorf("acquire: %v", err)
					return
				}
				acquired.Add(1)
				if err := lease.Release(ctx); err != nil {
					t.Errorf("release: %v", err)
				}
			}
		})
		c.Heal()
		c.WaitIdle(t)
		// Each Acquire consumed exactly one token.
		require.Equal(t, token.Token(acquired.Load()+1), n.Acquire(t, "key").Token())
	})
}

// G10: an error reports whether the request took effect, and a request with an
// unknown outcome is withdrawn in the background.
func TestGuarantee_AccurateOutcomes(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3)
		ctx := harness.Context(t)
		node := n.Coordinator()

		_, err := node.Acquire(ctx, "")
		require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, err))
		held := c.Node(2).Acquire(t, "taken")
		_, err = n.TryAcquire(t, "taken")
		require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, err))

		harness.Release(t, n.Acquire(t, "free")) // without a session, a client would not send the request
		c.Isolate(n.ID())
		_, err = node.Acquire(ctx, "free", coordinator.WithWaitTimeout(harness.ElectionTimeout))
		require.ErrorIs(t, err, coordinator.ErrUnavailable)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, coordinator.OutcomeUnknown, harness.Outcome(t, err))
		require.NotZero(t, node.Status().Requests)
		c.Heal()
		harness.Release(t, held)
		c.WaitIdle(t)
	})
}

// G11: request sizes, queue lengths and open requests are limited.
func TestGuarantee_BoundedResources(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1, locktest.WithConfig(func(_ int, cfg *member.Config) {
			cfg.Limits = coordinator.Limits{MaxKeys: 3, MaxWaiters: 2, MaxRequests: 4}
		}))
		ctx := harness.Context(t)
		node := n.Coordinator()
		before := n.Status().Batches
		for _, tc := range []struct {
			limit string
			call  func() error
		}{
			{"513 bytes", func() error {
				_, err := node.Acquire(ctx, strings.Repeat("k", 513))
				return err
			}},
			{"1025 bytes", func() error {
				_, err := node.Acquire(ctx, "key", coordinator.WithMetadata(strings.Repeat("m", 1025)))
				return err
			}},
			{"129 bytes", func() error {
				_, err := node.Acquire(ctx, "key", coordinator.WithRequestID(strings.Repeat("r", 129)))
				return err
			}},
			{"4 keys", func() error {
				_, err := node.AcquireAll(ctx, []string{"a", "b", "c", "d"})
				return err
			}},
		} {
			err := tc.call()
			require.ErrorIs(t, err, coordinator.ErrInvalid)
			require.ErrorContains(t, err, tc.limit)
		}
		require.Equal(t, before, n.Status().Batches)

		held := n.Acquire(t, "key")
		var waiters []*harness.Pending
		for i := range 2 {
			waiters = append(waiters, n.StartAcquire(t, "key"))
			n.WaitQueueLen(t, "key", i+1)
		}
		_, err := node.Acquire(ctx, "key")
		require.ErrorIs(t, err, coordinator.ErrLimitExceeded)
		require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, err))
		other := n.Acquire(t, "other")
		_, err = node.Acquire(ctx, "one too many")
		require.ErrorIs(t, err, coordinator.ErrLimitExceeded)
		require.ErrorContains(t, err, "MaxRequests is 4")

		harness.Release(t, other)
		harness.Release(t, held)
		for _, l := range waiters {
			harness.Release(t, l.Lease())
		}
		c.WaitIdle(t)
	})
}

// TestGuarantees_RealTime checks these guarantees once with the operating system's clock,
// real syncs and TCP. The machine can stall at any point, so it asserts only what holds
// under any timing: leases that must stay held have a TTL longer than the test, every
// call that must succeed blocks, and no duration has an upper bound.
func TestGuarantees_RealTime(t *testing.T) {
	t.Parallel()
	c := harness.New(t, 3, harness.ConsecutiveTokens, locktest.WithTCP(), locktest.WithConfig(func(_ int, cfg *member.Config) {
		cfg.TTL, cfg.Groups, cfg.Limits.MaxKeys = member.DefaultMaxTTL, 2, 2
	}))
	ctx, first, second := harness.Context(t), c.Node(1), c.Node(2)

	t.Run("G1 mutual exclusion, G2 monotonic tokens, G7 FIFO fairness", func(t *testing.T) {
		lease := first.Acquire(t, "queue")
		var waiters []*harness.Pending
		for i, n := range c.Nodes() {
			waiters = append(waiters, n.StartAcquire(t, "queue"))
			n.WaitQueueLen(t, "queue", i+1)
		}
		for _, next := range waiters {
			next.RequireBlocked()
			harness.Release(t, lease)
			require.Greater(t, next.Lease().Token(), lease.Token())
			lease = next.Lease()
		}
		harness.Release(t, lease)
	})
	t.Run("G8 deadlock freedom", func(t *testing.T) {
		a, b := c.KeyIn(1, "set"), c.KeyIn(2, "set")
		work := func(context.Context, *coordinator.LeaseSet) error { return nil }
		forward := harness.Go(func() error { return first.Coordinator().DoAll(ctx, []string{a, b}, work) })
		require.NoError(t, second.Coordinator().DoAll(ctx, []string{b, a}, work))
		require.NoError(t, harness.Receive(t, forward))
	})
	t.Run("G10 accurate outcomes, G11 bounded resources", func(t *testing.T) {
		_, err := first.Coordinator().AcquireAll(ctx, []string{"a", "b", "c"})
		require.ErrorIs(t, err, coordinator.ErrInvalid)
		require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, err))
	})
	t.Run("G4 replicated expiry, G6 bounded expiry", func(t *testing.T) {
		crashing := c.AddClient()
		dead := crashing.Acquire(t, "crash", coordinator.WithTTL(harness.MinTTL))
		crashing.Kill()
		next := second.Acquire(t, "crash")
		require.Greater(t, next.Token(), dead.Token())
		harness.Release(t, next)
		c.WaitIdle(t)
	})
	t.Run("G5 failover, G9 at most once", func(t *testing.T) {
		lease := first.Acquire(t, "failover")
		require.NoError(t, c.MoveLeader(ctx, "failover", 3))
		killed := harness.Go(func() error { c.Node(3).Kill(); return nil })
		other := first.Acquire(t, "{failover}other") // may be resent to the new leader
		require.NoError(t, harness.Receive(t, killed))
		require.Equal(t, lease.Token()+1, other.Token())
		harness.Release(t, other)
		harness.RequireHeld(t, lease)
		harness.Release(t, lease)
	})
	t.Run("G3 local loss detection", func(t *testing.T) {
		lease := first.Acquire(t, "alone", coordinator.WithTTL(harness.MinTTL))
		second.Kill()
		c.Node(3).Kill()
		harness.Receive(t, lease.Done())
		require.ErrorIs(t, lease.Err(), coordinator.ErrLeaseLost)
	})
}
