package coordinator

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/session"
)

// With a request id, one caller may release a lease while the collector finds
// that another one has forgotten it. Either may be first, and both are once.
func TestAReleaseMeetsTheEndOfAForgottenHandle(t *testing.T) {
	ctx := context.Background()
	c, err := Open(ctx, Config{Dir: t.TempDir(), Groups: 1, TTL: time.Hour})
	require.NoError(t, err)
	const rounds = 500
	for range rounds {
		h, err := c.acquire(ctx, "Acquire", []string{"key"}, false, nil)
		require.NoError(t, err)
		lease := &Lease{h}
		var both sync.WaitGroup
		both.Add(2)
		go func() {
			defer both.Done()
			h.own.handleCollected() // as its finalizer does
		}()
		go func() {
			defer both.Done()
			if err := lease.Release(ctx); err != nil {
				t.Errorf("release: %v", err)
			}
		}()
		both.Wait()
		require.False(t, lease.Held())
		require.ErrorIs(t, lease.Err(), ErrReleased)
		require.Equal(t, StateReleased, lease.State())
	}
	status := c.Status()
	require.Zero(t, status.Requests)
	require.Zero(t, status.Groups[0].Leases)
	require.EqualValues(t, rounds, status.Holds.Count(), "each has ended once")
	require.NoError(t, c.Close())
}

// A caller who leaves a request that others wait for too may meet the answer.
func TestWhoLeavesWhenTheAnswerComesIsNotToldThatThereIsNone(t *testing.T) {
	c, err := Open(context.Background(), Config{Dir: t.TempDir(), Groups: 1, TTL: time.Hour})
	require.NoError(t, err)
	h, err := c.acquire(context.Background(), "Acquire", []string{"key"}, false, nil)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	err = h.own.leftBy(ctx)
	require.ErrorIs(t, err, context.Canceled)
	require.NotErrorIs(t, err, ErrUnavailable)
	require.NoError(t, c.Close())
}

// A process may be paused when its request has been answered and no caller has taken
// the answer yet. Then nobody has anything to release, and what some groups still hold
// of the set must not stay.
func TestASetThatIsLostBeforeACallerTakesItIsGivenBack(t *testing.T) {
	for name, lose := range map[string]func(*manualClock, *ownership){
		"Whole":   func(now *manualClock, _ *ownership) { now.now.Add(int64(time.Hour)) },
		"OnePart": func(_ *manualClock, o *ownership) { o.lose(session.LostMaxHold) },
	} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
			defer cancel()
			now := &manualClock{}
			c, err := Open(hooks.With(ctx, hooks.Env{Clock: now}), Config{Dir: t.TempDir(), Groups: 2, TTL: time.Hour})
			require.NoError(t, err)
			defer func() { require.NoError(t, c.Close()) }()
			keys := []string{keyOf(c, c.groups[0]), keyOf(c, c.groups[1])}

			r, err := c.check("AcquireAll", keys, false, []AcquireOption{WithRequestID("job")})
			require.NoError(t, err)
			r.values = ctx
			paused, _, err := c.shared.join(ctx, r, nil)
			require.NoError(t, err)
			<-paused.answered
			require.NoError(t, paused.err)
			lose(now, paused.owner)
			_, owned := paused.owner.grip()
			require.False(t, owned)

			set, err := c.AcquireAll(ctx, keys, WithRequestID("job"))
			require.NoError(t, err, "it is free again")
			require.NoError(t, set.Release(ctx))
			require.Zero(t, c.Status().Requests)
		})
	}
}

// The end of a lease ends what was made from its context. A Release with such a
// context still has to return when its caller gives up.
func TestAReleaseWithAContextOfItsLeaseEndsWithItsCallers(t *testing.T) {
	bind := func(l *Lease, parent context.Context) context.Context {
		ctx, unbind := l.Bind(parent)
		t.Cleanup(unbind)
		return ctx
	}
	for name, made := range map[string]func(l *Lease, parent context.Context) context.Context{
		"Bind":        bind,
		"BindOfABind": func(l *Lease, parent context.Context) context.Context { return bind(l, bind(l, parent)) },
		"BindOfWhatWasMadeFromABind": func(l *Lease, parent context.Context) context.Context {
			type key struct{}
			return bind(l, context.WithValue(bind(l, parent), key{}, 1))
		},
		"Deadline": func(l *Lease, _ context.Context) context.Context {
			ctx, cancel := context.WithTimeout(l.Context(), 10*time.Millisecond)
			t.Cleanup(cancel)
			return ctx
		},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
			defer cancel()
			c, err := Open(ctx, Config{Dir: t.TempDir(), TTL: time.Hour})
			require.NoError(t, err)
			lease, err := c.Acquire(ctx, "key")
			require.NoError(t, err)
			log := c.groups[0].plug(leaderless{silent: true, proposed: new(atomic.Int64)})
			parent, giveUp := context.WithCancel(ctx)
			released := make(chan error, 1)
			of := made(lease, parent)
			go func() { released <- lease.Release(of) }()
			<-lease.Done()
			giveUp()
			select {
			case err := <-released:
				require.Error(t, err)
				require.NoError(t, ctx.Err())
				var e *Error
				require.ErrorAs(t, err, &e)
				require.Equal(t, OutcomeUnknown, e.Outcome)
			case <-ctx.Done():
				require.Fail(t, "it still waits")
			}
			c.groups[0].plug(log)
			require.NoError(t, c.Close())
		})
	}
}
