package router

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestPacer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var woken atomic.Int32
		p, wake := NewPacer(2), func() { woken.Add(1) }
		a, b, c := p.Add(wake), p.Add(wake), p.Add(wake)
		const settled, inflight, ready, empty = true, false, true, false
		const heavy = 100 // commands

		require.True(t, a.Step(settled, ready, heavy))
		require.True(t, a.Step(inflight, ready, heavy), "a single group is not paced")
		require.True(t, b.Step(settled, ready, heavy))
		require.False(t, c.Step(settled, ready, heavy))
		require.False(t, a.Step(settled, ready, heavy), "a must not pass c")
		require.Zero(t, woken.Load())

		b.Step(settled, empty, heavy)
		require.EqualValues(t, 2, woken.Swap(0))
		require.True(t, a.Step(settled, ready, heavy))
		require.True(t, c.Step(settled, ready, heavy))

		// a and c never settle. They delay b only once.
		require.False(t, b.Step(settled, ready, heavy))
		synctest.Sleep(MaxPacingDelay)
		require.EqualValues(t, 1, woken.Load())
		for range 3 {
			require.True(t, b.Step(settled, ready, heavy))
			require.True(t, a.Step(inflight, ready, heavy))
			require.True(t, c.Step(inflight, ready, heavy))
		}
	})
}

func TestPacer_DelayDependsOnLoad(t *testing.T) {
	tests := []struct {
		name     string
		commands int // in the first group; the others have one each
		want     time.Duration
	}{
		{"one request for all groups", 1, 0},
		{"light", minPacedLoad, 0},
		{"moderate", minPacedLoad + 1, 2 * time.Millisecond},
		{"heavy", 1000, MaxPacingDelay},
	}
	for _, tc := range tests {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := NewPacer(2)
				woken := make(chan struct{}, 1)
				add := func() *PacedGroup { return p.Add(func() { woken <- struct{}{} }) }
				start := time.Now()
				require.True(t, add().Step(true, true, tc.commands))
				require.True(t, add().Step(true, true, 1))
				if !add().Step(true, true, 1) {
					<-woken
				}
				require.Equal(t, tc.want, time.Since(start))
			})
		})
	}
}
