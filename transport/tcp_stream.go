package transport

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"
)

// NewDialer returns a dialer that opens TCP streams as self. It needs no closing.
// It resolves addresses like [TCP.Dial], reloads changed credentials, and uses
// [DefaultHandshakeTimeout] and [DefaultIOTimeout]. The logger receives the results
// of reloads and may be nil.
//
// The error wraps [ErrInvalid] if self or the credentials are invalid, or if the
// certificate has a different cluster, role or name.
func NewDialer(self Identity, tls TLS, logger *slog.Logger) (StreamDialer, error) {
	if err := errors.Join(self.check(), tls.Validate()); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	network, err := newTCP(TCPConfig{TLS: tls, Logger: logger}.withDefaults(), self)
	if err != nil {
		return nil, invalid(err)
	}
	return tcpDialer{network}, nil
}

// tcpDialer dials through a network that has no listeners or Conns to close.
type tcpDialer struct{ network *TCP }

// DialStream implements StreamDialer.
func (d tcpDialer) DialStream(ctx context.Context, to string) (Stream, error) {
	t := d.network
	from := t.self.Client // only used in errors
	if from == "" {
		from = t.self.String()
	}
	s, err := t.dial(ctx, from, to, kindStream)
	if err != nil {
		return nil, err
	}
	return newTCPStream(s, t.cfg.IOTimeout), nil
}

// dialStream runs the dialer's side of the identity exchange.
func (s *socket) dialStream(self Identity) error {
	// If the listener has already rejected the connection, the write may fail. The
	// read then reports the reason.
	_ = s.write(appendFrame(nil, appendIdentity(nil, self)))
	message, err := s.read()
	if err != nil {
		return err
	}
	if rejected, _ := parseReply(message, s.peer); rejected != nil {
		return rejected
	}
	if rejected := s.handleIdentity(message, self.verifyCluster); rejected != nil {
		return rejected
	}
	if s.identity.Node == 0 {
		return reject(s.peer, CodeIdentity, "wrong role: listener is %s, want a node", s.identity)
	}
	return nil
}

// acceptStream runs the listener's side of the identity exchange.
func (s *socket) acceptStream(local Endpoint) error {
	message, err := s.read()
	if err != nil {
		return err
	}
	if rejected := s.handleIdentity(message, local.verifyStream); rejected != nil {
		return s.sendRejection(rejected)
	}
	return s.write(appendFrame(nil, appendIdentity(nil, local.identity())))
}

// handleIdentity decodes the peer's identity into s.identity and checks it with
// verify and against the certificate.
func (s *socket) handleIdentity(message []byte, verify func(Peer, Identity) *RejectedError) *RejectedError {
	id, err := parseIdentity(message)
	if err != nil {
		return reject(s.peer, CodeHandshake, "%w", err)
	}
	s.identity, s.peer.Node = id, id.Node
	if rejected := verify(s.peer, id); rejected != nil {
		return rejected
	}
	return s.authenticate(id)
}

// tcpStream is either end of a TCP stream. It has no goroutine or write buffer.
type tcpStream struct {
	socket              *socket
	out                 deadlineWriter
	closed              atomic.Bool
	sendErr, receiveErr error // each owned by the caller of its method
}

func newTCPStream(s *socket, timeout time.Duration) *tcpStream {
	s.frames.conn, s.frames.timeout = s.conn, timeout
	return &tcpStream{socket: s, out: deadlineWriter{conn: s.conn, timeout: timeout}}
}

// Peer implements Stream.
func (s *tcpStream) Peer() Identity { return s.socket.identity }

// Send implements Stream.
func (s *tcpStream) Send(frame []byte) error {
	if s.sendErr == nil {
		// After a disconnect, Receive can still return the peer's last frames.
		s.sendErr = s.write(frame)
		if s.sendErr != nil && !isDisconnect(s.sendErr) {
			s.socket.raw.Close()
		}
	}
	return s.wrap(s.sendErr)
}

func (s *tcpStream) write(frame []byte) error {
	if err := checkFrame(frame); err != nil {
		return err
	}
	// A small frame takes one write, and a large one is not copied in full.
	header, first := frameHeader(frame), min(len(frame), writeChunkBytes-frameHeaderBytes)
	_, err := s.out.Write(append(header[:], frame[:first]...))
	if err == nil {
		_, err = s.out.Write(frame[first:])
	}
	return err
}

// Receive implements Stream.
func (s *tcpStream) Receive(limit int) ([]byte, error) {
	if s.closed.Load() {
		return nil, errStreamClosed
	}
	if s.receiveErr == nil {
		frame, err := s.socket.frames.next(min(max(limit, 0), MaxFrameBytes))
		if err == nil {
			return frame, nil
		}
		s.receiveErr = err
		s.socket.raw.Close()
	}
	return nil, s.wrap(s.receiveErr)
}

// Close implements Stream. It omits the TLS close_notify alert, which could block.
// Framing detects truncation.
func (s *tcpStream) Close() error {
	s.closed.Store(true)
	s.socket.raw.Close()
	return nil
}

func (s *tcpStream) wrap(err error) error {
	switch {
	case err == nil:
		return nil
	case s.closed.Load():
		return errStreamClosed
	}
	return brokenStream(s.Peer(), err)
}
