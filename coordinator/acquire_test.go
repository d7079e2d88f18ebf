package coordinator_test

import (
	"context"
	"errors"
	"io/fs"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestAcquire_NotReentrant(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		_, n := r.setup(t, 1, oneGroup)
		first := n.Acquire(t, "key")
		second := n.StartAcquire(t, "key")
		n.WaitQueueLen(t, "key", 1)
		second.RequireBlocked()
		harness.Release(t, first)
		lease := second.Lease()
		require.Greater(t, lease.Token(), first.Token())
		require.NoError(t, first.Release(harness.Context(t)))
		harness.RequireHeld(t, lease)
		require.ErrorIs(t, first.Err(), coordinator.ErrReleased)
	})
}

// Keys are opaque byte strings. They are not normalized or used in file names.
func TestAcquire_UnusualKeys(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1)
		keys := []string{
			" ", "  ", "/", "a", "a/", "/a", "a//b", "a/b", "a\x00b", "a\x00", "\x00", "\xff\xfe", "\xc3\x28",
			"\u00e9", "e\u0301", "..", "../..", ".", "\n", "{", "}", "{}", "{a}", "{a}b", "a{}", "{a}{b}", "{a}{c}", "}{",
			strings.Repeat("k", 512), strings.Repeat("k", 511) + "\x00", strings.Repeat("\xff", 512),
		}
		held := make(map[string]*coordinator.Lease)
		for _, key := range keys {
			lease, err := n.TryAcquire(t, key)
			require.NoError(t, err, "%q collides with another key", key)
			require.Equal(t, key, lease.Key())
			held[key] = lease
		}
		for _, key := range keys {
			_, err := n.TryAcquire(t, key)
			var locked *coordinator.LockedError
			require.ErrorAs(t, err, &locked)
			require.Equal(t, key, locked.Holders[0].Key)
			require.Equal(t, held[key].Token(), locked.Holders[0].Token)
			require.Equal(t, key, n.Inspect(t, key).Holder.Key)
		}
		require.NoError(t, filepath.WalkDir(c.Node(1).Dir(), func(path string, _ fs.DirEntry, err error) error {
			require.NotContains(t, filepath.Base(path), "kkkk")
			if errors.Is(err, fs.ErrNotExist) {
				return nil // deleted by the running node
			}
			return err
		}))
	})
}

func TestAcquire_ContextDoesNotBoundLease(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		_, n := r.setup(t, 1, oneGroup)
		ctx, cancel := context.WithCancel(harness.Context(t))
		lease, err := n.Coordinator().Acquire(ctx, "key")
		require.NoError(t, err)
		cancel()
		before := n.Status().Batches
		time.Sleep(3 * harness.TTL)
		harness.RequireHeld(t, lease)
		require.NoError(t, lease.Context().Err())
		require.GreaterOrEqual(t, n.Status().Batches, before+6)
	})
}

func TestAcquire_WaitTimeoutDoesNotBoundLease(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		_, n := r.setup(t, 1, oneGroup)
		holder := n.Acquire(t, "key")
		err := n.AcquireUntilTimeout(t, "key")
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.NotErrorIs(t, err, coordinator.ErrUnavailable)
		harness.Release(t, holder)
		lease := n.Acquire(t, "key", coordinator.WithWaitTimeout(time.Second))
		_, has := lease.Context().Deadline()
		require.False(t, has)
		time.Sleep(2 * harness.TTL)
		harness.RequireHeld(t, lease)
	})
}

