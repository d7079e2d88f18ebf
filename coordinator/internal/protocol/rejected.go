package protocol

import (
	"errors"
	"fmt"
)

// ErrPeerRejected is matched by every [*PeerRejectedError].
var ErrPeerRejected = errors.New("peer rejected")

// ReasonPeerFailed is the Reason of a peer that has stopped its replicas.
const ReasonPeerFailed = "peer_failed"

// PeerRejectedError describes a rejected handshake to an operator.
type PeerRejectedError struct {
	Peer    uint64 // the node ID that the peer reported, or 0
	Address string // the address that was dialed, if any
	ByPeer  bool   // true if the peer rejected this process, false for the reverse
	Reason  string // the kind of problem, such as "certificate"
	Detail  string // description of the problem
	Advice  string // suggested fix; within a process, it depends only on Reason
}

func (e *PeerRejectedError) Error() string {
	peer := "peer"
	if e.Peer != 0 {
		peer = fmt.Sprintf("node %d", e.Peer)
	}
	if e.Address != "" {
		peer += " at " + e.Address
	}
	if e.ByPeer {
		return fmt.Sprintf("%s rejected this process (%s): %s: %s", peer, e.Reason, e.Detail, e.Advice)
	}
	return fmt.Sprintf("this process rejected %s (%s): %s: %s", peer, e.Reason, e.Detail, e.Advice)
}

// Is reports whether target is [ErrPeerRejected].
func (e *PeerRejectedError) Is(target error) bool { return target == ErrPeerRejected }
