package coordinator_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
)

func TestWithRequestID(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	n := c.Node(1)
	node := n.Coordinator()
	id := coordinator.WithRequestID("id")
	t.Run("ASecondAcquireJoinsOneThatWaits", func(t *testing.T) {
		holder := acquire(t, n, "key")
		one := ask(t, n, "key", id)
		awaitLine(t, c, n, "key", 1)
		two := ask(t, n, "key", id)
		three := ask(t, n, "key", coordinator.WithRequestID("another"))
		awaitLine(t, c, n, "key", 2)
		release(t, holder)
		first, second := one.granted(), two.granted()
		require.Equal(t, first.Token(), second.Token())
		three.waits()

		joined := acquire(t, n, "key", id) // one that holds is joined too
		require.Equal(t, first.Token(), joined.Token())
		release(t, second)
		for _, l := range []*coordinator.Lease{first, second, joined} {
			require.ErrorIs(t, l.Err(), coordinator.ErrReleased, "a release ends it for all")
			require.NoError(t, l.Release(patient(t)))
		}
		release(t, three.granted())
		awaitNothingLeft(t, c)
	})
	t.Run("SeveralKeysAreJoinedToo", func(t *testing.T) {
		one, err := node.AcquireAll(patient(t), []string{"b", "a"}, id)
		require.NoError(t, err)
		two, err := node.AcquireAll(patient(t), []string{"a", "b", "a"}, id)
		require.NoError(t, err)
		require.NoError(t, one.Release(patient(t)))
		require.ErrorIs(t, two.Err(), coordinator.ErrReleased)
	})
	t.Run("OtherTermsUnderTheSameIDAreRefused", func(t *testing.T) {
		lease := acquire(t, n, "key", id)
		before := batches(n)
		for _, call := range []func() error{
			func() error { _, err := node.Acquire(patient(t), "other", id); return err },
			func() error { _, err := node.AcquireAll(patient(t), []string{"key", "other"}, id); return err },
			func() error { _, err := node.Acquire(patient(t), "key", id, coordinator.WithTTL(longer)); return err },
			func() error { _, err := node.Acquire(patient(t), "key", id, coordinator.WithMaxHold(long)); return err },
		} {
			err := call()
			require.ErrorIs(t, err, coordinator.ErrInvalid)
			require.ErrorContains(t, err, `"id"`)
			require.Equal(t, coordinator.OutcomeNotApplied, outcomeOf(t, err))
		}
		require.Equal(t, before, batches(n))
		release(t, lease)
	})
	t.Run("ItIsWithdrawnWhenTheLastCallerHasLeft", func(t *testing.T) {
		holder := acquire(t, n, "key")
		one, two := ask(t, n, "key", id), ask(t, n, "key", id)
		awaitLine(t, c, n, "key", 1)
		one.leave()
		require.ErrorIs(t, one.failed(), context.Canceled)
		require.Len(t, inspect(t, n, "key").Waiters, 1)
		two.waits()
		two.leave()
		require.ErrorIs(t, two.failed(), context.Canceled)
		awaitLine(t, c, n, "key", 0)
		release(t, holder)
		awaitNothingLeft(t, c)
	})
	t.Run("OneThatIsGivenBackIsNotJoined", func(t *testing.T) {
		first := acquire(t, n, "key", id)
		ended, cancel := context.WithCancel(patient(t))
		cancel()
		_ = first.Release(ended) // it goes on in the background
		second := acquire(t, n, "key", id)
		require.Greater(t, second.Token(), first.Token())
		release(t, second)
	})
	t.Run("ATryDoesNotWaitForOneInLine", func(t *testing.T) {
		holder := acquire(t, n, "key")
		one := ask(t, n, "key", id)
		awaitLine(t, c, n, "key", 1)
		_, err := try(t, n, "key", id)
		require.ErrorIs(t, err, coordinator.ErrLocked)
		one.waits()
		release(t, holder)
		lease := one.granted()
		same, err := try(t, n, "key", id)
		require.NoError(t, err)
		require.Equal(t, lease.Token(), same.Token())
		release(t, lease)
	})
	t.Run("AnAcquireDoesNotShareTheFateOfATry", func(t *testing.T) {
		holder := acquire(t, n, "key")
		for range 20 {
			tried := make(chan error, 1)
			go func() {
				_, err := node.TryAcquire(patient(t), "key", id)
				tried <- err
			}()
			waiter := ask(t, n, "key", id)
			if err := <-tried; err != nil && !errors.Is(err, coordinator.ErrUnavailable) { // by a busy machine
				require.ErrorIs(t, err, coordinator.ErrLocked)
			}
			awaitLine(t, c, n, "key", 1)
			waiter.leave()
			require.ErrorIs(t, waiter.failed(), context.Canceled)
		}
		release(t, holder)
		awaitNothingLeft(t, c)
	})
	t.Run("OthersAreShownTheID", func(t *testing.T) {
		lease := acquire(t, n, "key", id)
		waiter := ask(t, n, "key", coordinator.WithRequestID("next"), coordinator.WithMetadata("of the night"))
		awaitLine(t, c, n, "key", 1)
		info := inspect(t, n, "key")
		require.Equal(t, "id", info.Holder.RequestID)
		require.Equal(t, "next", info.Waiters[0].RequestID)
		require.Equal(t, "of the night", info.Waiters[0].Metadata)
		release(t, lease)
		release(t, waiter.granted())
	})
}

