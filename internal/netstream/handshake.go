package netstream

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/palisade-go/palisade/transport"
)

const (
	// protocolName is the ALPN protocol, and the preface of a plaintext connection.
	protocolName = "palisade/1"

	// handshakeTimeout limits the connection to one address together with its handshake, which
	// takes three round trips. It does not include the lookup of the address.
	handshakeTimeout = 5 * time.Second

	// Limits of the dialer's hello and of the listener's, including the service's data.
	maxRequestBytes = 4 << 10
	maxReplyBytes   = 1 << 20
)

// hello is the first frame of each side. The keys are part of the wire format.
type hello struct {
	Cluster string `cbor:"1,keyasint,omitzero"`
	Node    uint64 `cbor:"2,keyasint,omitzero"`
	Client  string `cbor:"3,keyasint,omitzero"`
	Admin   bool   `cbor:"4,keyasint,omitzero"`
	Version uint16 `cbor:"5,keyasint,omitzero"`
	Service string `cbor:"6,keyasint,omitzero"`
	Data    []byte `cbor:"7,keyasint,omitzero"`
}

func (m hello) identity() transport.Identity {
	return transport.Identity{Cluster: m.Cluster, Node: m.Node, Client: m.Client, Admin: m.Admin}
}

// rejection takes the place of the listener's hello.
type rejection struct {
	Code   Code   `cbor:"1,keyasint"`
	Reason string `cbor:"2,keyasint"`
}

// decoder rejects ambiguous input. The options are constant and valid.
var decoder, _ = cbor.DecOptions{
	DupMapKey:   cbor.DupMapKeyEnforcedAPF,
	IndefLength: cbor.IndefLengthForbidden,
	TagsMd:      cbor.TagsForbidden,
}.DecMode()

// parseHello decodes and checks the payload of a hello.
func parseHello(payload []byte) (hello, error) {
	var m hello
	if err := decoder.Unmarshal(payload, &m); err != nil {
		return hello{}, err
	}
	if m.Version == 0 {
		return hello{}, errors.New("no version")
	}
	if err := checkProcess(m.identity()); err != nil {
		return hello{}, err
	}
	return m, nil
}

// handshake is the state of a connection that is not yet a Stream. The package documentation
// describes the steps.
type handshake struct {
	endpoint *Endpoint
	raw      net.Conn // closing it aborts all I/O
	conn     net.Conn // raw, wrapped in TLS once that has started
	address  string   // see RejectedError.Address
	deadline time.Time

	certificate *peerCertificate   // nil without TLS
	peer        transport.Identity // as claimed in the peer's hello
	version     uint16
	roundTrip   time.Duration
}

// errAuthUnavailable means that a private key failed or a Mapper timed out. It is not a
// rejection, because the next attempt may succeed.
var errAuthUnavailable = errors.New("authentication is unavailable")

// The dialer's side.

// request runs the dialer's side of the handshake, and returns the service's reply.
func (h *handshake) request(ctx context.Context, service string, data []byte) ([]byte, error) {
	var preface []byte
	if h.endpoint.credentials == nil {
		preface = []byte(protocolName)
	} else if err := h.startClientTLS(ctx); err != nil {
		return nil, err
	}
	// The data may be a secret that only members may learn. Any other listener gets a hello
	// without it. That handshake fails below, with a reason that names both sides.
	if h.authenticate(transport.Identity{Cluster: h.endpoint.self.Cluster, Member: true}) != nil {
		data = nil
	}
	sent := time.Now()
	// If the listener has already rejected the connection, the write may fail. The
	// read then reports the reason.
	_ = h.write(preface, frameHello, h.hello(service, data))
	reply, err := h.readHello(maxReplyBytes)
	if err != nil {
		return nil, err
	}
	h.observeRoundTrip(time.Since(sent))
	if rejected := h.verify(reply); rejected != nil {
		return nil, rejected
	}
	if h.peer.Node == 0 {
		return nil, h.reject(CodeIdentity, "wrong role: listener is %s, want a node", h.peer)
	}
	return reply.Data, nil
}

func (h *handshake) startClientTLS(ctx context.Context) error {
	h.certificate = &peerCertificate{}
	limited := &handshakeConn{Conn: h.raw}
	defer limited.finish()
	conn := tls.Client(limited, h.endpoint.credentials.clientConfig(ctx, h.certificate))
	start := time.Now()
	if err := conn.HandshakeContext(ctx); err != nil {
		return h.classify(err)
	}
	h.observeRoundTrip(time.Since(start))
	return h.finishTLS(ctx, conn)
}

