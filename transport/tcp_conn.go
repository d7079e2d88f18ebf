package transport

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"
)

// tcpConn is the sending end of a TCP connection. Send appends to a bounded
// queue, writeLoop drains it, and watch detects a disconnect.
type tcpConn struct {
	socket  *socket
	timeout time.Duration
	dir     direction

	mu      sync.Mutex
	changed *sync.Cond // broadcast when any field below changes
	queue   [][]byte
	bytes   int // size of the queue plus the frame being written
	closed  bool
	err     error // non-nil once the connection is broken
}

func newTCPConn(s *socket, dir direction, timeout time.Duration) *tcpConn {
	c := &tcpConn{socket: s, dir: dir, timeout: timeout}
	c.changed = sync.NewCond(&c.mu)
	return c
}

// Send implements Conn.
func (c *tcpConn) Send(frame []byte) error {
	if err := checkFrame(frame); err != nil {
		c.fail("frame too large")
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		if err := c.errLocked(); err != nil {
			return err
		}
		if len(c.queue) < maxQueueFrames && c.bytes+len(frame) <= maxQueueBytes {
			break
		}
		c.changed.Wait()
	}
	c.queue = append(c.queue, append([]byte{}, frame...))
	c.bytes += len(frame)
	c.changed.Broadcast()
	return nil
}

// Close implements Conn.
func (c *tcpConn) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	c.changed.Broadcast()
	return nil
}

// fail breaks the connection, discards the queue and stops both goroutines. Only
// the first call has an effect.
func (c *tcpConn) fail(reason string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return
	}
	c.err = fmt.Errorf("%w: from %q to %q (%s): %s", ErrBroken, c.dir.from, c.dir.to, c.socket.kind, reason)
	c.queue, c.bytes = nil, 0
	c.socket.raw.Close()
	c.changed.Broadcast()
}

// errLocked returns an error if the connection is closed or broken.
func (c *tcpConn) errLocked() error {
	if c.closed {
		return fmt.Errorf("%w: connection from %q to %q (%s)", ErrClosed, c.dir.from, c.dir.to, c.socket.kind)
	}
	return c.err
}

// watch blocks until the peer disconnects and then breaks the connection. An idle
// sender would not notice otherwise.
func (c *tcpConn) watch() {
	_, err := c.socket.frames.in.ReadByte()
	switch {
	case err == nil:
		c.fail("unexpected data from peer")
	default:
		c.fail("read: " + err.Error())
	}
}

// writeLoop writes queued frames until the connection is broken, or closed and
// drained.
func (c *tcpConn) writeLoop() {
	out := bufio.NewWriterSize(&deadlineWriter{conn: c.socket.conn, timeout: c.timeout}, writeChunkBytes)
	for {
		frame, state := c.next(out.Buffered() > 0)
		var err error
		switch state {
		case queueReady:
			header := frameHeader(frame)
			_, err = out.Write(header[:])
			if err == nil {
				_, err = out.Write(frame)
			}
			c.written(len(frame))
		case queueIdle:
			err = out.Flush()
		case queueClosed:
			// Close conn rather than raw so that TLS sends close_notify.
			c.socket.conn.Close()
			return
		case queueBroken:
			return
		}
		if err != nil {
			c.fail("write: " + err.Error())
			return
		}
	}
}

// queueState determines the next step of writeLoop.
type queueState int

const (
	queueReady  queueState = iota
	queueIdle              // empty; flush buffered output
	queueClosed            // closed and drained
	queueBroken
)

// next dequeues a frame. If the queue is empty, next blocks unless needFlush is
// set.
func (c *tcpConn) next(needFlush bool) ([]byte, queueState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		switch {
		case c.err != nil:
			return nil, queueBroken
		case len(c.queue) > 0:
			frame := c.queue[0]
			c.queue[0] = nil
			c.queue = c.queue[1:]
			c.changed.Broadcast()
			return frame, queueReady
		case needFlush:
			return nil, queueIdle
		case c.closed:
			return nil, queueClosed
		}
		c.changed.Wait()
	}
}

// written releases n bytes of queue capacity.
func (c *tcpConn) written(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil {
		c.bytes -= n
		c.changed.Broadcast()
	}
}

// deadlineWriter fails a write that makes no progress within timeout.
type deadlineWriter struct {
	conn    net.Conn
	timeout time.Duration
}

// writeChunkBytes is the most data written under one deadline, so that a large
// frame on a slow network does not time out.
const writeChunkBytes = 64 << 10

// Write implements io.Writer.
func (w *deadlineWriter) Write(p []byte) (n int, err error) {
	for len(p) > 0 {
		if err := w.conn.SetWriteDeadline(time.Now().Add(w.timeout)); err != nil {
			return n, err
		}
		wrote, err := w.conn.Write(p[:min(len(p), writeChunkBytes)])
		n += wrote
		if err != nil {
			return n, err
		}
		p = p[wrote:]
	}
	return n, nil
}

// receiver is the receiving end of a TCP connection. It does not read while
// Receive is running, so TCP flow control slows the sender.
type receiver struct {
	socket   *socket
	listener *tcpListener
}

// run delivers frames until the connection or the listener closes, or passes a
// stream to Serve.
func (r *receiver) run() {
	s, ln := r.socket, r.listener
	if s.kind == kindStream {
		stream := newTCPStream(s, ln.network.cfg.IOTimeout)
		defer stream.Close()
		ln.network.cfg.Serve(stream)
		return
	}
	// Wrap the handshake's reader, which may have buffered frames.
	s.frames.in = bufio.NewReaderSize(s.frames.in, readBufferBytes)
	s.frames.conn, s.frames.timeout = s.conn, ln.network.cfg.IOTimeout
	for {
		frame, err := s.frames.next(MaxFrameBytes)
		// Discard buffered frames once the listener is closing, so that Close does not
		// wait for their delivery.
		if ln.ctx.Err() != nil || isDisconnect(err) {
			return
		}
		if err != nil {
			ln.network.warn("frame", "closing connection after read error", "listener", ln.addr, "peer", s.peer, "kind", s.kind, "err", err)
			return
		}
		if err := ln.handler.Receive(s.peer, s.kind, frame); err != nil {
			if !errors.Is(err, ErrClosed) {
				ln.network.warn("receive", "closing connection after handler error", "listener", ln.addr, "peer", s.peer, "kind", s.kind, "err", err)
			}
			return
		}
	}
}

// isDisconnect reports whether err is an ordinary disconnect, which is not
// logged.
func isDisconnect(err error) bool {
	var opErr *net.OpError
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.As(err, &opErr) && !opErr.Timeout()
}
