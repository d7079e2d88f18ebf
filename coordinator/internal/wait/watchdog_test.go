package wait

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestWatchdog_Since(t *testing.T) {
	var p Watchdog
	_, busy := p.Since()
	require.False(t, busy)
	for range 3 {
		before := time.Now()
		p.Begin()
		after := time.Now()
		since, busy := p.Since()
		require.True(t, busy)
		require.False(t, since.Before(before) || since.After(after), "%v, not in %v to %v", since, before, after)
		again, _ := p.Since()
		require.Equal(t, since, again)
		p.End()
		_, busy = p.Since()
		require.False(t, busy)
	}
}

func BenchmarkBeginEnd(b *testing.B) {
	var p Watchdog
	for range b.N {
		p.Begin()
		p.End()
	}
}