func TestAcquire_ContextErrors(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup)
		wait := coordinator.WithWaitTimeout(2 * harness.ElectionTimeout)
		holder := c.Node(2).Acquire(t, "key", coordinator.WithMetadata("a secret"))
		id := coordinator.WithRequestID("id")
		// A client's requests make it switch to the leader. If the switch overlaps a
		// request, the error omits the holder; see TestAcquire_TimeoutAfterMemberSwitch.
		harness.Release(t, n.Acquire(t, "{key}first"))
		waitPreferredMember(t, c, n, "key")
		step(t, "timeout names the holder", func() {
			for _, opts := range [][]coordinator.AcquireOption{nil, {id}} {
				err := n.AcquireUntilTimeout(t, "key", opts...)
				require.ErrorIs(t, err, context.DeadlineExceeded)
				require.NotErrorIs(t, err, coordinator.ErrUnavailable)
				require.ErrorContains(t, err, `: held by node-2 with token `+holder.Token().String())
				require.NotContains(t, err.Error(), "a secret")
				var locked *coordinator.LockedError
				require.ErrorAs(t, err, &locked)
				require.Equal(t, holder.Token(), locked.Holders[0].Token)
				c.Node(2).WaitQueueLen(t, "key", 0)
			}
		})
		step(t, "cancellation wraps its cause", func() {
			ctx, cancel := context.WithCancelCause(harness.Context(t))
			waiting := make(chan error, 1)
			go func() {
				_, err := n.Coordinator().Acquire(ctx, "key")
				waiting <- err
			}()
			c.Node(2).WaitQueueLen(t, "key", 1)
			cause := errors.New("custom cause")
			cancel(cause)
			err := <-waiting
			require.ErrorIs(t, err, context.Canceled)
			require.ErrorIs(t, err, cause)
		})
		step(t, "no quorum", func() {
			c.Isolate(n.ID())
			for _, opts := range [][]coordinator.AcquireOption{{wait}, {wait, id}, {wait, id}} {
				_, err := n.Coordinator().Acquire(harness.Context(t), "key", opts...)
				require.ErrorIs(t, err, context.DeadlineExceeded)
				require.ErrorIs(t, err, coordinator.ErrUnavailable)
			}
		})
	})
}

// A client normally learns the holders from the event that reports its request as
// queued. If it switches members before that event arrives, it receives only the
// state of its own session, which shows the queued request but not the holders.
func TestAcquire_TimeoutAfterMemberSwitch(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, n := clientRole.setup(t, 3)
		const leader = 2
		require.NoError(t, c.MoveLeader(harness.Context(t), "key", leader))
		harness.Release(t, n.Acquire(t, "key")) // opens the session
		c.Node(3).Acquire(t, "key")
		waitPreferredMember(t, c, n, "key")
		synctest.Wait() // completes the switch, or the request would be sent only to the next member

		c.BlackHole(leader, n.ID())
		_, err := n.Coordinator().Acquire(harness.Context(t), "key", coordinator.WithWaitTimeout(harness.TTL/2))
		require.ErrorContains(t, err, "queued behind another request: context deadline exceeded")
		require.NotErrorIs(t, err, coordinator.ErrUnavailable)
	})
}

// Whether the cancellation or the grant comes first, Acquire's result must match
// the replicated state.
func TestAcquire_CancelRacesWithGrant(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1, oneGroup)
		co := n.Coordinator()
		rng := harness.Rand(t)
		granted, canceled := 0, 0
		for range testutil.ByTier(150, 500, 20_000) {
			lease := n.Acquire(t, "key")
			ctx, cancel := context.WithCancel(harness.Context(t))
			done := make(chan struct{})
			var next *coordinator.Lease
			var err error
			go func() {
				defer close(done)
				next, err = co.Acquire(ctx, "key")
			}()
			// The cancellation comes before the release, at the same instant, or after it.
			stop := time.AfterFunc(time.Duration(1+rng.IntN(3))*time.Millisecond, cancel)
			time.Sleep(2 * time.Millisecond)
			harness.Release(t, lease)
			<-done
			stop.Stop()
			cancel()
			if err == nil {
				granted++
				require.True(t, next.Held())
				require.Equal(t, next.Token(), n.Inspect(t, "key").Holder.Token)
				harness.Release(t, next)
				continue
			}
			canceled++
			require.Nil(t, next)
			require.ErrorIs(t, err, context.Canceled)
			harness.Release(t, n.Acquire(t, "key"))
		}
		t.Logf("%d granted, %d canceled", granted, canceled)
		require.NotZero(t, granted)
		require.NotZero(t, canceled)
		c.WaitIdle(t)
	})
}

