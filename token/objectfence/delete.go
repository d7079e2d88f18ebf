package objectfence

import (
	"fmt"
	"runtime/debug"
	"sync"
	"sync/atomic"
)

// maxConcurrentDeletes limits the requests that one call of deleteEach has in progress.
const maxConcurrentDeletes = 32

// deleteEach calls tryDelete concurrently for the names, and counts the calls that report a
// deletion. After an error it starts no more calls. It waits for those in progress, so that the
// count is complete, and returns the first error.
func deleteEach(names []Name, tryDelete func(Name) (deleted bool, err error)) (int64, error) {
	var (
		calls    sync.WaitGroup
		count    atomic.Int64
		firstErr atomic.Pointer[error]
	)
	fail := func(err error) { firstErr.CompareAndSwap(nil, &err) }
	slots := make(chan struct{}, maxConcurrentDeletes)
	for _, name := range names {
		slots <- struct{}{}
		if firstErr.Load() != nil {
			break
		}
		calls.Go(func() {
			defer func() {
				if p := recover(); p != nil { // no caller can recover a panic on this goroutine
					fail(fmt.Errorf("objectfence: delete %s: panic: %v\n%s", name, p, debug.Stack()))
				}
				<-slots
			}()
			deleted, err := tryDelete(name)
			switch {
			case err != nil:
				fail(err)
			case deleted:
				count.Add(1)
			}
		})
	}
	calls.Wait()
	if err := firstErr.Load(); err != nil {
		return count.Load(), *err
	}
	return count.Load(), nil
}
