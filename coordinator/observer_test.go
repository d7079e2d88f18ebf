package coordinator_test

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/logs"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/metrics"
	"github.com/palisade-go/palisade/internal/testutil"
)

// recorder is an Observer that stores all events.
type recorder struct {
	mu      sync.Mutex
	events  []coordinator.Event
	changed chan struct{} // closed by the next event
}

func (r *recorder) Observe(e coordinator.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.events = append(r.events, e)
	if r.changed != nil {
		close(r.changed)
		r.changed = nil
	}
}

// filter returns the matching events and a channel that the next event closes.
func (r *recorder) filter(match func(coordinator.Event) bool) (found []coordinator.Event, next <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, e := range r.events {
		if match(e) {
			found = append(found, e)
		}
	}
	if r.changed == nil {
		r.changed = make(chan struct{})
	}
	return found, r.changed
}

// waitEvent returns the first matching event, waiting for it if necessary.
func waitEvent[E coordinator.Event](t testing.TB, r *recorder, match func(E) bool) E {
	t.Helper()
	ctx := harness.Context(t)
	for {
		found, next := r.filter(func(e coordinator.Event) bool {
			typed, ok := e.(E)
			return ok && match(typed)
		})
		if len(found) > 0 {
			return found[0].(E)
		}
		select {
		case <-next:
		case <-ctx.Done():
			var kind E
			t.Fatalf("timed out waiting for %T", kind)
		}
	}
}

// waitState waits until a request for key enters the given state.
func waitState(t testing.TB, r *recorder, key string, to coordinator.State) *coordinator.StateEvent {
	t.Helper()
	return waitEvent(t, r, func(e *coordinator.StateEvent) bool { return e.Keys[0] == key && e.To == to })
}

// states returns the states that a request has entered, in order.
func (r *recorder) states(request uint64) (states []coordinator.State) {
	transitions, _ := r.filter(func(e coordinator.Event) bool {
		t, ok := e.(*coordinator.StateEvent)
		return ok && t.Request == request
	})
	for _, e := range transitions {
		states = append(states, e.(*coordinator.StateEvent).To)
	}
	return states
}

// setupObserved is like setup, but also records the node's events.
func (r role) setupObserved(t *testing.T, members int, opts ...locktest.Option) (*harness.Cluster, *harness.Node, *recorder) {
	t.Helper()
	rec := &recorder{}
	observe := locktest.WithConfig(func(node int, cfg *member.Config) {
		if node == 1 {
			cfg.Observers = append(cfg.Observers, rec)
		}
	})
	c, n := r.setup(t, members, append(opts, observe)...)
	return c, n, rec
}

type contextKey struct{}

func TestObserver_LeaseLifecycle(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n, rec := r.setupObserved(t, 1)
		ctx := context.WithValue(harness.Context(t), contextKey{}, "value")
		before := time.Now()
		lease, err := n.Coordinator().Acquire(ctx, "key", coordinator.WithRequestID("id"), coordinator.WithTTL(harness.TTL))
		require.NoError(t, err)
		const held = harness.TTL / 2 // long enough for a renewal
		time.Sleep(held)
		tok := lease.Token()
		harness.Release(t, lease)

		active := waitState(t, rec, "key", coordinator.StateActive)
		require.Equal(t, coordinator.StateRequested, active.From)
		require.Equal(t, coordinator.ResultAcquired, active.Result)
		require.NoError(t, active.Err)
		meta := active.RequestMeta
		require.Nil(t, meta.Values.Value(contextKey{}), "no observer has copied the value")
		meta.Values = nil
		require.Equal(t, coordinator.RequestMeta{
			Request: 1, Keys: []string{"key"}, RequestID: "id", TTL: harness.TTL, Group: c.Group("key"), Token: tok,
		}, meta)
		require.WithinRange(t, active.At, before, time.Now())

		releasing := waitState(t, rec, "key", coordinator.StateReleasing)
		require.Equal(t, coordinator.StateActive, releasing.From)
		require.Equal(t, held, releasing.Duration)
		require.Greater(t, releasing.Remaining, harness.TTL/2)
		require.Equal(t, tok, releasing.Token)
		released := waitState(t, rec, "key", coordinator.StateReleased)
		require.Equal(t, coordinator.StateReleasing, released.From)
		require.Less(t, released.Duration, held) // covers only the release
		require.Equal(t, []coordinator.State{coordinator.StateActive, coordinator.StateReleasing, coordinator.StateReleased}, rec.states(active.Request))

		committed := waitEvent(t, rec, func(e *coordinator.CommitEvent) bool { return e.Group == c.Group("key") })
		require.Positive(t, committed.Bytes)
		require.Positive(t, committed.Attempts)
		require.Less(t, committed.ApplyDuration, held)
		renewed := waitEvent(t, rec, func(e *coordinator.CommitEvent) bool { return e.Leases > 0 })
		require.Equal(t, 1, renewed.Leases)
		require.Equal(t, c.Group("key"), renewed.Group)
		waitEvent(t, rec, func(e *coordinator.LeaderEvent) bool { return e.Leader == 1 && e.Term > 0 })
	})
}

