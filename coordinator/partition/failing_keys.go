package partition

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/guard"
)

const (
	// holdTime is for how long a partition is served before its first failing key is released.
	holdTime = maxReloadDelay
	// releaseInterval is the time between the releases of two keys.
	releaseInterval = 5 * time.Millisecond
	// maxFailingKeys is the number of keys that one partition remembers.
	maxFailingKeys = 32
)

// failingKeys is the queue of a partition's keys whose calls have made it load again. The zero
// value is ready to use.
//
// Suppose that a caller repeats a call that always fails. It is waiting when each load ends, so the
// partition would fail again before the calls for other keys arrive. So:
//
//  1. The key of a failed call joins the end of the queue.
//  2. After the next load, all keys in the queue are held back, while the other keys are served.
//  3. After holdTime, they are released one at a time, and each then leaves the queue.
//
// If a call fails during step 3, the keys that were not released stay for the next load. Otherwise
// two keys could fail in turn, each right after a load. If all were released together, a key that
// had failed only once could lose the race against one that always fails, after every load.
//
// If a call for another key fails during step 2, the time so far counts after the next load.
// Otherwise a failure of a new key in each holdTime would keep the whole queue waiting.
type failingKeys struct {
	mu   sync.Mutex
	keys []string
	held time.Duration // for how long the first key has been held after earlier loads
}

// add puts key at the end of the queue. If that is full, it forgets the first key.
func (f *failingKeys) add(key string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if slices.Contains(f.keys, key) {
		return
	}
	if len(f.keys) == maxFailingKeys {
		f.keys = slices.Delete(f.keys, 0, 1)
	}
	f.keys = append(f.keys, key)
}

// hold locks the keys in locks, which must be unused, and releases them in the background. It does
// not block. ctx ends when the server stops, after which no call needs the remaining keys.
func (f *failingKeys) hold(ctx context.Context, locks *guard.KeyMutex) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.keys) == 0 {
		return
	}
	keys := slices.Clone(f.keys)
	unlocks := make([]func(), len(keys))
	for i, key := range keys {
		unlocks[i], _ = locks.Lock(context.Background(), key) // cannot fail for a free key
	}
	// A key must not leave the queue while its caller may still be waiting at a gate.
	delay := max(holdTime-f.held, maxProbeInterval)
	go func() {
		for i, key := range keys {
			if !f.awaitRelease(ctx, key, delay) {
				return
			}
			unlocks[i]()
			delay = releaseInterval
		}
	}()
}

// awaitRelease waits for delay, and removes key from the queue. It reports false if ctx ends first.
func (f *failingKeys) awaitRelease(ctx context.Context, key string, delay time.Duration) bool {
	began := time.Now()
	isDue := wait.Sleep(ctx, delay)

	f.mu.Lock()
	defer f.mu.Unlock()
	if !isDue {
		f.held += time.Since(began)
		return false
	}
	f.held = 0
	f.keys = slices.DeleteFunc(f.keys, func(k string) bool { return k == key })
	return true
}
