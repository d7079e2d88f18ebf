package memnet

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"slices"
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
	held    bool      // by a black hole
	arrives time.Time // unless held
	limited bool      // arrives depends on a Limit
}

// pipe is one direction of a connection. It is guarded by Network.mu.
type pipe struct {
	network *Network
	link    link
	changed *sync.Cond // wakes the reader and the writer

	packets   []packet
	bytes     int       // in packets
	busyUntil time.Time // when a link with a Limit has carried the last packet
	stalled   bool      // see Network.Stall
	ended     bool      // the writer has closed its end
	abandoned bool      // the reader has closed its end
	reset     bool
}

// pushLocked sends a packet.
func (p *pipe) pushLocked(next packet) {
	if p.stalled || p.abandoned {
		return
	}
	next.held = p.network.blackHoledLocked(p.link)
	if !next.held {
		p.scheduleLocked(&next)
	}
	p.packets = append(p.packets, next)
	p.bytes += len(next.data)
	p.changed.Broadcast()
}

// scheduleLocked sets the time at which a packet that is sent now arrives.
func (p *pipe) scheduleLocked(next *packet) {
	n := p.network
	sent := time.Now()
	if rate := n.faults[p.link].bytesPerSecond; rate > 0 {
		if p.busyUntil.After(sent) {
			sent = p.busyUntil
		}
		share := time.Duration(len(next.data) * p.competitorsLocked())
		sent = sent.Add(share * time.Second / time.Duration(rate))
		p.busyUntil = sent
		next.limited = true
	}
	next.arrives = sent.Add(n.delayLocked(p.link))
}

// competitorsLocked returns the number of pipes that have data to send on p's link, including p.
func (p *pipe) competitorsLocked() int {
	n := p.network
	if n.busy[p.link] == nil {
		n.busy[p.link] = map[*pipe]struct{}{}
	}
	busy := n.busy[p.link]
	for other := range busy {
		if other.abandoned || other.reset || !other.busyUntil.After(time.Now()) {
			delete(busy, other)
		}
	}
	busy[p] = struct{}{}
	return len(busy)
}

// rescheduleLocked sends the packets that were waiting for a fault that has been healed.
func (p *pipe) rescheduleLocked() {
	blackHoled := p.network.blackHoledLocked(p.link)
	unlimited := p.network.faults[p.link].bytesPerSecond == 0
	if unlimited {
		p.busyUntil = time.Time{}
	}
	for i := range p.packets {
		next := &p.packets[i]
		if next.held && !blackHoled || next.limited && unlimited {
			next.held = false
			next.limited = false
			p.scheduleLocked(next)
			p.changed.Broadcast()
		}
	}
}

// discardHeldLocked drops the data that a black hole holds, because nobody will resend it.
func (p *pipe) discardHeldLocked() {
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
	for {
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