func TestObserver_AcquireResults(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		limited := locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.Limits.MaxWaiters = 1 })
		c, n, rec := r.setupObserved(t, 3, limited)
		held := c.Node(2).Acquire(t, "key")
		// Distinct TTLs identify the requests.
		waitQueued := func(ttl time.Duration) *coordinator.StateEvent {
			return waitEvent(t, rec, func(e *coordinator.StateEvent) bool { return e.To == coordinator.StateQueued && e.TTL == ttl })
		}
		requireFailed := func(result coordinator.AcquireResult, from coordinator.State, err error) {
			t.Helper()
			require.Error(t, err)
			e := waitEvent(t, rec, func(e *coordinator.StateEvent) bool { return e.To == coordinator.StateFailed && e.Result == result })
			require.Equal(t, from, e.From)
			require.ErrorIs(t, err, e.Err)
			require.Equal(t, harness.Outcome(t, err), e.Outcome)
			require.Zero(t, e.Token)
		}

		_, err := n.TryAcquire(t, "key")
		requireFailed(coordinator.ResultLocked, coordinator.StateRequested, err)

		requireFailed(coordinator.ResultTimeout, coordinator.StateQueued, n.AcquireUntilTimeout(t, "key"))

		waiting := n.StartAcquire(t, "key", coordinator.WithTTL(harness.LongTTL))
		queued := waitQueued(harness.LongTTL)
		require.Equal(t, coordinator.StateRequested, queued.From)
		_, err = n.Coordinator().Acquire(harness.Context(t), "key")
		requireFailed(coordinator.ResultQueueFull, coordinator.StateRequested, err)
		waiting.Cancel()
		requireFailed(coordinator.ResultCanceled, coordinator.StateQueued, waiting.Err())
		n.WaitQueueLen(t, "key", 0)

		next := n.StartAcquire(t, "key", coordinator.WithTTL(harness.LongTTL/2))
		waitQueued(harness.LongTTL / 2)
		harness.Release(t, held)
		lease := next.Lease()
		active := waitEvent(t, rec, func(e *coordinator.StateEvent) bool {
			return e.To == coordinator.StateActive && e.TTL == harness.LongTTL/2
		})
		require.Equal(t, coordinator.StateQueued, active.From)
		require.Equal(t, lease.Token(), active.Token)
		require.Equal(t, []coordinator.State{coordinator.StateQueued, coordinator.StateActive}, rec.states(active.Request))

		last := n.StartAcquire(t, "key", coordinator.WithTTL(harness.LongTTL/4))
		waitQueued(harness.LongTTL / 4)
		n.Close()
		requireFailed(coordinator.ResultClosed, coordinator.StateQueued, last.Err())
	})
}

func TestObserver_Unavailable(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n, rec := r.setupObserved(t, 3, oneGroup)
		c.Isolate(n.ID())
		_, err := n.Coordinator().Acquire(harness.Context(t), "key", coordinator.WithWaitTimeout(harness.ElectionTimeout))
		e := waitState(t, rec, "key", coordinator.StateFailed)
		require.Equal(t, coordinator.ResultUnavailable, e.Result)
		require.Equal(t, coordinator.StateRequested, e.From)
		require.ErrorIs(t, err, e.Err)
		require.Equal(t, harness.Outcome(t, err), e.Outcome)
	})
}

func TestObserver_MaxRequests(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		_, n, rec := r.setupObserved(t, 1, locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.Limits.MaxRequests = 1 }))
		lease := n.Acquire(t, "key")
		_, err := n.Coordinator().Acquire(harness.Context(t), "free")
		require.ErrorIs(t, err, coordinator.ErrLimitExceeded)
		e := waitState(t, rec, "free", coordinator.StateFailed)
		require.Equal(t, coordinator.ResultNodeFull, e.Result)
		harness.Release(t, lease)
	})
}

