package coordinator_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestLookupRequest(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup)
		ctx := harness.Context(t)
		lookup := func(id string) coordinator.RequestInfo { return n.LookupRequest(t, "key", id) }
		before := n.Status().Batches
		require.Equal(t, coordinator.RequestInfo{State: coordinator.RequestAbsent}, lookup("id"))
		// The lookup commits a round trip, so no earlier request can be applied later.
		require.Greater(t, n.Status().Batches, before)

		lease := n.Acquire(t, "key", coordinator.WithRequestID("id"))
		require.Equal(t, coordinator.RequestInfo{State: coordinator.RequestHeld, Token: lease.Token()}, lookup("id"))
		waiter := n.StartAcquire(t, "key", coordinator.WithRequestID("next"))
		n.WaitQueueLen(t, "key", 1)
		require.Equal(t, coordinator.RequestQueued, lookup("next").State)
		// Request IDs are scoped to a process.
		require.Equal(t, coordinator.RequestAbsent, c.Node(2).LookupRequest(t, "key", "id").State)

		step(t, "pending while being withdrawn", func() {
			c.Isolate(n.ID())
			waiter.Cancel()
			require.ErrorIs(t, waiter.Err(), context.Canceled)
			require.Equal(t, coordinator.RequestPending, lookup("next").State)
			_, err := n.Coordinator().LookupRequest(ctx, "key", "id")
			require.ErrorIs(t, err, coordinator.ErrUnavailable)
			c.Heal()
			c.WaitFor(t, func() bool { return lookup("next").State == coordinator.RequestAbsent })
		})
		step(t, "absent after restart", func() {
			n.Kill()
			n.Restart()
			require.NoError(t, c.WaitAvailable(ctx))
			require.Equal(t, coordinator.RequestAbsent, lookup("id").State)
		})
	})
}

// acquireAndLookUp follows "When an acquire fails" in docs/reference/locks.md.
func acquireAndLookUp(ctx context.Context, c *coordinator.Coordinator, logger *slog.Logger) (*coordinator.Lease, error) {
	const key = "order/4711"
	id := rand.Text() // from crypto/rand
	lease, err := c.Acquire(ctx, key, coordinator.WithRequestID(id), coordinator.WithWaitTimeout(time.Second))
	var failure *coordinator.Error
	if errors.As(err, &failure) && failure.Outcome == coordinator.OutcomeUnknown {
		if info, err := c.LookupRequest(ctx, key, id); err == nil { // ctx must not be done
			logger.Info("the acquire has failed", "state", info.State)
		}
	}
	return lease, err
}

func TestLookupRequest_AfterUnknownOutcome(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup)
		ctx := harness.Context(t)
		var logs testutil.Buffer
		logger := slog.New(slog.NewTextHandler(&logs, nil))
		harness.Release(t, n.Acquire(t, "other")) // without a session, a client would not send the request

		c.Isolate(n.ID())
		_, err := acquireAndLookUp(ctx, n.Coordinator(), logger)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Contains(t, logs.String(), "state=pending")

		c.Heal()
		require.NoError(t, c.WaitAvailable(ctx))
		lease, err := acquireAndLookUp(ctx, n.Coordinator(), logger)
		require.NoError(t, err, "the failed request needs no cleanup")
		harness.Release(t, lease)
	})
}

// The request must be absent as soon as Release returns, never still pending.
func TestLookupRequest_AbsentAfterRelease(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		_, n := r.setup(t, 1, oneGroup)
		ctx := harness.Context(t)
		co := n.Coordinator()
		for range testutil.ByTier(50, 150, 300) {
			lease, err := co.Acquire(ctx, "key", coordinator.WithRequestID("id"))
			require.NoError(t, err)
			require.NoError(t, lease.Release(ctx))
			require.Equal(t, coordinator.RequestAbsent, n.LookupRequest(t, "key", "id").State)
		}
	})
}

// listErr returns the error that List yields, if any.
func listErr(ctx context.Context, co *coordinator.Coordinator, prefix string, opts ...coordinator.ReadOption) (last error) {
	for _, err := range co.List(ctx, prefix, opts...) {
		last = err
	}
	return last
}

// staleKeys collects the results of a stale List into a map.
func staleKeys(t *testing.T, n *harness.Node, queue int) map[string]coordinator.KeyInfo {
	t.Helper()
	all := map[string]coordinator.KeyInfo{}
	for k, err := range n.Coordinator().List(t.Context(), "", coordinator.WithStaleRead(), coordinator.WithMaxWaiters(queue)) {
		require.NoError(t, err)
		all[k.Key] = k
	}
	return all
}

