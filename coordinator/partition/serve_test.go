package partition_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/token"
)

// A state is what one call of Serve has.
type state struct {
	lease    *coordinator.Lease
	counters *counters

	work   context.Context
	served chan error // the result of Serve
}

type localFunc = func(context.Context, *state) error

func loadNothing(context.Context, *coordinator.Lease) (*state, error) { return new(state), nil }

func doNothing(context.Context, *state) error { return nil }

func (f *fixture) serve(ctx context.Context, p *process, lease *coordinator.Lease) error {
	s, err := f.load(ctx, lease)
	if err != nil {
		return err
	}
	s.lease = lease
	s.work = ctx
	s.served = make(chan error, 1)
	err = p.router.Serve(ctx, lease, s)
	s.served <- err
	return err
}

// runServing calls test with one process that serves the only partition, and with its state.
func runServing(t *testing.T, test func(*fixture, *process, *state)) {
	run(t, 1, 1, func(f *fixture) {
		f.load = loadNothing
		f.join(1)
		f.settle(soon)
		test(f, f.processes[0], f.stateOf(f.processes[0].router, "a"))
	})
}

// stateOf makes a call for key, and returns the state on which it ran.
func (f *fixture) stateOf(router *partition.Router[*state], key string) (found *state) {
	f.Helper()
	require.NoError(f, f.do(f.Context(), router, key, func(_ context.Context, s *state) error {
		found = s
		return nil
	}))
	return found
}

// A heldCall is a call of DoLocal whose function waits for its result.
type heldCall struct {
	ctx    context.Context // of the function, or nil if that has not begun
	finish chan error
	result <-chan error
}

// hold starts a heldCall, and returns once it runs or waits for its turn.
func (f *fixture) hold(ctx context.Context, p *process, key string) *heldCall {
	c := &heldCall{finish: make(chan error, 1)}
	c.result = harness.Go(func() error {
		return p.router.DoLocal(ctx, key, func(ctx context.Context, _ *state) error {
			c.ctx = ctx
			return <-c.finish
		})
	})
	f.Cleanup(func() { close(c.finish) })
	synctest.Wait()
	return c
}

// end makes the function return err, and returns the result of the call.
func (c *heldCall) end(err error) error {
	c.finish <- err
	result := <-c.result
	synctest.Wait()
	return result
}

func TestServe_CallsTakeTurns(t *testing.T) {
	runServing(t, func(f *fixture, p *process, _ *state) {
		first := f.hold(f.Context(), p, "a")
		impatient, giveUp := context.WithCancel(f.Context())
		second := f.hold(impatient, p, "a")
		third := f.hold(f.Context(), p, "a")
		require.NotNil(f, f.hold(f.Context(), p, "b").ctx)
		require.Nil(f, third.ctx)

		giveUp()
		err := harness.Receive(f, second.result)
		require.ErrorIs(f, err, context.Canceled)
		require.ErrorContains(f, err, "did not run")
		require.NoError(f, first.end(nil))
		require.Nil(f, second.ctx)
		require.NotNil(f, third.ctx)
		require.Nil(f, f.hold(impatient, p, "c").ctx)
	})
}

func TestServe_QueueIsBounded(t *testing.T) {
	runServing(t, func(f *fixture, p *process, _ *state) {
		first := f.hold(f.Context(), p, "a")
		results := make(chan error)
		for range partition.MaxWaitingCalls + 1 {
			go func() { results <- p.router.DoLocal(f.Context(), "a", doNothing) }()
		}
		require.ErrorIs(f, <-results, coordinator.ErrLimitExceeded)
		require.NoError(f, first.end(nil))
		for range partition.MaxWaitingCalls {
			require.NoError(f, <-results)
		}
	})
}

// Comparing a detailedError with itself panics if details is a map.
type detailedError struct{ details any }

func (detailedError) Error() string { return io.EOF.Error() }

func TestServe_CallFails(t *testing.T) {
	for name, err := range map[string]error{
		"error":              io.EOF,
		"not comparable":     detailedError{map[string]int{}},
		"list with an error": errors.Join(partition.Unchanged(fs.ErrExist), io.EOF),
	} {
		t.Run(name, func(t *testing.T) {
			runServing(t, func(f *fixture, p *process, s *state) {
				failing := f.hold(f.Context(), p, "a")
				waiting := f.hold(f.Context(), p, "a")
				running := f.hold(f.Context(), p, "b")
				require.Equal(f, err, failing.end(err))
				require.ErrorIs(f, harness.Receive(f, waiting.result), partition.ErrNotOwner)
				for range 20 { // a call locks a free key only by chance once the server has stopped
					require.ErrorIs(f, p.router.DoLocal(f.Context(), "c", doNothing), partition.ErrNotOwner)
				}
				require.Error(f, s.work.Err())
				require.Empty(f, s.served)

				require.NoError(f, running.end(nil))
				require.Equal(f, err, harness.Receive(f, s.served))
				require.Greater(f, f.stateOf(p.router, "a").lease.Token(), s.lease.Token())
				require.Regexp(f, `level=ERROR.*partition.Unchanged.*EOF`, f.logs.String())
			})
		})
	}
}

