package raftnode

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// startedAt is the result of a fake barrier.
type startedAt struct{ time.Time }

func (s startedAt) Error() string { return s.String() }

func TestSharedBarriers(t *testing.T) {
	const reads, interval = 1000, barrierSpacing / 100
	for name, tc := range map[string]struct {
		duration time.Duration // of a barrier
		maxDelay time.Duration // from a call to the start of its barrier
	}{
		"short": {barrierSpacing / 4, barrierSpacing / 4},
		"long":  {time.Second, barrierSpacing},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var barriers sharedBarriers
				var calls atomic.Int32
				barrier := func(context.Context) error {
					calls.Add(1)
					defer time.Sleep(tc.duration)
					return startedAt{time.Now()}
				}
				var wg sync.WaitGroup
				for range reads {
					wg.Go(func() {
						called := time.Now()
						var started startedAt
						assert.ErrorAs(t, barriers.wait(t.Context(), barrier), &started)
						assert.WithinRange(t, started.Time, called, called.Add(tc.maxDelay))
					})
					time.Sleep(interval)
				}
				wg.Wait()
				require.LessOrEqual(t, int(calls.Load()), int(reads*interval/tc.maxDelay)+2)
			})
		})
	}
}

// A waiting barrier makes a follower ping its leader, so it must not outlast its reads.
func TestSharedBarriers_EndsWithLastCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var barriers sharedBarriers
		var running atomic.Int32
		barrier := func(ctx context.Context) error {
			running.Add(1)
			defer running.Add(-1)
			wait.Sleep(ctx, time.Hour)
			return ctx.Err()
		}
		// The first call has its own barrier, and the others share one.
		for _, timeout := range []time.Duration{time.Second, time.Second, 3 * time.Second} {
			go func() {
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				defer cancel()
				assert.ErrorIs(t, barriers.wait(ctx, barrier), context.DeadlineExceeded)
			}()
			synctest.Wait()
		}
		for _, want := range []int{1, 0} {
			time.Sleep(2 * time.Second)
			require.EqualValues(t, want, running.Load())
		}
	})
}

// Each ReadIndex request makes the leader send heartbeats.
func TestRead_SharesBarrier(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const reads = 1000
		c := startLedIn(t, "abc")
		leader := c.peers[1]
		leader.read(1)
		sent := func() uint64 { return c.network.Stats(c.address(1), c.address(2)).Bytes }
		before := sent()
		start := time.Now()
		var wg sync.WaitGroup
		for range reads {
			wg.Go(func() { assert.NoError(t, leader.node.Read(t.Context(), 1, func(*statemachine.Machine) {})) })
			time.Sleep(barrierSpacing / reads)
		}
		wg.Wait()
		require.LessOrEqual(t, time.Since(start), regionRoundTrip+2*barrierSpacing)
		require.Less(t, sent()-before, uint64(5*reads), "bytes")
	})
}
