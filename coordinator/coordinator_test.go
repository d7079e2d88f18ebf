package coordinator

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/session"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

func TestFatalError_EndsAllRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var events recorder
		c, b := openFake(t, ClientConfig{Observers: []Observer{&events}})
		held, released := mustAcquire(t, c, key1), mustAcquire(t, c, key2)
		waiting := spawnAcquire(t.Context(), c, []string{key1})
		b.setFault(2, dropProposal)
		releasing := spawn(func() error { return released.Release(t.Context()) })

		c.fail(errInjected)
		c.fail(errors.New("ignored"))

		require.ErrorIs(t, held.Err(), ErrLeaseLost)
		require.ErrorIs(t, held.Err(), errInjected)
		_, tryErr := c.TryAcquire(t.Context(), "other")
		for _, err := range []error{<-waiting, <-releasing, tryErr, c.Available()} {
			require.ErrorIs(t, err, ErrClosed)
			require.ErrorIs(t, err, errInjected)
		}
		require.ErrorIs(t, c.Status().Err, errInjected)
		encoded, err := json.Marshal(c.Status())
		require.NoError(t, err)
		require.Contains(t, string(encoded), `"Err":"injected failure"`)
		require.ErrorIs(t, c.Live(), errInjected)

		require.NoError(t, c.Close())
		var losses []LossReason
		for _, e := range events {
			if e, ok := e.(*StateEvent); ok && e.To == StateLost {
				losses = append(losses, e.Loss)
			}
		}
		require.Equal(t, []LossReason{LossStopped}, losses)
	})
}

func TestClose_WaitsOnlyIfGroupsCanRespond(t *testing.T) {
	for name, tt := range map[string]struct {
		setup func(*Coordinator, *fakeMember)
		want  time.Duration
	}{
		"no quorum":   {func(*Coordinator, *fakeMember) {}, 2 * protocol.MinElectionTimeout},
		"fatal error": {func(c *Coordinator, _ *fakeMember) { c.fail(errInjected) }, 0},
		"fatal error during Close": {func(c *Coordinator, _ *fakeMember) {
			time.AfterFunc(time.Millisecond, func() { c.fail(errInjected) })
		}, time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
				b.setFault(1, dropProposal)
				tt.setup(c, b)
				start := time.Now()
				require.NoError(t, c.Close())
				require.Equal(t, tt.want, time.Since(start))
			})
		})
	}
}

func TestErrors_ReadTimeoutNamesLastFailure(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		b.failQueries(errInjected)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, inspectErr := c.Inspect(ctx, key1)
		_, lookupErr := c.LookupRequest(ctx, key1, "id")
		for _, err := range []error{inspectErr, lookupErr, c.WaitAvailable(ctx)} {
			require.ErrorIs(t, err, ErrUnavailable)
			require.ErrorContains(t, err, errInjected.Error())
		}

		// The time runs out during an attempt instead of between two.
		time.AfterFunc(time.Millisecond, func() { b.delayQueries(time.Hour) })
		_, err := c.Inspect(t.Context(), key1)
		require.ErrorContains(t, err, errInjected.Error())
	})
}

func TestErrors_LowDiskSpaceNamesCause(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		b.acceptErr = &protocol.DiskSpaceError{Dir: "dir", FreeBytes: 1, NeededBytes: 2}
		_, err := c.Acquire(t.Context(), key1)
		var disk *protocol.DiskSpaceError
		require.ErrorAs(t, err, &disk)
		require.ErrorIs(t, err, ErrDiskSpace)
		require.EqualError(t, errors.Unwrap(err), "unavailable: "+b.acceptErr.Error())
	})
}

func TestEnsureRemaining_LossIsNotUnavailable(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		lease := mustAcquire(t, c, key1)
		b.setFault(1, dropProposal)
		time.Sleep(DefaultTTL / 2)
		err := lease.EnsureRemaining(lease.Context(), DefaultTTL/2)
		require.ErrorIs(t, err, ErrLeaseLost)
		require.NotErrorIs(t, err, ErrUnavailable)
	})
}

// pausingContext pauses its caller in one call of Err, until the context is done.
type pausingContext struct {
	context.Context
	callsUntilPause atomic.Int64
}

func (c *pausingContext) Err() error {
	if c.callsUntilPause.Add(-1) == 0 {
		<-c.Done()
	}
	return c.Context.Err()
}

