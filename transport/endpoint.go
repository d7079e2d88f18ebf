package transport

import (
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"unicode/utf8"
)

// Endpoint holds a node's identity and admission policy.
type Endpoint struct {
	// Self identifies this node to its peers. All fields are required.
	Self Hello
	// Cluster is the cluster name. Streams from other clusters are rejected. With TLS,
	// it is required and must match the certificates; see [NodeURI].
	Cluster string
	// Serve is called on its own goroutine for each inbound [Stream], which is closed
	// when Serve returns. Closing the listener closes its streams and waits for Serve.
	// If Serve is nil, streams are rejected with CodeProtocol.
	//
	// Streams bypass Admit, OnReject and the per-node connection limit, so Serve
	// should limit their number. OnReject still sees failures that occur before the
	// dialer has asked for a stream, such as TLS on only one side.
	Serve func(Stream)
	// Admit decides whether to accept a peer that passed the transport's own checks.
	// It is called first on the listener and then on the dialer. An error rejects
	// the peer, which receives the error's text; return a [RejectedError] to set the
	// code as well. If Admit is nil, all such peers are accepted.
	//
	// Admit is called concurrently, without locks held, and blocks only its own
	// handshake. The transport does not limit the number of distinct nodes, so Admit
	// should. Its rejections are logged only at debug level.
	Admit func(Peer) error
	// OnReject, if non-nil, is called when either side rejects an inbound
	// connection, including for a malformed handshake. Dial reports rejections of
	// outbound connections. OnReject is called concurrently and must not block.
	OnReject func(*RejectedError)
}

func (e Endpoint) withDefaults() Endpoint {
	if e.Admit == nil {
		e.Admit = func(Peer) error { return nil }
	}
	if e.OnReject == nil {
		e.OnReject = func(*RejectedError) {}
	}
	return e
}

func (e Endpoint) check() error {
	if err := e.Self.check(); err != nil {
		return fmt.Errorf("invalid Self: %w", err)
	}
	return e.identity().check()
}

// verify negotiates peer.Version, checks the peer's cluster ID and calls Admit.
// It returns nil if the peer is accepted.
func (e Endpoint) verify(peer *Peer) *RejectedError {
	// The version comes first, because an upgrade can also change the cluster ID.
	version, ok := e.Self.Protocol.negotiate(peer.Protocol)
	if !ok {
		return reject(*peer, CodeProtocol, "no common protocol version: node %d supports %d to %d, node %d supports %d to %d",
			peer.Node, peer.Protocol.Lowest, peer.Protocol.Highest, e.Self.Node, e.Self.Protocol.Lowest, e.Self.Protocol.Highest)
	}
	if peer.ClusterID != e.Self.ClusterID {
		return reject(*peer, CodeCluster, "cluster ID mismatch: node %d has %x, node %d has %x",
			peer.Node, peer.ClusterID[:8], e.Self.Node, e.Self.ClusterID[:8])
	}
	peer.Version = version
	if err := e.Admit(*peer); err != nil {
		return notAdmitted(*peer, err)
	}
	return nil
}

// Peer describes the remote side of a connection. With TLS, Node has been
// verified against the peer's certificate. All other Hello fields are
// self-reported. Hello is zero for a peer that uses a [Memory] without Join.
type Peer struct {
	Hello
	// Address is the dialed address of an outbound connection, or the address
	// advertised in the hello of an inbound one.
	Address string
	// Remote is the remote socket address. It is nil on a Memory network.
	Remote net.Addr
	// Accepted reports whether the connection is inbound.
	Accepted bool
	// Version is the highest protocol version that both sides support, or zero
	// before negotiation.
	Version uint16
}

// String returns the peer's node ID and addresses, if known.
func (p Peer) String() string {
	name := "unknown node"
	if p.Node != 0 {
		name = fmt.Sprintf("node %d", p.Node)
	}
	switch {
	case p.Accepted && p.Remote != nil && p.Address != "":
		return fmt.Sprintf("%s from %s, advertising %q", name, p.Remote, p.Address)
	case p.Address != "":
		return fmt.Sprintf("%s at %q", name, p.Address)
	case p.Remote != nil:
		return fmt.Sprintf("%s from %s", name, p.Remote)
	}
	return name
}

// LogValue implements slog.LogValuer. It omits most of the hello so that an
// unauthenticated peer cannot fill the log with it.
func (p Peer) LogValue() slog.Value { return slog.StringValue(p.String()) }

// Hello identifies a node during the handshake. The transport passes Directory,
// Incarnation and BootID to [Endpoint.Admit] and only requires them to be
// nonzero.
type Hello struct {
	// ClusterID is an opaque, nonzero value. Peers with a different one are rejected.
	// A coordinator uses the hash of the cluster name.
	ClusterID [32]byte
	// Node is the nonzero node ID. With TLS, it must match the certificate.
	Node uint64
	// Directory is the random ID of the node's data directory.
	Directory [16]byte
	// Incarnation counts the starts from that directory, beginning at 1.
	Incarnation uint64
	// BootID is chosen randomly at each start. It distinguishes processes running
	// from copies of one directory, which may have the same Incarnation.
	BootID [16]byte
	// Protocol is the range of supported frame payload versions. Peers with no
	// version in common are rejected.
	Protocol Versions
}

// Versions is an inclusive range of protocol versions.
type Versions struct{ Lowest, Highest uint16 }

