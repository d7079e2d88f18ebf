package memnet

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"sort"
	"sync"
	"time"
)

// packetBytes is the unit in which bytes arrive on a link with a Limit.
const packetBytes = 1400

var errReset = errors.New("connection reset by peer")

// packet is part of a write, or the end of the data.
type packet struct {
	data    []byte
	end     bool
	held    bool      // by a black hole, or until its turn on a link with a Limit
	arrives time.Time // unless held
}

// pipe is one direction of a connection. It is guarded by Network.mu.
type pipe struct {
	network *Network
	link    link
	changed *sync.Cond // wakes the reader and the writer

	packets   []packet
	bytes     int  // in packets
	stalled   bool // see Network.Stall
	ended     bool // the writer has closed its end
	abandoned bool // the reader has closed its end
	reset     bool
}

// pushLocked sends a packet.
func (p *pipe) pushLocked(next packet) {
	if p.stalled || p.abandoned {
		return
	}
	next.held = true
	p.packets = append(p.packets, next)
	p.bytes += len(next.data)
	p.rescheduleLocked()
}

// heldLocked returns the packets that have not been sent. They follow all others.
func (p *pipe) heldLocked() []packet {
	first := sort.Search(len(p.packets), func(i int) bool { return p.packets[i].held })
	return p.packets[first:]
}

// rescheduleLocked sends the held packets, as far as the link's faults allow.
func (p *pipe) rescheduleLocked() {
	n := p.network
	held := p.heldLocked()
	switch {
	case len(held) == 0 || n.blackHoledLocked(p.link):
	case n.faults[p.link].bytesPerSecond > 0:
		if n.queues[p.link] == nil {
			n.queues[p.link] = &linkQueue{}
		}
		n.queues[p.link].addLocked(p)
	default:
		for i := range held {
			p.sendLocked(&held[i], 0)
		}
	}
}

// sendLocked sends a held packet, which occupies the link for the given time.
func (p *pipe) sendLocked(next *packet, duration time.Duration) {
	next.held = false
	next.arrives = time.Now().Add(duration + p.network.delayLocked(p.link))
	p.changed.Broadcast()
}

// linkQueue lets the pipes on a link with a Limit take turns, one packet at a time. It is guarded
// by Network.mu.
type linkQueue struct {
	pipes []*pipe // waiting for a turn
	busy  bool    // a packet occupies the link
}

func (q *linkQueue) addLocked(p *pipe) {
	if !slices.Contains(q.pipes, p) {
		q.pipes = append(q.pipes, p)
	}
	q.sendNextLocked()
}

// sendNextLocked gives the next pipe its turn, unless the link is busy. A pipe that cannot send
// leaves the queue until it is rescheduled.
func (q *linkQueue) sendNextLocked() {
	for !q.busy && len(q.pipes) > 0 {
		p := q.pipes[0]
		q.pipes = q.pipes[1:]
		n := p.network
		held := p.heldLocked()
		rate := n.faults[p.link].bytesPerSecond
		if len(held) == 0 || rate == 0 || p.reset || n.blackHoledLocked(p.link) {
			continue
		}
		duration := time.Duration(len(held[0].data)) * time.Second / time.Duration(rate)
		p.sendLocked(&held[0], duration)
		q.busy = true
		time.AfterFunc(duration, func() {
			n.mu.Lock()
			defer n.mu.Unlock()
			q.busy = false
			q.addLocked(p)
		})
	}
}

// discardHeldLocked drops the data that a black hole holds, because nobody will resend it.
func (p *pipe) discardHeldLocked() {
	if !p.network.blackHoledLocked(p.link) {
		return
	}
	p.packets = slices.DeleteFunc(p.packets, func(next packet) bool {
		if next.held {
			p.bytes -= len(next.data)
		}
		return next.held && !next.end
	})
}

// endArrivedLocked reports whether the reader can know that the writer has closed its end.
func (p *pipe) endArrivedLocked() bool {
	if len(p.packets) == 0 {
		return false
	}
	last := p.packets[len(p.packets)-1]
	return last.end && !last.held && !last.arrives.After(time.Now())
}

// waitLocked blocks until the pipe changes, or at most until the earliest nonzero limit.
func (p *pipe) waitLocked(limits ...time.Time) {
	for _, limit := range limits {
		if !limit.IsZero() {
			timer := time.AfterFunc(time.Until(limit), p.wake)
			defer timer.Stop()
		}
	}
	p.changed.Wait()
}

func (p *pipe) wake() {
	p.network.mu.Lock()
	defer p.network.mu.Unlock()
	p.changed.Broadcast()
}

// conn is one end of a connection. It is guarded by Network.mu.
type conn struct {
	host    *Host
	dialed  link // from the dialer to the listener
	in, out *pipe

	readDeadline, writeDeadline time.Time
}

func newConnsLocked(dialer, listener *Host) (client, server *conn) {
	n := dialer.network
	dialed := link{from: dialer.address, to: listener.address}
	forward := &pipe{network: n, link: dialed, changed: sync.NewCond(&n.mu)}
	backward := &pipe{network: n, link: dialed.reverse(), changed: sync.NewCond(&n.mu)}
	client = &conn{host: dialer, dialed: dialed, in: backward, out: forward}
	server = &conn{host: listener, dialed: dialed, in: forward, out: backward}
	n.conns[client] = struct{}{}
	n.conns[server] = struct{}{}
	n.statsLocked(dialed).Dials++
	return client, server
}