func TestLease_LossIsNoCancellation(t *testing.T) {
	ensureRemaining := func(ctx context.Context, lease *Lease) error {
		return lease.EnsureRemaining(ctx, DefaultTTL/2)
	}
	detach := func(ctx context.Context, lease *Lease) error {
		_, err := lease.Detach(ctx, time.Minute)
		return err
	}
	for name, tt := range map[string]struct {
		call       func(context.Context, *Lease) error
		pausedRead int64 // the lease is lost just before this read of the context
	}{
		"EnsureRemaining begins": {ensureRemaining, 1},
		"EnsureRemaining renews": {ensureRemaining, 2},
		"Detach begins":          {detach, 1},
	} {
		t.Run(name, func(t *testing.T) {
			runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
				lease := mustAcquire(t, c, key1)
				b.setFault(1, dropProposal)
				time.Sleep(DefaultTTL / 2)
				ctx := &pausingContext{Context: lease.Context()}
				ctx.callsUntilPause.Store(tt.pausedRead)
				err := tt.call(ctx, lease)
				require.ErrorIs(t, err, ErrLeaseLost)
				require.NotErrorIs(t, err, context.Canceled)
			})
		})
	}
}

func TestLookupRequest_TracksRequest(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		expect := func(key, id string, want RequestInfo) {
			t.Helper()
			synctest.Wait()
			got, err := c.LookupRequest(t.Context(), key, id)
			require.NoError(t, err)
			require.Equal(t, want, got)
		}
		holder := mustAcquire(t, c, key2, WithRequestID("holder"))
		ctx, cancel := context.WithCancel(t.Context())
		spawnAcquire(ctx, c, []string{key2}, WithRequestID("single"))
		spawnAcquire(t.Context(), c, []string{key1, key2}, WithRequestID("multi"))

		expect(key2, "holder", RequestInfo{State: RequestHeld, Token: holder.Token()})
		expect(key2, "single", RequestInfo{State: RequestQueued, Position: 1})
		expect(key1, "single", RequestInfo{State: RequestAbsent})
		expect(key1, "multi", RequestInfo{State: RequestQueued, Position: 2})

		b.setFault(2, dropProposal)
		cancel()
		spawnAcquire(t.Context(), c, []string{key2}, WithRequestID("late"))
		expect(key2, "single", RequestInfo{State: RequestPending})
		expect(key2, "late", RequestInfo{State: RequestPending})

		b.setFault(2, nil)
		time.Sleep(time.Second)
		expect(key2, "single", RequestInfo{State: RequestAbsent})
		expect(key2, "multi", RequestInfo{State: RequestQueued, Position: 1})
	})
}

// The round trip can commit before the release that handed the key over, so the group
// may still list the new holder as a waiter.
func TestLookupRequest_HeldAfterLocalHandoff(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		first := mustAcquire(t, c, key1)
		granted := spawnAcquire(t.Context(), c, []string{key1}, WithRequestID("next"))
		b.setFault(1, dropProposal)
		require.NoError(t, first.ReleaseAsync())
		require.NoError(t, <-granted)

		var info RequestInfo
		done := spawn(func() (err error) {
			info, err = c.LookupRequest(t.Context(), key1, "next")
			return err
		})
		g := c.view().groupOf(key1)
		g.inputs.Put(func(s *session.Session, now clock.Instant) {
			for ref := range g.roundTrips {
				s.CancelRoundTrip(ref)
				g.handleEffect(session.RoundTripDone{Ref: ref}, now)
			}
		})
		require.NoError(t, <-done)
		require.Equal(t, RequestHeld, info.State)
	})
}

func TestLive_ReportsStalledLoops(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		resume := make(chan struct{})
		c.view().groups[1].inputs.Put(func(*session.Session, clock.Instant) { <-resume })
		b.applyingSince = time.Now()

		time.Sleep(30*time.Second - time.Millisecond)
		before := c.Live()
		time.Sleep(time.Millisecond)
		after := c.Live()
		close(resume)

		require.NoError(t, before)
		require.ErrorContains(t, after, "group 1: apply loop stalled for 30s")
		require.ErrorContains(t, after, "group 2: renewal loop stalled for 30s")
		require.NotContains(t, after.Error(), "group 1: renewal")

		b.applyingSince = time.Time{}
		synctest.Wait()
		require.NoError(t, c.Live())
	})
}