func TestResolve(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	ctx := patient(t)
	n := c.Node(1)
	resolve := func(id string) coordinator.RequestInfo {
		t.Helper()
		return resolve(t, n, "key", id)
	}
	before := batches(n)
	require.Equal(t, coordinator.RequestInfo{State: coordinator.RequestAbsent}, resolve("id"))
	require.Greater(t, batches(n), before, "an empty batch makes it stay true")

	lease := acquire(t, n, "key", coordinator.WithRequestID("id"))
	require.Equal(t, coordinator.RequestInfo{State: coordinator.RequestHeld, Token: lease.Token()}, resolve("id"))
	waiter := ask(t, n, "key", coordinator.WithRequestID("next"))
	awaitLine(t, c, n, "key", 1)
	require.Equal(t, coordinator.RequestPending, resolve("next").State)
	other, err := answered(t, func(ctx context.Context) (coordinator.RequestInfo, error) {
		return c.Node(2).Coordinator().LookupRequest(ctx, "key", "id")
	})
	require.NoError(t, err)
	require.Equal(t, coordinator.RequestAbsent, other.State, "another node has nothing under the id")

	t.Run("WhatIsBeingWithdrawnIsPending", func(t *testing.T) {
		c.Isolate(1)
		waiter.leave()
		require.ErrorIs(t, waiter.failed(), context.Canceled)
		require.Equal(t, coordinator.RequestPending, resolve("next").State)
		_, err := n.Coordinator().LookupRequest(ctx, "key", "id")
		require.ErrorIs(t, err, coordinator.ErrUnavailable, "without a quorum there is no answer")
		awaitCut(t, c, 1)
		c.Heal()
		require.NoError(t, c.Await(ctx, "the withdrawal", func() bool { return resolve("next").State == coordinator.RequestAbsent }))
	})
	t.Run("WhatAnEarlierStartLeftIsAbsent", func(t *testing.T) {
		n.Kill()
		n.Restart()
		require.NoError(t, c.WaitReady(ctx))
		require.Equal(t, coordinator.RequestAbsent, resolve("id").State)
	})
	t.Run("AReleasedOneIsAbsent", func(t *testing.T) {
		for range 20 {
			lease := acquire(t, n, "key", coordinator.WithRequestID("third"))
			require.Equal(t, coordinator.RequestHeld, resolve("third").State)
			release(t, lease)
			require.Equal(t, coordinator.RequestAbsent, resolve("third").State)
		}
	})
}

// Whoever has released a request knows that it is over: the node must not
// take longer to see it.
func TestAReleasedRequestIsNeverPending(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	ctx := patient(t)
	node := c.Node(1).Coordinator()
	for range 300 {
		lease, err := node.Acquire(ctx, "key", coordinator.WithRequestID("id"))
		require.NoError(t, err)
		require.NoError(t, lease.Release(ctx))
		require.Equal(t, coordinator.RequestAbsent, resolve(t, c.Node(1), "key", "id").State)
	}
}

func TestAWaitForOneselfIsJudgedByEachCallersOwnContext(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	node := c.Node(1).Coordinator()
	held := acquire(t, c.Node(1), "key")
	waiting := make(chan error, 1)
	go func() {
		lease, err := node.Acquire(patient(t), "key", coordinator.WithRequestID("id"))
		if err == nil {
			err = lease.Release(patient(t))
		}
		waiting <- err
	}()
	require.NoError(t, c.Await(patient(t), "the request to be in line", func() bool {
		info, err := node.Inspect(patient(t), "key")
		return err == nil && len(info.Waiters) == 1
	}))
	_, err := node.Acquire(held.Context(), "key", coordinator.WithRequestID("id"))
	require.ErrorIs(t, err, coordinator.ErrWouldDeadlock, "whoever holds the key would wait for itself")
	release(t, held)
	require.NoError(t, <-waiting, "whoever holds nothing goes on")

	lease := acquire(t, c.Node(1), "key", coordinator.WithRequestID("again"))
	joined, err := node.Acquire(lease.Context(), "key", coordinator.WithRequestID("again"))
	require.NoError(t, err, "what is owned is joined without a wait")
	require.Equal(t, lease.Token(), joined.Token())
	release(t, lease)
}

// A Release ends the lease for all who joined; whoever gets its answer after
// that must not be handed a lease that has ended.
func TestAJoinedLeaseIsHeldWhenItIsHandedOut(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	node := c.Node(1).Coordinator()
	ctx := patient(t)
	var ended atomic.Int32
	parallel(4, func(int) {
		for range 100 {
			lease, err := node.Acquire(ctx, "key", coordinator.WithRequestID("id"))
			if err != nil {
				t.Errorf("acquire: %v", err)
				return
			}
			if !lease.Held() {
				ended.Add(1)
			}
			_ = lease.Release(ctx) // another caller may have done it
		}
	})
	// Another caller can release it between the answer and the question; the
	// old fault handed out an ended lease nearly every time.
	require.Less(t, ended.Load(), int32(200))
}
