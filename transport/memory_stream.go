package transport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"
)

// streamBufferBytes is the amount of unread data, including frame headers, at which
// Send blocks on a Memory stream.
const streamBufferBytes = 64 << 10

// Dialer returns a dialer that opens streams as self to listeners created through
// [Memory.Join]. Faults apply between from and the dialed address. If self or from
// is invalid, DialStream returns [ErrInvalid].
//
// A stream never has gaps or duplicates, so faults affect it as follows:
//
//	Partition  in either direction, breaks the stream and fails dials
//	BlackHole  holds that direction's frames and Close until healed; like TCP,
//	           breaks the stream after DefaultIOTimeout. So does Isolate
//	Delay      delays frames, still in order
//	Drop       breaks the stream when it selects a frame
//	Duplicate  no effect
//
// Send blocks once 64 KiB are unread. Streams leave no state per address, so
// [Memory.Stats] counts them only in directions that have had a Conn or a fault
// other than Isolate.
func (m *Memory) Dialer(self Identity, from string) StreamDialer {
	return memoryDialer{network: m, self: self, from: from}
}

type memoryDialer struct {
	network *Memory
	self    Identity
	from    string
}

// DialStream implements StreamDialer.
func (d memoryDialer) DialStream(ctx context.Context, to string) (Stream, error) {
	if err := d.self.check(); err != nil {
		return nil, invalid(err)
	}
	if d.from == "" || to == "" {
		return nil, fmt.Errorf("%w: dial from %q to %q: empty address", ErrInvalid, d.from, to)
	}
	dial := memoryDial{network: d.network, dir: direction{from: d.from, to: to}, kind: kindStream}
	var stream Stream
	var rejected *RejectedError
	err := dial.deliver(ctx, nil, func() { stream, rejected = dial.listener.serveLocked(d.self, dial.dir) })
	if rejected != nil {
		return nil, rejected.receivedFrom(Peer{Address: to})
	}
	return stream, err
}

// serveLocked verifies the dialer, starts Serve and returns the dialer's end.
func (ln *memoryListener) serveLocked(dialer Identity, dir direction) (Stream, *RejectedError) {
	var local Endpoint
	if ln.endpoint != nil {
		local = *ln.endpoint
	}
	if rejected := local.verifyStream(Peer{}, dialer); rejected != nil {
		return nil, rejected
	}
	m := ln.network
	changed := sync.NewCond(&m.mu)
	client := &memoryStream{network: m, changed: changed, dir: dir, peer: local.identity()}
	server := &memoryStream{network: m, changed: changed, dir: dir.opposite(), peer: dialer, listener: ln}
	client.remote, server.remote = server, client
	m.streams[client], m.streams[server] = struct{}{}, struct{}{}
	ln.running.Go(func() {
		defer server.Close()
		local.Serve(server)
	})
	return client, nil
}

// memoryStream is one end of a stream. Its state is guarded by network.mu.
type memoryStream struct {
	network  *Memory
	listener *memoryListener // nil at the dialer's end
	remote   *memoryStream
	dir      direction // of sent frames
	peer     Identity
	changed  *sync.Cond // shared by both ends

	inbox   []queuedFrame
	bytes   int         // size of inbox, including frame headers
	timeout *time.Timer // non-nil while either direction is black-holed
	err     error       // non-nil once this end is closed or broken

	disconnected bool // this end has observed remote.err
}

// Peer implements Stream.
func (s *memoryStream) Peer() Identity { return s.peer }

