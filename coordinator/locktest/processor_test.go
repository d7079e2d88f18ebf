package locktest

import (
	"runtime"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

// setProcessors sets GOMAXPROCS for a test that is not parallel.
func setProcessors(t *testing.T, n int) {
	previous := runtime.GOMAXPROCS(n)
	t.Cleanup(func() { runtime.GOMAXPROCS(previous) })
}

func TestUseOneProcessor_LastsUntilLastCallerEnds(t *testing.T) {
	setProcessors(t, 4)
	restoreFirst := useOneProcessor()
	restoreSecond := useOneProcessor()
	restoreFirst()
	require.Equal(t, 1, runtime.GOMAXPROCS(0))
	restoreSecond()
	require.Equal(t, 4, runtime.GOMAXPROCS(0))
}

func TestNew_UsesOneProcessorOnlyIfBubbleNeedsIt(t *testing.T) {
	setProcessors(t, 4)
	synctest.Test(t, func(t *testing.T) {
		New(t, 1)
		require.Equal(t, bubbleNeedsOneProcessor, runtime.GOMAXPROCS(0) == 1)
	})
	require.Equal(t, 4, runtime.GOMAXPROCS(0))
}
