package partition_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/partition"
)

const (
	// probeInterval is the longest time between two probes of a gate, while few gates are closed.
	// The shortest is half of that, once the gate has been closed for four times as long.
	probeInterval = 100 * time.Millisecond
	// maxResumeDelay is how soon after the end of a load all waiting calls must have been sent. The
	// next probe takes up to probeInterval. If calls are slow, two probes must then be overdue,
	// which takes 10 ms each.
	maxResumeDelay = probeInterval + 30*time.Millisecond
)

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
		slowEvery   int64 // one refusal in this many takes 200 ms more
		varies      bool  // once the gate has seen slow refusals, every third takes no time
	}{
		"loading":         {},
		"loading far off": {refusalTime: 80 * time.Millisecond},
		"some are slow":   {slowEvery: 10},
		"times vary":      {refusalTime: 90 * time.Millisecond, varies: true},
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
				began := time.Now()
				refuse := func(context.Context, partition.Owner) error {
					n := forwards.Add(1)
					if tt.slowEvery > 0 && n%tt.slowEvery == 0 {
						time.Sleep(200 * time.Millisecond)
					}
					isQuick := tt.varies && n%3 == 0 && time.Since(began) > soon
					if !isQuick {
						time.Sleep(tt.refusalTime)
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
				// The gate sends at most 20 probes a second, and one more after each that is
				// overdue. At most one in ten is. If it opened, all waiters would be forwarded.
				require.Less(f, perSecond, 30.0)
			})
		})
	}
}

// An outage is a router that has one waiting call for each partition of a large set.
type outage struct {
	forwards, finished atomic.Int64
	first              chan struct{} // closed when a call has finished
}

// startOutage returns once the gates probe at their longest intervals. It also returns the upper
// bound of those, which grows by probeInterval for every 64 closed gates.
func (f *fixture) startOutage() (o *outage, slowestProbe time.Duration) {
	f.join(1)
	f.settle(soon) // a new owner would shorten the intervals again
	_, router := f.caller(f.count)
	o = &outage{first: make(chan struct{})}
	var calls sync.WaitGroup
	f.Cleanup(calls.Wait)
	for n := range f.count {
		key := f.keyIn(n)
		calls.Go(func() {
			assert.NoError(f, router.Do(f.Context(), key, doNothing, func(ctx context.Context, _ partition.Owner) error {
				o.forwards.Add(1)
				return f.processes[0].router.DoLocal(ctx, key, doNothing)
			}))
			if o.finished.Add(1) == 1 {
				close(o.first)
			}
		})
	}
	slowestProbe = time.Duration(f.count/64) * probeInterval
	time.Sleep(5 * slowestProbe)
	return o, slowestProbe
}

// awaitFirst waits for the first call that finishes. The next probe of any loaded partition is
// accepted.
func (f *fixture) awaitFirst(o *outage, slowestProbe time.Duration) {
	f.Helper()
	began := time.Now()
	harness.Receive(f, o.first)
	require.LessOrEqual(f, time.Since(began), slowestProbe)
}

func TestDo_ForwardsDoNotGrowWithPartitions(t *testing.T) {
	const period = 5 * time.Second
	run(t, 1, 512, func(f *fixture) {
		loaded := make(chan struct{})
		f.loadUntil(loaded, nil)
		o, slowestProbe := f.startOutage()

		// Two probes of a gate are over half of slowestProbe apart, so each gate sends at most 13
		// in the period. At the full rate, it would send at least 50.
		o.forwards.Store(0)
		time.Sleep(period)
		perGate := 1 + int64(period/(slowestProbe/2))
		require.LessOrEqual(f, o.forwards.Load(), int64(f.count)*perGate)

		// The first acceptance makes all gates probe at once. If it falls into the very instant of
		// the loads, some of those probes come too early, and the next round accepts them.
		close(loaded)
		f.awaitFirst(o, slowestProbe)
		time.Sleep(maxResumeDelay)
		require.EqualValues(f, f.count, o.finished.Load())
	})
}

// The loads end in waves, as behind a semaphore, so most probes of the first round come too early.
//
// A round of probes follows the last one after probeInterval, if that has had an acceptance.
// Without an acceptance, nothing bounds the wait but slowestProbe. So the test ends one wave of
// loads before each round.
func TestDo_LargeSetResumesAfterEachLoad(t *testing.T) {
	const waves = 4
	run(t, 1, 512, func(f *fixture) {
		perWave := f.count / waves
		mayLoad := make(chan struct{}, f.count)
		f.loadUntil(mayLoad, nil)
		loadWave := func() {
			for range perWave {
				mayLoad <- struct{}{}
			}
			synctest.Wait()
		}
		o, slowestProbe := f.startOutage()

		loadWave()
		f.awaitFirst(o, slowestProbe)
		time.Sleep(probeInterval / 2)
		for wave := 2; wave <= waves; wave++ {
			loadWave()
			time.Sleep(probeInterval)
			require.EqualValues(f, wave*perWave, o.finished.Load())
		}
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
		// A probe follows the last one after at least 1 ms and an eighth of the time so far. That
		// makes 34 until the interval has reached 50 ms, and 52 in the rest of the time.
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