// Acquire must notice a cancellation at any point of the call.
func TestAcquire_CancelAtRandomTimes(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1, oneGroup)
		co := n.Coordinator()
		lease := n.Acquire(t, "key")
		rng := harness.Rand(t)
		const workers = 20
		rounds := testutil.ByTier(50, 250, 2500)
		delays := make([][]time.Duration, workers)
		for i := range delays {
			for range rounds {
				delays[i] = append(delays[i], time.Duration(rng.IntN(200))*time.Microsecond)
			}
		}
		limit := harness.Context(t)
		harness.Parallel(workers, func(i int) {
			for _, delay := range delays[i] {
				ctx, cancel := context.WithCancel(context.Background())
				stop := time.AfterFunc(delay, cancel)
				result := make(chan error, 1)
				go func() {
					_, err := co.Acquire(ctx, "key")
					result <- err
				}()
				select {
				case err := <-result:
					if err == nil {
						t.Errorf("acquired a held key")
					}
				case <-limit.Done():
					t.Errorf("Acquire ignored the cancellation")
					return
				}
				stop.Stop()
				cancel()
			}
		})
		require.True(t, lease.Held())
		harness.Release(t, lease)
		c.WaitIdle(t)
	})
}

func TestAcquire_CancelAffectsOnlyItsOwnRequest(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1, oneGroup)
		lease := n.Acquire(t, "key")
		first := n.StartAcquire(t, "key")
		n.WaitQueueLen(t, "key", 1)
		second := n.StartAcquire(t, "key")
		n.WaitQueueLen(t, "key", 2)
		first.Cancel()
		require.ErrorIs(t, first.Err(), context.Canceled)
		n.WaitQueueLen(t, "key", 1)
		second.RequireBlocked()
		harness.Release(t, lease)
		got := second.Lease()
		require.Greater(t, got.Token(), lease.Token())
		require.Equal(t, got.Token(), n.Inspect(t, "key").Holder.Token)
		harness.RequireHeld(t, got)
		harness.Release(t, got)
		c.WaitIdle(t)
	})
}

// A caller whose context derives from a lease on the key would wait for itself.
func TestAcquire_DetectsSelfDeadlock(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		_, n := r.setup(t, 1)
		co := n.Coordinator()
		type valueKey struct{}
		lease := n.Acquire(t, "key")
		bound, unbind := lease.Bind(harness.Context(t))
		defer unbind()
		set, err := co.AcquireAll(harness.Context(t), []string{"a", "b"})
		require.NoError(t, err)

		wouldDeadlock := func(t *testing.T, ctx context.Context, key string) {
			t.Helper()
			before, bounded := n.Status().Batches, coordinator.WithWaitTimeout(harness.Timeout)
			for name, call := range map[string]func() error{
				"Acquire":       func() error { _, err := co.Acquire(ctx, key, bounded); return err },
				"AcquireAll":    func() error { _, err := co.AcquireAll(ctx, []string{"free", key}, bounded); return err },
				"AcquireWithID": func() error { _, err := co.Acquire(ctx, key, bounded, coordinator.WithRequestID("id")); return err },
				"Do": func() error {
					return co.Do(ctx, key, func(context.Context, *coordinator.Lease) error { return nil }, bounded)
				},
			} {
				err := call()
				require.ErrorIs(t, err, coordinator.ErrWouldDeadlock, name)
				require.ErrorContains(t, err, key)
				require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, err))
			}
			require.Equal(t, before, n.Status().Batches)
			// TryAcquire never waits, so it cannot deadlock.
			_, err := co.TryAcquire(ctx, key)
			require.ErrorIs(t, err, coordinator.ErrLocked)
		}
		step(t, "lease context", func() { wouldDeadlock(t, lease.Context(), "key") })
		step(t, "bound context", func() { wouldDeadlock(t, bound, "key") })
		step(t, "derived context", func() {
			ctx, cancel := context.WithTimeout(context.WithValue(lease.Context(), valueKey{}, 1), harness.Timeout)
			defer cancel()
			wouldDeadlock(t, ctx, "key")
		})
		step(t, "lease set context", func() {
			wouldDeadlock(t, set.Context(), "a")
			wouldDeadlock(t, set.Context(), "b")
		})
		step(t, "inside Do", func() {
			require.NoError(t, co.Do(harness.Context(t), "do", func(ctx context.Context, _ *coordinator.Lease) error {
				wouldDeadlock(t, ctx, "do")
				return nil
			}))
		})
		step(t, "nested lease", func() {
			inner, err := co.Acquire(lease.Context(), "inner")
			require.NoError(t, err)
			wouldDeadlock(t, inner.Context(), "key")
			wouldDeadlock(t, inner.Context(), "inner")
			harness.Release(t, inner)
		})
		step(t, "unrelated context waits", func() {
			next := n.StartAcquire(t, "key")
			n.WaitQueueLen(t, "key", 1)
			next.RequireBlocked()
			next.Cancel()
			require.ErrorIs(t, next.Err(), context.Canceled)
		})
		step(t, "released lease", func() {
			from := context.WithoutCancel(lease.Context())
			harness.Release(t, lease)
			again, err := co.Acquire(from, "key")
			require.NoError(t, err)
			harness.Release(t, again)
			_, err = co.Acquire(lease.Context(), "key")
			require.ErrorIs(t, err, context.Canceled)
		})
		step(t, "lease from another cluster", func() {
			other := harness.New(t, 1)
			_, err := other.Node(1).Coordinator().Acquire(set.Context(), "a")
			require.NoError(t, err)
		})
	})
}

