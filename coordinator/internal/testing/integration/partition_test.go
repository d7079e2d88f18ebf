package integration

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestPartition_MinorityLeaderGrantsNothing(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		ctx := harness.Context(t)
		minority, majority := c.Node(1).Coordinator(), c.Node(2)
		key := c.KeyIn(1, "free")
		held := c.Node(1).Acquire(t, c.KeyIn(1, "held"))
		releasing := c.Node(1).Acquire(t, c.KeyIn(1, "releasing"))
		require.NoError(t, c.MoveLeader(ctx, key, 1))
		time.Sleep(harness.TTL / 8) // forces EnsureRemaining to renew
		c.Isolate(1)
		require.EqualValues(t, 1, c.Node(1).GroupStatus(key).Leader) // has not stepped down yet

		wait := coordinator.WithWaitTimeout(5 * harness.ElectionTimeout)
		short := func() (context.Context, context.CancelFunc) {
			return context.WithTimeout(ctx, 5*harness.ElectionTimeout)
		}
		calls := []func() error{
			func() error { _, err := minority.Acquire(ctx, key, wait); return err },
			func() error { _, err := minority.AcquireAll(ctx, []string{key, c.KeyIn(1, "more")}, wait); return err },
			func() error { _, err := minority.TryAcquire(ctx, key); return err },
			func() error { _, err := minority.Inspect(ctx, held.Key()); return err },
			func() error { _, err := minority.LookupRequest(ctx, held.Key(), "id"); return err },
			func() error {
				bounded, cancel := short()
				defer cancel()
				return held.EnsureRemaining(bounded, harness.TTL*8/10)
			},
		}
		errs := make([]error, len(calls))
		var releaseErr error
		var second *coordinator.Lease
		harness.Parallel(len(calls)+2, func(i int) {
			switch i {
			case len(calls):
				bounded, cancel := short()
				defer cancel()
				releaseErr = releasing.Release(bounded)
			case len(calls) + 1:
				var err error
				if second, err = majority.Coordinator().Acquire(ctx, key); err != nil {
					t.Errorf("acquire on the majority side: %v", err)
				}
			default:
				errs[i] = calls[i]()
			}
		})
		c.WaitDropped(t, 1)
		for i, err := range errs {
			require.ErrorIs(t, err, coordinator.ErrUnavailable, "call %d", i)
		}
		require.ErrorIs(t, releaseErr, context.DeadlineExceeded)
		require.Equal(t, coordinator.OutcomeUnknown, harness.Outcome(t, releaseErr))
		require.Equal(t, coordinator.StateReleasing, releasing.State())
		require.NotNil(t, majority.Inspect(t, releasing.Key()).Holder)
		require.NotEqual(t, 1, c.Leader(key))

		c.Heal()
		require.NoError(t, c.WaitAvailable(ctx))
		require.NoError(t, releasing.Release(ctx))
		require.Equal(t, second.Token(), c.Node(1).Inspect(t, key).Holder.Token)
		require.NoError(t, second.Release(ctx))
		require.Greater(t, c.Node(1).Acquire(t, key).Token(), second.Token())
	})
}

// Without a quorum, a lease ends exactly when its validity period does.
func TestPartition_PermanentQuorumLoss(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		n := c.Node(1)
		node := n.Coordinator()
		lease := n.Acquire(t, "key")
		bound, unbind := lease.Bind(harness.Context(t))
		defer unbind()
		c.Node(2).Kill()
		c.Node(3).Kill()
		synctest.Wait()
		validity := lease.Remaining()
		require.LessOrEqual(t, validity, harness.TTL*9/10)
		time.Sleep(validity - time.Nanosecond)
		harness.Receive(t, lease.AtRisk())
		require.True(t, lease.Held())
		time.Sleep(time.Nanosecond)
		require.False(t, lease.Held())
		harness.Receive(t, lease.Done())
		<-bound.Done()
		require.ErrorIs(t, lease.Err(), coordinator.ErrLeaseLost)
		require.ErrorContains(t, lease.Err(), "renewal timed out")
		require.ErrorIs(t, context.Cause(bound), coordinator.ErrLeaseLost)
		counters := n.Counters()
		require.EqualValues(t, 1, counters.LostRenewalTimeout)
		require.NotZero(t, counters.RenewFailures)

		// The node retries the release until it is closed.
		c.WaitFor(t, func() bool { return bridge.AdminOf(node).Counters().Retries > counters.Retries })
		n.Close()
		require.ErrorIs(t, lease.Release(harness.Context(t)), coordinator.ErrLeaseLost)
	})
}