// blocker is a log handler, Observer and TracePropagator whose methods all block
// until the channel is closed.
type blocker <-chan struct{}

func (b blocker) Enabled(context.Context, slog.Level) bool  { <-b; return true }
func (b blocker) Handle(context.Context, slog.Record) error { <-b; return nil }
func (b blocker) WithAttrs([]slog.Attr) slog.Handler        { <-b; return b }
func (b blocker) WithGroup(string) slog.Handler             { <-b; return b }
func (b blocker) Observe(Event)                             { <-b }
func (b blocker) Trace(context.Context) string              { <-b; return "" }

func TestDispatcher_BlockedApplicationCode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		app := blocker(t.Context().Done())
		c, _ := openFake(t, ClientConfig{Logger: slog.New(app), Observers: []Observer{app}})
		spawnAcquire(t.Context(), c, []string{key1}, WithRequestID("id")) // blocks in Trace

		logger := c.events.logger.With("node", 1).WithGroup("raft")
		logger.Info("blocks the handler")
		synctest.Wait()
		for range 1024 + 5 {
			logger.Info("queued or dropped")
		}
		require.EqualValues(t, 5, c.Status().DroppedLogRecords)

		start := time.Now()
		require.NoError(t, c.Close())
		require.Equal(t, time.Second, time.Since(start))
	})
}

// fixedTrace is a TracePropagator that returns itself.
type fixedTrace string

func (fixedTrace) Observe(Event)                  {}
func (f fixedTrace) Trace(context.Context) string { return string(f) }

// The state machine would refuse a request with a longer trace.
func TestDispatcher_OmitsLongTrace(t *testing.T) {
	longest := strings.Repeat("t", statemachine.MaxTraceBytes)
	for trace, want := range map[string]string{longest: longest, longest + "t": ""} {
		d := dispatcher{propagators: []TracePropagator{fixedTrace(trace)}}
		require.Equal(t, want, d.trace(t.Context()))
	}
}

func TestDispatcher_PreservesLogRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		d := newDispatcher(nil, slog.New(slog.NewTextHandler(&out, nil)))
		d.logger.Debug("below the handler's level")
		d.logger.With("node", 1).WithGroup("raft").Warn("slow", "term", 2)
		d.close()
		require.Regexp(t, `^time=\S+ level=WARN msg=slow node=1 raft.term=2\n$`, out.String())
	})
}

// blockingError is an application error whose Is method blocks.
type blockingError struct {
	error
	unblock <-chan struct{}
}

func (e blockingError) Is(target error) bool {
	if target != context.DeadlineExceeded {
		<-e.unblock
	}
	return false
}

func TestDedup_CancellationCauseCannotBlockClose(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		lease := mustAcquire(t, c, key1)
		ctx, cancel := context.WithTimeoutCause(t.Context(), time.Second, blockingError{errInjected, t.Context().Done()})
		defer cancel()
		spawnAcquire(ctx, c, []string{key1}, WithRequestID("id"))
		<-ctx.Done()
		synctest.Wait()
		require.NoError(t, lease.ReleaseAsync())
		require.Len(t, spawn(c.Close), 1, "Close is blocked")
	})
}

// The last caller leaves after the grant, but before the entry has recorded it.
func TestDedup_GrantRacesWithCancellation(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		resume := b.holdProposals(2)
		ctx, cancel := context.WithCancel(t.Context())
		result := spawnAcquire(ctx, c, []string{key2}, WithRequestID("id"))
		c.dedup.entries["id"].cancel = func(error) {} // comes too late to stop the request
		cancel()
		require.ErrorIs(t, <-result, context.Canceled)
		resume()
		require.Empty(t, b.holdersOfKey2())
	})
}

func TestFailedCalls_LeaveNoState(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		lease := mustAcquire(t, c, key1, WithRequestID("granted"))
		_, err := c.TryAcquire(t.Context(), key1, WithRequestID("rejected"))
		require.ErrorIs(t, err, ErrLocked)
		resume := b.holdProposals(1)
		nothing := func(context.Context, *LeaseSet) error { return nil }
		err = c.DoAll(t.Context(), bothKeys, nothing, WithRequestID("timed out"), WithWaitTimeout(time.Second))
		require.ErrorIs(t, err, ErrUnavailable)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, lease.EnsureRemaining(ctx, lease.Remaining()+1), ErrUnavailable)
		resume()
		require.NoError(t, lease.Release(t.Context()))

		synctest.Wait()
		require.Zero(t, len(c.requests)+len(c.dedup.entries)+len(c.dedup.reserved))
		for _, g := range c.view().groups {
			require.Zero(t, len(g.calls)+len(g.leases)+len(g.roundTrips)+g.session.Len(), "group %d", g.id)
		}
	})
}