func TestAcquire_NoQuorum(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3)
		c.Node(2).Kill()
		c.Node(3).Kill()
		co := n.Coordinator()
		// These calls time out on their own after three election timeouts.
		calls := map[string]func() error{
			"TryAcquire":    func() error { _, err := co.TryAcquire(context.Background(), "key"); return err },
			"TryAcquireAll": func() error { _, err := co.TryAcquireAll(context.Background(), []string{"a", "b", "c"}); return err },
			"TryAcquireWithID": func() error {
				_, err := co.TryAcquire(context.Background(), "key", coordinator.WithRequestID("try"))
				return err
			},
			"Inspect":       func() error { _, err := co.Inspect(context.Background(), "key"); return err },
			"LookupRequest": func() error { _, err := co.LookupRequest(context.Background(), "key", "id"); return err },
		}
		var wg sync.WaitGroup
		for name, call := range calls {
			wg.Go(func() {
				start := time.Now()
				err := call()
				assert.ErrorIs(t, err, coordinator.ErrUnavailable, name)
				assert.NotErrorIs(t, err, context.DeadlineExceeded, name)
				assert.GreaterOrEqual(t, time.Since(start), 3*harness.ElectionTimeout, name)
			})
		}
		wg.Wait()
		step(t, "WaitAvailable names the group", func() {
			short, cancel := context.WithTimeout(context.Background(), harness.ElectionTimeout)
			defer cancel()
			err := co.WaitAvailable(short)
			require.ErrorIs(t, err, coordinator.ErrUnavailable)
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.ErrorContains(t, err, "group 1")
		})
		step(t, "Acquire waits for a quorum", func() {
			waiting := n.StartAcquire(t, "key")
			changes := c.Stats().LeaderChanges
			c.Node(2).Restart()
			lease := waiting.Lease()
			require.True(t, lease.Held())
			require.Greater(t, c.Stats().LeaderChanges, changes)
			harness.Release(t, lease)
			c.WaitIdle(t)
		})
	})
}

// Three single-node election timeouts would be too short for a slow disk.
func TestTryAcquire_WaitsAtLeastOneSecond(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		gate := harness.NewGate()
		env := hooks.Env{Wall: func() time.Time { gate.Pass(); return time.Now() }}
		c, err := member.Open(hooks.With(harness.Context(t), env), member.Config{Dir: t.TempDir(), Size: 1})
		require.NoError(t, err)
		defer func() { require.NoError(t, c.Close()) }()
		defer gate.Open()
		gate.Close()
		start := time.Now()
		_, err = c.TryAcquire(harness.Context(t), "key")
		require.ErrorIs(t, err, coordinator.ErrUnavailable)
		require.GreaterOrEqual(t, time.Since(start), time.Second)
	})
}

