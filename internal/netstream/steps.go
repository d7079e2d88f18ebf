package netstream

import (
	"context"
	"fmt"
	"runtime"
	"time"
)

// errOverloaded means that a handshake has waited too long for its turn to compute.
var errOverloaded = fmt.Errorf("too many concurrent handshakes: %w", context.DeadlineExceeded)

// A semaphore has one element for each holder. Waiters are served in the order of their arrival.
type semaphore chan struct{}

// newStepSemaphore returns a semaphore with a slot for every two processors, and at least one.
func newStepSemaphore() semaphore { return make(semaphore, max(runtime.GOMAXPROCS(0)/2, 1)) }

func (s semaphore) acquire(ctx context.Context) error {
	select {
	case s <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (s semaphore) release() { <-s }

// handshakeSteps lets one inbound TLS handshake compute only while it holds a slot of its
// listener's semaphore. A step is the work between two reads, such as a key exchange or the
// verification of a chain. Only the handshake's own goroutine may call the methods.
//
// An attacker can replay one ClientHello at almost no cost, and each copy makes the listener sign.
// Without the semaphore, thousands of steps would fill Go's run queues, and Raft messages and lease
// renewals would wait behind them.
//
// With that semaphore alone, a flood from one address would fill its queue, and the handshakes of
// all other addresses would time out there. So a step first takes a slot of a semaphore of its
// source. The listener's queue thus has only a few steps of each source.
type handshakeSteps struct {
	listener semaphore
	source   *source

	answered bool      // the listener has sent its certificate, not just a HelloRetryRequest
	held     semaphore // the source's semaphore of the running step, or nil
}

// begin waits until the handshake may run a step. The caller must then call end.
//
// It waits for at most half of the time until the deadline, which ctx must have. An overloaded
// listener would otherwise compute only for handshakes that are about to time out.
func (h *handshakeSteps) begin(ctx context.Context) error {
	deadline, _ := ctx.Deadline()
	ctx, cancel := context.WithTimeoutCause(ctx, time.Until(deadline)/2, errOverloaded)
	defer cancel()
	ofSource := h.source.firstSteps
	if h.answered {
		ofSource = h.source.laterSteps
	}
	if err := ofSource.acquire(ctx); err != nil {
		return err
	}
	if err := h.listener.acquire(ctx); err != nil {
		ofSource.release()
		return err
	}
	h.held = ofSource
	return nil
}

// end ends the running step, if any.
func (h *handshakeSteps) end() {
	if h.held == nil {
		return
	}
	h.listener.release()
	h.held.release()
	h.held = nil
}