func TestDedup_TryBehindQueuedRequestNamesHolder(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		mustAcquire(t, c, key1)
		spawnAcquire(t.Context(), c, []string{key1}, WithRequestID("id"))
		_, err := c.TryAcquire(t.Context(), key1, WithRequestID("id"))
		require.ErrorIs(t, err, ErrLocked)
		require.ErrorContains(t, err, "held by node 1")
	})
}

// Only Release frees the rest of a lost set, so retrying cannot help.
func TestDedup_LostSetMustBeReleased(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		acquire := func() (*LeaseSet, error) {
			return c.AcquireAll(t.Context(), []string{key1, key2}, WithRequestID("id"), WithWaitTimeout(time.Minute))
		}
		set, err := acquire()
		require.NoError(t, err)
		b.setFault(1, dropProposal)
		<-set.Done()
		b.setFault(1, nil)

		_, err = acquire()
		require.ErrorIs(t, err, ErrLeaseLost)
		require.NotErrorIs(t, err, ErrUnavailable)

		require.ErrorIs(t, set.ReleaseAsync(), ErrLeaseLost)
		_, err = acquire()
		require.NoError(t, err)
	})
}

// The recovery wait relies on the cluster's MaxTTL, whatever this member's Config says.
func TestAcquire_EnforcesClusterMaxTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := openFake(t, ClientConfig{TTL: fakeMaxTTL + 1})
		_, err := c.Acquire(t.Context(), key1)
		require.ErrorIs(t, err, ErrInvalid)
		mustAcquire(t, c, key1, WithTTL(fakeMaxTTL))
	})
}

// The response timeout applies to each page, and not to the whole list.
func TestList_ManyPagesOverSlowLink(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		var want, got []string
		for i := range 10 * protocol.MaxPageItems {
			want = append(want, fmt.Sprintf("%04d", i))
			mustAcquire(t, c, want[i])
		}
		b.delayQueries(c.responseTimeout() / 4)
		start := time.Now()
		for info, err := range c.List(t.Context(), "") {
			require.NoError(t, err)
			got = append(got, info.Key)
		}
		require.Equal(t, want, got)
		require.Greater(t, time.Since(start), c.responseTimeout())
	})
}

func TestList_ReadsGroupsConcurrently(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		const roundTrip = 10 * time.Millisecond
		for i := range protocol.MaxPageItems {
			mustAcquire(t, c, fmt.Sprintf("%04d", i))
		}
		b.delayQueries(roundTrip)
		start := time.Now()
		for _, err := range c.List(t.Context(), "") {
			require.NoError(t, err)
		}
		require.Equal(t, roundTrip, time.Since(start))
	})
}

// If List went on without a group, a caller that continues after the last key would miss keys.
func TestList_StopsAtFailedPage(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		// Group 1 has two pages. The only key of group 2 sorts after them.
		var keys []string
		for i := 0; len(keys) <= protocol.MaxPageItems+1; i++ {
			key := fmt.Sprintf("%04d", i)
			inGroup1 := c.view().groupOf(key).id == 1
			if inGroup1 == (len(keys) <= protocol.MaxPageItems) {
				mustAcquire(t, c, key)
				keys = append(keys, key)
			}
		}
		var listed []string
		var failure error
		for info, err := range c.List(t.Context(), "") {
			failure = err
			if err == nil {
				listed = append(listed, info.Key)
			}
			b.delayQueries(time.Hour)
		}
		b.delayQueries(0)
		require.ErrorIs(t, failure, ErrUnavailable)
		require.NotEmpty(t, listed)
		require.Equal(t, keys[:len(listed)], listed)
	})
}

func TestWatch_Limit(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		watch := func() (stop func(), err error) {
			next, stop := iter.Pull2(c.Watch(t.Context(), key1))
			t.Cleanup(stop)
			_, err, _ = next()
			return stop, err
		}
		c.watches.Store(protocol.MaxWatches - 1)
		for range 2 {
			stop, err := watch()
			require.NoError(t, err)
			_, err = watch()
			require.ErrorIs(t, err, ErrLimitExceeded)
			stop()
		}
	})
}

