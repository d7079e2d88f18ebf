package raftnode

import (
	"context"
	"sync"
	"time"
)

// barrierSpacing is the longest that a read waits for a running barrier before its own starts.
const barrierSpacing = 2 * time.Millisecond

// sharedBarriers lets the concurrent reads of one replica share their calls of engine.barrier. The
// zero value is ready to use.
//
// Dragonboat queues a few thousand ReadIndex requests and refuses the rest. With one for each read,
// a client that has 20,000 reads in progress would make those of other clients fail, and so would
// the barrier after which a new leader starts to expire leases.
//
// A read must not join a barrier that is already running. Suppose that the barrier has obtained the
// commit index 10. Entry 11 then commits, its proposer learns of that through another member, and
// reads here. The barrier ends once entry 10 is applied, so the read could miss entry 11. Reads
// therefore join the next barrier. That starts when the running one ends, or barrierSpacing after
// it began. Waiting for the end alone would double the time of a read on a long round trip, and one
// lost barrier would hold up all reads until its timeout.
type sharedBarriers struct {
	mu     sync.Mutex
	next   *sharedBarrier // has not started; may be nil
	latest *sharedBarrier // the last to have started; may be nil
}

// sharedBarrier is one call of engine.barrier.
type sharedBarrier struct {
	cancel  context.CancelFunc
	waiters int       // guarded by sharedBarriers.mu
	started time.Time // set before it becomes sharedBarriers.latest

	done chan struct{}
	err  error // set before done is closed
}

// wait returns the result of a call of barrier that started after wait was called, or the cause of
// ctx. That barrier may be the function of another caller. Its context ends when no caller is left.
func (s *sharedBarriers) wait(ctx context.Context, barrier func(context.Context) error) error {
	b := s.join(barrier)
	defer s.leave(b)
	select {
	case <-b.done:
		return b.err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (s *sharedBarriers) join(barrier func(context.Context) error) *sharedBarrier {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.next == nil {
		ctx, cancel := context.WithCancel(context.Background())
		s.next = &sharedBarrier{cancel: cancel, done: make(chan struct{})}
		go s.run(ctx, s.next, s.latest, barrier)
	}
	s.next.waiters++
	return s.next
}

func (s *sharedBarriers) leave(b *sharedBarrier) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b.waiters--
	if b.waiters > 0 {
		return
	}
	b.cancel()
	if s.next == b {
		s.next = nil
	}
}

// run starts b when it is due, unless all its callers have left by then.
func (s *sharedBarriers) run(ctx context.Context, b, previous *sharedBarrier, barrier func(context.Context) error) {
	if previous != nil {
		select {
		case <-previous.done:
		case <-time.After(barrierSpacing - time.Since(previous.started)):
		case <-ctx.Done():
		}
	}
	s.mu.Lock()
	if s.next != b {
		s.mu.Unlock()
		return
	}
	s.next = nil
	s.latest = b
	b.started = time.Now()
	s.mu.Unlock()

	b.err = barrier(ctx)
	close(b.done)
}
