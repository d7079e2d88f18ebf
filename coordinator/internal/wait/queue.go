package wait

import "sync"

// Queue passes values from any number of goroutines to one, in FIFO order. No method blocks, so
// each user must bound the length in some other way.
type Queue[T any] struct {
	ready chan struct{}

	mu             sync.Mutex
	pending, spare []T
}

// NewQueue returns an empty Queue.
func NewQueue[T any]() *Queue[T] { return &Queue[T]{ready: make(chan struct{}, 1)} }

// Put appends a value and wakes the consumer.
func (q *Queue[T]) Put(value T) {
	q.Add(value)
	q.Wake()
}

// Add is like Put, but does not wake the consumer. The caller must call Wake, or know that Take is
// about to be called.
func (q *Queue[T]) Add(value T) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.pending = append(q.pending, value)
}

// Wake makes Ready receive a value.
func (q *Queue[T]) Wake() { Notify(q.ready) }

// Ready returns the channel on which the consumer waits. The queue may be empty when it fires.
func (q *Queue[T]) Ready() <-chan struct{} { return q.ready }

// Take removes all values. The next call reuses the memory of the result. The consumer should
// clear the result when it is done, so that the queue keeps no garbage alive.
func (q *Queue[T]) Take() []T {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.pending, q.spare = q.spare[:0], q.pending
	return q.spare
}
