package relay

import "context"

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
type windows [sizeClasses]window

// window limits the entries that have been proposed but not yet applied. Each element
// of its channels is a slot for one entry.
type window struct {
	free chan struct{}
	// failed holds the slots of failed proposals. A proposal that timed out may still
	// be in the backlog, so its slot is reused only after the replica has caught up.
	failed chan struct{}
}

// classBytes returns the size of the largest entry in a class other than the last.
func classBytes(class int) int { return minClassBytes << (2 * class) }

func newWindows() (ws windows) {
	for i := range ws {
		slots := windowBytes / classBytes(i)
		ws[i] = window{free: make(chan struct{}, slots), failed: make(chan struct{}, slots)}
		for range slots {
			ws[i].release(nil) // every slot starts out free
		}
	}
	return ws
}

func (ws *windows) forSize(bytes int) window {
	i := 0
	for i < sizeClasses-1 && bytes > classBytes(i) {
		i++
	}
	return ws[i]
}

// tryAcquire takes a slot if one is free.
func (w window) tryAcquire() bool {
	select {
	case <-w.free:
		return true
	default:
		return false
	}
}

// acquire waits for a slot, in FIFO order. Before it reuses the slot of a failed proposal, it
// calls catchUp, which must block until the replica has applied all committed entries.
func (w window) acquire(ctx context.Context, catchUp func() error) (err error) {
	select {
	case <-w.free:
	case <-w.failed:
		if err = catchUp(); err != nil {
			w.release(err)
		}
	case <-ctx.Done():
		err = ctx.Err()
	}
	return err
}

// release returns the slot of a proposal that ended with err. It does not block.
func (w window) release(err error) {
	if err == nil {
		w.free <- struct{}{}
	} else {
		w.failed <- struct{}{}
	}
}
