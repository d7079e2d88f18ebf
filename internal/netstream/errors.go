package netstream

import (
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/palisade-go/palisade/transport"
)

var (
	// ErrUnreachable indicates that Dial could not reach a listener, or that the peer of a stream
	// has stopped responding.
	ErrUnreachable = errors.New("transport: unreachable")
	// ErrRefused indicates that the destination actively refused a dial: nothing listens
	// on the address, or a firewall rejects it. It wraps ErrUnreachable.
	ErrRefused = fmt.Errorf("%w (refused)", ErrUnreachable)
	// ErrHandshake indicates that a listener accepted the connection, but the handshake did not
	// finish. It wraps ErrUnreachable.
	ErrHandshake = fmt.Errorf("%w", ErrUnreachable)
	// ErrHandshakeTimeout indicates that a listener accepted the connection, but is frozen or
	// overloaded. It wraps ErrHandshake.
	ErrHandshakeTimeout = fmt.Errorf("%w", ErrHandshake)
	// ErrRejected indicates that either side rejected the handshake. See [RejectedError].
	ErrRejected = errors.New("transport: connection rejected")
	// ErrClosed indicates that the stream or the endpoint was closed locally.
	ErrClosed = errors.New("transport: closed")
)

// invalid returns an error that wraps both err and ErrInvalid.
func invalid(err error) error {
	if errors.Is(err, transport.ErrInvalid) {
		return err
	}
	return fmt.Errorf("%w: %w", transport.ErrInvalid, err)
}

// Code identifies the reason for a rejection. The values are part of the wire format. Services
// may define their own, from 256 upwards.
type Code uint16

// Rejection codes.
const (
	CodeHandshake   Code = 1 // malformed handshake, or TLS on only one side
	CodeCertificate Code = 2 // certificate verification failed
	CodeIdentity    Code = 3 // certificate names a different cluster, role or client
	CodeCluster     Code = 4 // the two sides belong to different clusters
	CodeProtocol    Code = 5 // no protocol version in common, or an unknown service
)

// RejectedError reports a rejected handshake. It wraps [ErrRejected] and Err.
type RejectedError struct {
	// Peer is the identity that the remote side has claimed. It is zero if the rejection came
	// before that side's hello.
	Peer transport.Identity
	// Address is the dialed address, or the remote address of an inbound connection.
	Address string
	// ByPeer reports whether the remote side rejected the local one.
	ByPeer bool
	// Code is the machine-readable reason.
	Code Code
	// Reason is the human-readable reason. If ByPeer is set, it is printable text of
	// at most 512 bytes.
	Reason string
	// Err is the cause of a local rejection. It is nil if ByPeer is set.
	Err error
}

// Error implements error.
func (e *RejectedError) Error() string {
	peer := e.Address
	if e.Peer != (transport.Identity{}) {
		peer = fmt.Sprintf("%s at %s", e.Peer, e.Address)
	}
	if e.ByPeer {
		return fmt.Sprintf("transport: rejected by %s: %s", peer, e.Reason)
	}
	return fmt.Sprintf("transport: rejected %s: %s", peer, e.Reason)
}

// Unwrap returns ErrRejected and the cause, if any.
func (e *RejectedError) Unwrap() []error {
	if e.Err == nil {
		return []error{ErrRejected}
	}
	return []error{ErrRejected, e.Err}
}

// maxTextBytes limits the text that a peer can put into errors and logs.
const maxTextBytes = 512

// printable makes text safe to log by replacing nonprintable characters with
// spaces and truncating it to maxTextBytes.
func printable(text string) string {
	text = strings.Map(func(r rune) rune {
		if r == utf8.RuneError || !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, text)
	if len(text) > maxTextBytes {
		end := maxTextBytes
		for !utf8.RuneStart(text[end]) {
			end--
		}
		text = text[:end]
	}
	return text
}

// Problems with a certificate that another setting may have caused.
var (
	// ErrWrongCluster reports that a certificate is for another cluster.
	ErrWrongCluster = errors.New("wrong cluster name")
	// ErrMapping reports that the [transport.Mapper] has refused a certificate.
	ErrMapping = errors.New("identity mapping")
	// ErrNoMapping reports that there is no [transport.Mapper], and a certificate has no
	// palisade:// URI for its role.
	ErrNoMapping = errors.New("DNS or SPIFFE names need an identity mapping")
)
