package coordinator_test

import (
	"context"
	"fmt"
	"io"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/token"
)

func requireLocked(t *testing.T, n *harness.Node, key string, opts ...coordinator.AcquireOption) {
	t.Helper()
	_, err := n.TryAcquire(t, key, opts...)
	require.ErrorIs(t, err, coordinator.ErrLocked)
}

// enqueue starts an Acquire and waits until it is queued.
func enqueue(t *testing.T, n *harness.Node, key string, opts ...coordinator.AcquireOption) *harness.Pending {
	t.Helper()
	waiters := len(n.Inspect(t, key).Waiters)
	p := n.StartAcquire(t, key, opts...)
	n.WaitQueueLen(t, key, waiters+1)
	return p
}

func TestShared_ReadersAndWritersAreFIFO(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1, oneGroup)
		peer, shared := c.AddClient(), coordinator.WithShared()
		remote, local := peer.Acquire(t, "key", shared), n.Acquire(t, "key", shared)
		writer := enqueue(t, n, "key")
		requireLocked(t, n, "key", shared)
		first, second := enqueue(t, n, "key", shared), enqueue(t, peer, "key", shared)

		harness.Release(t, local)
		info := n.Inspect(t, "key")
		require.Equal(t, remote.Token(), info.Holder.Token)
		require.Equal(t, coordinator.ModeShared, info.Holder.Access.Mode)
		writer.RequireBlocked()

		harness.Release(t, remote)
		require.Equal(t, info.Waiters[0].Token, writer.Lease().Token())
		require.Len(t, n.Inspect(t, "key").Waiters, 2)
		harness.Release(t, writer.Lease())
		require.Len(t, n.Inspect(t, "key").Holders, 2)
		require.Less(t, first.Lease().Token(), second.Lease().Token())
	})
}

func TestShared_MixedKeys(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1)
		reads, write := []string{c.KeyIn(1, "read"), c.KeyIn(2, "read")}, c.KeyIn(2, "write")
		set, err := n.Coordinator().AcquireAll(harness.Context(t), append(reads, write), coordinator.WithSharedKeys(reads...))
		require.NoError(t, err)
		for _, key := range reads {
			harness.Release(t, n.Acquire(t, key, coordinator.WithShared()))
			requireLocked(t, n, key)
		}
		requireLocked(t, n, write, coordinator.WithShared())
		harness.Release(t, set)
		c.WaitIdle(t)
	})
}

// See https://github.com/redisson/redisson/issues/4796.
func TestShared_UpgradeFailsImmediately(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1, oneGroup)
		readers := map[*harness.Node]*coordinator.Lease{}
		for _, next := range []*harness.Node{n, c.AddClient()} {
			readers[next] = next.Acquire(t, "key", coordinator.WithShared())
			for reader, lease := range readers {
				_, err := reader.Coordinator().Acquire(lease.Context(), "key", coordinator.WithWaitTimeout(harness.Timeout))
				require.ErrorIs(t, err, coordinator.ErrWouldDeadlock)
				require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, err))
				harness.RequireHeld(t, lease)
			}
		}
	})
}

// See https://github.com/redisson/redisson/issues/1604.
func TestShared_ReadersAreRenewed(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1, oneGroup)
		var readers []*coordinator.Lease
		for range 20 {
			readers = append(readers, n.Acquire(t, "key", coordinator.WithShared()))
		}
		writer := enqueue(t, c.AddClient(), "key")
		time.Sleep(3 * harness.TTL)
		for _, lease := range readers {
			require.Equal(t, lease.Token(), n.Inspect(t, "key").Holder.Token)
			writer.RequireBlocked()
			harness.Release(t, lease)
		}
		harness.RequireHeld(t, writer.Lease())
	})
}

