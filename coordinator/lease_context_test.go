package coordinator

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestContextEnd_IsNoOutageOnHealthyCluster(t *testing.T) {
	const patience = time.Millisecond // less than a commit takes
	calls := map[string]func(context.Context, *Coordinator, *Lease) error{
		"Acquire": func(ctx context.Context, c *Coordinator, _ *Lease) error {
			_, err := c.Acquire(ctx, key1)
			return err
		},
		"TryAcquireAll with an ID": func(ctx context.Context, c *Coordinator, _ *Lease) error {
			_, err := c.TryAcquireAll(ctx, bothKeys, WithRequestID("id"))
			return err
		},
		"Inspect": func(ctx context.Context, c *Coordinator, _ *Lease) error {
			_, err := c.Inspect(ctx, key1)
			return err
		},
		"EnsureRemaining": func(ctx context.Context, _ *Coordinator, held *Lease) error {
			return held.EnsureRemaining(ctx, held.Remaining()+patience)
		},
	}
	for name, call := range calls {
		t.Run(name, func(t *testing.T) {
			runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
				held := mustAcquire(t, c, key1)
				time.Sleep(10 * patience)
				b.delayQueries(10 * patience)
				defer b.holdProposals(1)()

				for _, cause := range []error{nil, &Error{Err: ErrLocked}, &Error{Err: ErrUnavailable}} {
					ctx, cancel := context.WithCancelCause(t.Context())
					time.AfterFunc(patience, func() { cancel(cause) })
					err := call(ctx, c, held)
					require.Equal(t, ResultCanceled, resultOf(err), err)
				}
				ctx, cancel := context.WithTimeout(t.Context(), patience)
				defer cancel()
				err := call(ctx, c, held)
				require.Equal(t, ResultTimeout, resultOf(err), err)
			})
		})
	}
}

func TestAcquire_ShortDeadlineReportsKnownOutage(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		held := mustAcquire(t, c, key1)
		b.setFault(1, dropProposal)
		<-held.AtRisk()
		_, err := c.Acquire(t.Context(), key1, WithWaitTimeout(time.Millisecond))
		require.ErrorIs(t, err, ErrUnavailable)
	})
}

func TestDo_LossIsNoCancellation(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		err := c.Do(t.Context(), key1, func(ctx context.Context, _ *Lease) error {
			b.setFault(1, dropProposal)
			<-ctx.Done()
			return fmt.Errorf("query: %w", ctx.Err())
		})
		require.ErrorIs(t, err, ErrLeaseLost)
		require.NotErrorIs(t, err, context.Canceled)
	})
}

func TestDo_WorkThatOutlivesLeaseWaitsItsTurn(t *testing.T) {
	type wrapper struct{ context.Context }
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		var results []<-chan error
		require.NoError(t, c.Do(t.Context(), key1, func(ctx context.Context, _ *Lease) error {
			outliving := context.WithoutCancel(ctx)
			limited, cancel := context.WithTimeout(outliving, time.Hour)
			t.Cleanup(cancel)
			for _, ctx := range []context.Context{outliving, limited, wrapper{context.WithValue(limited, wrapper{}, 1)}} {
				results = append(results, spawn(func() error {
					return c.Do(ctx, key1, func(context.Context, *Lease) error { return nil })
				}))
			}
			time.Sleep(time.Minute) // longer than the detection of a cycle takes
			return nil
		}))
		for _, result := range results {
			require.NoError(t, <-result)
		}
	})
}

func TestRun_ReportsFailureJoinedWithCancellation(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		ctx, cancel := context.WithCancel(t.Context())
		errFlush := errors.New("flush failed")
		require.ErrorIs(t, c.Run(ctx, func(ctx context.Context, _ *Coordinator) error {
			cancel()
			return fmt.Errorf("worker: %w", errors.Join(ctx.Err(), errFlush))
		}), errFlush)
	})
}
