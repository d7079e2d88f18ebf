package transport

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// withQueueTimeout limits a wait in a queue to half of the handshake's remaining time, so that an
// overloaded queue does not admit only handshakes that are about to time out.
func withQueueTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	available := handshakeTimeout
	if deadline, ok := ctx.Deadline(); ok {
		available = min(available, time.Until(deadline))
	}
	return context.WithTimeout(ctx, available/2)
}

// errQueued returns the error of a handshake that was still in a queue when ctx ended.
func errQueued(ctx context.Context) error {
	return fmt.Errorf("too many concurrent handshakes: %w", ctx.Err())
}

// throttle limits the concurrent dials to one address. Without it, a burst of clients in one
// process would fill Go's run queues and time out together.
type throttle struct {
	slots chan struct{}
	users int // guarded by dialThrottles
}

func (t *throttle) acquire(ctx context.Context) error {
	ctx, cancel := withQueueTimeout(ctx)
	defer cancel()
	select {
	case t.slots <- struct{}{}:
		return nil
	case <-ctx.Done():
		return errQueued(ctx)
	}
}

func (t *throttle) release() { <-t.slots }

// maxDials limits a process's concurrent handshakes with one address.
const maxDials = 32

// dialThrottles is shared by all endpoints because they share the CPUs. It is keyed
// by address so that an unresponsive node does not delay dials to the others.
var dialThrottles = struct {
	sync.Mutex
	byTarget map[dialTarget]*throttle
}{byTarget: make(map[dialTarget]*throttle)}

// dialTarget is an address in one network.
type dialTarget struct {
	network Network
	address string
}

// acquireDialSlot waits until this process may start another handshake with address.
func acquireDialSlot(ctx context.Context, network Network, address string) (release func(), err error) {
	target := dialTarget{network, address}
	dialThrottles.Lock()
	t := dialThrottles.byTarget[target]
	if t == nil {
		t = &throttle{slots: make(chan struct{}, maxDials)}
		dialThrottles.byTarget[target] = t
	}
	t.users++
	dialThrottles.Unlock()

	leave := func() {
		dialThrottles.Lock()
		defer dialThrottles.Unlock()
		t.users--
		if t.users == 0 {
			delete(dialThrottles.byTarget, target)
		}
	}
	if err := t.acquire(ctx); err != nil {
		leave()
		return nil, err
	}
	return func() {
		t.release()
		leave()
	}, nil
}
