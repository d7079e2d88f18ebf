package partition

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/guard"
)

const (
	// holdTime is how long after a load the first failing key is released.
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
type failingKeys struct {
	mu   sync.Mutex
	keys []string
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
	f.keys = append(f.keys, strings.Clone(key))
}

func (f *failingKeys) remove(key string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.keys = slices.DeleteFunc(f.keys, func(k string) bool { return k == key })
}

// hold locks the keys in locks, which must be unused, and releases them in the background until ctx
// is done. It does not block.
func (f *failingKeys) hold(ctx context.Context, locks *guard.KeyMutex) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for i, key := range f.keys {
		unlock, _ := locks.Lock(context.Background(), key) // cannot fail for a free key
		go func() {
			if wait.Sleep(ctx, holdTime+time.Duration(i)*releaseInterval) {
				f.remove(key)
				unlock()
			}
		}()
	}
}
