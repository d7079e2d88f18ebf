package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
)

// rejections maps handshake rejection codes to the reason and advice in the error message.
var rejections = map[netstream.Code]struct{ reason, advice string }{
	protocol.CodeDirectory:     {protocol.ReasonDirectory, "if it was started with the wrong directory, restart it with the original one"},
	protocol.CodeStaleDataDir:  {protocol.ReasonStaleDataDir, "a backup cannot be used"},
	protocol.CodeDiverged:      {protocol.ReasonStaleDataDir, "a backup cannot be used"},
	protocol.CodeDuplicateNode: {protocol.ReasonDuplicateNode, "stop the process that runs from the copy"},
	protocol.CodeUnconfirmed:   {protocol.ReasonUnconfirmed, "if the node runs from a copy of a data directory, stop it"},
	protocol.CodeAddress:       {protocol.ReasonAddress, "wait until the member has moved or is replaced"},
	protocol.CodeFailed:        {protocol.ReasonPeerFailed, "check the peer's log"},
	protocol.CodeStorageFailed: {protocol.ReasonPeerFailed, "repair the peer's disk and restart its process"},
	protocol.CodeStorage:       {protocol.ReasonStorage, "check the rejecting node's log; its disk may be full or faulty"},
	netstream.CodeCluster:      {protocol.ReasonCluster, "check Seeds, and use the same Cluster and bootstrap settings on all nodes"},
	netstream.CodeCertificate:  {protocol.ReasonCertificate, "check that both certificates are signed by a trusted CA and have not expired"},
	netstream.CodeIdentity:     {protocol.ReasonIdentity, "use a certificate that names the process's cluster and role, and the same identity mapping on both sides; see transport.TLS"},
	netstream.CodeProtocol:     {protocol.ReasonProtocol, "upgrade the older process"},
	netstream.CodeHandshake:    {protocol.ReasonHandshake, "check the address, and that TLS is enabled on all members and clients or on none"},
}

func (c *Coordinator) peerRejectedError(r *netstream.RejectedError) error {
	e := &protocol.PeerRejectedError{
		Peer: r.Peer.Node, Address: r.Address, ByPeer: r.ByPeer,
		Reason: protocol.ReasonOther, Detail: r.Reason, Advice: "check the logs of both processes",
	}
	if v := c.view(); v != nil { // nil while the host opens
		cluster, _ := v.router.Cluster()
		e.Name = cluster.Names[statemachine.NodeID(r.Peer.Node)]
	}
	if known, ok := rejections[r.Code]; ok {
		e.Reason = known.reason
		e.Advice = known.advice
	}
	if c.process.IsClient() && r.Code == netstream.CodeCluster {
		e.Advice = "correct ClientConfig.Cluster or Seeds"
	}
	return e
}

// interrupted returns the error of a call whose context ended before the cluster responded. cause
// wraps the result of contextError. waited is how long the call had waited for that response, or 0
// if unknown.
//
// Suppose that an HTTP handler takes a lock, and that its client disconnects, or its deadline
// passes, during the millisecond that the commit takes. If that were ErrUnavailable, a busy service
// would count outages all day on a healthy cluster. So ErrUnavailable needs evidence that the
// cluster is at fault.
func (v *clusterView) interrupted(cause error, waited time.Duration) error {
	outage := waited >= v.c.electionTimeout() || v.failing()
	timedOutInOutage := errors.Is(cause, context.DeadlineExceeded) && outage
	if timedOutInOutage || errors.Is(cause, errNoResponse) {
		return v.c.unavailable(cause)
	}
	return cause
}

// failing reports whether this process knows that it cannot take locks in some group.
func (v *clusterView) failing() bool {
	if !v.router.Connected() {
		return !v.router.Connecting() // a new client knows nothing until it has tried its seeds
	}
	return v.c.recovering() || slices.ContainsFunc(v.groups, (*group).failing)
}

// failing is like clusterView.failing for one group. A route is also unavailable before its first
// check, which says nothing about the group.
func (g *group) failing() bool {
	justOpened := g.c.now().Sub(g.c.opened) < g.c.electionTimeout()
	unchecked := justOpened || !g.route.Active() || g.route.Connecting()
	unreachable := !unchecked && !g.route.Status().Available
	return g.renewalFailing.Load() || unreachable
}

// unavailable wraps cause in ErrUnavailable and appends any known problems with
// peers, which usually explain it.
func (c *Coordinator) unavailable(cause error) error {
	err := fmt.Errorf("%w: %w", ErrUnavailable, cause)
	health := c.health()
	explained := health.Admitted && errors.Is(cause, errNoQuorum) // the member has counted its voters
	if !health.Outage.IsZero() && !explained {
		err = fmt.Errorf("%w; %s", err, health.Outage)
	}
	if health.MemberErr != nil {
		err = fmt.Errorf("%w; this node: %v", err, health.MemberErr)
	}
	if c.recovering() {
		err = fmt.Errorf("%w; the cluster is new, and waits for 1.05 × MaxTTL so that earlier leases can end", err)
	}
	err = appendPeerErrors(err, health.PeersToReport())
	full := slices.ContainsFunc(health.Peers, func(p protocol.Peer) bool { return errors.Is(p.Err, protocol.ErrOverQuota) })
	if c.host == nil && !c.view().router.Connected() && !full && health.Outage.IsZero() && !errors.Is(err, ErrPeerRejected) {
		err = fmt.Errorf("%w; %w", err, protocol.ErrNoMemberReached)
	}
	return err
}

// appendPeerErrors appends the errors of peers to err. Peers usually fail for the same reason, so
// it quotes one error of each kind and only names the other peers. Status.Peers has every error.
func appendPeerErrors(err error, peers []protocol.Peer) error {
	var (
		unreachable []protocol.Peer
		reasons     []string // the keys of rejected, in the order of peers
		rejected    = map[string][]protocol.Peer{}
	)
	for _, p := range peers {
		var rejection *protocol.PeerRejectedError
		switch {
		case p.Err == nil:
		case errors.Is(p.Err, ErrClusterChanged):
			if !errors.Is(err, ErrClusterChanged) {
				err = fmt.Errorf("%w; %w", err, p.Err)
			}
		case errors.As(p.Err, &rejection):
			if rejected[rejection.Reason] == nil {
				reasons = append(reasons, rejection.Reason)
			}
			rejected[rejection.Reason] = append(rejected[rejection.Reason], p)
		default:
			unreachable = append(unreachable, p)
		}
	}
	for _, reason := range reasons {
		same := rejected[reason]
		err = fmt.Errorf("%w; %w", err, same[0].Err)
		if len(same) > 1 {
			err = fmt.Errorf("%w (also %s)", err, formatPeers(same[1:]))
		}
	}
	if len(unreachable) > 0 {
		// The peer's error is not wrapped. A dial that timed out matches
		// context.DeadlineExceeded, which the caller would mistake for its own deadline.
		err = fmt.Errorf("%w; cannot reach %s: %v", err, formatPeers(unreachable[:1]), unreachable[0].Err)
		if len(unreachable) > 1 {
			err = fmt.Errorf("%w; also unreachable: %s", err, formatPeers(unreachable[1:]))
		}
	}
	return err
}

// formatPeers returns text such as "host-b" or "a:7400, b:7400, c:7400 (+4 more)". It gives the
// address of a peer whose name is unknown.
func formatPeers(peers []protocol.Peer) string {
	const limit = 3
	var names []string
	for _, p := range peers[:min(limit, len(peers))] {
		names = append(names, cmp.Or(p.Name, p.Address))
	}
	return strings.Join(names, ", ") + formatMore(len(peers)-len(names))
}