// observeRoundTrip records the duration of a step that needs an answer from the peer. The TCP
// handshake is not one, because a nearby proxy may answer it.
func (h *handshake) observeRoundTrip(d time.Duration) {
	if h.roundTrip == 0 || d < h.roundTrip {
		h.roundTrip = d
	}
}

// The listener's side.

// readRequest runs the listener's side of the handshake up to the dialer's hello, which it
// verifies and returns.
func (h *handshake) readRequest(ctx context.Context, steps *handshakeSteps) (hello, error) {
	var err error
	if h.endpoint.credentials == nil {
		err = h.readPreface()
	} else {
		err = h.startServerTLS(ctx, steps)
	}
	if err != nil {
		return hello{}, err
	}
	request, err := h.readHello(maxRequestBytes)
	if err != nil {
		return hello{}, err
	}
	if rejected := h.verify(request); rejected != nil {
		return hello{}, rejected
	}
	return request, nil
}

func (h *handshake) startServerTLS(ctx context.Context, steps *handshakeSteps) error {
	h.certificate = &peerCertificate{}
	limited := &handshakeConn{Conn: h.raw, ctx: ctx, steps: steps}
	conn := tls.Server(limited, &tls.Config{
		// Check for new credentials only after a valid ClientHello, so that
		// garbage input causes no disk access.
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			return h.endpoint.credentials.serverConfig(ctx, h.certificate, steps), nil
		},
	})
	err := conn.HandshakeContext(ctx)
	limited.finish()
	var plain tls.RecordHeaderError
	switch {
	case errors.As(err, &plain) && bytes.HasPrefix([]byte(protocolName), plain.RecordHeader[:]):
		return h.reject(CodeHandshake, "%w", errPlaintextPeer)
	case err != nil:
		// The parsed certificates can be large, and the connection lingers.
		h.certificate.presented = nil
		return h.classify(err)
	}
	err = h.finishTLS(ctx, conn)
	h.conn = serverConn{Conn: conn, input: limited}
	return err
}

var errPlaintextPeer = errors.New("plaintext connection to a TLS listener")

// tlsHandshakeRecord is the first byte that a TLS client sends.
const tlsHandshakeRecord = 0x16

// readPreface reads single bytes, to reject other protocols at the first mismatch.
func (h *handshake) readPreface() error {
	versionOffset := strings.Index(protocolName, "/") + 1
	for i := range len(protocolName) {
		var got [1]byte
		_, err := io.ReadFull(h.raw, got[:])
		switch {
		case err != nil:
			return err
		case got[0] == protocolName[i]:
		case i == 0 && got[0] == tlsHandshakeRecord:
			return h.reject(CodeHandshake, "TLS connection to a plaintext listener")
		case i < versionOffset:
			return h.reject(CodeHandshake, "invalid preface")
		default:
			return h.reject(CodeProtocol, "%w", errOtherProtocol)
		}
	}
	return nil
}

var errOtherProtocol = errors.New("one side does not support the protocol " + protocolName)

// sendRejection sends a local rejection to the dialer, if it can read one. After a failed TLS
// handshake it cannot, and crypto/tls has sent an alert instead.
func (h *handshake) sendRejection(rejected *RejectedError) {
	tlsFailed := h.certificate != nil && h.conn == h.raw
	if rejected.ByPeer || tlsFailed && !errors.Is(rejected, errPlaintextPeer) {
		return
	}
	// The dialer may have disconnected.
	_ = h.write(nil, frameRejection, rejection{Code: rejected.Code, Reason: printable(rejected.Reason)})
}

// Both sides.

// finishTLS switches to conn after its handshake, and maps the peer's certificate to an identity.
func (h *handshake) finishTLS(ctx context.Context, conn *tls.Conn) error {
	h.conn = conn
	if conn.ConnectionState().NegotiatedProtocol != protocolName {
		return h.reject(CodeProtocol, "%w", errOtherProtocol)
	}
	credentials := h.endpoint.credentials
	var err error
	h.certificate.certifies, err = credentials.identify(ctx, credentials.mapperCalls, h.certificate.chains)
	if err != nil {
		err = fmt.Errorf("%w: %s", errAuthUnavailable, err.Error())
	}
	return cmp.Or(ctx.Err(), err) // an interrupted Mapper is not a rejection
}