func TestObserver_JoinedRequestFailsOnce(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		_, n, rec := r.setupObserved(t, 1)
		held := n.Acquire(t, "key")
		requireResult := func(id string, result coordinator.AcquireResult, err error) {
			t.Helper()
			require.Error(t, err)
			e := waitEvent(t, rec, func(e *coordinator.StateEvent) bool {
				return e.To == coordinator.StateFailed && e.RequestID == id
			})
			require.Equal(t, result, e.Result, "%v", e.Err)
			n.WaitQueueLen(t, "key", 0)
			// Events are ordered, so this flushes those of the failed request.
			harness.Release(t, n.Acquire(t, "flush "+id))
			waitState(t, rec, "flush "+id, coordinator.StateReleased)
			require.Equal(t, []coordinator.State{coordinator.StateQueued, coordinator.StateFailed}, rec.states(e.Request))
		}
		requireResult("one", coordinator.ResultTimeout, n.AcquireUntilTimeout(t, "key", coordinator.WithRequestID("one")))

		first, last := n.StartAcquire(t, "key", coordinator.WithRequestID("two")), n.StartAcquire(t, "key", coordinator.WithRequestID("two"))
		waitEvent(t, rec, func(e *coordinator.StateEvent) bool { return e.To == coordinator.StateQueued && e.RequestID == "two" })
		first.Cancel()
		require.Error(t, first.Err())
		last.Cancel()
		requireResult("two", coordinator.ResultCanceled, last.Err())
		harness.Release(t, held)
	})
}

func TestObserver_LossReasons(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		reason coordinator.LossReason
		nodes  int
		opts   []coordinator.AcquireOption
		lose   func(*testing.T, *harness.Cluster, *harness.Node)
	}{
		{coordinator.LossRenewalTimeout, 3, nil, func(_ *testing.T, c *harness.Cluster, n *harness.Node) {
			isolateFor(c, n, harness.TTL)
		}},
		{coordinator.LossMaxHold, 1, options{coordinator.WithMaxHold(harness.TTL / 2)}, func(*testing.T, *harness.Cluster, *harness.Node) {
			time.Sleep(harness.TTL / 2)
		}},
		{coordinator.LossExpired, 3, nil, func(t *testing.T, c *harness.Cluster, n *harness.Node) {
			require.NoError(t, c.MoveLeader(harness.Context(t), "key", 2))
			next := c.Node(2).StartAcquire(t, "key")
			pauseUntil(t, n, next.Done())
		}},
		{coordinator.LossUnknown, 3, nil, func(t *testing.T, c *harness.Cluster, n *harness.Node) {
			require.NoError(t, c.MoveLeader(harness.Context(t), "key", 2))
			for _, other := range c.Nodes() {
				c.Partition(n.ID(), other.ID())
			}
			next := c.Node(2).StartAcquire(t, "key")
			pauseUntil(t, n, next.Done())
			// The client then receives only the session's state, which does not record
			// why the lease ended.
			c.Heal()
		}},
		{coordinator.LossClosed, 1, nil, func(_ *testing.T, _ *harness.Cluster, n *harness.Node) { n.Close() }},
	} {
		t.Run(tc.reason.String(), func(t *testing.T) {
			forEachRole(t, func(t *testing.T, r role) {
				if tc.reason == coordinator.LossUnknown && r == memberRole {
					return // its replica would replay the expiry
				}
				c, n, rec := r.setupObserved(t, tc.nodes, oneGroup)
				lease := n.Acquire(t, "key", tc.opts...)
				tc.lose(t, c, n)
				harness.Receive(t, lease.Done())

				e := waitState(t, rec, "key", coordinator.StateLost)
				require.Equal(t, coordinator.StateActive, e.From)
				require.Equal(t, tc.reason, e.Loss)
				require.Equal(t, lease.Err(), e.Err)
				require.Equal(t, lease.Token(), e.Token)
				require.Equal(t, []coordinator.State{coordinator.StateActive, coordinator.StateLost}, rec.states(e.Request))
				if tc.reason == coordinator.LossExpired {
					require.Equal(t, 1, waitEvent(t, rec, func(*coordinator.ExpiryEvent) bool { return true }).Leases)
				}
				if tc.reason == coordinator.LossClosed {
					return // no events follow Close
				}

				// Only the first late release is reported.
				for range 2 {
					require.ErrorIs(t, lease.Release(harness.Context(t)), coordinator.ErrLeaseLost)
				}
				harness.Release(t, n.Acquire(t, "another")) // flushes earlier events
				waitState(t, rec, "another", coordinator.StateReleasing)
				lateReleases, _ := rec.filter(func(e coordinator.Event) bool { _, ok := e.(*coordinator.LateReleaseEvent); return ok })
				require.Len(t, lateReleases, 1)
				late := lateReleases[0].(*coordinator.LateReleaseEvent)
				require.Equal(t, e.RequestMeta, late.RequestMeta)
				require.Equal(t, tc.reason, late.Loss)
			})
		})
	}
}