func TestStaleRead_NeedsNoQuorum(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3)
		held, other, own := c.KeyIn(1, "held"), c.KeyIn(2, "other"), c.KeyIn(2, "own")
		lease := c.Node(2).Acquire(t, held, coordinator.WithMetadata("holder"), coordinator.WithRequestID("id"))
		for i := range 3 {
			c.Node(3).StartAcquire(t, held, coordinator.WithMetadata(fmt.Sprint("waiter ", i)))
			c.Node(2).WaitQueueLen(t, held, i+1)
		}
		c.Node(3).Acquire(t, other)
		n.Acquire(t, own)
		co := n.Coordinator()
		require.NoError(t, c.WaitEqualDumps(harness.Context(t)))
		for _, link := range [][2]int{{1, 2}, {2, 3}, {3, 1}} { // no quorum is needed
			c.Partition(link[0], link[1])
		}

		keys := staleKeys(t, n, 2)
		require.Len(t, keys, 3)
		got := keys[held]
		require.Equal(t, 1, got.Group)
		require.Equal(t, harness.TTL, got.TTL)
		require.Equal(t, coordinator.NodeID(2), got.Holder.Node)
		require.Equal(t, lease.Token(), got.Holder.Token)
		require.Equal(t, "holder", got.Holder.Metadata)
		require.Equal(t, "id", got.Holder.RequestID)
		require.Equal(t, 3, got.QueueLength)
		require.Len(t, got.Waiters, 2)
		require.Equal(t, "waiter 0", got.Waiters[0].Metadata)
		require.Equal(t, "waiter 1", got.Waiters[1].Metadata)
		require.Equal(t, coordinator.NodeID(3), keys[other].Holder.Node)
		require.Empty(t, keys[other].Waiters)

		for key, want := range staleKeys(t, n, 1) {
			state, err := co.Inspect(t.Context(), key, coordinator.WithStaleRead(), coordinator.WithMaxWaiters(1))
			require.NoError(t, err)
			state.Remaining = want.Remaining // changes between the calls
			require.Equal(t, want, state)
		}
		for range co.List(t.Context(), "", coordinator.WithStaleRead()) {
			break // panics if the iterator continues with the next group
		}
		free, err := co.Inspect(t.Context(), c.KeyIn(1, "free"), coordinator.WithStaleRead())
		require.NoError(t, err)
		require.Equal(t, coordinator.KeyInfo{Key: c.KeyIn(1, "free"), Group: 1}, free)
		_, err = co.Inspect(t.Context(), held, coordinator.WithStartAfter("a"))
		require.ErrorIs(t, err, coordinator.ErrInvalid)
		if r == memberRole {
			require.ErrorIs(t, listErr(t.Context(), co, ""), coordinator.ErrUnavailable)
		}

		n.Close()
		if r == memberRole {
			require.Len(t, staleKeys(t, n, 0), 3)
		} else {
			require.ErrorIs(t, listErr(t.Context(), co, "", coordinator.WithStaleRead()), coordinator.ErrClosed)
		}
	})
}

// Remaining counts down from the validity period (0.9 TTL) for the node's own
// leases, and from the full TTL for those of other nodes.
func TestKeyInfo_Remaining(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3)
		c.Node(2).Acquire(t, "other")
		n.Acquire(t, "own")
		require.NoError(t, n.Coordinator().WaitAvailable(harness.Context(t)))
		remaining := func() (own, other time.Duration) {
			keys := staleKeys(t, n, 0)
			return keys["own"].Remaining, keys["other"].Remaining
		}
		own, other := remaining()
		require.LessOrEqual(t, own, harness.TTL*9/10)
		require.Greater(t, own, harness.TTL*8/10)
		require.LessOrEqual(t, other, harness.TTL)
		require.Greater(t, other, harness.TTL*9/10)

		if r == clientRole {
			return // an isolated client cannot read
		}
		c.Isolate(n.ID())
		time.Sleep(harness.TTL / 2)
		laterOwn, laterOther := remaining()
		require.LessOrEqual(t, laterOwn, own-harness.TTL/2)
		require.LessOrEqual(t, laterOther, other-harness.TTL/2)
		require.Positive(t, laterOwn)
		require.Positive(t, laterOther)

		time.Sleep(harness.TTL)
		laterOwn, laterOther = remaining()
		require.Zero(t, laterOwn)
		require.Zero(t, laterOther)
	})
}

// watchErr returns the error that ends a watch.
func watchErr(ctx context.Context, co *coordinator.Coordinator, key string) (last error) {
	for _, err := range co.Watch(ctx, key) {
		last = err
	}
	return last
}

