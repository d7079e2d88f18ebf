package integration

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/internal/testutil"
)

// doCall is a Do or DoAll call running on node 1. Its callback blocks until the
// test sends a result.
type doCall struct {
	t        *testing.T
	cancel   context.CancelFunc
	running  chan harness.Handle
	fnCtx    context.Context
	result   chan error    // return value for the callback
	done     chan struct{} // closed when Do returns
	err      error
	started  int // callback invocations
	finished int // callback returns
}

func (d *doCall) fn(ctx context.Context, h harness.Handle) error {
	d.started++
	defer func() { d.finished++ }()
	d.fnCtx = ctx
	d.running <- h
	return <-d.result
}

// waitRunning waits for the callback to start and returns its lease.
func (d *doCall) waitRunning() harness.Handle {
	d.t.Helper()
	select {
	case h := <-d.running:
		return h
	case <-d.done:
		require.FailNow(d.t, "Do returned early", "%v", d.err)
		return nil
	}
}

// waitReturn returns Do's error. It asserts that the callback started and
// finished the given number of times.
func (d *doCall) waitReturn(calls int) error {
	d.t.Helper()
	harness.Receive(d.t, d.done)
	require.Equal(d.t, calls, d.started)
	require.Equal(d.t, calls, d.finished)
	return d.err
}

// A doPhase starts a call, cancels it at a particular point and checks the result.
type doPhase struct {
	name string
	run  func(t *testing.T, c *harness.Cluster, start func(context.Context) *doCall, key string)
}

var doPhases = []doPhase{
	{"before the call", func(t *testing.T, c *harness.Cluster, start func(context.Context) *doCall, _ string) {
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		before := c.Node(1).Status().Batches
		err := start(ctx).waitReturn(0)
		require.ErrorIs(t, err, context.Canceled)
		require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, err))
		require.Equal(t, before, c.Node(1).Status().Batches)
	}},
	{"unacknowledged", func(t *testing.T, c *harness.Cluster, start func(context.Context) *doCall, _ string) {
		c.Isolate(1)
		d := start(harness.Context(t))
		c.WaitFor(t, func() bool { return c.Node(1).Status().Requests == 1 })
		d.cancel()
		err := d.waitReturn(0)
		require.ErrorIs(t, err, context.Canceled)
		require.NotErrorIs(t, err, coordinator.ErrUnavailable)
		c.WaitDropped(t, 1)
	}},
	{"queued", func(t *testing.T, c *harness.Cluster, start func(context.Context) *doCall, key string) {
		holder := c.Node(2).Acquire(t, key)
		d := start(harness.Context(t))
		c.Node(2).WaitQueueLen(t, key, 1)
		d.cancel()
		require.ErrorIs(t, d.waitReturn(0), context.Canceled)
		harness.RequireHeld(t, holder)
		c.Node(2).WaitQueueLen(t, key, 0)
		harness.Release(t, holder)
	}},
	{"held", func(t *testing.T, c *harness.Cluster, start func(context.Context) *doCall, key string) {
		d := start(harness.Context(t))
		h := d.waitRunning()
		next := c.Node(2).StartAcquire(t, key)
		c.Node(2).WaitQueueLen(t, key, 1)
		d.cancel()
		harness.Receive(t, d.fnCtx.Done())
		// Commit a later batch in the same group, so that a premature release would be
		// visible below.
		harness.Release(t, c.Node(1).Acquire(t, c.KeyIn(c.Group(key), "flush")))
		require.NoError(t, h.Err())
		require.Equal(t, coordinator.NodeID(1), c.Node(2).Inspect(t, key).Holder.Node)
		next.RequireBlocked()
		d.result <- d.fnCtx.Err()
		require.ErrorIs(t, d.waitReturn(1), context.Canceled)
		require.ErrorIs(t, h.Err(), coordinator.ErrReleased)
		harness.Release(t, next.Lease())
	}},
	{"at risk", func(t *testing.T, c *harness.Cluster, start func(context.Context) *doCall, _ string) {
		d := start(harness.Context(t))
		h := d.waitRunning()
		c.Isolate(1)
		harness.Receive(t, h.AtRisk())
		require.NoError(t, d.fnCtx.Err())
		d.cancel()
		harness.Receive(t, d.fnCtx.Done())
		d.result <- nil
		require.NoError(t, d.waitReturn(1)) // the release continues in the background
		require.Equal(t, coordinator.StateReleasing, h.State())
		c.WaitDropped(t, 1)
	}},
	{"releasing", func(t *testing.T, c *harness.Cluster, start func(context.Context) *doCall, _ string) {
		d := start(harness.Context(t))
		h := d.waitRunning()
		c.Isolate(1)
		d.result <- nil
		harness.Receive(t, h.Done())
		require.Equal(t, coordinator.StateReleasing, h.State())
		select {
		case <-d.done:
			require.FailNow(t, "Do did not wait for the release", "%v", d.err)
		default:
		}
		d.cancel()
		require.NoError(t, d.waitReturn(1))
		c.WaitDropped(t, 1)
	}},
	{"lost", func(t *testing.T, c *harness.Cluster, start func(context.Context) *doCall, _ string) {
		d := start(harness.Context(t))
		h := d.waitRunning()
		c.Isolate(1)
		harness.Receive(t, d.fnCtx.Done())
		require.ErrorIs(t, context.Cause(d.fnCtx), coordinator.ErrLeaseLost)
		d.cancel()
		d.result <- d.fnCtx.Err()
		err := d.waitReturn(1)
		require.ErrorIs(t, err, coordinator.ErrLeaseLost)
		require.ErrorIs(t, err, context.Canceled)
		require.ErrorIs(t, h.Err(), coordinator.ErrLeaseLost)
	}},
}

// No matter when its context is canceled, Do calls the callback at most once,
// waits for it to return and leaves no key locked.
func TestDo_CanceledInEachPhase(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	for name, call := range map[string]func(context.Context, *coordinator.Coordinator, []string, *doCall) error{
		"Do": func(ctx context.Context, node *coordinator.Coordinator, keys []string, d *doCall) error {
			return node.Do(ctx, keys[1], func(ctx context.Context, l *coordinator.Lease) error { return d.fn(ctx, l) })
		},
		"DoAll": func(ctx context.Context, node *coordinator.Coordinator, keys []string, d *doCall) error {
			return node.DoAll(ctx, keys, func(ctx context.Context, s *coordinator.LeaseSet) error { return d.fn(ctx, s) })
		},
	} {
		for _, phase := range doPhases {
			runInBubble(t, name+"/"+phase.name, func(t *testing.T) {
				c := harness.New(t, 3, harness.Layout(2, 0))
				keys := []string{c.KeyIn(1, "first"), c.KeyIn(2, "second")}
				for _, key := range keys { // isolating node 1 must not cause an election
					require.NoError(t, c.MoveLeader(harness.Context(t), key, 2))
				}
				synctest.Wait() // for the batches that follow a leader change
				start := func(ctx context.Context) *doCall {
					d := &doCall{t: t, running: make(chan harness.Handle, 1), result: make(chan error, 1), done: make(chan struct{})}
					ctx, d.cancel = context.WithCancel(ctx)
					t.Cleanup(d.cancel)
					go func() {
						defer close(d.done)
						d.err = call(ctx, c.Node(1).Coordinator(), keys, d)
					}()
					return d
				}
				phase.run(t, c, start, keys[1])
				c.Heal()
				require.NoError(t, c.WaitAvailable(harness.Context(t)))
				c.WaitIdle(t)
				if phase.name != "lost" {
					require.Zero(t, c.Stats().ExpiriesProposed)
				}
			})
		}
	}
}
