package transport

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
)

// Stream is a duplex connection from a client or a node to a node. Frames arrive
// unchanged, in order and without gaps. Send and Receive may run concurrently with
// each other, but each allows only one caller at a time.
//
// Once Send or Receive has failed, later calls of that method fail too. Errors wrap
// [ErrClosed] after a local Close, and otherwise [ErrBroken].
type Stream interface {
	// Peer returns the identity of the remote side. With TLS, it has been verified
	// against the certificate.
	Peer() Identity

	// Send writes frame and does not retain it. It blocks while the peer is not
	// reading; over TCP, the stream breaks after TCPConfig.IOTimeout without progress.
	// A nil error does not mean that the frame has arrived. A frame larger than
	// MaxFrameBytes breaks the stream, and the error wraps ErrInvalid.
	Send(frame []byte) error

	// Receive blocks until a frame arrives or either side closes the stream. The
	// caller may retain the frame. A frame of more than limit bytes breaks the stream.
	Receive(limit int) ([]byte, error)

	// Close closes the stream and unblocks Send and Receive. Frames already sent are
	// delivered on a best-effort basis. Close never blocks, is idempotent and may be
	// called from any goroutine.
	Close() error
}

// StreamDialer opens streams. It is safe for concurrent use.
type StreamDialer interface {
	// DialStream connects to the node listening at the given address. It blocks until
	// the handshake completes or ctx is done; ctx does not affect the returned stream,
	// which the caller must close.
	//
	// A rejection is a *RejectedError. Other errors wrap ErrUnreachable, ErrInvalid,
	// ErrClosed or ctx.Err().
	DialStream(ctx context.Context, to string) (Stream, error)
}

// Identity names one side of a [Stream]. Exactly one of Node and Client is set.
// With TLS, names must be valid for [ClientURI].
type Identity struct {
	Cluster string // cluster name, at most 2048 bytes
	Node    uint64 // node ID of a member
	Client  string // name of a client, at most 512 bytes of printable UTF-8
	Admin   bool   // the client is an administrator; see AdminURI
}

// String returns the role and the node ID or client name.
func (id Identity) String() string {
	if id.Client != "" {
		return fmt.Sprintf("%s %q", id.clientRole(), id.Client)
	}
	return fmt.Sprintf("node %d", id.Node)
}

const maxIdentityClusterBytes = 2048

func (id Identity) check() error {
	switch {
	case (id.Node == 0) == (id.Client == ""):
		return errors.New("identity must have exactly one of Node and Client")
	case id.Admin && id.Client == "":
		return errors.New("only a client can be an administrator")
	case id.Client != printable(id.Client):
		return fmt.Errorf("client name must be at most %d bytes of printable UTF-8", MaxReasonBytes)
	case len(id.Cluster) > maxIdentityClusterBytes:
		return fmt.Errorf("cluster name size %d exceeds limit %d", len(id.Cluster), maxIdentityClusterBytes)
	}
	return nil
}

// URI returns the URI SAN that authenticates id: its [NodeURI], [ClientURI] or
// [AdminURI]. The error wraps [ErrInvalid].
func (id Identity) URI() (string, error) {
	if id.Client != "" || id.Admin {
		return id.checkedClientURI()
	}
	return NodeURI(id.Cluster, id.Node)
}

// verifyCluster rejects peer unless its identity, remote, is in id's cluster.
func (id Identity) verifyCluster(peer Peer, remote Identity) *RejectedError {
	if remote.Cluster != id.Cluster {
		return reject(peer, CodeCluster, "cluster name mismatch: %s has %.128q, %s has %.128q", remote, remote.Cluster, id, id.Cluster)
	}
	return nil
}

func (e Endpoint) identity() Identity { return Identity{Cluster: e.Cluster, Node: e.Self.Node} }

// verifyStream returns nil if e accepts a stream from remote.
func (e Endpoint) verifyStream(peer Peer, remote Identity) *RejectedError {
	if e.Serve == nil {
		return reject(peer, CodeProtocol, "%s", kindStream.unsupported())
	}
	return e.identity().verifyCluster(peer, remote)
}

// Wire format of an identity; see the package documentation.
const (
	identityType     = 0x03 // first byte
	adminType        = 0x04 // first byte if Admin is set
	minIdentityBytes = 1 + 8 + 2
)

func appendIdentity(to []byte, id Identity) []byte {
	first := byte(identityType)
	if id.Admin {
		first = adminType
	}
	to = binary.BigEndian.AppendUint64(append(to, first), id.Node)
	to = binary.BigEndian.AppendUint16(to, uint16(len(id.Cluster)))
	return append(append(to, id.Cluster...), id.Client...)
}

func parseIdentity(wire []byte) (Identity, error) {
	if len(wire) < minIdentityBytes || wire[0] != identityType && wire[0] != adminType {
		return Identity{}, fmt.Errorf("%w: bad identity header", errHello)
	}
	length, names := int(binary.BigEndian.Uint16(wire[9:])), string(wire[minIdentityBytes:])
	if length > len(names) {
		return Identity{}, fmt.Errorf("%w: cluster name truncated", errHello)
	}
	id := Identity{Cluster: names[:length], Node: binary.BigEndian.Uint64(wire[1:]), Client: names[length:], Admin: wire[0] == adminType}
	if err := id.check(); err != nil {
		return Identity{}, fmt.Errorf("%w: %w", errHello, err)
	}
	return id, nil
}

var errStreamClosed = fmt.Errorf("%w: stream was closed locally", ErrClosed)

func brokenStream(peer Identity, cause error) error {
	return fmt.Errorf("%w: stream with %s: %w", ErrBroken, peer, cause)
}