func TestServe_CallPanics(t *testing.T) {
	runServing(t, func(f *fixture, p *process, s *state) {
		require.PanicsWithValue(f, "bug", func() {
			_ = p.router.DoLocal(f.Context(), "a", func(context.Context, *state) error { panic("bug") })
		})
		require.ErrorContains(f, harness.Receive(f, s.served), "panicked")
		require.NotSame(f, s, f.stateOf(p.router, "a"))
	})
}

func TestServe_Unchanged(t *testing.T) {
	runServing(t, func(f *fixture, p *process, s *state) {
		require.Equal(f, io.EOF, f.hold(f.Context(), p, "a").end(partition.Unchanged(io.EOF)))
		wrapped := fmt.Errorf("debit: %w", partition.Unchanged(io.EOF))
		require.ErrorIs(f, f.hold(f.Context(), p, "a").end(wrapped), io.EOF)
		require.NoError(f, partition.Unchanged(nil))
		require.Same(f, s, f.stateOf(p.router, "a"))
	})
}

func TestServe_UnchangedCannotHideDoubt(t *testing.T) {
	runServing(t, func(f *fixture, p *process, s *state) {
		rejected := func(tok token.Token) error { return &token.StaleError{Given: tok, Highest: tok + 1} }
		loadsAgain := func(err error) bool {
			before := s
			require.Equal(f, err, f.hold(f.Context(), p, "a").end(partition.Unchanged(err)))
			time.Sleep(soon)
			s = f.stateOf(p.router, "a")
			return s != before
		}
		require.True(f, loadsAgain(fmt.Errorf("commit: %w", token.ErrUnknownOutcome)))
		require.True(f, loadsAgain(token.ErrStale))
		require.True(f, loadsAgain(rejected(s.lease.Token())))
		require.False(f, loadsAgain(rejected(s.lease.Token()-1)), "the token is another lock's")
	})
}

func TestServe_CallerGivesUp(t *testing.T) {
	type key struct{}
	runServing(t, func(f *fixture, p *process, s *state) {
		ctx, cancel := context.WithTimeout(context.WithValue(f.Context(), key{}, "value"), time.Second)
		defer cancel()
		call := f.hold(ctx, p, "a")
		time.Sleep(time.Minute)
		require.NoError(f, call.ctx.Err())
		require.NoError(f, context.Cause(call.ctx))
		require.Equal(f, "value", call.ctx.Value(key{}))
		require.NoError(f, call.end(nil))
		require.Same(f, s, f.stateOf(p.router, "a"))
	})
}

func TestServe_PartitionMoves(t *testing.T) {
	for name, last := range map[string]error{"calls succeed": nil, "a call fails": io.EOF} {
		t.Run(name, func(t *testing.T) {
			runServing(t, func(f *fixture, p *process, s *state) {
				f.join(1)
				time.Sleep(soon)
				running := f.hold(f.Context(), p, "a")
				waiting := harness.Go(func() error {
					return f.do(f.Context(), p.router, "a", func(_ context.Context, next *state) error {
						assert.Greater(f, next.lease.Token(), s.lease.Token())
						return nil
					})
				})
				synctest.Wait()

				p.cancel()
				time.Sleep(2 * time.Second)
				require.NoError(f, running.ctx.Err())
				time.Sleep(2 * time.Second)
				require.ErrorContains(f, context.Cause(running.ctx), "still running")
				require.Empty(f, s.served)
				require.Empty(f, waiting)

				require.Equal(f, last, running.end(last))
				require.Equal(f, last, harness.Receive(f, s.served))
				require.NoError(f, harness.Receive(f, waiting))
				require.NotContains(f, f.logs.String(), "level=WARN")
			})
		})
	}
}

func TestServe_ContextEnds(t *testing.T) {
	run(t, 1, 1, func(f *fixture) {
		f.work = func(ctx context.Context, _ int, lease *coordinator.Lease) error {
			router := f.processes[0].router
			serving, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			assert.NoError(f, router.Serve(serving, lease, nil))
			assert.NoError(f, ctx.Err())
			assert.ErrorIs(f, router.DoLocal(ctx, "a", doNothing), partition.ErrNotOwner)
			<-ctx.Done()
			return nil
		}
		f.join(1)
		require.Len(f, f.settle(2*soon), 1)
	})
}

