package transport

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"time"
)

const (
	// Handshakes that have not succeeded may run for 1/budgetDivisor of the time of one processor.
	budgetDivisor = 4
	// budgetBurst is how long they may run at full speed after a quiet period.
	budgetBurst = 100 * time.Millisecond
	// maxStepCharge limits the charge for one step. A longer step was not computing: the process was
	// paused, or a reload was slow. Charging for that would stop all handshakes for several times
	// as long.
	maxStepCharge = 50 * time.Millisecond
	// remoteSignatureCharge is the charge for a signature by a key that is not in memory. It lets
	// attackers cause 50 at once, and 125 per second. Those that are pending within
	// handshakeCallTimeout thus about fit into maxGuardedCalls.
	remoteSignatureCharge = 2 * time.Millisecond
)

// scheduler decides when the inbound TLS handshakes of one listener may compute. A step is the work
// between two reads, such as a key exchange or the verification of a chain. The scheduler is safe
// for concurrent use.
//
// An attacker can replay one ClientHello at almost no cost, and each copy makes the listener sign.
// Nothing in a ClientHello is authenticated, so its contents must not earn an exemption. There are
// three rules instead:
//
//   - At most GOMAXPROCS/2 steps, and at least one, run at once. Otherwise they would fill Go's run
//     queues, and Raft messages and lease renewals would wait behind them.
//   - Each step is charged to a budget, and no step starts while the budget is overdrawn. Otherwise
//     a flood would take all of a single processor. A handshake that succeeds gets a refund, so the
//     clients of a failed member can reconnect at full speed.
//   - Sources take turns, so a flood from one address delays the others by one step at a time.
//
// Behind a proxy, members have the flood's address. Within a source, handshakes that the listener
// has answered go first, so that its work is not wasted. Then the newest goes first. A member that
// dials after a burst of 1,000 replays thus does not wait for them.
type scheduler struct {
	mu      sync.Mutex
	free    int            // steps that may start
	paidAt  time.Time      // when the charges so far are paid; the budget is overdrawn until then
	timer   *time.Timer    // calls dispatch at paidAt
	delays  uint64         // how often a step could not start because of the budget
	turns   []*sourceQueue // the sources that have waiters, in the order of service
	sources map[string]*sourceQueue
}

// sourceQueue holds the waiting handshakes of one source, oldest first.
type sourceQueue struct {
	waiters []*scheduled
}

// scheduled is one handshake. Only its own goroutine may call its methods.
type scheduled struct {
	scheduler *scheduler
	source    string

	answered  bool          // the listener has sent its certificate, not just a HelloRetryRequest
	throttled bool          // has waited for the budget, or for too long
	granted   chan struct{} // closed when the next step may start
	running   bool
	started   time.Time // of the running step
	charged   time.Duration
}

func newScheduler() *scheduler {
	return &scheduler{free: max(runtime.GOMAXPROCS(0)/2, 1), sources: map[string]*sourceQueue{}}
}

// begin waits until the handshake may run a step. The caller must then call end.
func (h *scheduled) begin(ctx context.Context) error {
	ctx, cancel := withQueueTimeout(ctx)
	defer cancel()
	s := h.scheduler
	h.granted = make(chan struct{})
	s.mu.Lock()
	delays := s.delays
	s.pushLocked(h)
	s.dispatchLocked()
	s.mu.Unlock()

	select {
	case <-h.granted:
	case <-ctx.Done():
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	h.throttled = h.throttled || s.delays != delays || errors.Is(ctx.Err(), context.DeadlineExceeded)
	if s.removeLocked(h) {
		return fmt.Errorf("too many concurrent handshakes: %w", ctx.Err())
	}
	h.running = true
	h.started = time.Now()
	return nil
}

// end ends the running step, if any.
func (h *scheduled) end() { h.endWithCharge(0) }

// endForRemoteSignature ends the running step before the wait for a key that is not in memory.
//
// Suppose that a key store takes 30 ms, and that one step may run at a time. If the wait were part
// of the step, the listener would complete 33 handshakes per second while its processors are idle.
// If it were free, a flood could use up the key store's capacity. So it has a fixed charge.
//
// The little work between the signature and the next read needs no step.
func (h *scheduled) endForRemoteSignature() { h.endWithCharge(remoteSignatureCharge) }

func (h *scheduled) endWithCharge(extra time.Duration) {
	if !h.running {
		return
	}
	h.running = false
	charge := (min(time.Since(h.started), maxStepCharge) + extra) * budgetDivisor
	h.charged += charge

	s := h.scheduler
	s.mu.Lock()
	defer s.mu.Unlock()
	if full := time.Now().Add(-budgetBurst * budgetDivisor); s.paidAt.Before(full) {
		s.paidAt = full
	}
	s.paidAt = s.paidAt.Add(charge)
	s.free++
	s.dispatchLocked()
}

// refund returns the charges of a handshake that the service has answered. A certificate from a
// trusted CA is not enough: it may be for another cluster, or its holder may connect in a loop.
func (h *scheduled) refund() {
	s := h.scheduler
	s.mu.Lock()
	defer s.mu.Unlock()
	s.paidAt = s.paidAt.Add(-h.charged)
	s.dispatchLocked()
}

func (s *scheduler) dispatch() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dispatchLocked()
}

// dispatchLocked starts as many steps as the rules allow.
func (s *scheduler) dispatchLocked() {
	for s.free > 0 && len(s.turns) > 0 {
		if wait := time.Until(s.paidAt); wait > 0 {
			s.delays++
			if s.timer != nil {
				s.timer.Stop()
			}
			s.timer = time.AfterFunc(wait, s.dispatch)
			return
		}
		queue := s.turns[0]
		s.turns = append(s.turns[1:], queue)
		next := queue.next()
		s.removeLocked(next)
		s.free--
		close(next.granted)
	}
}

// next returns the newest waiter that has been answered, or else the newest.
func (q *sourceQueue) next() *scheduled {
	for _, h := range slices.Backward(q.waiters) {
		if h.answered {
			return h
		}
	}
	return q.waiters[len(q.waiters)-1]
}

func (s *scheduler) pushLocked(h *scheduled) {
	queue := s.sources[h.source]
	if queue == nil {
		queue = &sourceQueue{}
		s.sources[h.source] = queue
		s.turns = append(s.turns, queue)
	}
	queue.waiters = append(queue.waiters, h)
}

// removeLocked reports whether h was waiting.
func (s *scheduler) removeLocked(h *scheduled) bool {
	queue := s.sources[h.source]
	if queue == nil {
		return false
	}
	at := slices.Index(queue.waiters, h)
	if at < 0 {
		return false
	}
	queue.waiters = slices.Delete(queue.waiters, at, at+1)
	if len(queue.waiters) == 0 {
		delete(s.sources, h.source)
		s.turns = slices.DeleteFunc(s.turns, func(q *sourceQueue) bool { return q == queue })
	}
	return true
}

// withQueueTimeout limits a wait in a queue to half of the handshake's remaining time, so that an
// overloaded queue does not accept only handshakes that are about to time out.
func withQueueTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	available := handshakeTimeout
	if deadline, ok := ctx.Deadline(); ok {
		available = min(available, time.Until(deadline))
	}
	return context.WithTimeout(ctx, available/2)
}