func TestClose_DelaysOnlyHeldLeases(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		delay := WithLockDelay(time.Minute)
		mustAcquire(t, c, "held", delay)

		// The caller's goroutine may not run before Close has closed the sessions.
		r, err := c.newRequest("AcquireAll", []string{key1, key2}, false, []AcquireOption{delay, WithMinHold(time.Hour), WithRequestID("id")})
		require.NoError(t, err)
		r.values = t.Context()
		require.NoError(t, c.route(t.Context(), r))
		require.NoError(t, c.acquireGroups(t.Context(), r, c.newLeaseState(r)))

		require.NoError(t, mustAcquire(t, c, "released", delay).ReleaseAsync())
		require.NoError(t, c.Close())
		require.Equal(t, []string{"held"}, slices.AppendSeq(slices.Collect(b.cluster.Machine(1).Keys("")), b.cluster.Machine(2).Keys("")))
	})
}

func TestDeadlock_ConsistentNestingIsNotRefused(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		inner := mustAcquire(t, c, key2)
		nest := func() error {
			return c.Do(t.Context(), key1, func(ctx context.Context, _ *Lease) error {
				return c.Do(ctx, key2, func(context.Context, *Lease) error { return nil })
			})
		}
		first, second := spawn(nest), spawn(nest)
		time.Sleep(time.Minute)
		require.NoError(t, inner.Release(t.Context()))
		require.NoError(t, errors.Join(<-first, <-second))
	})
}

// The caller holds key2 and makes a nested request, after another caller has started to wait.
func TestDeadlock_NestedRequest(t *testing.T) {
	exclusive, shared := WithMetadata(""), WithShared()
	for name, tt := range map[string]struct {
		held, nested AcquireOption
		key          string
		other        []string
		want         error
		after        time.Duration
	}{
		"second read":             {shared, shared, key2, nil, nil, 0},
		"second read with writer": {shared, shared, key2, []string{key2}, ErrWouldDeadlock, time.Second},
		"downgrade":               {exclusive, shared, key2, nil, ErrWouldDeadlock, 0},
		"remaining permits":       {WithPermits(2, 3), WithPermits(1, 3), key2, nil, nil, 0},
		"excess permits":          {WithPermits(2, 3), WithPermits(2, 3), key2, nil, ErrWouldDeadlock, 0},
		"lower capacity":          {WithPermits(2, 3), WithPermits(1, 2), key2, nil, ErrWouldDeadlock, 0},
		"higher capacity":         {WithPermits(2, 3), WithPermits(2, 4), key2, nil, nil, 0},
		"lock on a semaphore":     {WithPermits(2, 3), exclusive, key2, nil, ErrModeMismatch, 0},
		"held by AcquireAll":      {exclusive, exclusive, key1, []string{key1, key2}, ErrWouldDeadlock, time.Second},
		"reserved by AcquireAll":  {exclusive, exclusive, "{" + key2 + "}", []string{"{" + key2 + "}", key2}, ErrWouldDeadlock, time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
				lease, start := mustAcquire(t, c, key2, tt.held), time.Now()
				var other <-chan error
				if tt.other != nil {
					other = spawnAcquire(t.Context(), c, tt.other)
				}
				_, err := c.Acquire(lease.Context(), tt.key, tt.nested, WithWaitTimeout(time.Minute))
				require.ErrorIs(t, err, tt.want)
				require.Equal(t, tt.after, time.Since(start))
				require.NoError(t, lease.Release(t.Context()))
				if other != nil {
					require.NoError(t, <-other)
				}
			})
		})
	}
}

// Each reader blocks all readers of the other key, so one key's readers must all fail.
func TestDeadlock_OverlappingCycles(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		const readers = 20
		keys, start := []string{key1, key2}, time.Now()
		var leases []*Lease
		for i := range 2 * readers {
			leases = append(leases, mustAcquire(t, c, keys[i%2], WithShared()))
		}
		var results []<-chan error
		for i, lease := range leases {
			results = append(results, spawn(func() error {
				defer lease.ReleaseAsync()
				return c.Do(lease.Context(), keys[1-i%2], func(context.Context, *Lease) error { return nil })
			}))
		}
		victims := 0
		for _, result := range results {
			if err := <-result; err != nil {
				require.ErrorIs(t, err, ErrWouldDeadlock)
				victims++
			}
		}
		require.Equal(t, readers, victims)
		require.Less(t, time.Since(start), 3*time.Second)
	})
}

