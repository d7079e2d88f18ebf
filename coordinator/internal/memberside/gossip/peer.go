package gossip

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/admission"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/netstream"
)

// This file keeps the set of peers, and what is known of each.

// peerState is the result of the latest dial or exchange with a peer. Only Gate.record sets it. Any
// state can follow any other, except that none leads back to peerUntried.
//
//	state            cause                                          stream  in Reports  in Raft
//	peerUntried      no dial has ended yet                          no      no          may be tried
//	peerUnreachable  the dial or stream failed, or was rejected     no      no          no
//	peerDown         it refused the dial, or said that it stopped   no      no          no; see Config.OnDown
//	peerForeign      it responds from another cluster               yes     no          no
//	peerUnadmitted   it responds from a store that is not admitted  yes     yes         no
//	peerConnected    it responds                                    yes     yes         yes
type peerState int

const (
	peerUntried peerState = iota
	peerUnreachable
	peerDown
	peerForeign
	peerUnadmitted
	peerConnected
)

// responds reports whether p has a stream, and so p.report is set.
func (p *peer) responds() bool { return p.state >= peerForeign }

// inCluster reports whether p, which may be nil, responds as a node of this cluster.
func (p *peer) inCluster() bool { return p != nil && p.state >= peerUnadmitted }

// hasAccepted reports whether an admitted process of p has ever accepted this one.
func (p *peer) hasAccepted() bool { return p.admitted.Incarnation != 0 }

// peer is the state of another node. Only responses update its report, which thus
// describes the process that this node can reach.
type peer struct {
	node    catalog.NodeID
	cancel  context.CancelFunc
	wakeup  chan struct{} // requests an exchange
	closed  time.Time     // when the last working stream closed; used only by Gate.run
	started uint64        // dials and exchanges begun; this and the later fields are guarded by Gate.mu

	finished   uint64             // value of started when the last exchange ended
	exchanged  wait.Signal        // broadcast when finished is set
	address    string             // where the peer last responded
	displaced  bool               // another peer has responded at address since; see Resolve
	advertised string             // address in the peer's last request
	listed     string             // address in the catalog, at the last Publish
	answeredAt string             // where it has answered in a round since it last responded, or ""
	cancelDial context.CancelFunc // ends the latest call of Gate.dial; nil before the first
	redial     bool               // close the stream and dial again; see observeRequest
	name       string             // the last that it reported; the catalog has none for a spare
	state      peerState
	report     catalog.Report           // from the last response
	dialError  string                   // likewise; see message.DialError
	err        error                    // why the peer cannot take part in Raft
	rejected   *netstream.RejectedError // the cause of err, if it is a rejection
	failing    time.Time                // when err became non-nil
	logged     string                   // the failure that was last logged

	admitted  admission.Introduction // the last admitted process that has accepted a request of this node
	refused   datadir.Start          // the last second start; see admission.Decision.Probe
	refusedIn uint64                 // the number of the last exchange begun when it was first refused
}

// moveTo makes p dial a new address without waiting for the dial in progress. Gate.mu must be held.
// Otherwise:
//
//  1. A rolling update restarts B at a new address. The old one does not answer, so each dial of it
//     takes seconds.
//  2. B catches up through the leader C, while A is still in such a dial.
//  3. The update stops C. A and B both run, but have no quorum until A's dial has ended.
func (p *peer) moveTo(address string) {
	if p.advertised == address {
		return
	}
	p.advertised = address
	if p.cancelDial != nil {
		p.cancelDial()
	}
	wait.Notify(p.wakeup)
}