func TestAcquireAll_SortsAndDeduplicatesKeys(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		_, n := r.setup(t, 1)
		ctx := harness.Context(t)
		set, err := n.Coordinator().AcquireAll(ctx, []string{"b", "a", "a", "b"})
		require.NoError(t, err)
		require.Equal(t, []string{"a", "b"}, set.Keys())
		for _, key := range set.Keys() {
			tok, ok := set.Token(key)
			require.True(t, ok)
			require.NotZero(t, tok)
		}
		_, ok := set.Token("c")
		require.False(t, ok)
		require.NoError(t, set.Release(ctx))
		for _, key := range []string{"a", "b"} {
			_, err := n.TryAcquire(t, key)
			require.NoError(t, err)
		}
	})
}

func TestAcquireAll_SingleKeyMatchesAcquire(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1)
		ctx := harness.Context(t)
		co := n.Coordinator()
		var set *coordinator.LeaseSet
		var err error
		harness.Release(t, n.Acquire(t, "a")) // opens the session
		c.WaitIdle(t)
		countBatches := func(fn func()) uint64 {
			before := n.Status().Batches
			fn()
			return n.Status().Batches - before
		}
		var lease *coordinator.Lease
		want := countBatches(func() { lease = n.Acquire(t, "a") })
		_, err = co.TryAcquireAll(ctx, []string{"a"})
		require.ErrorIs(t, err, coordinator.ErrLocked)
		harness.Release(t, lease)
		c.WaitIdle(t)
		require.Equal(t, want, countBatches(func() { set, err = co.AcquireAll(ctx, []string{"a"}) }))
		require.NoError(t, err)
		got, ok := set.Token("a")
		require.True(t, ok)
		require.Greater(t, got, lease.Token())
		require.Equal(t, got, n.Inspect(t, "a").Holder.Token)
		_, err = co.TryAcquire(ctx, "a")
		require.ErrorIs(t, err, coordinator.ErrLocked)
		require.NoError(t, set.Release(ctx))
		c.WaitIdle(t)
	})
}

func TestAcquireAll_CancelReleasesAcquiredKeys(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3)
		ctx := harness.Context(t)
		a, b, last := c.KeyIn(1, "a"), c.KeyIn(2, "b"), c.KeyIn(3, "c")
		c.Node(2).Acquire(t, b)
		bounded, cancel := context.WithCancel(ctx)
		defer cancel()
		failed := make(chan error, 1)
		go func() {
			_, err := n.Coordinator().AcquireAll(bounded, []string{last, b, a})
			failed <- err
		}()
		n.WaitQueueLen(t, b, 1) // groups are acquired in order, so a is held
		waiter := c.Node(3).StartAcquire(t, a)
		n.WaitQueueLen(t, a, 1)

		cancel()
		err := <-failed
		require.ErrorIs(t, err, context.Canceled)
		require.ErrorContains(t, err, "held by node-2")
		require.NotNil(t, waiter.Lease())
		_, err = c.Node(2).TryAcquire(t, last)
		require.NoError(t, err)
		synctest.Wait() // the request is withdrawn in the background
		require.Empty(t, c.Node(2).Inspect(t, b).Waiters)
	})
}

func TestTryAcquireAll_AllOrNothing(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1)
		ctx := harness.Context(t)
		co := n.Coordinator()
		free, taken := c.KeyIn(1, "free"), c.KeyIn(2, "taken")
		holder := n.Acquire(t, taken, coordinator.WithMetadata("the nightly run"))
		_, err := co.TryAcquireAll(ctx, []string{free, taken})
		var locked *coordinator.LockedError
		require.ErrorAs(t, err, &locked)
		require.Len(t, locked.Holders, 1)
		require.Equal(t, taken, locked.Holders[0].Key)
		require.Equal(t, processOf(n), locked.Holders[0].Process)
		require.Equal(t, holder.Token(), locked.Holders[0].Token)
		require.Equal(t, "the nightly run", locked.Holders[0].Metadata)
		// The release of the first group's key has not committed yet.
		require.Equal(t, coordinator.OutcomeUnknown, harness.Outcome(t, err))
		harness.Release(t, holder)
		set, err := co.TryAcquireAll(ctx, []string{free, taken})
		require.NoError(t, err)
		require.NoError(t, set.Release(ctx))
		c.WaitIdle(t)
	})
}

