package locktest_test

import (
	"math"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/locktest"
)

func TestClock(t *testing.T) {
	t.Parallel()
	runInBubble(t, "advance", func(t *testing.T) {
		clock := locktest.New(t, 1).Node(1).Clock()
		before := clock.Elapsed()
		clock.Advance(time.Hour)
		require.Equal(t, before+time.Hour, clock.Elapsed())
	})
	runInBubble(t, "freeze and thaw", func(t *testing.T) {
		clock := locktest.New(t, 1).Node(1).Clock()
		clock.Freeze()
		frozen := clock.Elapsed()
		time.Sleep(time.Second)
		clock.Freeze()
		require.Equal(t, frozen, clock.Elapsed())
		clock.Advance(time.Second)
		require.Equal(t, frozen+time.Second, clock.Elapsed())
		clock.SetRate(2)
		require.Equal(t, frozen+time.Second, clock.Elapsed())
		clock.Thaw()
		time.Sleep(time.Second)
		require.Equal(t, frozen+3*time.Second, clock.Elapsed())
	})
	runInBubble(t, "rate", func(t *testing.T) {
		clock := locktest.New(t, 1).Node(1).Clock()
		start := clock.Elapsed()
		time.Sleep(time.Second)
		clock.SetRate(0.5)
		time.Sleep(time.Second)
		require.Equal(t, start+1500*time.Millisecond, clock.Elapsed())
	})
	t.Run("monotonic", func(t *testing.T) { // in real time, which advances between calls
		clock := locktest.New(t, 1).Node(1).Clock()
		stop := make(chan struct{})
		var changing sync.WaitGroup
		changing.Go(func() {
			for i := 0; ; i++ {
				select {
				case <-stop:
					return
				default:
				}
				switch i % 5 {
				case 0:
					clock.SetRate(1000)
				case 1:
					clock.SetRate(0.001)
				case 2:
					clock.Freeze()
				case 3:
					clock.Thaw()
				case 4:
					clock.Advance(1)
				}
			}
		})
		last := clock.Elapsed()
		for range 10_000 {
			now := clock.Elapsed()
			require.GreaterOrEqual(t, now, last)
			last = now
		}
		close(stop)
		changing.Wait()
	})
	runInBubble(t, "invalid arguments", func(t *testing.T) {
		for _, misuse := range []func(*locktest.Clock){
			func(c *locktest.Clock) { c.Advance(-1) },
			func(c *locktest.Clock) { c.SetRate(0) },
			func(c *locktest.Clock) { c.SetRate(-1) },
			func(c *locktest.Clock) { c.SetRate(math.NaN()) },
		} {
			require.True(t, runWithFakeT(t, func(t testing.TB) { misuse(locktest.New(t, 1).Node(1).Clock()) }).Failed())
		}
	})
}

func TestClock_ControlsLeaseValidity(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := locktest.New(t, 1)
		lease, err := c.Node(1).Coordinator().Acquire(testContext(t), "key")
		require.NoError(t, err)
		c.Node(1).Clock().Advance(coordinator.DefaultTTL)
		require.False(t, lease.Held())
		require.ErrorIs(t, lease.Err(), coordinator.ErrLeaseLost)

		// After restart.
		clock := c.Node(1).Clock()
		c.Node(1).Restart()
		require.Same(t, clock, c.Node(1).Clock())
		lease, err = c.Node(1).Coordinator().Acquire(testContext(t), "key")
		require.NoError(t, err)
		clock.Advance(coordinator.DefaultTTL)
		require.False(t, lease.Held())

		// Wall clock.
		elapsed := clock.Elapsed()
		for _, shift := range []time.Duration{3 * time.Hour, -5 * time.Hour} { // shifts accumulate
			clock.ShiftWall(shift)
		}
		require.Less(t, clock.Elapsed()-elapsed, time.Hour, "ShiftWall moved the monotonic clock")
		lease, err = c.Node(1).Coordinator().Acquire(testContext(t), "shown")
		require.NoError(t, err)
		info, err := c.Node(1).Coordinator().Inspect(testContext(t), "shown")
		require.NoError(t, err)
		require.WithinDuration(t, time.Now().Add(-2*time.Hour), info.Holder.Since, time.Second)
		require.True(t, lease.Held())
	})
}
