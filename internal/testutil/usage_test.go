package testutil

import (
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTheHeapIsCounted(t *testing.T) {
	const size = 64 << 20
	before := HeapBytes()
	kept := make([]byte, size)
	require.InDelta(t, size, HeapBytes()-before, size/8)
	runtime.KeepAlive(kept)
	require.InDelta(t, before, HeapBytes(), size/8)
}

func TestWorkTakesProcessorTime(t *testing.T) {
	before := CPUTime()
	for CPUTime() == before { // the system counts in steps
		runtime.GC()
	}
	require.Greater(t, CPUTime(), before)
}
