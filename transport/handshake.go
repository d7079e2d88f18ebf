package transport

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"
)

// socket is a TCP connection and its handshake state. The package documentation
// describes the handshake.
type socket struct {
	raw    net.Conn     // underlying connection; closing it aborts all I/O
	conn   net.Conn     // raw, wrapped in TLS if enabled
	frames *frameReader // reads conn; set by setupClient or setupServer
	kind   Kind
	peer   Peer

	// certifies checks an identity against the peer's certificate. It is nil without TLS.
	certifies func(claimed Identity) error

	identity Identity // of the peer; set only for kindStream
}

// prefaceMagic starts a plaintext connection. It is part of the wire format.
const prefaceMagic = "palisade"

// errAuthUnavailable means that a private key failed or a Mapper timed out. It is not a
// rejection, because the next attempt may succeed.
var errAuthUnavailable = errors.New("authentication is unavailable")

func newSocket(raw net.Conn, peer Peer) *socket {
	peer.Remote = raw.RemoteAddr()
	return &socket{raw: raw, conn: raw, peer: peer}
}

// startTLS runs the TLS handshake and switches the socket to conn.
func (s *socket) startTLS(ctx context.Context, conn *tls.Conn) error {
	if err := conn.HandshakeContext(ctx); err != nil {
		return err
	}
	s.conn, s.frames = conn, newFrameReader(conn)
	return nil
}

// identifyPeer sets s.certifies from the peer's verified chains.
func (s *socket) identifyPeer(ctx context.Context, creds *Reloader, chains [][]*x509.Certificate) (err error) {
	if s.certifies, err = creds.identify(ctx, chains); err != nil {
		err = fmt.Errorf("%w: %s", errAuthUnavailable, err.Error())
	}
	return cmp.Or(ctx.Err(), err) // an interrupted Mapper is not a rejection
}

// setupClient starts TLS, or sends the plaintext preface if creds is nil.
func (s *socket) setupClient(ctx context.Context, creds *Reloader) error {
	if creds == nil {
		s.frames = newFrameReader(s.raw)
		_, err := s.conn.Write(append([]byte(prefaceMagic), byte(s.kind)))
		return err
	}
	var chains [][]*x509.Certificate
	conn := tls.Client(s.raw, creds.client(ctx, s.kind, &chains))
	if err := s.startTLS(ctx, conn); err != nil {
		return s.classify(err)
	}
	if got := conn.ConnectionState().NegotiatedProtocol; got != s.kind.protocol() {
		return s.sendRejection(reject(s.peer, CodeProtocol, "%s", s.kind.unsupported()))
	}
	return s.identifyPeer(ctx, creds, chains)
}

// setupServer starts TLS, or reads the plaintext preface if creds is nil. It sets
// s.kind. The key exchanges of streams are limited by throttle.
func (s *socket) setupServer(ctx context.Context, creds *Reloader, throttle *throttle) error {
	if creds == nil {
		s.frames = newFrameReader(s.raw)
		return s.readPreface()
	}
	limited := &handshakeConn{Conn: s.raw}
	defer limited.finish()
	conn := tls.Server(limited, &tls.Config{
		// Check for new credentials only after a valid ClientHello, so that
		// garbage input causes no disk access.
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			if slices.ContainsFunc(hello.SupportedProtos, isStreamProtocol) {
				s.kind = kindStream
				if err := limited.acquire(ctx, throttle); err != nil {
					return nil, err
				}
			}
			return creds.server(ctx, creds.get(ctx)), nil
		},
	})
	if err := s.startTLS(ctx, conn); err != nil {
		var plain tls.RecordHeaderError
		if errors.As(err, &plain) && bytes.HasPrefix([]byte(prefaceMagic), plain.RecordHeader[:]) {
			// The peer is a node without TLS and can read a plaintext rejection.
			return s.sendRejection(reject(s.peer, CodeHandshake, "plaintext connection to a TLS listener"))
		}
		return s.classify(err)
	}
	for _, kind := range kinds {
		if conn.ConnectionState().NegotiatedProtocol == kind.protocol() {
			s.kind = kind
			return s.identifyPeer(ctx, creds, conn.ConnectionState().VerifiedChains)
		}
	}
	return s.sendRejection(reject(s.peer, CodeProtocol, "no ALPN protocol negotiated, want %s",
		strings.Join(protocols(), " or ")))
}

