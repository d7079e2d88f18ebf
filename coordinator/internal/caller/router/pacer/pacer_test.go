package pacer

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	m.Run()
}

func TestPacer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var woken atomic.Int32
		p, wake := New(2), func() { woken.Add(1) }
		a, b, c := p.Add(wake), p.Add(wake), p.Add(wake)
		const settled, inflight, ready, empty = true, false, true, false

		require.True(t, a.Step(settled, ready))
		require.True(t, a.Step(inflight, ready), "a single group is not paced")
		require.True(t, b.Step(settled, ready))
		require.False(t, c.Step(settled, ready))
		require.False(t, a.Step(settled, ready), "a must not pass c")
		require.Zero(t, woken.Load())

		b.Step(settled, empty)
		require.EqualValues(t, 2, woken.Swap(0))
		require.True(t, a.Step(settled, ready))
		require.True(t, c.Step(settled, ready))

		// a and c never settle. They delay b only once.
		require.False(t, b.Step(settled, ready))
		time.Sleep(MaxDelay)
		synctest.Wait()
		require.EqualValues(t, 1, woken.Load())
		for range 3 {
			require.True(t, b.Step(settled, ready))
			require.True(t, a.Step(inflight, ready))
			require.True(t, c.Step(inflight, ready))
		}
	})
}