func TestDedup_FunctionsNeverOverlap(t *testing.T) {
	for _, lose := range []bool{false, true} {
		runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
			id := WithRequestID("id")
			started := make(chan *Lease, 2)
			finish := make(chan struct{}, 2)
			work := func(_ context.Context, l *Lease) error {
				started <- l
				select {
				case <-finish:
				case <-t.Context().Done():
				}
				return nil
			}
			first := spawn(func() error { return c.Do(t.Context(), key1, work, id) })
			firstLease := <-started
			second := spawn(func() error {
				return c.DoAll(t.Context(), []string{key1}, func(ctx context.Context, s *LeaseSet) error { return work(ctx, &s.l) }, id)
			})
			var want error
			if lose {
				want = ErrLeaseLost
				b.setFault(1, dropProposal)
				<-firstLease.Done()
				b.setFault(1, nil)
			}
			time.Sleep(time.Second)
			require.Empty(t, started)
			require.ErrorIs(t, c.Do(t.Context(), key1, work, id, WithWaitTimeout(time.Second)), context.DeadlineExceeded)

			finish <- struct{}{}
			require.ErrorIs(t, <-first, want)
			require.Greater(t, (<-started).Token(), firstLease.Token())
			finish <- struct{}{}
			require.NoError(t, <-second)
		})
	}
}

func TestTryDo_ReportsWhetherFunctionRan(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		mustAcquire(t, c, key2)
		job := func(ctx context.Context, _ *Lease) error {
			_, err := c.Acquire(ctx, key2, WithWaitTimeout(time.Second))
			return err
		}
		ran, err := c.TryDo(t.Context(), key2, job)
		require.False(t, ran)
		require.NoError(t, err)

		ran, err = c.TryDo(t.Context(), key1, job)
		require.True(t, ran)
		var failure *Error
		require.ErrorAs(t, err, &failure)
		require.Equal(t, OutcomeApplied, failure.Outcome)

		require.ErrorIs(t, c.Do(t.Context(), key1, job, WithWaitTimeout(0)), ErrInvalid)

		b.setFault(1, dropProposal)
		ran, err = c.TryDo(t.Context(), key1, job)
		require.False(t, ran)
		require.ErrorIs(t, err, ErrUnavailable)
	})
}

func TestDoAll_ReportsLockedKey(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		do := func(ctx context.Context, opts ...AcquireOption) error {
			return c.DoAll(ctx, bothKeys, func(context.Context, *LeaseSet) error {
				time.Sleep(time.Minute)
				return nil
			}, opts...)
		}
		try := func(opt AcquireOption) bool {
			ran, err := c.TryDoAll(t.Context(), bothKeys, func(context.Context, *LeaseSet) error { return nil }, opt)
			require.NoError(t, err)
			return ran
		}
		requireLocked := func(opt AcquireOption) {
			require.False(t, try(opt))
			err := do(t.Context(), opt, WithWaitTimeout(time.Second))
			require.ErrorIs(t, err, ErrLocked)
			require.Equal(t, ResultTimeout, resultOf(err))
			ctx, cancel := context.WithCancel(t.Context())
			time.AfterFunc(time.Second, cancel)
			require.Equal(t, ResultCanceled, resultOf(do(ctx, opt)))
		}
		id := WithRequestID("id")
		holder := mustAcquire(t, c, key2)
		requireLocked(WithMetadata("no ID"))
		requireLocked(id)
		first := spawn(func() error { return do(t.Context(), id) })
		requireLocked(id) // the first call is queued
		require.NoError(t, holder.Release(t.Context()))
		requireLocked(id) // its function runs
		require.NoError(t, <-first)
		require.True(t, try(id))

		defer b.holdProposals(1)()
		spawn(func() error { return do(t.Context(), id, WithWaitTimeout(2*time.Second)) })
		require.ErrorIs(t, do(t.Context(), id, WithWaitTimeout(time.Second)), ErrUnavailable)
		time.Sleep(2 * time.Second)
	})
}