func TestPermits_LargeRequestIsNotStarved(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		_, n := r.setup(t, 1, oneGroup)
		permits := func(n int) coordinator.AcquireOption { return coordinator.WithPermits(n, 5) }
		first, second := n.Acquire(t, "key", permits(2)), n.Acquire(t, "key", permits(2))
		large, small := enqueue(t, n, "key", permits(4)), enqueue(t, n, "key", permits(1))
		harness.Release(t, first)
		require.Len(t, n.Inspect(t, "key").Waiters, 2)
		large.RequireBlocked()

		harness.Release(t, second)
		require.Less(t, large.Lease().Token(), small.Lease().Token())
		require.Equal(t, coordinator.Access{Mode: coordinator.ModeSemaphore, Permits: 4, Capacity: 5}, n.Inspect(t, "key").Holder.Access)
		requireLocked(t, n, "key", permits(1))
	})
}

func TestPermits_CapacityChangesWhileInUse(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		_, n := r.setup(t, 1, oneGroup)
		old := n.Acquire(t, "key", coordinator.WithPermits(4, 4))
		n.Acquire(t, "key", coordinator.WithPermits(3, 8))
		small := enqueue(t, n, "key", coordinator.WithPermits(1, 4))
		large := enqueue(t, n, "key", coordinator.WithPermits(1, 8))
		large.RequireBlocked() // it fits, but is not first

		harness.Release(t, old)
		require.Less(t, small.Lease().Token(), large.Lease().Token())
		requireLocked(t, n, "key", coordinator.WithPermits(4, 8))
	})
}

func TestPermits_Mismatch(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		_, n := r.setup(t, 1)
		const semaphore = "semaphore (2 of 5 permits)"
		modes := map[string]options{
			"exclusive": nil,
			"shared":    {coordinator.WithShared()},
			semaphore:   {coordinator.WithPermits(2, 5)},
		}
		for inUse := range modes {
			lease := n.Acquire(t, "key", modes[inUse]...) // a free key accepts any mode
			for requested := range modes {
				if (inUse == semaphore) != (requested == semaphore) {
					err := n.StartAcquire(t, "key", modes[requested]...).Err()
					require.ErrorIs(t, err, coordinator.ErrModeMismatch)
					require.ErrorContains(t, err, fmt.Sprintf("in use as %s, but was requested as %s", inUse, requested))
				}
			}
			require.NoError(t, lease.ReleaseAsync())
		}
	})
}

func TestLease_Contended(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1)
		peer, key := c.AddClient(), c.KeyIn(2, "key")
		set, err := n.Coordinator().AcquireAll(harness.Context(t), []string{c.KeyIn(1, "key"), key})
		require.NoError(t, err)
		requireLocked(t, peer, key)
		requireLocked(t, n, key) // also delivers all earlier events to n
		select {
		case <-set.Contended():
			t.Fatal("TryAcquire closed Contended")
		default:
		}

		first, second := enqueue(t, n, key), enqueue(t, n, key)
		harness.Receive(t, set.Contended())
		enqueue(t, peer, key)
		harness.Release(t, set)
		harness.Receive(t, first.Lease().Contended())
		harness.Release(t, first.Lease()) // a local handoff
		harness.Receive(t, second.Lease().Contended())
	})
}

func revoke(t *testing.T, by *harness.Node, key string, tok token.Token) error {
	return by.Coordinator().Revoke(harness.Context(t), key, tok, "stuck job")
}

func TestRevoke(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1)
		requireRevoked := func(err error) {
			t.Helper()
			var revoked *coordinator.RevokedError
			require.ErrorIs(t, err, coordinator.ErrRevoked)
			require.ErrorAs(t, err, &revoked)
			require.Equal(t, coordinator.RevokedError{By: processOf(n).String(), Reason: "stuck job"}, *revoked)
		}
		lease := n.Acquire(t, "key")
		waiter, next := enqueue(t, n, "key"), enqueue(t, n, "key")
		require.ErrorIs(t, revoke(t, n, c.KeyIn(c.Group("key"), "other"), lease.Token()), coordinator.ErrNotFound)
		require.NoError(t, revoke(t, n, "key", n.Inspect(t, "key").Waiters[0].Token))
		requireRevoked(waiter.Err())
		harness.RequireHeld(t, lease)

		// The key stays locked until the holder calls Release.
		require.NoError(t, revoke(t, n, "key", lease.Token()))
		requireLocked(t, n, "key") // also delivers all earlier events to n
		require.ErrorIs(t, lease.Err(), coordinator.ErrLeaseLost)
		requireRevoked(context.Cause(lease.Context()))
		requireLocked(t, n, "key") // ordered after any release that the loss caused
		require.True(t, n.Inspect(t, "key").Holder.Revoked)
		next.RequireBlocked()
		err := lease.Release(harness.Context(t))
		requireRevoked(err)
		require.Equal(t, coordinator.OutcomeUnknown, harness.Outcome(t, err))
		successor := next.Lease()
		n.WaitQueueLen(t, "key", 0)
		require.ErrorIs(t, revoke(t, n, "key", lease.Token()), coordinator.ErrNotFound)
		harness.RequireHeld(t, successor)

		// Without a Release, the key is freed after one TTL, although the session renews.
		require.NoError(t, revoke(t, n, "key", successor.Token()))
		time.Sleep(harness.TTL * 3 / 4)
		requireLocked(t, n, "key")
		time.Sleep(harness.TTL / 4)
		harness.Release(t, n.Acquire(t, "key"))
		c.WaitFor(t, func() bool { return n.Status().Requests == 0 })
	})
}