// isStreamProtocol reports whether name is the ALPN name of any stream version.
func isStreamProtocol(name string) bool { return strings.HasPrefix(name, "palisade-client/") }

func (s *socket) readPreface() error {
	preface := make([]byte, len(prefaceMagic)+1)
	for at := range preface {
		// Read single bytes to reject other protocols at the first mismatch.
		b, err := s.frames.in.ReadByte()
		if err != nil {
			return err
		}
		if at < len(prefaceMagic) && b != prefaceMagic[at] {
			if at == 0 && b == tlsHandshakeRecord {
				return s.sendRejection(reject(s.peer, CodeHandshake, "TLS connection to a plaintext listener"))
			}
			return s.sendRejection(reject(s.peer, CodeHandshake, "invalid preface"))
		}
		preface[at] = b
	}
	s.kind = Kind(preface[len(prefaceMagic)])
	if !slices.Contains(kinds[:], s.kind) {
		return s.sendRejection(reject(s.peer, CodeProtocol, "unsupported protocol version: unknown connection %s", s.kind))
	}
	return nil
}

// tlsHandshakeRecord is the first byte that a TLS client sends.
const tlsHandshakeRecord = 0x16

// classify converts TLS failures on either side to a *RejectedError. It returns
// disconnects and timeouts unchanged, and errAuthUnavailable if either side could not sign.
func (s *socket) classify(err error) error {
	code := CodeHandshake
	// crypto/tls does not export types for ALPN errors or most certificate errors.
	switch {
	case strings.HasPrefix(err.Error(), "tls: failed to sign handshake"), err.Error() == "remote error: tls: internal error":
		return fmt.Errorf("%w: %w", errAuthUnavailable, err)
	case errors.Is(err, errRole):
		code = CodeIdentity
	case strings.Contains(err.Error(), "application protocol"):
		code = CodeProtocol
	case strings.Contains(err.Error(), "certificate"):
		code = CodeCertificate
	}
	var plain tls.RecordHeaderError
	var remote *net.OpError
	var timeout net.Error
	switch {
	case errors.As(err, &remote) && remote.Op == "remote error":
		reason := strings.TrimPrefix(remote.Err.Error(), "tls: ")
		if code == CodeCertificate {
			reason = "local certificate not accepted: " + reason
		}
		if code == CodeProtocol {
			reason = s.kind.unsupported()
		}
		return &RejectedError{Peer: s.peer, ByPeer: true, Code: code, Reason: reason}
	case errors.As(err, &timeout), errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, net.ErrClosed),
		errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return err
	case errors.As(err, &plain):
		return reject(s.peer, code, "peer is not using TLS")
	}
	return reject(s.peer, code, "%w", err)
}

// verify checks the peer's hello against its certificate and then against the
// local endpoint. It returns nil if the peer is accepted.
func (s *socket) verify(local Endpoint) *RejectedError {
	if rejected := s.authenticate(Identity{Cluster: local.Cluster, Node: s.peer.Node}); rejected != nil {
		return rejected
	}
	return local.verify(&s.peer)
}

// authenticate returns nil if the peer's certificate names claimed or TLS is off.
func (s *socket) authenticate(claimed Identity) *RejectedError {
	if s.certifies != nil {
		if err := s.certifies(claimed); err != nil {
			return reject(s.peer, CodeIdentity, "%w", err)
		}
	}
	return nil
}