func TestDedup_DoSharesNoLease(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		opts := []AcquireOption{WithRequestID("id"), WithShared()}
		nothing := func(context.Context, *Lease) error { return nil }
		lease := mustAcquire(t, c, key1, opts...)
		require.ErrorIs(t, c.Do(t.Context(), key1, nothing, opts...), ErrInvalid)
		require.True(t, lease.Held())
		require.NoError(t, lease.Release(t.Context()))

		require.NoError(t, c.Do(t.Context(), key1, func(ctx context.Context, _ *Lease) error {
			_, err := c.Acquire(t.Context(), key1, opts...)
			require.ErrorIs(t, err, ErrInvalid)
			require.ErrorIs(t, c.Do(ctx, key2, nothing, opts...), ErrInvalid)
			require.ErrorIs(t, c.Do(ctx, key1, nothing, opts...), ErrWouldDeadlock)
			return nil
		}, opts...))
	})
}

func TestNewNonce_DiffersAtOneInstant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { require.NotEqual(t, newNonce(), newNonce()) })
}

func TestLease_ReadsHasAllKeys(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		set, err := c.AcquireAll(t.Context(), []string{"write", "read"}, WithSharedKeys("read"))
		require.NoError(t, err)
		shared, _ := set.Token("read")
		exclusive, _ := set.Token("write")
		for _, lease := range []token.Lease{set, set.IgnoreSharedKeys()} {
			reads, err := lease.Reads()
			require.NoError(t, err)
			require.Equal(t, []token.Write{{Resource: "read", Token: shared}, {Resource: "write", Token: exclusive}}, reads)
		}

		var guard token.Guard
		for _, lease := range []*Lease{mustAcquire(t, c, "read", WithShared()), mustAcquire(t, c, "pool", WithPermits(1, 2))} {
			require.NoError(t, guard.Read(lease, func() error { return nil }))
			require.ErrorContains(t, guard.Accept(lease), "lock the key exclusively")
		}
		for _, lease := range []token.Lease{(*Lease)(nil), (*LeaseSet)(nil)} {
			_, err := lease.Reads()
			require.ErrorIs(t, err, token.ErrInvalid)
		}
	})
}

func TestLease_WritesHasOnlyExclusiveKeys(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		set, err := c.AcquireAll(t.Context(), []string{key2, "read", key1}, WithSharedKeys("read"))
		require.NoError(t, err)
		writes, err := set.IgnoreSharedKeys().Writes()
		require.NoError(t, err)
		token1, _ := set.Token(key1)
		token2, _ := set.Token(key2)
		require.Equal(t, []token.Write{{Resource: key1, Token: token1}, {Resource: key2, Token: token2}}, writes)

		readers, err := c.AcquireAll(t.Context(), []string{"read", "read too"}, WithShared())
		require.NoError(t, err)
		for _, lease := range []token.Lease{
			(*Lease)(nil),
			(*LeaseSet)(nil),
			(*LeaseSet)(nil).IgnoreSharedKeys(),
			mustAcquire(t, c, "read", WithShared()),
			mustAcquire(t, c, "pool", WithPermits(1, 2)),
			readers,
			readers.IgnoreSharedKeys(),
		} {
			_, err := lease.Writes()
			require.ErrorIs(t, err, token.ErrInvalid, lease)
			require.NotContains(t, err.Error(), "IgnoreSharedKeys", "that remedy needs an exclusive key")
		}
	})
}

func TestLeaseSet_WritesRefusesSharedKey(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		keys := []string{"first", "middle", "third"}
		for _, shared := range keys {
			set, err := c.AcquireAll(t.Context(), keys, WithSharedKeys(shared))
			require.NoError(t, err)
			once := token.WithIdempotencyKey(set, "once")
			for _, lease := range []token.Lease{set, once, token.WithFingerprint(once, nil)} {
				writes, err := lease.Writes()
				require.ErrorIs(t, err, token.ErrInvalid)
				require.Empty(t, writes)
				for _, text := range []string{shared, "exclusively", "one key", "IgnoreSharedKeys"} {
					require.ErrorContains(t, err, text)
				}
			}
			require.NoError(t, set.Release(t.Context()))
		}

		set, err := c.AcquireAll(t.Context(), keys, WithSharedKeys())
		require.NoError(t, err)
		writes, err := set.Writes()
		require.NoError(t, err)
		require.Len(t, writes, len(keys))
	})
}