// AcquireAll starts again after other losses, which would undo the revocation.
func TestRevoke_PartialAcquireAll(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, n := memberRole.setup(t, 1)
		keys := []string{c.KeyIn(1, "key"), c.KeyIn(2, "key")}
		blocker := n.Acquire(t, keys[1])
		result := harness.Go(func() error { _, err := n.Coordinator().AcquireAll(t.Context(), keys); return err })
		n.WaitQueueLen(t, keys[1], 1)
		require.NoError(t, revoke(t, n, keys[0], n.Inspect(t, keys[0]).Holder.Token))
		n.LookupRequest(t, keys[0], "round trip")
		harness.Release(t, blocker)
		require.ErrorIs(t, harness.Receive(t, result), coordinator.ErrRevoked)
		c.WaitIdle(t)
	})
}

// Three schedulers fire 50 ms apart, so each finds the short job already finished.
func TestMinHold_ScheduledJobRunsOncePerTick(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		const minHold = 10 * time.Second
		c, n := r.setup(t, 3, oneGroup)
		schedulers := c.Nodes()
		if r == clientRole {
			schedulers = []*harness.Node{n, c.AddClient(), c.AddClient()}
		}
		stops := map[int]func(*harness.Node){1: (*harness.Node).Close, 3: (*harness.Node).Kill}
		for tick := range 6 {
			runs := 0
			for i := range schedulers {
				time.Sleep(50 * time.Millisecond)
				s := schedulers[(tick+i)%3]
				lease, err := s.TryAcquire(t, "job", coordinator.WithMinHold(minHold))
				if err != nil {
					require.ErrorIs(t, err, coordinator.ErrLocked)
					require.ErrorContains(t, err, "minimum hold")
					continue
				}
				runs++
				harness.Release(t, lease)
				if stop := stops[tick]; stop != nil {
					stop(s)
					s.Restart()
					require.NoError(t, s.WaitAvailable(harness.Context(t)))
					requireLocked(t, s, "job")
				}
			}
			require.Equal(t, 1, runs, "tick %d", tick)
			time.Sleep(minHold * 105 / 100)
			c.WaitFor(t, func() bool { return len(n.Inspect(t, "job").Delayed) == 0 })
		}
	})
}

