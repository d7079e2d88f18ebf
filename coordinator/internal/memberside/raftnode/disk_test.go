package raftnode

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
)

func TestDiskCheckInterval(t *testing.T) {
	for free, want := range map[uint64]time.Duration{
		0:                    250 * time.Millisecond,
		datadir.MinFreeBytes: 250 * time.Millisecond,
		1 << 29:              250 * time.Millisecond,
		1 << 30:              500 * time.Millisecond,
		2 << 30:              time.Second,
		1 << 62:              time.Second,
	} {
		require.Equal(t, want, diskCheckInterval(free), "%d bytes", free)
	}
	const writer = 1 << 30 // bytes per second
	for free := uint64(datadir.MinFreeBytes); free < 4<<30; free += 1 << 20 {
		used := uint64(diskCheckInterval(free).Seconds() * writer)
		require.GreaterOrEqual(t, free, used, "disk could fill up between checks")
	}
}