// errLocked returns why a read or write with the given deadline must fail, or nil.
func (c *conn) errLocked(deadline time.Time) error {
	switch {
	case c.in.abandoned:
		return net.ErrClosed
	case c.in.reset:
		return errReset
	case !deadline.IsZero() && !deadline.After(time.Now()):
		return os.ErrDeadlineExceeded
	}
	return nil
}

func (c *conn) Read(b []byte) (int, error) {
	c.host.network.mu.Lock()
	defer c.host.network.mu.Unlock()
	p := c.in
	for blocked := false; ; blocked = true {
		if err := c.errLocked(c.readDeadline); err != nil {
			return 0, opError("read", c.out.link.to, err)
		}
		if len(p.packets) == 0 || p.packets[0].held {
			p.waitLocked(c.readDeadline)
			continue
		}
		next := &p.packets[0]
		if next.arrives.After(time.Now()) {
			p.waitLocked(c.readDeadline, next.arrives)
			continue
		}
		if blocked {
			if err := c.delayWakeupLocked(); err != nil {
				return 0, opError("read", c.out.link.to, err)
			}
			next = &p.packets[0] // later writes may have moved the packets
		}
		if next.end {
			return 0, io.EOF
		}
		n := copy(b, next.data)
		next.data = next.data[n:]
		p.bytes -= n
		if len(next.data) == 0 {
			*next = packet{}
			p.packets = p.packets[1:]
		}
		p.changed.Broadcast()
		return n, nil
	}
}

// delayWakeupLocked waits for Host.WakeupDelay, and fails if the connection is closed or reset
// meanwhile. It ignores the read deadline: as with a socket, data that arrived in time is returned
// however late the reader runs.
func (c *conn) delayWakeupLocked() error {
	runsAt := time.Now().Add(c.host.wakeupDelay())
	for time.Now().Before(runsAt) {
		c.in.waitLocked(runsAt)
		if err := c.errLocked(time.Time{}); err != nil {
			return err
		}
	}
	return nil
}

// Write blocks while the buffer is full, and then sends all of b.
func (c *conn) Write(b []byte) (int, error) {
	n := c.host.network
	n.mu.Lock()
	defer n.mu.Unlock()
	p := c.out
	for {
		err := c.errLocked(c.writeDeadline)
		if err == nil && (p.ended || p.abandoned && c.in.endArrivedLocked()) {
			err = errReset
		}
		if err != nil {
			return 0, opError("write", p.link.to, err)
		}
		if c.host.muted {
			return len(b), nil
		}
		if p.bytes < n.bufferBytes || p.stalled {
			break
		}
		p.waitLocked(c.writeDeadline)
	}

	f := n.faults[p.link]
	dropped := f.drop > 0 && n.random.Float64() < f.drop
	stats := n.statsLocked(p.link)
	stats.Sent++
	stats.Bytes += uint64(len(b))
	if dropped || p.stalled || n.blackHoledLocked(p.link) {
		stats.Dropped++
	} else if f.maxDelay > 0 {
		stats.Delayed++
	}
	if dropped {
		c.resetLocked()
		return len(b), nil
	}
	for rest := bytes.Clone(b); len(rest) > 0; {
		size := len(rest)
		if f.bytesPerSecond > 0 {
			size = min(size, packetBytes)
		}
		p.pushLocked(packet{data: rest[:size]})
		rest = rest[size:]
	}
	return len(b), nil
}

// resetLocked breaks both ends at once, and discards the bytes in transit.
func (c *conn) resetLocked() {
	if !c.in.reset {
		c.host.network.statsLocked(c.dialed).Resets++
	}
	for _, p := range []*pipe{c.in, c.out} {
		p.reset = true
		p.changed.Broadcast()
	}
}

// CloseWrite makes the peer read io.EOF after the bytes that have been written.
func (c *conn) CloseWrite() error {
	c.host.network.mu.Lock()
	defer c.host.network.mu.Unlock()
	c.closeWriteLocked()
	return nil
}

func (c *conn) closeWriteLocked() {
	if !c.out.ended {
		c.out.ended = true
		c.out.pushLocked(packet{end: true})
		c.out.changed.Broadcast()
	}
}

func (c *conn) Close() error {
	c.host.network.mu.Lock()
	defer c.host.network.mu.Unlock()
	c.closeLocked()
	return nil
}

func (c *conn) closeLocked() {
	delete(c.host.network.conns, c)
	c.out.discardHeldLocked()
	c.closeWriteLocked()
	c.in.abandoned = true
	c.in.packets = nil
	c.in.bytes = 0
	c.in.changed.Broadcast()
}

func (c *conn) LocalAddr() net.Addr  { return addr(c.out.link.from) }
func (c *conn) RemoteAddr() net.Addr { return addr(c.out.link.to) }

func (c *conn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.host.network.mu.Lock()
	defer c.host.network.mu.Unlock()
	c.readDeadline = t
	c.in.changed.Broadcast()
	return nil
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	c.host.network.mu.Lock()
	defer c.host.network.mu.Unlock()
	c.writeDeadline = t
	c.out.changed.Broadcast()
	return nil
}