// Without a quorum, lease accessors never block, and a loss handler can call
// Release and Close.
func TestPartition_LossHandlerDoesNotBlock(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		node := c.Node(1).Coordinator()
		lease := c.Node(1).Acquire(t, "key")
		next := c.Node(2).StartAcquire(t, "key")
		c.Node(2).WaitQueueLen(t, "key", 1)
		stop := make(chan struct{})
		stopped := make(chan struct{})
		var lost atomic.Int64
		go func() {
			defer close(stopped)
			harness.Parallel(4, func(int) {
				for {
					select {
					case <-stop:
						return
					case <-time.After(harness.TTL / 100):
					}
					_, _ = lease.State(), lease.Remaining()
					_, _ = lease.Done(), lease.AtRisk()
					if lease.Err() != nil || !lease.Held() || lease.Context().Err() != nil {
						lost.Add(1)
					}
				}
			})
		}()
		handled := make(chan []error, 2)
		context.AfterFunc(lease.Context(), func() {
			handled <- []error{lease.Release(context.Background()), lease.Release(lease.Context())}
		})
		go func() {
			<-lease.Done()
			released := lease.Release(context.Background())
			handled <- []error{released, node.Close(), lease.Release(context.Background())}
		}()
		c.Isolate(1)
		for range cap(handled) {
			errs := harness.Receive(t, handled)
			require.ErrorIs(t, errs[0], coordinator.ErrLeaseLost)
			for _, err := range errs[1:] {
				if err != nil { // Close returns nil
					require.ErrorIs(t, err, coordinator.ErrLeaseLost)
				}
			}
		}
		c.WaitFor(t, func() bool { return lost.Load() > 0 })
		close(stop)
		harness.Receive(t, stopped)
		c.WaitDropped(t, 1)
		require.Greater(t, next.Lease().Token(), lease.Token())
	})
}

// One group of a lease set becomes unreachable while the other keeps renewing.
// The whole set is lost, but the reachable key stays held until Release.
func TestPartition_LeaseSetLosesOneGroup(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		ctx := harness.Context(t)
		kept, lost := c.KeyIn(1, "kept"), c.KeyIn(2, "lost")
		require.NoError(t, c.MoveLeader(ctx, kept, 2))
		require.NoError(t, c.MoveLeader(ctx, lost, 3))
		client := c.AddClient() // can reach only node 1
		c.Partition(client.ID(), 2)
		c.Partition(client.ID(), 3)
		node := client.Coordinator()
		set, err := node.AcquireAll(ctx, []string{kept, lost})
		require.NoError(t, err)
		next := c.Node(2).StartAcquire(t, kept)
		c.Node(2).WaitQueueLen(t, kept, 1)
		losses, term := bridge.AdminOf(node).Counters().LostRenewalTimeout, c.Node(3).GroupStatus(lost).Term

		c.BlackHole(1, 3)
		c.BlackHole(3, 1)
		harness.Receive(t, set.Done())
		<-set.AtRisk()
		require.ErrorIs(t, set.Err(), coordinator.ErrLeaseLost)
		require.Equal(t, losses+1, bridge.AdminOf(node).Counters().LostRenewalTimeout)
		c.WaitDropped(t, 3)
		for _, key := range []string{kept, lost} {
			got, ok := set.Token(key)
			require.True(t, ok)
			require.NotZero(t, got)
		}
		free := c.Node(2).StartAcquire(t, lost)
		harness.Release(t, free.Lease())
		if c.Node(3).GroupStatus(lost).Term == term { // after an election, the release may commit before any expiry
			require.NotZero(t, c.Stats().ExpiriesProposed)
		}
		time.Sleep(harness.TTL) // the reachable key would have expired by now
		require.Equal(t, node.Status().Instance, c.Node(2).Inspect(t, kept).Holder.Instance)
		next.RequireBlocked()
		require.ErrorIs(t, set.Release(ctx), coordinator.ErrLeaseLost)
		harness.Release(t, next.Lease())
		c.Heal()
		c.WaitIdle(t)
	})
}

func TestPartition_RequestIDIsReusableAfterLoss(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		ctx := harness.Context(t)
		n := c.Node(1)
		id := coordinator.WithRequestID("job")
		first := n.Acquire(t, "key", id)
		joined := n.Acquire(t, "key", id)
		require.Equal(t, first.Token(), joined.Token())
		c.Isolate(1)
		harness.Receive(t, first.Done())
		second := n.StartAcquire(t, "key", id) // the group still has the first lease
		for _, l := range []*coordinator.Lease{first, joined} {
			require.ErrorIs(t, l.Release(ctx), coordinator.ErrLeaseLost)
		}
		c.WaitDropped(t, 1)
		second.RequireBlocked()
		c.Heal()
		require.Greater(t, second.Lease().Token(), first.Token())
		harness.Release(t, second.Lease())
		c.WaitIdle(t)
	})
}

func TestPartition_ReleaseWaitsAtMostOneTTL(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		node := c.Node(1).Coordinator()
		lease := c.Node(1).Acquire(t, "key", coordinator.WithTTL(3*harness.MinTTL))
		async := c.Node(1).Acquire(t, "another", coordinator.WithTTL(3*harness.MinTTL))
		c.Isolate(1)
		require.NoError(t, async.ReleaseAsync())
		err := lease.Release(context.Background())
		require.ErrorIs(t, err, coordinator.ErrUnavailable)
		require.ErrorContains(t, err, "4.8s")
		require.Equal(t, coordinator.OutcomeUnknown, harness.Outcome(t, err))
		require.NoError(t, node.Shutdown(context.Background()))
	})
}
