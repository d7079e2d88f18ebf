package relay

import (
	"context"
	"sync/atomic"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/fair"
)

// The size classes of log entries. Each is four times as large as the previous one,
// and the last includes all larger entries.
const (
	sizeClasses   = 6
	minClassBytes = 256
	windowBytes   = 512 << 10 // per class
)

// windows provides flow control for one group. Raft can commit entries faster than a
// replica applies them, and renewals would wait behind the backlog. Each size class
// has its own window, so small entries do not wait for the slots of large ones.
type windows [sizeClasses]*window

// window limits the entries that have been proposed but not yet applied.
type window struct {
	slots *fair.Semaphore // one for each entry
	// usable counts the free slots other than those of failed proposals. A proposal that timed out
	// may still be in the backlog, so its slot is reused only after the replica has caught up.
	usable atomic.Int32
}

// classBytes returns the size of the largest entry in a class other than the last.
func classBytes(class int) int { return minClassBytes << (2 * class) }

func newWindows() (ws windows) {
	for i := range ws {
		slots := windowBytes / classBytes(i)
		ws[i] = &window{slots: fair.NewSemaphore(slots)}
		ws[i].usable.Store(int32(slots))
	}
	return ws
}

func (ws *windows) forSize(bytes int) *window {
	i := 0
	for i < sizeClasses-1 && bytes > classBytes(i) {
		i++
	}
	return ws[i]
}

// tryAcquire takes a slot if that needs no waiting.
func (w *window) tryAcquire() bool {
	if !w.slots.TryAcquire() {
		return false
	}
	if !w.takeUsable() {
		w.slots.Release()
		return false
	}
	return true
}

// acquire waits for a slot, in turn with other tenants. Before it reuses the slot of a failed proposal,
// it calls catchUp, which must block until the replica has applied all committed entries.
func (w *window) acquire(ctx context.Context, tenant fair.Tenant, catchUp func() error) error {
	if err := w.slots.Acquire(ctx, tenant); err != nil {
		return err
	}
	if w.takeUsable() {
		return nil
	}
	err := catchUp()
	if err != nil {
		w.release(err)
	}
	return err
}

// takeUsable decrements w.usable unless it is zero.
func (w *window) takeUsable() bool {
	for {
		usable := w.usable.Load()
		if usable == 0 {
			return false
		}
		if w.usable.CompareAndSwap(usable, usable-1) {
			return true
		}
	}
}

// release returns the slot of a proposal that ended with err. It does not block.
func (w *window) release(err error) {
	if err == nil {
		w.usable.Add(1)
	}
	w.slots.Release()
}
