package raftnode

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/member/datadir/diskspace"
)

func TestDiskCheckInterval(t *testing.T) {
	for free, want := range map[uint64]time.Duration{
		0:                      250 * time.Millisecond,
		diskspace.MinFreeBytes: 250 * time.Millisecond,
		1 << 29:                250 * time.Millisecond,
		1 << 30:                500 * time.Millisecond,
		2 << 30:                time.Second,
		1 << 62:                time.Second,
	} {
		require.Equal(t, want, diskCheckInterval(free), "%d bytes", free)
	}
	const writer = 1 << 30 // bytes per second
	for free := uint64(diskspace.MinFreeBytes); free < 4<<30; free += 1 << 20 {
		used := uint64(diskCheckInterval(free).Seconds() * writer)
		require.GreaterOrEqual(t, free, used, "disk could fill up between checks")
	}
}

func TestTransferBackoff(t *testing.T) {
	const attempt = 10 * time.Second
	start := time.Now()
	at := func(seconds int) time.Time { return start.Add(time.Duration(seconds) * time.Second) }

	t.Run("constant while transfers fail", func(t *testing.T) {
		var o transferBackoff
		require.False(t, o.due(at(0), false, attempt), "not the leader")
		require.True(t, o.due(at(1), true, attempt))
		require.False(t, o.due(at(10), true, attempt))
		require.True(t, o.due(at(11), true, attempt))
		require.False(t, o.due(at(20), true, attempt))
		require.True(t, o.due(at(21), true, attempt))
	})
	t.Run("doubles when the leadership returns", func(t *testing.T) {
		var o transferBackoff
		var pauses []int
		last := 0
		require.True(t, o.due(at(0), true, attempt))
		for second := 1; len(pauses) < 6; second++ {
			require.False(t, o.due(at(second), false, attempt))
			if o.due(at(second), true, attempt) {
				pauses = append(pauses, second-last)
				last = second
			}
		}
		require.Equal(t, []int{10, 20, 40, 60, 60, 60}, pauses)
	})
	t.Run("never below the initial interval", func(t *testing.T) {
		var o transferBackoff
		const slow = 2 * maxTransferBackoff
		require.True(t, o.due(at(0), true, slow))
		require.False(t, o.due(at(1), false, slow))
		require.False(t, o.due(at(119), true, slow))
		require.True(t, o.due(at(120), true, slow))
		require.False(t, o.due(at(121), false, slow))
		require.False(t, o.due(at(239), true, slow))
		require.True(t, o.due(at(240), true, slow))
	})
}
