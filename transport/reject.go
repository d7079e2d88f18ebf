package transport

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Code identifies the reason for a rejection. The values are part of the wire
// format. Codes below CodeAdmit are reserved for the transport; the rest are
// available to [Endpoint.Admit].
type Code uint16

// Rejection codes.
const (
	CodeHandshake    Code = 1   // malformed handshake, or TLS on only one side
	CodeCertificate  Code = 2   // certificate verification failed
	CodeIdentity     Code = 3   // certificate names a different cluster, role, node or client
	CodeCluster      Code = 4   // cluster ID or name mismatch
	CodeProtocol     Code = 5   // no protocol version in common
	CodeTooManyConns Code = 6   // per-node connection limit reached
	CodeAdmit        Code = 256 // default code for errors from Admit
)

// String returns the code's name, or its number when it has none.
func (c Code) String() string {
	switch c {
	case CodeHandshake:
		return "handshake"
	case CodeCertificate:
		return "certificate"
	case CodeIdentity:
		return "identity"
	case CodeCluster:
		return "cluster"
	case CodeProtocol:
		return "protocol"
	case CodeTooManyConns:
		return "too many connections"
	case CodeAdmit:
		return "admit"
	}
	return fmt.Sprintf("code %d", uint16(c))
}

// RejectedError reports a rejected handshake. It wraps [ErrRejected] and Err.
//
// [Endpoint.Admit] may return a RejectedError to set the Code (at least
// CodeAdmit) and Reason sent to the peer. The transport does not modify it.
type RejectedError struct {
	// Peer is the remote side. Its Hello is zero if the rejection preceded the hello.
	// For a Stream, the Hello has at most the node ID.
	Peer Peer
	// ByPeer reports whether the remote node rejected the local one.
	ByPeer bool
	// Code is the machine-readable reason.
	Code Code
	// Reason is the human-readable reason. If ByPeer is set, it is printable text of
	// at most MaxReasonBytes.
	Reason string
	// Err is the cause of a local rejection. It is nil if ByPeer is set.
	Err error
}

// MaxReasonBytes is the length at which a reason sent to a peer is truncated.
const MaxReasonBytes = 512

// Error implements error.
func (e *RejectedError) Error() string {
	name := "rejected " + e.Peer.String()
	if e.ByPeer {
		name = "rejected by " + e.Peer.String()
	}
	return fmt.Sprintf("transport: %s: %s (%s)", name, e.Reason, min(e.Code, CodeAdmit))
}

// Unwrap returns ErrRejected and the cause, if any.
func (e *RejectedError) Unwrap() []error {
	if e.Err == nil {
		return []error{ErrRejected}
	}
	return []error{ErrRejected, e.Err}
}

// receivedFrom returns e as the rejected node sees it. The peer argument is the
// node that sent the rejection.
func (e *RejectedError) receivedFrom(peer Peer) *RejectedError {
	return &RejectedError{Peer: peer, ByPeer: true, Code: e.Code, Reason: printable(e.Reason)}
}

// reject returns a local rejection of peer.
func reject(peer Peer, code Code, format string, args ...any) *RejectedError {
	err := fmt.Errorf(format, args...)
	return &RejectedError{Peer: peer, Code: code, Reason: err.Error(), Err: err}
}

// notAdmitted converts an error from Admit to a rejection.
func notAdmitted(peer Peer, err error) *RejectedError {
	rejected := &RejectedError{Peer: peer, Code: CodeAdmit, Reason: err.Error(), Err: err}
	var chosen *RejectedError
	if errors.As(err, &chosen) {
		rejected.Code = max(chosen.Code, CodeAdmit)
		rejected.Reason = chosen.Reason
	}
	return rejected
}

// Wire format of a reply; see the package documentation.
const (
	replyType     = 0x02 // the first byte
	minReplyBytes = 3
	maxReplyBytes = minReplyBytes + MaxReasonBytes
)

var errReply = errors.New("malformed handshake reply")

// appendReply appends an encoded reply, which accepts the handshake if rejected
// is nil.
func appendReply(to []byte, rejected *RejectedError) []byte {
	to = append(to, replyType)
	if rejected == nil {
		return binary.BigEndian.AppendUint16(to, 0)
	}
	to = binary.BigEndian.AppendUint16(to, uint16(rejected.Code))
	return append(to, printable(rejected.Reason)...)
}

// parseReply decodes a reply from peer. It returns nil, nil if peer accepted.
func parseReply(wire []byte, peer Peer) (*RejectedError, error) {
	switch {
	case len(wire) > maxReplyBytes:
		return nil, fmt.Errorf("%w: size %d exceeds limit %d", errReply, len(wire), maxReplyBytes)
	case len(wire) < minReplyBytes || wire[0] != replyType:
		return nil, fmt.Errorf("%w: bad header", errReply)
	}
	code, reason := Code(binary.BigEndian.Uint16(wire[1:])), string(wire[minReplyBytes:])
	switch {
	case code == 0 && reason != "":
		return nil, fmt.Errorf("%w: reason without a rejection code", errReply)
	case code == 0:
		return nil, nil
	}
	rejected := RejectedError{Code: code, Reason: reason}
	return rejected.receivedFrom(peer), nil
}

// printable makes text safe to log by replacing nonprintable characters with
// spaces and truncating it to MaxReasonBytes.
func printable(text string) string {
	text = strings.Map(func(r rune) rune {
		if r == utf8.RuneError || !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, text)
	if len(text) > MaxReasonBytes {
		end := MaxReasonBytes
		for !utf8.RuneStart(text[end]) {
			end--
		}
		text = text[:end]
	}
	return text
}