// Publish updates this node's report and sends it to all peers if it has changed. It
// also updates the set of peers from the catalog. It does not block.
func (g *Gate) Publish(self catalog.Report) {
	g.mu.Lock()
	defer g.mu.Unlock()
	addresses := g.wantedPeers()
	changed := !reflect.DeepEqual(g.self, self)
	g.self = self
	if s := g.cfg.Identity.State(); !g.published && s.Admitted() && g.cfg.Endpoint != nil {
		if g.previousAddress != g.cfg.Address.String() {
			g.wg.Go(func() { g.checkPreviousAddress(g.previousAddress) })
		}
	}
	if !g.published && len(g.cfg.Seeds.names) > 0 {
		g.wg.Go(g.watchSeeds)
	}
	g.published = true
	for node, p := range g.peers {
		if addresses[node] == "" {
			p.cancel()
			delete(g.peers, node)
			g.cfg.Clocks.Forget(node)
		} else if changed {
			wait.Notify(p.wakeup)
		}
	}
	for node, address := range addresses {
		if node != g.node && g.peers[node] == nil {
			ctx, cancel := context.WithCancel(g.ctx)
			p := &peer{node: node, address: address, advertised: g.applicants[node].report.Address, cancel: cancel, wakeup: make(chan struct{}, 1)}
			g.peers[node] = p
			g.wg.Go(func() { g.run(ctx, p) })
		}
	}
	for node, p := range g.peers {
		m, _ := g.cfg.Identity.State().Catalog.Member(node)
		if p.listed != "" && p.listed != m.Address {
			p.moveTo(m.Address)
		}
		p.listed = m.Address
	}
	if changed {
		g.cfg.OnChange()
	}
}

// wantedPeers returns the nodes to contact, with their addresses.
func (g *Gate) wantedPeers() map[catalog.NodeID]string {
	s := g.cfg.Identity.State()
	addresses := map[catalog.NodeID]string{}
	if s.Catalog != nil {
		for _, m := range s.Catalog.Members {
			addresses[m.ID] = m.Address
		}
	}
	return addresses
}

// wake schedules an exchange with a node if it is a reachable peer.
func (g *Gate) wake(node catalog.NodeID) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	if p := g.peers[node]; p.inCluster() {
		wait.Notify(p.wakeup)
	}
}

// observeDial schedules an exchange with the peer at address if Raft's dial to it has failed
// although the last exchange succeeded, or the reverse.
func (g *Gate) observeDial(address string, err error) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	for _, p := range g.peers {
		if p.address == address && (err == nil) != (p.err == nil) {
			wait.Notify(p.wakeup)
		}
	}
}

// record stores the result of an exchange or a failed dial, and logs a change in the peer's
// state. address is where the peer has last responded as a node of this cluster.
func (g *Gate) record(p *peer, state peerState, address string, report catalog.Report, err error) {
	switch {
	case state == peerDown && p.state != peerDown:
		g.cfg.OnDown(p.node, p.closed)
	case state != peerDown && p.state == peerDown:
		g.cfg.OnDown(p.node, time.Time{})
	}
	var rejected *netstream.RejectedError
	if errors.As(err, &rejected) {
		err = g.cfg.Explain(rejected)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if state != p.state && g.cfg.Identity.State().Catalog.HasQuorum(g.reportsLocked()) {
		g.hadQuorum = time.Now()
	}
	if state != p.state || address != p.address || !reflect.DeepEqual(report, p.report) {
		g.cfg.OnChange()
	}
	if p.err == nil {
		p.failing = time.Now()
	}
	p.address = address
	p.state = state
	p.report = report
	p.name = cmp.Or(report.Name, p.name)
	if p.responds() {
		p.answeredAt = ""
	}
	if p.answeredAt != "" && p.answeredAt != address && errors.Is(err, netstream.ErrUnreachable) {
		err = fmt.Errorf("%w; the process has answered at %s, so check its Advertise", err, p.answeredAt)
	}
	p.err = err
	p.finished = p.started
	p.rejected = rejected
	p.exchanged.Broadcast()
	if p.inCluster() {
		for _, other := range g.peers {
			other.displaced = other != p && (other.displaced || other.address == address)
		}
	}

	// A node that is stopping rejects requests until it closes its listener. That is part of a
	// normal restart, so it is logged only if it lasts, like the refused dials that follow it. The
	// same goes for the refusal of the next start.
	needsAttention := rejected != nil && rejected.Code != protocol.CodeFailed && rejected.Code != protocol.CodeUnconfirmed
	log := g.cfg.Logger
	name := cmp.Or(p.name, g.Label(p.node))
	switch {
	case err == nil && p.logged != "":
		p.logged = ""
		log.Info("peer connection restored", "peer", name, "address", address)
	case needsAttention && p.logged != fmt.Sprint(rejected.Code, rejected.ByPeer):
		p.logged = fmt.Sprint(rejected.Code, rejected.ByPeer)
		log.Warn("peer handshake rejected", "peer", name, "address", address, "err", err)
	case err != nil && p.logged == "" && time.Since(p.failing) >= unreachableLogDelay:
		p.logged = "unreachable"
		log.Warn("peer unreachable", "peer", name, "address", address, "err", err)
	}
}
