package partition_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/partition"
)

// maxResumeDelay is how soon after the end of a load all waiting calls must have been sent.
const maxResumeDelay = 130 * time.Millisecond

// loadUntil makes every load wait for done, or fail until then if err is not nil.
func (f *fixture) loadUntil(done <-chan struct{}, err error) {
	f.load = func(ctx context.Context, _ *coordinator.Lease) (*state, error) {
		if err != nil {
			return nil, err
		}
		select {
		case <-done:
			return new(state), nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func TestDo_ForwardsDoNotGrowWithWaiters(t *testing.T) {
	const (
		waiters = 2000
		period  = 10 * time.Second
	)
	for name, tt := range map[string]struct {
		loadErr     error
		crashes     bool
		refusalTime time.Duration
		slowEvery   int64         // one refusal in this many takes 200 ms more
		jitter      time.Duration // each refusal takes up to this much more
	}{
		"loading":         {},
		"loading far off": {refusalTime: 80 * time.Millisecond},
		"some are slow":   {slowEvery: 10},
		"times vary":      {jitter: 100 * time.Millisecond},
		"cannot load":     {loadErr: io.EOF},
		"crashed":         {crashes: true},
		"dials time out":  {crashes: true, refusalTime: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, 1, func(f *fixture) {
				f.loadUntil(nil, tt.loadErr)
				f.join(1)
				time.Sleep(soon)
				if tt.crashes {
					f.processes[0].Kill()
				}
				var forwards atomic.Int64
				refuse := func(context.Context, partition.Owner) error {
					if n := forwards.Add(1); tt.slowEvery > 0 && n%tt.slowEvery == 0 {
						time.Sleep(200 * time.Millisecond)
					}
					time.Sleep(tt.refusalTime)
					if tt.jitter > 0 {
						time.Sleep(rand.N(tt.jitter))
					}
					return partition.ErrNotOwner
				}
				_, router := f.caller(f.count)
				ctx, cancel := context.WithCancel(f.Context())
				var calls sync.WaitGroup
				for i := range waiters {
					calls.Go(func() {
						assert.ErrorIs(f, router.Do(ctx, fmt.Sprint(i), doNothing, refuse), partition.ErrNoOwner)
					})
				}

				time.Sleep(soon)
				before := forwards.Load()
				time.Sleep(period)
				perSecond := float64(forwards.Load()-before) / period.Seconds()
				cancel()
				calls.Wait()
				require.Positive(f, perSecond)
				require.Less(f, perSecond, 30.0)
			})
		})
	}
}

func TestDo_ForwardsDoNotGrowWithPartitions(t *testing.T) {
	run(t, 1, 512, func(f *fixture) {
		loaded := make(chan struct{})
		f.loadUntil(loaded, nil)
		f.join(1)
		_, router := f.caller(f.count)
		var forwards, finished atomic.Int64
		const waiters = 1000
		for i := range waiters {
			go func() {
				defer finished.Add(1)
				key := fmt.Sprint(i)
				assert.NoError(f, router.Do(f.Context(), key, doNothing, func(ctx context.Context, _ partition.Owner) error {
					forwards.Add(1)
					return f.processes[0].router.DoLocal(ctx, key, doNothing)
				}))
			}()
		}

		time.Sleep(5 * time.Second)
		forwards.Store(0)
		time.Sleep(5 * time.Second)
		require.Less(f, forwards.Load(), int64(5*1000))
		close(loaded)
		time.Sleep(maxResumeDelay)
		require.EqualValues(f, waiters, finished.Load())
	})
}

// The loads end one after another, as behind a semaphore, so most first probes come too early.
func TestDo_LargeSetResumesAfterEachLoad(t *testing.T) {
	const loadInterval = 200 * time.Microsecond
	run(t, 1, 1024, func(f *fixture) {
		databaseUp := make(chan struct{})
		var loads atomic.Int64
		f.load = func(context.Context, *coordinator.Lease) (*state, error) {
			<-databaseUp
			time.Sleep(time.Duration(loads.Add(1)) * loadInterval)
			return new(state), nil
		}
		f.join(1)
		_, router := f.caller(f.count)
		const waiters = 2000
		var finished atomic.Int64
		var calls sync.WaitGroup
		defer calls.Wait()
		for i := range waiters {
			calls.Go(func() {
				defer finished.Add(1)
				assert.NoError(f, f.do(f.Context(), router, fmt.Sprint(i), doNothing))
			})
		}

		time.Sleep(10 * time.Second)
		close(databaseUp)
		time.Sleep(time.Duration(f.count)*loadInterval + maxResumeDelay)
		require.EqualValues(f, waiters, finished.Load())
	})
}

// The calls are slow, so none can wait for the answer to another.
func TestDo_WaitersGoOnAfterLoad(t *testing.T) {
	run(t, 1, 1, func(f *fixture) {
		loaded := make(chan struct{})
		f.loadUntil(loaded, nil)
		f.join(1)
		_, remote := f.caller(f.count)
		var began atomic.Int64
		slow := func(context.Context, *state) error {
			began.Add(1)
			time.Sleep(time.Second)
			return nil
		}
		const waiters = 2000
		routers := []*partition.Router[*state]{remote, f.processes[0].router}
		var calls sync.WaitGroup
		defer calls.Wait()
		for i := range waiters {
			calls.Go(func() { assert.NoError(f, f.do(f.Context(), routers[i%2], fmt.Sprint(i), slow)) })
		}

		time.Sleep(10 * time.Second)
		close(loaded)
		time.Sleep(maxResumeDelay)
		require.EqualValues(f, waiters, began.Load())
	})
}

// Calls arrive all the time, so the oldest always has less time left than a forward takes.
func TestDo_WaitersTimeOutWhileOthersArrive(t *testing.T) {
	const (
		callInterval = 2 * time.Millisecond
		forwardTime  = 5 * time.Millisecond
	)
	run(t, 1, 1, func(f *fixture) {
		f.join(1)
		_, router := f.caller(f.count)
		var isLoaded atomic.Bool
		var forwards, accepted atomic.Int64
		forward := func(ctx context.Context, _ partition.Owner) error {
			forwards.Add(1)
			time.Sleep(forwardTime)
			if ctx.Err() != nil {
				return ctx.Err()
			}
			if !isLoaded.Load() {
				return partition.ErrNotOwner
			}
			accepted.Add(1)
			return nil
		}
		var calls sync.WaitGroup
		defer calls.Wait()
		traffic := func(d time.Duration) {
			for range d / callInterval {
				calls.Go(func() {
					ctx, cancel := context.WithTimeout(f.Context(), time.Second)
					defer cancel()
					_ = router.Do(ctx, "a", doNothing, forward)
				})
				time.Sleep(callInterval)
			}
		}
		traffic(3 * time.Second)
		require.Less(f, forwards.Load(), int64(100))
		isLoaded.Store(true)
		traffic(time.Second)
		require.Greater(f, accepted.Load(), int64(500))
	})
}

func TestDo_RefusalDuringOutageDelaysNobody(t *testing.T) {
	runServing(t, func(f *fixture, _ *process, _ *state) {
		_, router := f.caller(f.count)
		f.stateOf(router, "a")
		f.cluster.Node(1).Kill()

		began := time.Now()
		answers := []error{partition.ErrNotOwner, nil}
		require.NoError(f, router.Do(f.Context(), "a", doNothing, func(context.Context, partition.Owner) error {
			answer := answers[0]
			answers = answers[1:]
			return answer
		}))
		f.stateOf(router, "b")
		require.Less(f, time.Since(began), maxResumeDelay)
	})
}

func TestDo_LookupOutlastsItsCallers(t *testing.T) {
	runServing(t, func(f *fixture, _ *process, _ *state) {
		node, router := f.caller(f.count)
		f.cluster.Delay(node.ID(), 1, 400*time.Millisecond, 400*time.Millisecond)
		var err error
		for range 10 {
			time.Sleep(time.Second)
			ctx, cancel := context.WithTimeout(f.Context(), 50*time.Millisecond)
			err = f.do(ctx, router, "a", doNothing)
			cancel()
		}
		require.NoError(f, err)
	})
}

func TestDo_ErrorSaysWhyNobodyServes(t *testing.T) {
	run(t, 1, 1, func(f *fixture) {
		f.loadUntil(nil, nil)
		f.join(1)
		owner := f.processes[0]
		_, remote := f.caller(f.count)
		refuse := func(context.Context, partition.Owner) error {
			return errors.Join(partition.ErrNotOwner, errors.New("connection refused"))
		}
		for router, reason := range map[*partition.Router[*state]]string{remote: "connection refused", owner.router: "its lease belongs to"} {
			ctx, cancel := context.WithTimeout(f.Context(), soon)
			err := router.Do(ctx, "a", doNothing, refuse)
			cancel()
			require.ErrorIs(f, err, partition.ErrNoOwner)
			require.NotErrorIs(f, err, partition.ErrNotOwner)
			require.ErrorContains(f, err, owner.value())
			require.ErrorContains(f, err, reason)
		}
	})
}

func TestDo_FailedLookupEndsAllWaiters(t *testing.T) {
	policy := harness.NewPolicyFile(t, `"caller": {"read": ["orders/roster"]}`)
	run(t, 1, 64, func(f *fixture) {
		node := f.cluster.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Name = "caller" })
		router := partition.NewRouter[*state](partition.New(node.Coordinator(), "orders", f.count))
		ctx, cancel := context.WithTimeout(f.Context(), soon)
		defer cancel()
		harness.Parallel(2000, func(i int) {
			assert.ErrorIs(f, f.do(ctx, router, fmt.Sprint(i), doNothing), coordinator.ErrPermissionDenied)
		})
	}, policy.Option())
}
