package locktest

import (
	"runtime"
	"sync"
)

// oneProcessor counts the clusters that need GOMAXPROCS to be 1; see bubbleNeedsOneProcessor.
var oneProcessor struct {
	mu       sync.Mutex
	clusters int
	previous int // GOMAXPROCS before the first of them
}

// useOneProcessor sets GOMAXPROCS to 1. The previous value returns when every caller has called
// restore, because the clusters of parallel tests can end in any order.
func useOneProcessor() (restore func()) {
	oneProcessor.mu.Lock()
	defer oneProcessor.mu.Unlock()
	if oneProcessor.clusters == 0 {
		oneProcessor.previous = runtime.GOMAXPROCS(1)
	}
	oneProcessor.clusters++
	return func() {
		oneProcessor.mu.Lock()
		defer oneProcessor.mu.Unlock()
		oneProcessor.clusters--
		if oneProcessor.clusters == 0 {
			runtime.GOMAXPROCS(oneProcessor.previous)
		}
	}
}
