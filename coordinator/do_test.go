package coordinator_test

import (
	"context"
	"errors"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
)

func TestDo(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1)
		co := n.Coordinator()
		errWork := errors.New("work failed")
		requireFree := func(t *testing.T) {
			t.Helper()
			lease, err := n.TryAcquire(t, "key")
			require.NoError(t, err)
			harness.Release(t, lease)
		}
		step(t, "returns the result of fn", func() {
			for _, want := range []error{nil, errWork} {
				require.Equal(t, want, co.Do(harness.Context(t), "key", func(_ context.Context, l *coordinator.Lease) error {
					require.True(t, l.Held())
					require.NotZero(t, l.Token())
					return want
				}))
				requireFree(t)
			}
		})
		step(t, "skips fn if Acquire fails", func() {
			holder := n.Acquire(t, "key")
			ran := false
			err := co.Do(harness.Context(t), "key", func(context.Context, *coordinator.Lease) error {
				ran = true
				return nil
			}, coordinator.WithWaitTimeout(1))
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.False(t, ran)
			harness.Release(t, holder)
		})
		step(t, "releases on panic", func() {
			require.PanicsWithValue(t, "oops", func() {
				_ = co.Do(harness.Context(t), "key", func(context.Context, *coordinator.Lease) error { panic("oops") })
			})
			requireFree(t)
		})
		step(t, "releases on Goexit", func() {
			ended := make(chan struct{})
			go func() {
				defer close(ended)
				_ = co.Do(harness.Context(t), "key", func(context.Context, *coordinator.Lease) error {
					runtime.Goexit()
					return nil
				})
				t.Error("Do returned after Goexit")
			}()
			<-ended
			requireFree(t)
		})
		step(t, "reports a lost lease", func() {
			for _, want := range []error{nil, errWork} {
				err := co.Do(harness.Context(t), "key", func(ctx context.Context, l *coordinator.Lease) error {
					n.Clock().Advance(harness.TTL)
					require.Error(t, ctx.Err())
					require.ErrorIs(t, context.Cause(ctx), coordinator.ErrLeaseLost)
					return want
				})
				require.ErrorIs(t, err, coordinator.ErrLeaseLost)
				if want != nil {
					require.ErrorIs(t, err, want)
				}
				require.Equal(t, coordinator.OutcomeApplied, harness.Outcome(t, err))
				c.WaitIdle(t)
			}
		})
		step(t, "fn may release", func() {
			require.NoError(t, co.Do(harness.Context(t), "key", func(ctx context.Context, l *coordinator.Lease) error {
				require.NoError(t, l.Release(ctx))
				return nil
			}))
			requireFree(t)
		})
		step(t, "cancellation reaches fn", func() {
			type valueKey struct{}
			outer, cancel := context.WithCancelCause(context.WithValue(harness.Context(t), valueKey{}, "value"))
			err := co.Do(outer, "key", func(ctx context.Context, l *coordinator.Lease) error {
				require.Equal(t, "value", ctx.Value(valueKey{}))
				require.Equal(t, "value", l.Context().Value(valueKey{}))
				cancel(errWork)
				<-ctx.Done()
				require.ErrorIs(t, context.Cause(ctx), errWork)

				// The lease stays held until fn returns.
				require.True(t, l.Held())
				_, err := n.TryAcquire(t, "key")
				require.ErrorIs(t, err, coordinator.ErrLocked)
				return ctx.Err()
			})
			require.ErrorIs(t, err, context.Canceled)
			c.WaitIdle(t) // released despite the canceled context
		})
		step(t, "DoAll", func() {
			keys := []string{c.KeyIn(1, "a"), c.KeyIn(2, "b")}
			require.ErrorIs(t, co.DoAll(harness.Context(t), keys, func(_ context.Context, s *coordinator.LeaseSet) error {
				require.True(t, s.Held())
				require.ElementsMatch(t, keys, s.Keys())
				return errWork
			}), errWork)
			require.PanicsWithValue(t, "oops", func() {
				_ = co.DoAll(harness.Context(t), keys, func(context.Context, *coordinator.LeaseSet) error { panic("oops") })
			})
			require.ErrorIs(t, co.DoAll(harness.Context(t), keys, func(context.Context, *coordinator.LeaseSet) error {
				n.Clock().Advance(harness.TTL)
				return nil
			}), coordinator.ErrLeaseLost)
			require.ErrorIs(t, co.DoAll(harness.Context(t), nil, nil), coordinator.ErrInvalid)
			c.WaitIdle(t)
		})
	})
}