func TestServe_LeaseIsLost(t *testing.T) {
	runServing(t, func(f *fixture, p *process, s *state) {
		running := f.hold(f.Context(), p, "a")
		waiting := f.hold(f.Context(), p, "a")
		f.revoke("orders/partition/0")
		time.Sleep(time.Second)
		require.ErrorIs(f, context.Cause(running.ctx), coordinator.ErrLeaseLost)
		require.ErrorIs(f, harness.Receive(f, waiting.result), partition.ErrNotOwner)
		require.ErrorIs(f, running.end(nil), coordinator.ErrLeaseLost)
		require.ErrorIs(f, harness.Receive(f, s.served), coordinator.ErrLeaseLost)
	})
}

// After a pause, a call can arrive before any timer has reported the loss.
func TestServe_NoCallAfterPause(t *testing.T) {
	runServing(t, func(f *fixture, p *process, _ *state) {
		p.Clock().Advance(coordinator.DefaultTTL)
		require.ErrorIs(f, p.router.DoLocal(f.Context(), "a", doNothing), partition.ErrNotOwner)
	})
}

func TestServe_LateCallDoesNotReplaceNewer(t *testing.T) {
	run(t, 1, 1, func(f *fixture) {
		late := new(state)
		slowLoad := make(chan *state)
		var began atomic.Bool
		f.load = func(context.Context, *coordinator.Lease) (*state, error) {
			if began.Swap(true) {
				return new(state), nil
			}
			return <-slowLoad, nil
		}
		f.join(1)
		f.settle(soon)
		f.revoke("orders/partition/0")
		current := f.stateOf(f.processes[0].router, "a")

		slowLoad <- late
		synctest.Wait()
		require.ErrorIs(f, harness.Receive(f, late.served), coordinator.ErrLeaseLost)
		require.NoError(f, f.processes[0].router.DoLocal(f.Context(), "a", func(_ context.Context, s *state) error {
			require.Same(f, current, s)
			return nil
		}))
	})
}

func TestServe_NestedCall(t *testing.T) {
	runServing(t, func(f *fixture, p *process, _ *state) {
		inner := f.hold(f.Context(), p, "a").ctx
		other := partition.NewRouter[*state](partition.New(p.Coordinator(), "other", 1))
		for _, ctx := range []context.Context{inner, context.WithoutCancel(inner)} {
			require.ErrorIs(f, p.router.DoLocal(ctx, "b", doNothing), coordinator.ErrWouldDeadlock)
			require.ErrorIs(f, f.do(ctx, other, "b", doNothing), coordinator.ErrWouldDeadlock)
		}
	})
}

func TestServe_ErrorNeverMeansNotRun(t *testing.T) {
	runServing(t, func(f *fixture, p *process, _ *state) {
		for _, notRun := range []error{partition.ErrNotOwner, partition.ErrNoOwner} {
			both := errors.Join(notRun, &fs.PathError{Err: io.EOF})
			for _, returned := range []error{both, partition.Unchanged(both)} {
				calls := 0
				err := f.do(f.Context(), p.router, "a", func(context.Context, *state) error {
					calls++
					require.Equal(f, 1, calls)
					return returned
				})
				require.NotErrorIs(f, err, notRun)
				require.ErrorIs(f, err, io.EOF)
				require.ErrorAs(f, err, new(*fs.PathError))
			}
		}
	})
}

func TestServe_BadLease(t *testing.T) {
	runServing(t, func(f *fixture, p *process, s *state) {
		c := p.Coordinator()
		routerOf := func(name string, count int) *partition.Router[*state] {
			return partition.NewRouter[*state](partition.New(c, name, count))
		}
		// Serve would block if it accepted the lease.
		ctx, cancel := context.WithTimeout(f.Context(), time.Second)
		defer cancel()
		require.ErrorIs(f, p.router.Serve(ctx, s.lease, nil), coordinator.ErrInvalid)
		require.ErrorContains(f, partition.NewRouter[*state](p.set).Serve(ctx, s.lease, nil), "already called")
		require.ErrorContains(f, routerOf("orders", 1).Serve(ctx, s.lease, nil), "use one Set")
		require.ErrorContains(f, routerOf("other", 1).Serve(ctx, s.lease, nil), `of the set "other"`)
		require.ErrorIs(f, routerOf("orders", 2).Serve(ctx, s.lease, nil), coordinator.ErrInvalid)
		require.ErrorIs(f, p.router.Serve(ctx, nil, nil), coordinator.ErrInvalid)

		plain, err := c.Acquire(f.Context(), "other/partition/0")
		require.NoError(f, err)
		defer plain.ReleaseAsync()
		require.ErrorIs(f, routerOf("other", 1).Serve(ctx, plain, nil), coordinator.ErrInvalid)
		require.Same(f, s, f.stateOf(p.router, "a"))
	})
}
