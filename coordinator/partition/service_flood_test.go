package partition_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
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

// compute uses the processor for about d. Unlike a loop until a deadline, it does not count the time
// during which other goroutines run.
func compute(d time.Duration) {
	const step = 100 * time.Microsecond
	for range d / step {
		for began := time.Now(); time.Since(began) < step; {
			continue
		}
	}
}

// This test needs real time, because computing takes no virtual time. It changes GOMAXPROCS, so it
// does not run in parallel.
func TestService_FloodCostsNoLease(t *testing.T) {
	testutil.Nightly(t)
	const (
		callers   = 8000
		timeout   = 5 * time.Second
		floodTime = coordinator.DefaultTTL + timeout
	)
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	for _, handlerTime := range []time.Duration{2 * time.Millisecond, 50 * time.Millisecond} {
		t.Run(handlerTime.String(), func(t *testing.T) {
			c := locktest.New(t, 1).Node(1).Coordinator()
			lease, err := c.Acquire(t.Context(), "other work")
			require.NoError(t, err)
			defer lease.Release(t.Context())

			service := partition.NewService[*coordinator.Lease](partition.New(c, "bank", bankPartitions), partition.ServiceConfig{})
			call := service.Handle("compute", func(context.Context, *coordinator.Lease, string, int) (int, error) {
				compute(handlerTime)
				return 0, nil
			})
			running, stop := context.WithCancel(t.Context())
			returned := harness.Go(func() error { return service.Run(running, keepLease) })

			var succeeded, refused atomic.Int64
			began := time.Now()
			harness.Parallel(callers, func(i int) {
				for time.Since(began) < floodTime {
					ctx, cancel := context.WithTimeout(t.Context(), timeout)
					_, err := call(ctx, fmt.Sprint(i), 0)
					cancel()
					if err == nil {
						succeeded.Add(1)
					} else if errors.Is(err, coordinator.ErrLimitExceeded) {
						refused.Add(1)
					}
				}
			})
			t.Logf("%d calls succeeded, and %d were refused", succeeded.Load(), refused.Load())
			assert.NoError(t, lease.Err())
			assert.Positive(t, succeeded.Load())
			assert.Positive(t, refused.Load())
			stop()
			require.ErrorIs(t, harness.Receive(t, returned), context.Canceled)
		})
	}
}
