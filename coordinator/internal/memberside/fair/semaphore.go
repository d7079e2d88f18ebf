package fair

import (
	"container/list"
	"context"
	"sync"
)

// A Semaphore has a fixed number of slots. The tenants that wait for one take turns, and the
// waiters of one tenant are served in order. However many waiters another tenant has, at most one
// of them is thus ahead of a tenant's first. A Semaphore is safe for concurrent use.
type Semaphore struct {
	mu     sync.Mutex
	free   int               // positive only if nobody waits
	turns  list.List         // of *queue, in the order of service
	queues map[Tenant]*queue // the same queues
}

// queue holds the waiters of one tenant. It exists only while it has some.
type queue struct {
	tenant  Tenant
	turn    *list.Element // in Semaphore.turns
	waiters list.List     // of chan struct{}, which is closed when the waiter has a slot
}

// NewSemaphore returns a Semaphore whose slots are all free.
func NewSemaphore(slots int) *Semaphore { return &Semaphore{free: slots} }

// TryAcquire takes a slot if one is free, and reports whether it did.
func (s *Semaphore) TryAcquire() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.free == 0 {
		return false
	}
	s.free--
	return true
}

// Acquire waits for a slot. If ctx ends first, it takes none and returns the error of ctx.
func (s *Semaphore) Acquire(ctx context.Context, tenant Tenant) error {
	s.mu.Lock()
	if s.free > 0 {
		s.free--
		s.mu.Unlock()
		return nil
	}
	granted := make(chan struct{})
	q := s.queueLocked(tenant)
	waiter := q.waiters.PushBack(granted)
	s.mu.Unlock()

	select {
	case <-granted:
		return nil
	case <-ctx.Done():
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case <-granted: // just after ctx ended
		s.releaseLocked()
	default:
		s.removeLocked(q, waiter)
	}
	return ctx.Err()
}

// Release returns a slot. It does not block.
func (s *Semaphore) Release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.releaseLocked()
}

func (s *Semaphore) releaseLocked() {
	turn := s.turns.Front()
	if turn == nil {
		s.free++
		return
	}
	s.turns.MoveToBack(turn)
	q := turn.Value.(*queue)
	waiter := q.waiters.Front()
	close(waiter.Value.(chan struct{}))
	s.removeLocked(q, waiter)
}

// queueLocked returns the queue of tenant. A new one gets the last turn.
func (s *Semaphore) queueLocked(tenant Tenant) *queue {
	if q := s.queues[tenant]; q != nil {
		return q
	}
	if s.queues == nil {
		s.queues = map[Tenant]*queue{}
	}
	q := &queue{tenant: tenant}
	q.turn = s.turns.PushBack(q)
	s.queues[tenant] = q
	return q
}

func (s *Semaphore) removeLocked(q *queue, waiter *list.Element) {
	q.waiters.Remove(waiter)
	if q.waiters.Len() == 0 {
		s.turns.Remove(q.turn)
		delete(s.queues, q.tenant)
	}
}
