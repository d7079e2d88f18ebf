package transport

import (
	"bytes"
	"fmt"
	"sync"
	"time"
)

// memoryConn is a connection on a Memory network. Send appends to a bounded
// queue, and run delivers from it.
type memoryConn struct {
	direction direction
	kind      Kind
	peer      Peer // the dialer
	path      *path
	// broken is closed by fail to interrupt a delay.
	broken chan struct{}

	mu      sync.Mutex
	changed *sync.Cond // broadcast when any field below changes
	queue   []queuedFrame
	bytes   int // total size of the queued frames
	closed  bool
	err     error // non-nil once the connection is broken
}

type queuedFrame struct {
	frame  []byte
	due    time.Time
	copies int // still to be delivered, 1 or 2
}

func newMemoryConn(d direction, kind Kind, peer Peer, p *path) *memoryConn {
	c := &memoryConn{direction: d, kind: kind, peer: peer, path: p, broken: make(chan struct{})}
	c.changed = sync.NewCond(&c.mu)
	return c
}

// Send implements Conn.
func (c *memoryConn) Send(frame []byte) error {
	if err := checkFrame(frame); err != nil {
		c.fail("frame too large")
		return err
	}
	d := c.path.draw()
	c.mu.Lock()
	defer c.mu.Unlock()
	if d.dropped {
		if err := c.errLocked(); err != nil {
			return err
		}
		c.path.count(Stats{Sent: 1, Dropped: 1})
		return nil
	}
	for {
		if err := c.errLocked(); err != nil {
			return err
		}
		if c.hasRoomLocked(len(frame)) {
			break
		}
		c.changed.Wait()
	}
	// Time spent blocked in Send does not count toward the delay.
	c.queue = append(c.queue, queuedFrame{
		frame:  append([]byte{}, frame...),
		due:    time.Now().Add(d.delay),
		copies: d.copies,
	})
	c.bytes += len(frame)
	c.changed.Broadcast()
	counted := Stats{Sent: 1, Duplicated: uint64(d.copies - 1)}
	if d.delay > 0 {
		counted.Delayed = 1
	}
	c.path.count(counted)
	return nil
}

// Close implements Conn.
func (c *memoryConn) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	c.changed.Broadcast()
	return nil
}

// fail breaks the connection and discards its queue. It returns false if the
// connection was already broken.
func (c *memoryConn) fail(reason string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return false
	}
	c.err = fmt.Errorf("%w: from %q to %q (%s): %s", ErrBroken, c.direction.from, c.direction.to, c.kind, reason)
	var lost uint64
	for _, item := range c.queue {
		lost += uint64(item.copies)
	}
	c.queue, c.bytes = nil, 0
	close(c.broken)
	c.changed.Broadcast()
	c.path.count(Stats{Dropped: lost})
	return true
}

// run delivers frames to h until the connection is broken, or closed and drained.
func (c *memoryConn) run(h Handler) {
	for {
		due, ok := c.next()
		if !ok || !c.wait(due) {
			return
		}
		frame, ok := c.take()
		if !ok {
			return
		}
		if err := h.Receive(c.peer, c.kind, frame); err != nil {
			// As with TCP, the sender does not see the handler's error.
			c.fail("closed by receiver")
			return
		}
	}
}

// next waits for a frame and returns its delivery time. It returns false if no
// more frames will arrive.
func (c *memoryConn) next() (time.Time, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(c.queue) == 0 && !c.closed && c.err == nil {
		c.changed.Wait()
	}
	if len(c.queue) == 0 {
		return time.Time{}, false
	}
	return c.queue[0].due, true
}

// wait sleeps until due. It returns false if the connection breaks first.
func (c *memoryConn) wait(due time.Time) bool {
	delay := time.Until(due)
	if delay <= 0 {
		return true
	}
	timer := time.NewTimer(delay)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-c.broken:
		return false
	}
}

// take dequeues one copy of the first frame, or returns false if the connection
// is broken. Duplicates are cloned because the handler owns each frame.
func (c *memoryConn) take() ([]byte, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return nil, false
	}
	c.path.count(Stats{Delivered: 1})
	first := &c.queue[0]
	first.copies--
	if first.copies > 0 {
		return bytes.Clone(first.frame), true
	}
	frame := first.frame
	*first = queuedFrame{}
	c.queue = c.queue[1:]
	c.bytes -= len(frame)
	c.changed.Broadcast()
	return frame, true
}

// errLocked returns an error if the connection is closed or broken.
func (c *memoryConn) errLocked() error {
	if c.closed {
		return fmt.Errorf("%w: connection from %q to %q (%s)", ErrClosed, c.direction.from, c.direction.to, c.kind)
	}
	return c.err
}

// hasRoomLocked reports whether a frame of n bytes fits in the queue.
func (c *memoryConn) hasRoomLocked(n int) bool {
	return len(c.queue) < maxQueueFrames && c.bytes+n <= maxQueueBytes
}