// clientHandshake runs the dialer's side of the hello exchange, advertising the
// address from. It returns a *RejectedError if either side rejects.
func (s *socket) clientHandshake(local Hello, from string, verify func() *RejectedError) error {
	if err := s.write(appendFrame(nil, appendHello(nil, local, from))); err != nil {
		return err
	}
	message, err := s.read()
	if err != nil {
		return err
	}
	if message[0] != replyType { // a listener that rejects early sends no hello
		if err := s.handleHello(message); err != nil {
			return s.sendRejection(err)
		}
		if message, err = s.read(); err != nil {
			return err
		}
	}
	rejected, err := parseReply(message, s.peer)
	switch {
	case err != nil:
		return s.sendRejection(reject(s.peer, CodeHandshake, "%w", err))
	case rejected != nil:
		return rejected
	case s.peer.Node == 0:
		return s.sendRejection(reject(s.peer, CodeHandshake, "peer accepted without sending a hello"))
	}
	if rejected := verify(); rejected != nil {
		return s.sendRejection(rejected)
	}
	return s.write(appendFrame(nil, appendReply(nil, nil)))
}

// serverHandshake runs the listener's side of the hello exchange.
func (s *socket) serverHandshake(local Hello, verify func() *RejectedError) error {
	message, err := s.read()
	if err != nil {
		return err
	}
	if err := s.handleHello(message); err != nil {
		return s.sendRejection(err)
	}
	hello := appendFrame(nil, appendHello(nil, local, ""))
	if s.peer.Address == "" {
		return s.sendRejection(reject(s.peer, CodeHandshake, "hello has no address"))
	}
	if rejected := verify(); rejected != nil {
		if err := s.write(hello); err != nil {
			return rejected
		}
		return s.sendRejection(rejected)
	}
	if err := s.write(appendFrame(hello, appendReply(nil, nil))); err != nil {
		return err
	}
	if message, err = s.read(); err != nil {
		return err
	}
	rejected, err := parseReply(message, s.peer)
	if err != nil {
		return s.sendRejection(reject(s.peer, CodeHandshake, "%w", err))
	}
	if rejected != nil {
		return rejected
	}
	return nil
}

// handleHello decodes the peer's hello into s.peer.
func (s *socket) handleHello(message []byte) *RejectedError {
	hello, from, err := parseHello(message)
	if err != nil {
		return reject(s.peer, CodeHandshake, "%w", err)
	}
	s.peer.Hello = hello
	if s.peer.Accepted {
		s.peer.Address = from
	}
	return nil
}

// read returns the next handshake message, which is never empty.
func (s *socket) read() ([]byte, error) {
	message, err := s.frames.next(maxHelloBytes)
	switch {
	case errors.Is(err, errFrame):
		return nil, s.sendRejection(reject(s.peer, CodeHandshake, "%w", err))
	case err != nil:
		return nil, s.classify(err)
	case len(message) == 0:
		return nil, s.sendRejection(reject(s.peer, CodeHandshake, "empty handshake message"))
	}
	return message, nil
}

func (s *socket) write(wire []byte) error {
	_, err := s.conn.Write(wire)
	return err
}

// sendRejection sends rejected to the peer and returns it.
func (s *socket) sendRejection(rejected *RejectedError) error {
	// Best effort: the peer may have disconnected.
	_ = s.write(appendFrame(nil, appendReply(nil, rejected)))
	return rejected
}

const (
	// Limits on the input that lingerClose drains.
	lingerTimeout = time.Second
	lingerBytes   = 64 << 10
)

// lingerClose closes the connection after a failed handshake. Closing with unread
// input would send a TCP reset, which could discard the rejection before the peer
// reads it. So lingerClose half-closes and drains input until EOF, lingerTimeout
// or deadline, whichever comes first.
func (s *socket) lingerClose(deadline time.Time) {
	defer s.raw.Close()
	for _, conn := range []net.Conn{s.conn, s.raw} { // identical without TLS, which is harmless
		if half, ok := conn.(interface{ CloseWrite() error }); !ok || half.CloseWrite() != nil {
			return
		}
	}
	if soon := time.Now().Add(lingerTimeout); soon.Before(deadline) {
		deadline = soon
	}
	if err := s.raw.SetReadDeadline(deadline); err != nil {
		return
	}
	_, _ = io.CopyN(io.Discard, s.raw, lingerBytes)
}
