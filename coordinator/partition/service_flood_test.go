package partition_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/internal/testutil"
)

// compute uses the processor for about d. Unlike a loop until a deadline, it does not count the
// time during which other goroutines run.
func compute(d time.Duration) {
	const step = 100 * time.Microsecond
	for range d / step {
		for began := time.Now(); time.Since(began) < step; {
			continue
		}
	}
}

// computeOnOneProcessor runs a Service whose handler computes for handlerTime, on one processor. It
// returns the function that makes a call. The test fails if the process loses a lease.
//
// Such a test needs real time, because computing takes no virtual time. It must not run in
// parallel.
func computeOnOneProcessor(t *testing.T, handlerTime time.Duration, isRemote bool) (call func(key int) error) {
	const timeout = 20 * time.Second
	testutil.Nightly(t)
	processors := runtime.GOMAXPROCS(1)
	t.Cleanup(func() { runtime.GOMAXPROCS(processors) })
	cluster := locktest.New(t, 1)
	c := cluster.Node(1).Coordinator()
	lease, err := c.Acquire(t.Context(), "other work")
	require.NoError(t, err)

	cfg := partition.ServiceConfig{Clients: []string{"teller"}}
	service := partition.NewService[*coordinator.Lease](partition.New(c, "bank", bankPartitions), cfg)
	method := service.Handle("compute", func(context.Context, *coordinator.Lease, string, int) (int, error) {
		compute(handlerTime)
		return 0, nil
	})
	if isRemote {
		teller := cluster.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Name = "teller" }).Coordinator()
		method = partition.NewService[int](partition.New(teller, "bank", bankPartitions), cfg).Method[int, int]("compute")
	}
	returned := harness.Go(func() error { return service.Run(t.Context(), keepLease) })
	t.Cleanup(func() {
		assert.NoError(t, lease.Release(context.Background()), "the process has lost a lease")
		assert.ErrorIs(t, <-returned, context.Canceled)
	})
	call = func(key int) error {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		_, err := method(ctx, fmt.Sprint(key), 0)
		return err
	}
	for key := range 10 * bankPartitions { // until the partitions have loaded
		require.NoError(t, call(key))
	}
	return call
}

func TestService_FloodCostsNoLease(t *testing.T) {
	const (
		callers   = 8000
		floodTime = 2 * coordinator.DefaultTTL
	)
	for _, handlerTime := range []time.Duration{2 * time.Millisecond, 50 * time.Millisecond} {
		t.Run(handlerTime.String(), func(t *testing.T) {
			call := computeOnOneProcessor(t, handlerTime, false)
			var succeeded, refused atomic.Int64
			began := time.Now()
			harness.Parallel(callers, func(i int) {
				for time.Since(began) < floodTime {
					err := call(i)
					if err == nil {
						succeeded.Add(1)
					} else if errors.Is(err, coordinator.ErrLimitExceeded) {
						refused.Add(1)
					}
				}
			})
			t.Logf("%d calls succeeded, and %d were refused", succeeded.Load(), refused.Load())
			require.Positive(t, succeeded.Load())
			require.Positive(t, refused.Load())
		})
	}
}

// A round of the scheduler takes up to a second, so 16 starts in each would be too few. The calls
// are remote, so that many arrive at once.
func TestService_FloodOfQuickCallsBesideOtherWork(t *testing.T) {
	const (
		computingGoroutines = 50
		calls               = 500
	)
	call := computeOnOneProcessor(t, 0, true)
	ctx, stop := context.WithCancel(t.Context())
	var computing sync.WaitGroup
	defer computing.Wait()
	defer stop()
	for range computingGoroutines {
		computing.Go(func() {
			for ctx.Err() == nil {
				compute(time.Millisecond)
			}
		})
	}
	harness.Parallel(calls, func(i int) { assert.NoError(t, call(i)) })
}
