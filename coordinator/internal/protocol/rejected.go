package protocol

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"

	"github.com/palisade-go/palisade/internal/netstream"
)

// ErrPeerRejected is matched by every [*PeerRejectedError].
var ErrPeerRejected = errors.New("peer rejected")

// These values of [PeerRejectedError.Reason] mean that the peer's storage or data is gone.
const (
	ReasonPeerFailed   = "peer_failed"
	ReasonDirectory    = "directory"
	ReasonStaleDataDir = "stale_data_dir"
)

// The other values of [PeerRejectedError.Reason].
const (
	ReasonDuplicateNode = "duplicate_node"
	ReasonUnconfirmed   = "unconfirmed"
	ReasonAddress       = "address"
	ReasonStorage       = "storage"
	ReasonCluster       = "cluster"
	ReasonCertificate   = "certificate"
	ReasonIdentity      = "identity"
	ReasonProtocol      = "protocol"
	ReasonHandshake     = "handshake"
	ReasonOther         = "other"
)

// PeerRejectedError describes a rejected handshake to an operator.
type PeerRejectedError struct {
	Peer    uint64 // the node ID that the peer reported, or 0
	Name    string // of that node, if known
	Address string // the address that was dialed, if any
	ByPeer  bool   // true if the peer rejected this process, false for the reverse
	Reason  string // the kind of problem, such as ReasonCertificate
	Detail  string // description of the problem
	Advice  string // suggested fix; within a process, it depends only on Reason
}

func (e *PeerRejectedError) Error() string {
	peer := cmp.Or(e.Name, "peer")
	if e.Address != "" {
		peer += " at " + e.Address
	}
	if e.ByPeer {
		return fmt.Sprintf("%s rejected this process (%s): %s: %s", peer, e.Reason, e.Detail, e.Advice)
	}
	return fmt.Sprintf("this process rejected %s (%s): %s: %s", peer, e.Reason, e.Detail, e.Advice)
}

// RejectsWorkingPeer reports whether err is a rejected handshake with a peer that may well be
// voting. Such a peer is no evidence of a lost quorum: if this process has the wrong certificate,
// for example, all the others work without it. That does not hold for a peer whose storage or data
// is gone.
func RejectsWorkingPeer(err error) bool {
	var e *PeerRejectedError
	if !errors.As(err, &e) {
		return false
	}
	switch e.Reason {
	case ReasonPeerFailed, ReasonDirectory, ReasonStaleDataDir:
		return false
	}
	return true
}

// ShowsUnavailable reports whether the error of a dial shows that no member works at the address. A
// timeout or an untrusted certificate does not, because the dialing process may be the cause.
//
// A firewall or a wrong port can refuse a connection too, so no decision about leases may rely on
// this.
func ShowsUnavailable(err error) bool {
	var (
		invalid  x509.CertificateInvalidError
		rejected *netstream.RejectedError
	)
	switch {
	case errors.As(err, &invalid):
		return invalid.Reason == x509.Expired // every other process rejects that peer too
	case errors.As(err, &rejected):
		return rejected.ByPeer && rejected.Code == CodeFailed
	case errors.Is(err, netstream.ErrHandshake):
		// A sidecar proxy accepts the connection for a process that is down, and then closes it.
		return !errors.Is(err, netstream.ErrHandshakeTimeout)
	}
	return errors.Is(err, netstream.ErrRefused) || errors.As(err, new(OutageError))
}

// Is reports whether target is [ErrPeerRejected].
func (e *PeerRejectedError) Is(target error) bool { return target == ErrPeerRejected }