// negotiate returns the highest version in both ranges.
func (v Versions) negotiate(other Versions) (version uint16, ok bool) {
	version = min(v.Highest, other.Highest)
	return version, version >= max(v.Lowest, other.Lowest)
}

func (h Hello) check() error {
	var errs []error
	addf := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if h.ClusterID == [32]byte{} {
		addf("ClusterID is zero")
	}
	if h.Node == 0 {
		addf("Node is zero")
	}
	if h.Directory == [16]byte{} {
		addf("Directory is zero")
	}
	if h.Incarnation == 0 {
		addf("Incarnation is zero")
	}
	if h.BootID == [16]byte{} {
		addf("BootID is zero")
	}
	if v := h.Protocol; v.Lowest == 0 || v.Lowest > v.Highest {
		addf("Protocol range %d to %d is invalid", v.Lowest, v.Highest)
	}
	return errors.Join(errs...)
}

// Wire format of a hello; see the package documentation.
const (
	helloType     = 0x01    // first byte
	helloFormat   = 0x01    // second byte
	minHelloBytes = 2 + 84  // without fields
	maxHelloBytes = 4096    // with all fields
	fieldFrom     = 0x0001  // dialer's address
	fieldCritical = 1 << 15 // tag bit: reject the hello if the tag is unknown
	maxFromBytes  = 512     // limit for fieldFrom
)

var errHello = errors.New("malformed hello")

// appendHello appends the encoding of h. Listeners pass an empty from address.
func appendHello(to []byte, h Hello, from string) []byte {
	to = append(to, helloType, helloFormat)
	to = append(to, h.ClusterID[:]...)
	to = binary.BigEndian.AppendUint64(to, h.Node)
	to = append(to, h.Directory[:]...)
	to = binary.BigEndian.AppendUint64(to, h.Incarnation)
	to = append(to, h.BootID[:]...)
	to = binary.BigEndian.AppendUint16(to, h.Protocol.Lowest)
	to = binary.BigEndian.AppendUint16(to, h.Protocol.Highest)
	return appendField(to, fieldFrom, from)
}

// appendField appends a field, unless its value is empty.
func appendField(to []byte, tag uint16, value string) []byte {
	if value == "" {
		return to
	}
	to = binary.BigEndian.AppendUint16(to, tag)
	to = binary.BigEndian.AppendUint16(to, uint16(len(value)))
	return append(to, value...)
}

// parseHello decodes a hello and the dialer's address, if present. Apart from
// unknown optional fields, it accepts only the canonical encoding.
func parseHello(wire []byte) (h Hello, from string, err error) {
	switch {
	case len(wire) > maxHelloBytes:
		return Hello{}, "", fmt.Errorf("%w: size %d exceeds limit %d", errHello, len(wire), maxHelloBytes)
	case len(wire) < 2 || wire[0] != helloType:
		return Hello{}, "", fmt.Errorf("%w: bad header", errHello)
	case wire[1] != helloFormat:
		return Hello{}, "", fmt.Errorf("%w: unsupported format %d, want %d", errHello, wire[1], helloFormat)
	case len(wire) < minHelloBytes:
		return Hello{}, "", fmt.Errorf("%w: got %d bytes, want at least %d", errHello, len(wire), minHelloBytes)
	}
	wire = wire[2:]
	wire = wire[copy(h.ClusterID[:], wire):]
	h.Node, wire = binary.BigEndian.Uint64(wire), wire[8:]
	wire = wire[copy(h.Directory[:], wire):]
	h.Incarnation, wire = binary.BigEndian.Uint64(wire), wire[8:]
	wire = wire[copy(h.BootID[:], wire):]
	h.Protocol.Lowest, wire = binary.BigEndian.Uint16(wire), wire[2:]
	h.Protocol.Highest, wire = binary.BigEndian.Uint16(wire), wire[2:]
	from, err = parseFields(wire)
	if err == nil {
		err = h.check()
	}
	if err != nil {
		return Hello{}, "", fmt.Errorf("%w: %w", errHello, err)
	}
	return h, from, nil
}

// parseFields decodes the tagged fields that follow the fixed part of a hello.
func parseFields(wire []byte) (from string, err error) {
	for last := -1; len(wire) > 0; {
		if len(wire) < 4 {
			return "", fmt.Errorf("%d trailing bytes", len(wire))
		}
		tag, length := binary.BigEndian.Uint16(wire), int(binary.BigEndian.Uint16(wire[2:]))
		wire = wire[4:]
		switch {
		case int(tag) <= last:
			return "", fmt.Errorf("field %#04x out of order after %#04x", tag, last)
		case length > len(wire):
			return "", fmt.Errorf("field %#04x truncated: want %d bytes, got %d", tag, length, len(wire))
		case length == 0 && tag == fieldFrom:
			return "", fmt.Errorf("field %#04x is empty", tag)
		case tag == fieldFrom:
			from = string(wire[:length])
			if length > maxFromBytes || !utf8.ValidString(from) {
				return "", fmt.Errorf("invalid address of %d bytes: must be 1 to %d bytes of UTF-8", length, maxFromBytes)
			}
		case tag&fieldCritical != 0:
			return "", fmt.Errorf("unknown mandatory field %#04x", tag)
		}
		last, wire = int(tag), wire[length:]
	}
	return from, nil
}