// classify converts TLS failures on either side to a *RejectedError. It returns
// disconnects and timeouts unchanged, and errAuthUnavailable if either side could not sign.
func (h *handshake) classify(err error) error {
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
	var netErr net.Error
	switch {
	case errors.As(err, &remote) && remote.Op == "remote error":
		reason := strings.TrimPrefix(remote.Err.Error(), "tls: ")
		if code == CodeCertificate {
			reason = "local certificate not accepted: " + reason
		}
		if code == CodeProtocol {
			reason = errOtherProtocol.Error()
		}
		return h.rejectedByPeer(code, reason)
	case errors.As(err, &netErr), errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, net.ErrClosed),
		errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return err
	case errors.As(err, &plain):
		return h.reject(code, "peer is not using TLS")
	}
	return h.reject(code, "%w", err)
}

func (h *handshake) hello(service string, data []byte) hello {
	self := h.endpoint.self
	return hello{
		Cluster: self.Cluster, Node: self.Node, Client: self.Client, Admin: self.Admin,
		Version: h.endpoint.version, Service: service, Data: data,
	}
}

// write writes preface and a frame that holds message.
func (h *handshake) write(preface []byte, t frameType, message any) error {
	payload, err := cbor.Marshal(message)
	if err != nil {
		return err
	}
	_, err = h.conn.Write(appendFrame(preface, t, payload))
	return err
}

// readHello reads the peer's first frame. If that is a rejection, it returns it as the error. It
// reads without a buffer, so it leaves the later frames to the Stream.
func (h *handshake) readHello(limit int) (hello, error) {
	frames := frameReader{in: h.conn}
	t, payload, err := frames.next(limit)
	switch {
	case errors.Is(err, errFrame):
		return hello{}, h.reject(CodeHandshake, "%w", err)
	case err != nil:
		return hello{}, h.classify(err)
	case t == frameRejection:
		var r rejection
		if err := decoder.Unmarshal(payload, &r); err != nil {
			return hello{}, h.reject(CodeHandshake, "malformed rejection: %w", err)
		}
		return hello{}, h.rejectedByPeer(r.Code, r.Reason)
	case t != frameHello:
		return hello{}, h.reject(CodeHandshake, "first frame has type %d, want a hello", t)
	}
	m, err := parseHello(payload)
	if err != nil {
		return hello{}, h.reject(CodeHandshake, "malformed hello: %w", err)
	}
	return m, nil
}

// verify checks the peer's hello, and sets h.peer and h.version.
func (h *handshake) verify(m hello) *RejectedError {
	self := h.endpoint.self
	h.peer = m.identity()
	if h.peer.Cluster != self.Cluster {
		return h.reject(CodeCluster, "cluster name mismatch: the rejected side has %.128q, the other has %.128q", h.peer.Cluster, self.Cluster)
	}
	if err := h.authenticate(h.peer); err != nil {
		return h.reject(CodeIdentity, "%w", err)
	}
	h.version = min(m.Version, h.endpoint.version)
	if newer := max(m.Version, h.endpoint.version); newer-h.version > 1 {
		return h.reject(CodeProtocol, "the rejected side has protocol version %d and the other has %d: they may differ by at most 1",
			m.Version, h.endpoint.version)
	}
	return nil
}

// authenticate returns nil if the peer's certificate names claimed, or TLS is off.
func (h *handshake) authenticate(claimed transport.Identity) error {
	if h.certificate == nil {
		return nil
	}
	return h.certificate.certifies(claimed)
}

func (h *handshake) reject(code Code, format string, args ...any) *RejectedError {
	err := fmt.Errorf(format, args...)
	return &RejectedError{Peer: h.peer, Address: h.address, Code: code, Reason: err.Error(), Err: err}
}

func (h *handshake) rejectedByPeer(code Code, reason string) *RejectedError {
	return &RejectedError{Peer: h.peer, Address: h.address, ByPeer: true, Code: code, Reason: printable(reason)}
}

// Limits on the input that lingerClose drains.
const (
	lingerTimeout = time.Second
	lingerBytes   = 64 << 10
)

// lingerClose closes the connection after a failed handshake. Closing with unread
// input would send a TCP reset, which could discard the rejection before the peer
// reads it. So lingerClose half-closes and drains input until EOF, lingerTimeout
// or h.deadline, whichever comes first.
func (h *handshake) lingerClose() {
	defer h.raw.Close()
	half, ok := h.raw.(interface{ CloseWrite() error })
	if !ok || half.CloseWrite() != nil {
		return
	}
	linger := min(lingerTimeout, time.Until(h.deadline))
	if err := h.raw.SetReadDeadline(time.Now().Add(linger)); err != nil {
		return
	}
	_, _ = io.CopyN(io.Discard, h.raw, lingerBytes)
}
