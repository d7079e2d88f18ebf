package coordinator_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
)

func TestDetach_OutlivesProcessAndMembers(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup)
		ctx := t.Context()
		peer := c.AddClientAs("peer")
		other := peer.Coordinator()
		lease := n.Acquire(t, "k")
		handle, err := lease.Detach(ctx, 20*time.Second)
		require.NoError(t, err)
		require.Equal(t, "k", handle.Key())
		require.Equal(t, lease.Token(), handle.Token())
		require.ErrorIs(t, lease.Err(), coordinator.ErrReleased)
		harness.Release(t, lease)

		require.NoError(t, other.ExtendDetached(ctx, handle, time.Minute))
		for _, node := range append(c.Nodes(), n) {
			node.Kill()
			node.Restart()
		}
		time.Sleep(42 * time.Second)
		info := peer.Inspect(t, "k")
		require.Equal(t, coordinator.DelayDetached, info.Delayed[0].Delay)
		require.InDelta(t, 20, info.Remaining.Seconds(), 5)
		require.NoError(t, other.ReleaseDetached(ctx, handle))

		// The old handle has no effect on the next lock.
		lease, err = peer.TryAcquire(t, "k")
		require.NoError(t, err)
		_, err = lease.Detach(ctx, time.Second)
		require.NoError(t, err)
		require.ErrorIs(t, other.ReleaseDetached(ctx, handle), coordinator.ErrNotFound)
		require.ErrorIs(t, other.ExtendDetached(ctx, handle, time.Hour), coordinator.ErrNotFound)
		harness.Release(t, n.Acquire(t, "k"))
	})
}

func TestDetach_Refusals(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		policies := harness.NewPolicyFile(t, `"app": {"lock": ["k"], "max_min_hold": "1m"}, "reader": {"read": ["k"]}`)
		c := harness.New(t, 1, oneGroup, policies.Option())
		ctx := t.Context()
		operator := c.Node(1).Coordinator()
		n := c.AddClientAs("app")
		app := n.Coordinator()

		limited := n.Acquire(t, "k", coordinator.WithMaxHold(time.Hour))
		_, err := limited.Detach(ctx, time.Second)
		require.ErrorIs(t, err, coordinator.ErrInvalid)
		harness.Release(t, limited)
		lease := n.Acquire(t, "k")
		handle := coordinator.NewHandle("k", lease.Token(), "owner")
		refused := map[time.Duration]error{0: coordinator.ErrInvalid, 25 * time.Hour: coordinator.ErrInvalid, time.Hour: coordinator.ErrPermissionDenied}
		for d, want := range refused {
			_, err := lease.Detach(ctx, d)
			require.ErrorIs(t, err, want)
		}
		require.ErrorContains(t, app.ReleaseDetached(ctx, handle), "not detached yet")
		_, err = lease.Detach(lease.Context(), time.Minute, coordinator.WithSecret("owner"))
		require.NoError(t, err)
		_, err = lease.Detach(ctx, time.Minute)
		require.ErrorIs(t, err, coordinator.ErrReleased)

		for d, want := range refused {
			require.ErrorIs(t, app.ExtendDetached(ctx, handle, d), want)
		}
		for wrong, want := range map[coordinator.Handle]error{
			"":                     coordinator.ErrInvalid,
			handle[:len(handle)-1]: coordinator.ErrInvalid,
			coordinator.NewHandle(strings.Repeat("k", 513), 1, "owner"): coordinator.ErrInvalid,
			coordinator.NewHandle("k2", lease.Token(), "owner"):         coordinator.ErrNotFound,
			coordinator.NewHandle("k", lease.Token(), "other"):          coordinator.ErrPermissionDenied,
		} {
			require.ErrorIs(t, app.ExtendDetached(ctx, wrong, time.Second), want)
			require.ErrorIs(t, app.ReleaseDetached(ctx, wrong), want)
		}
		require.ErrorIs(t, c.AddClientAs("reader").Coordinator().ReleaseDetached(ctx, handle), coordinator.ErrPermissionDenied)
		err = operator.Revoke(ctx, "k", lease.Token(), "stuck")
		require.ErrorIs(t, err, coordinator.ErrInvalid, "ErrNotFound would say that the lock has ended")
		require.ErrorContains(t, err, "WithEndDelay")
		require.NoError(t, app.ExtendDetached(ctx, handle, time.Second))
		require.NoError(t, operator.Revoke(ctx, "k", lease.Token(), "stuck", coordinator.WithEndDelay()))
		require.ErrorIs(t, app.ExtendDetached(ctx, handle, time.Second), coordinator.ErrNotFound)
	})
}

func TestDetach_ReleaseAfterLostResponseFreesKey(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const delay = 100 * time.Millisecond
		c, n := clientRole.setup(t, 1, oneGroup)
		lease := n.Acquire(t, "k")
		c.Delay(1, n.ID(), delay, delay)
		ctx, cancel := context.WithTimeout(t.Context(), delay/2)
		defer cancel()
		handle, err := lease.Detach(ctx, time.Hour)
		require.Equal(t, coordinator.OutcomeUnknown, harness.Outcome(t, err))
		require.NotEmpty(t, handle)
		harness.RequireHeld(t, lease)
		harness.Release(t, lease)
		require.Empty(t, n.Inspect(t, "k").Delayed)
	})
}

func TestDetach_DuringShutdown(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, oneGroup)
		lease := n.Acquire(t, "k")
		stopped := make(chan error, 1)
		go func() { stopped <- n.Coordinator().Shutdown(t.Context()) }()
		<-n.Coordinator().Done()
		handle, err := lease.Detach(t.Context(), time.Hour)
		require.NoError(t, err)
		require.NoError(t, <-stopped)
		require.NoError(t, c.Node(2).Coordinator().ReleaseDetached(t.Context(), handle))
	})
}

func TestDetach_LeaseLostDuringCall(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, n := clientRole.setup(t, 1, oneGroup)
		lease := n.Acquire(t, "k")
		c.Isolate(n.ID())
		handle, err := lease.Detach(t.Context(), time.Hour)
		require.NotEmpty(t, handle)
		require.ErrorIs(t, err, coordinator.ErrLeaseLost)
		require.NotErrorIs(t, err, context.Canceled)
		require.NotErrorIs(t, err, coordinator.ErrUnavailable)
	})
}

func TestDetach_ConcurrentCallsReturnOneHandle(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, n := clientRole.setup(t, 1, oneGroup)
		lease := n.Acquire(t, "k")
		c.Delay(1, n.ID(), time.Millisecond, time.Millisecond)
		var handles [2]coordinator.Handle
		harness.Parallel(2, func(i int) { handles[i], _ = lease.Detach(t.Context(), time.Hour) })
		require.Contains(t, handles, coordinator.Handle(""))
		require.NotEqual(t, handles[0], handles[1])
	})
}