func TestObserver_RenewalFailures(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n, rec := r.setupObserved(t, 3, oneGroup)
		lease := n.Acquire(t, "key")
		defer func() { _ = lease.Release(harness.Context(t)) }()
		waitRenewal := func(failing, persistent bool) *coordinator.RenewalEvent {
			return waitEvent(t, rec, func(e *coordinator.RenewalEvent) bool {
				return e.Leases == 1 && e.Failing == failing && e.Persistent == persistent
			})
		}
		c.Isolate(n.ID())
		time.Sleep(harness.TTL / 4) // a renewal is due
		waitRenewal(true, false)
		persistent, _ := rec.filter(func(e coordinator.Event) bool { r, ok := e.(*coordinator.RenewalEvent); return ok && r.Persistent })
		require.Empty(t, persistent)
		time.Sleep(harness.TTL / 4)
		waitRenewal(true, true)
		require.True(t, lease.Held())
		c.Heal()
		waitRenewal(false, true)
		require.True(t, lease.Held())
	})
}

// blockedObserver blocks until unblock is closed. Read its counters only after
// the node is closed.
type blockedObserver struct {
	called, unblock   chan struct{}
	received, dropped uint64
}

func newBlockedObserver() *blockedObserver {
	return &blockedObserver{called: make(chan struct{}), unblock: make(chan struct{})}
}

func (o *blockedObserver) Observe(e coordinator.Event) {
	if o.received+o.dropped == 0 {
		close(o.called)
	}
	<-o.unblock
	if d, ok := e.(*coordinator.DroppedEvent); ok {
		o.dropped += d.Events
		return
	}
	o.received++
}

func TestObserver_BlockedObserverDropsEvents(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		blocked := newBlockedObserver()
		_, n, rec := r.setupObserved(t, 1, locktest.WithConfig(func(_ int, cfg *member.Config) {
			cfg.Observers = append(cfg.Observers, blocked)
		}))
		// Events in the observer's first batch do not count against the backlog.
		harness.Release(t, n.Acquire(t, "key"))
		harness.Receive(t, blocked.called)
		const backlog = 16_384                      // documented in Observer
		const workers, pairs = 64, 2 + backlog/3/64 // three events per acquire/release pair
		harness.Parallel(workers, func(i int) {
			for range pairs {
				harness.Release(t, n.Acquire(t, fmt.Sprintf("key %d", i)))
			}
		})
		close(blocked.unblock)
		n.Close()
		require.Positive(t, blocked.dropped)
		require.GreaterOrEqual(t, blocked.received, uint64(backlog))
		received, dropped := uint64(0), uint64(0)
		for _, e := range rec.events {
			if d, ok := e.(*coordinator.DroppedEvent); ok {
				dropped += d.Events
			} else {
				received++
			}
		}
		// Each observer receives or counts every event.
		require.Equal(t, received+dropped, blocked.received+blocked.dropped)
	})
}

func TestObserver_BlockedObserverDoesNotBlockClose(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		blocked := newBlockedObserver()
		defer close(blocked.unblock)
		c, err := member.Open(harness.Context(t), member.Config{Dir: t.TempDir(), Size: 1, Observers: []coordinator.Observer{blocked}})
		require.NoError(t, err)
		require.NoError(t, c.WaitAvailable(harness.Context(t))) // the election emits an event
		require.NoError(t, c.Close())
		require.Zero(t, blocked.received)
	})
}

// propagator is a TracePropagator that uses a context value as the trace.
type propagator struct{}

func (propagator) Observe(coordinator.Event) {}