func TestLockDelay(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1)
		ctx, delay := harness.Context(t), coordinator.WithLockDelay(time.Minute)
		// requireEnd waits until the key's lease has ended.
		requireEnd := func(key string, delayed bool) {
			t.Helper()
			c.WaitFor(t, func() bool { return n.Inspect(t, key).Holder == nil })
			info := n.Inspect(t, key)
			require.Equal(t, delayed, len(info.Delayed) > 0, key)
			if delayed {
				require.Equal(t, coordinator.DelayLockDelay, info.Delayed[0].Delay)
				requireLocked(t, n, key)
			}
		}

		harness.Release(t, n.Acquire(t, "release", delay))
		requireEnd("release", false)

		err := n.Coordinator().Do(ctx, "error", func(context.Context, *coordinator.Lease) error { return io.EOF }, delay)
		require.ErrorIs(t, err, io.EOF)
		requireEnd("error", false)

		require.Panics(t, func() {
			_ = n.Coordinator().Do(ctx, "panic", func(context.Context, *coordinator.Lease) error { panic("job") }, delay)
		})
		requireEnd("panic", true)

		keys := []string{c.KeyIn(1, "try"), c.KeyIn(2, "try")}
		lease := n.Acquire(t, keys[1])
		_, err = n.Coordinator().TryAcquireAll(ctx, keys, delay, coordinator.WithMinHold(time.Hour))
		require.ErrorIs(t, err, coordinator.ErrLocked)
		requireEnd(keys[0], false)
		harness.Release(t, lease)

		lease = n.Acquire(t, "revoke", delay)
		require.NoError(t, revoke(t, n, "revoke", lease.Token()))
		harness.Receive(t, lease.Done())
		require.ErrorIs(t, lease.Release(ctx), coordinator.ErrLeaseLost)
		requireEnd("revoke", true)

		lease = n.Acquire(t, "loss", delay)
		n.Clock().Advance(harness.TTL * 9 / 10) // a suspension, too short for the group to expire the lease
		require.ErrorIs(t, lease.Release(ctx), coordinator.ErrLeaseLost)
		requireEnd("loss", true)

		lease = n.Acquire(t, "shutdown", delay)
		stopped := harness.Go(func() error { return n.Coordinator().Shutdown(ctx) })
		harness.Receive(t, n.Coordinator().Done())
		require.NoError(t, lease.ReleaseAsync())
		require.NoError(t, harness.Receive(t, stopped))
		n.Restart()
		requireEnd("shutdown", false)

		n.Acquire(t, "close", delay)
		expires := time.Now().Add(harness.TTL)
		n.Restart()
		requireEnd("close", true)
		n.Acquire(t, "close")
		require.WithinRange(t, time.Now(), expires.Add(time.Minute), expires.Add(65*time.Second))
	})
}

// Each caller runs Do on its own key, and inside it Do on the next caller's key.
func TestDeadlock_OneCallerInCycleFails(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3)
		ctx, nodes := harness.Context(t), []*harness.Node{n, c.Node(2), c.Node(3)}
		start := func(name string, withIDs bool, groups ...int) (check func()) {
			var keys []string
			for i, group := range groups {
				keys = append(keys, c.KeyIn(group, fmt.Sprint(name, i)))
			}
			var holding sync.WaitGroup
			holding.Add(len(keys))
			results := make([]<-chan error, len(keys))
			for i := range keys {
				do := func(ctx context.Context, key string, fn func(context.Context) error) error {
					var opts options
					if withIDs {
						opts = options{coordinator.WithRequestID(key)}
					}
					return nodes[i].Coordinator().Do(ctx, key, func(ctx context.Context, _ *coordinator.Lease) error { return fn(ctx) }, opts...)
				}
				results[i] = harness.Go(func() error {
					return do(ctx, keys[i], func(ctx context.Context) error {
						holding.Done()
						holding.Wait()
						return do(ctx, keys[(i+1)%len(keys)], context.Context.Err)
					})
				})
			}
			return func() {
				victims := 0
				for i, result := range results {
					err := harness.Receive(t, result)
					if err == nil {
						continue
					}
					victims++
					var deadlock *coordinator.DeadlockError
					require.ErrorIs(t, err, coordinator.ErrWouldDeadlock, name)
					require.ErrorAs(t, err, &deadlock)
					require.Len(t, deadlock.Cycle, len(keys))
					for j := range keys {
						from, to := (i+j)%len(keys), (i+j+1)%len(keys)
						require.ErrorContains(t, err, fmt.Sprintf("%v waits for %q, held by %v", processOf(nodes[from]), keys[to], processOf(nodes[to])))
					}
					require.Equal(t, processOf(nodes[i]), deadlock.Cycle[0].Process)
				}
				require.Equal(t, 1, victims, name)
			}
		}
		// The cycles overlap in time, because detection takes a second.
		for _, check := range []func(){
			start("one group", false, 1, 1),
			start("two groups", false, 1, 2),
			start("three callers", false, 3, 1, 2),
			start("request IDs", true, 2, 3),
		} {
			check()
		}
		c.WaitIdle(t)
	})
}