func TestAcquire_TimeoutMessage(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup)
		ctx := harness.Context(t)
		c.Node(2).Acquire(t, "key")
		wait := coordinator.WithWaitTimeout(harness.TTL * 3 / 4)

		_, err := n.Coordinator().Acquire(ctx, "key", wait)
		require.Regexp(t, `^palisade: Acquire "key": held by node-2 [^;]*: context deadline exceeded$`, err.Error())
		require.NotErrorIs(t, err, coordinator.ErrUnavailable)
		n.WaitQueueLen(t, "key", 0)

		// The first request is queued before the outage, and the second is made during it.
		queued := harness.Go(func() error { _, err := n.Coordinator().Acquire(ctx, "key", wait); return err })
		n.WaitQueueLen(t, "key", 1)
		c.Isolate(n.ID())
		first := harness.Receive(t, queued)
		_, second := n.Coordinator().Acquire(ctx, "key", wait)
		for _, err := range []error{first, second} {
			require.NotErrorIs(t, err, coordinator.ErrLocked)
			require.ErrorIs(t, err, coordinator.ErrUnavailable)
			require.Regexp(t, `^palisade: Acquire "key": unavailable: no response from group 1: context deadline exceeded(; no quorum in group 1, .*)?(; cannot reach [^;]*(; also unreachable: [^;]*)?)?$`, err.Error())
		}
		require.ErrorContains(t, second, "cannot reach node")
	})
}

// With a long TTL, no renewal is due during the wait, so only the route knows of the outage.
func TestAcquire_TimeoutInOutageBlamesNoHolder(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup)
		require.NoError(t, c.MoveLeader(harness.Context(t), "key", 2))
		c.Node(2).Acquire(t, "key")
		queued := harness.Go(func() error {
			_, err := n.Coordinator().Acquire(harness.Context(t), "key", coordinator.WithTTL(time.Hour), coordinator.WithWaitTimeout(30*time.Second))
			return err
		})
		n.WaitQueueLen(t, "key", 1)
		c.Isolate(n.ID())
		require.ErrorIs(t, harness.Receive(t, queued), coordinator.ErrUnavailable)
	})
}

func TestAcquire_TimeoutNamesConflictingHolder(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup)
		harness.Release(t, n.Acquire(t, "first"))
		waitPreferredMember(t, c, n, "a")
		c.Node(2).Acquire(t, "a", coordinator.WithShared())
		c.Node(2).Acquire(t, "b")
		_, err := n.Coordinator().AcquireAll(harness.Context(t), []string{"a", "b"}, coordinator.WithSharedKeys("a"), coordinator.WithWaitTimeout(time.Second))
		require.ErrorContains(t, err, `"b" is held by node-2`)
		require.NotContains(t, err.Error(), "shared")
	})
}

// The release has committed, but the caller's own replica still lists the holder.
func TestTryAcquire_IgnoresStaleReplica(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, n := memberRole.setup(t, 3, oneGroup)
		require.NoError(t, c.MoveLeader(harness.Context(t), "key", 2))
		lease := c.Node(2).Acquire(t, "key")
		waitPreferredMember(t, c, n, "key")
		require.NotNil(t, n.Inspect(t, "key").Holder)
		c.Delay(2, n.ID(), 10*time.Millisecond, 10*time.Millisecond)
		harness.Release(t, lease)
		require.Equal(t, 1, n.GroupStatus("key").Leases)
		_, err := n.TryAcquire(t, "key")
		require.NoError(t, err)
	})
}