// Send implements Stream.
func (s *memoryStream) Send(frame []byte) error {
	m, to := s.network, s.remote
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := checkFrame(frame); err != nil {
		s.failLocked(err)
	}
	for s.err == nil && !s.disconnectedLocked() && to.bytes >= streamBufferBytes {
		s.changed.Wait()
	}
	switch {
	case s.err != nil:
		return s.err
	case s.disconnectedLocked():
		return brokenStream(s.peer, io.ErrClosedPipe)
	}
	p := m.paths[s.dir]
	d := p.draw()
	if d.dropped && !m.blackHoledLocked(s.dir) {
		cause := errors.New("frame dropped")
		s.failLocked(cause)
		to.failLocked(cause)
	}
	to.bytes += frameHeaderBytes + len(frame)
	counted := Stats{Sent: 1}
	if to.err != nil {
		counted.Dropped = 1
	} else {
		to.inbox = append(to.inbox, queuedFrame{frame: append([]byte{}, frame...), due: time.Now().Add(d.delay)})
	}
	if d.delay > 0 {
		counted.Delayed = 1
	}
	p.count(counted)
	s.changed.Broadcast()
	return nil
}

// Receive implements Stream.
func (s *memoryStream) Receive(limit int) ([]byte, error) {
	m := s.network
	m.mu.Lock()
	defer m.mu.Unlock()
	for s.err == nil {
		switch {
		case len(s.inbox) == 0 && s.disconnectedLocked():
			s.failLocked(io.EOF)
		case len(s.inbox) == 0 || m.blackHoledLocked(s.remote.dir):
			s.changed.Wait()
		case time.Now().Before(s.inbox[0].due):
			timer := m.after(time.Until(s.inbox[0].due), s.changed.Broadcast)
			s.changed.Wait()
			timer.Stop()
		case len(s.inbox[0].frame) > max(limit, 0):
			s.failLocked(fmt.Errorf("%w: size %d exceeds limit %d", errFrame, len(s.inbox[0].frame), limit))
		default:
			frame := s.inbox[0].frame
			s.inbox[0] = queuedFrame{}
			s.inbox = s.inbox[1:]
			s.bytes -= frameHeaderBytes + len(frame)
			m.paths[s.remote.dir].count(Stats{Delivered: 1})
			s.changed.Broadcast()
			return frame, nil
		}
	}
	return nil, s.err
}

// Close implements Stream.
func (s *memoryStream) Close() error {
	s.network.mu.Lock()
	defer s.network.mu.Unlock()
	s.failLocked(ErrClosed)
	s.err = errStreamClosed
	return nil
}

// disconnectedLocked reports whether this end can observe that the other has ended.
func (s *memoryStream) disconnectedLocked() bool {
	s.disconnected = s.disconnected || s.remote.err != nil && !s.network.blackHoledLocked(s.remote.dir)
	return s.disconnected
}

// failLocked breaks this end and discards its unread frames.
func (s *memoryStream) failLocked(cause error) {
	if s.err != nil {
		return
	}
	s.network.paths[s.remote.dir].count(Stats{Dropped: uint64(len(s.inbox))})
	s.err, s.inbox = brokenStream(s.peer, cause), nil
	if s.timeout != nil {
		s.timeout.Stop()
	}
	delete(s.network.streams, s)
	s.changed.Broadcast()
}

// updateLocked applies a change in the network's state to this end.
func (s *memoryStream) updateLocked() {
	m := s.network
	blackHoled := m.blackHoledLocked(s.dir) || m.blackHoledLocked(s.remote.dir)
	switch {
	case m.closed:
		s.failLocked(errors.New("network closed"))
	case s.listener != nil && s.listener.closing:
		s.failLocked(errors.New("listener closed"))
	case m.paths[s.dir].isPartitioned():
		m.paths[s.dir].count(Stats{ConnsBroken: 1})
		fallthrough
	case m.paths[s.remote.dir].isPartitioned():
		s.failLocked(errors.New("partitioned"))
	case blackHoled && s.timeout == nil:
		s.timeout = m.after(DefaultIOTimeout, func() { s.failLocked(errors.New("timed out")) })
	case s.timeout != nil:
		if !blackHoled {
			s.timeout.Stop()
			s.timeout = nil
		}
		s.changed.Broadcast() // one direction may have healed
	}
}

// after calls f with m.mu held once delay has passed.
func (m *Memory) after(delay time.Duration, f func()) *time.Timer {
	return time.AfterFunc(delay, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		f()
	})
}
