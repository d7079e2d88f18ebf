package coordinator

import (
	"context"
	"errors"
	"fmt"
	"net"
	"runtime"
	"testing"
	"time"
	"weak"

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

				for _, cause := range []error{nil, &Error{Err: ErrLocked}, &Error{Err: ErrUnavailable}, ErrUnavailable, context.DeadlineExceeded} {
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
		require.ErrorContains(t, err, "query")
	})
}

// uncanceled is what programs wrote before context.WithoutCancel existed.
type uncanceled struct{ context.Context }

func (uncanceled) Done() <-chan struct{} { return nil }
func (uncanceled) Err() error            { return nil }

func TestDo_WorkThatOutlivesLeaseWaitsItsTurn(t *testing.T) {
	type wrapper struct{ context.Context }
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		var results []<-chan error
		require.NoError(t, c.Do(t.Context(), key1, func(ctx context.Context, _ *Lease) error {
			outliving := context.WithoutCancel(ctx)
			limited, cancel := context.WithTimeout(outliving, time.Hour)
			t.Cleanup(cancel)
			custom, cancel := context.WithCancel(uncanceled{ctx})
			t.Cleanup(cancel)
			for _, ctx := range []context.Context{outliving, custom, limited, wrapper{context.WithValue(limited, wrapper{}, 1)}} {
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

func TestIsCancellation(t *testing.T) {
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	_, errDial := new(net.Dialer).DialContext(canceled, "tcp", "127.0.0.1:1") // matches only through its Is method
	failed := errors.Join(context.Canceled, errors.New("flush failed"))
	for err, want := range map[error]bool{
		context.Canceled:    true,
		errDial:             true,
		&Error{Err: failed}: true,
		&Error{Outcome: OutcomeApplied, Err: failed}: false,
		failed:          false,
		&net.DNSError{}: false, // its Unwrap returns nil
	} {
		err = fmt.Errorf("worker: %w", err)
		require.Equal(t, want, isCancellation(canceled, err), err)
		require.False(t, isCancellation(t.Context(), err), err)
	}
}

// A leader may call Bind for each request, and hold its lease for months.
func TestLease_UnbindFreesContext(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		lease := mustAcquire(t, c, key1)
		ctx, unbind := lease.Bind(t.Context())
		bound := weak.Make(ctx.(*leaseContext))
		unbind()
		runtime.GC()
		require.Nil(t, bound.Value())
		require.True(t, lease.Held())
	})
}
