package clock

import (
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

func TestSystem_Monotonic(t *testing.T) {
	last := System{}.Now()
	for range 10_000 {
		now := System{}.Now()
		require.GreaterOrEqual(t, now, last)
		last = now
	}
}

func TestInstant_Arithmetic(t *testing.T) {
	i := Instant(5 * time.Second)
	require.Equal(t, i, i.Add(time.Second).Add(-time.Second))
	require.Equal(t, 2*time.Second, i.Add(2*time.Second).Sub(i))
}

func TestSystem_FollowsBubble(t *testing.T) {
	const sleep = 100 * 365 * 24 * time.Hour // ends after the real date
	before := System{}.Now()
	synctest.Test(t, func(t *testing.T) {
		start := System{}.Now()
		time.Sleep(sleep)
		require.Equal(t, sleep, System{}.Now().Sub(start))
	})
	require.False(t, InBubble())
	require.Less(t, System{}.Now().Sub(before), time.Hour, "the bubble changed the real clock")
}

func TestIsVirtual_WallClockOutOfRange(t *testing.T) {
	for _, year := range []int{1800, 2200} {
		require.False(t, isVirtual(time.Date(year, time.January, 1, 0, 0, 0, 0, time.UTC)), year)
	}
}