func (propagator) Trace(ctx context.Context) string {
	trace, _ := ctx.Value(contextKey{}).(string)
	return trace
}

func TestObserver_PropagatesHolderTrace(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n, rec := r.setupObserved(t, 3, locktest.WithConfig(func(_ int, cfg *member.Config) {
			cfg.Observers = append(cfg.Observers, propagator{}, propagator{})
		}))
		traced := context.WithValue(harness.Context(t), contextKey{}, "holder trace")
		a, b, d := c.KeyIn(1, "a"), c.KeyIn(1, "b"), c.KeyIn(1, "d")
		held, err := c.Node(2).Coordinator().AcquireAll(traced, []string{a, b}, coordinator.WithMetadata("metadata"))
		require.NoError(t, err)
		untraced := c.Node(2).Acquire(t, "c")

		blockedBy := func(keys ...string) []coordinator.Holder {
			ctx, cancel := context.WithCancel(harness.Context(t))
			defer cancel()
			done := make(chan struct{})
			go func() {
				defer close(done)
				_, _ = n.Coordinator().AcquireAll(ctx, keys)
			}()
			e := waitState(t, rec, keys[0], coordinator.StateQueued)
			cancel()
			<-done
			return e.BlockedBy
		}
		holders := blockedBy(a, b, d)
		require.Len(t, holders, 2) // d is free
		for i, h := range holders {
			require.Equal(t, held.Keys()[i], h.Key)
			require.Equal(t, "holder trace", h.Trace)
			require.Equal(t, "metadata", h.Metadata)
			tok, _ := held.Token(h.Key)
			require.Equal(t, tok, h.Token)
		}
		without := blockedBy("c")
		require.Len(t, without, 1)
		require.Empty(t, without[0].Trace)
		require.Equal(t, untraced.Token(), without[0].Token)

		var locked *coordinator.LockedError
		_, err = c.Node(3).Coordinator().TryAcquire(harness.Context(t), b)
		require.ErrorAs(t, err, &locked)
		require.Equal(t, "holder trace", locked.Holders[0].Trace)
		require.Equal(t, "metadata", locked.Holders[0].Metadata)
		require.Equal(t, "holder trace", c.Node(3).Inspect(t, a).Holder.Trace)
	})
}

// Log replay starts before Open returns, so the dispatch of events must be ready by then.
func TestObserver_LogReplayDuringOpen(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const groups = 32 // the first groups replay while the last ones open
		cfg := member.Config{Dir: t.TempDir(), Size: 1, Groups: groups, Observers: []coordinator.Observer{propagator{}}}
		open := func() *coordinator.Coordinator {
			c, err := member.Open(harness.Context(t), cfg)
			require.NoError(t, err)
			require.NoError(t, c.WaitAvailable(harness.Context(t)))
			return c
		}
		c := open()
		for i := range 4 * groups {
			lease, err := c.Acquire(harness.Context(t), fmt.Sprintf("key %d", i))
			require.NoError(t, err)
			harness.Release(t, lease)
		}
		applied := c.Status().Groups[0].AppliedIndex
		require.NoError(t, c.Close())

		c = open()
		defer func() { require.NoError(t, c.Close()) }()
		require.Greater(t, c.Status().Groups[0].AppliedIndex, applied)
	})
}

// The logs and metrics packages test their output in detail. This test
// connects them to a real node.
func TestObserver_BuiltInObservers(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		var output testutil.Buffer
		m := metrics.New()
		registry := prometheus.NewPedanticRegistry()
		registry.MustRegister(m)
		_, n := r.setup(t, 1, locktest.WithConfig(func(_ int, cfg *member.Config) {
			cfg.Observers = []coordinator.Observer{
				m,
				logs.New(slog.New(slog.NewTextHandler(&output, nil)), logs.Options{}),
			}
		}))
		lease := n.Acquire(t, "key", coordinator.WithMaxHold(harness.TTL))
		time.Sleep(harness.TTL)
		require.False(t, lease.Held())
		n.Close() // flushes the events

		require.Contains(t, output.String(), "to=lost")
		families, err := registry.Gather()
		require.NoError(t, err)
		counters := make(map[string]float64)
		for _, family := range families {
			for _, metric := range family.GetMetric() {
				counters[family.GetName()] += metric.GetCounter().GetValue()
			}
		}
		require.EqualValues(t, 1, counters["palisade_leases_lost_total"])
	})
}