func TestWatch(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1, oneGroup)
		peer := c.AddClient()
		next, stop := iter.Pull2(n.Coordinator().Watch(harness.Context(t), "key"))
		// expect reads the next state in the background and compares its holders with want.
		expect := func(want ...string) <-chan error {
			return harness.Go(func() error {
				set, err, _ := next()
				var got []string
				for _, h := range set.Holders {
					got = append(got, h.Metadata)
				}
				assert.Equal(t, want, got)
				return err
			})
		}
		read := func(name string) *coordinator.Lease {
			return peer.Acquire(t, "key", coordinator.WithShared(), coordinator.WithMetadata(name))
		}
		require.NoError(t, <-expect())
		pending := expect("a")
		a := read("a")
		require.NoError(t, <-pending)

		// A slow reader receives only the latest state.
		b := read("b")
		harness.Release(t, a)
		read("c")
		require.NoError(t, <-expect("b", "c"))

		// Neither a waiter nor a reconnect is a change.
		pending = expect("c")
		enqueue(t, peer, "key")
		if r == clientRole {
			c.Node(1).Restart()
		}
		harness.Release(t, b)
		require.NoError(t, <-pending)

		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var errs []error
		for _, err := range n.Coordinator().Watch(ctx, "key") {
			errs = append(errs, err)
			cancel()
		}
		require.Len(t, errs, 2)
		require.ErrorIs(t, errs[1], context.Canceled)
		require.NotErrorIs(t, errs[1], coordinator.ErrUnavailable)

		pending = expect()
		n.Close()
		require.ErrorIs(t, <-pending, coordinator.ErrClosed)
		stop()
	})
}

func TestList(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1)
		var keys []string
		for i := range 6 {
			keys = append(keys, c.KeyIn(3-i%3, fmt.Sprint("jobs/", i)))
		}
		for _, key := range append([]string{"jobs", "jobs0"}, keys[1:]...) {
			n.Acquire(t, key)
		}
		harness.Release(t, n.Acquire(t, keys[0], coordinator.WithMinHold(time.Hour)))
		harness.Release(t, n.Acquire(t, "jobs/released"))

		list := func(prefix string, opts ...coordinator.ReadOption) (names []string) {
			for info, err := range n.Coordinator().List(harness.Context(t), prefix, opts...) {
				require.NoError(t, err)
				want := n.Inspect(t, info.Key)
				want.Remaining = info.Remaining // changes between the calls
				require.Equal(t, want, info)
				names = append(names, info.Key)
			}
			return names
		}
		require.Equal(t, keys, list("jobs/"))
		require.Equal(t, slices.Concat([]string{"jobs"}, keys, []string{"jobs0"}), list(""))
		require.Equal(t, keys[3:], list("jobs/", coordinator.WithStartAfter(keys[2])))
		require.Equal(t, keys, list("jobs/", coordinator.WithStartAfter("a")))
		require.Equal(t, []string{"jobs0"}, list("jobs0"))
		require.Empty(t, list("none"))

		lease := n.Acquire(t, "new")
		require.Equal(t, []string{"new"}, list("n"))
		harness.Release(t, lease)
		require.Empty(t, list("n"))

		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var errs []error
		for _, err := range n.Coordinator().List(ctx, "") {
			errs = append(errs, err)
			cancel()
		}
		require.Len(t, errs, 2)
		require.ErrorIs(t, errs[1], context.Canceled)
	})
}

// This many keys need several pages.
func TestList_ManyKeys(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		_, n := r.setup(t, 1, oneGroup)
		ctx := harness.Context(t)
		var want, got []string
		for i := range 640 {
			want = append(want, fmt.Sprintf("%03d", i))
		}
		for keys := range slices.Chunk(want, 64) {
			set, err := n.Coordinator().AcquireAll(ctx, keys)
			require.NoError(t, err)
			defer set.ReleaseAsync()
		}
		for info, err := range n.Coordinator().List(ctx, "") {
			require.NoError(t, err)
			got = append(got, info.Key)
		}
		require.Equal(t, want, got)
	})
}

func TestStaleRead_ClientUsesAnyMemberWithoutQuorum(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, n := clientRole.setup(t, 3, oneGroup)
		ctx := harness.Context(t)
		n.Acquire(t, "key", coordinator.WithTTL(time.Hour))
		waitPreferredMember(t, c, n, "key")
		time.Sleep(time.Second) // all replicas apply the grant
		via := int(n.Coordinator().Status().Groups[0].Via)
		c.Node(via%3 + 1).Kill()
		c.Node(via).Kill()
		time.Sleep(time.Second)

		info, err := n.Coordinator().Inspect(ctx, "key", coordinator.WithStaleRead())
		require.NoError(t, err)
		require.NotNil(t, info.Holder)
		var keys []string
		for info, err := range n.Coordinator().List(ctx, "", coordinator.WithStaleRead()) {
			require.NoError(t, err)
			keys = append(keys, info.Key)
		}
		require.Equal(t, []string{"key"}, keys)
	})
}
