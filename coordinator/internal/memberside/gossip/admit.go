package gossip

import (
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/admission"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/seeds"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/transport"
)

// This file collects the facts for package admission, and carries out its decisions.

// quorumLossRetries is how long a node must be without a quorum, in multiples of
// Config.RetryInterval, before it believes a process that it has not admitted. Members that start
// together, or reconnect, find each other sooner.
const quorumLossRetries = 20

// checkStart durably records a start of an admitted store, or rejects it. It ignores a
// store that the catalog does not admit, because such a node may still exchange reports.
//
// The record must be durable before the peer is accepted. Suppose that this node accepts start 8
// of a peer, counts its acknowledgments, and crashes without the record. The peer is then
// restored from a copy that was made before start 8. This node would accept it, although it has
// forgotten those acknowledgments.
func (g *Gate) checkStart(c admission.Candidate) *netstream.RejectedError {
	for g.ctx.Err() == nil {
		s := g.cfg.Identity.State()
		recorded := s.Peers[c.Store]
		if !admission.IsNewStart(s, c) {
			return nil
		}
		// Another stream can change the record at any time, which makes this decision outdated. The
		// next iteration then decides again. It also finds the start on record, and so returns the
		// success.
		if rejected := g.checkNewStart(s, c); rejected != nil {
			if g.cfg.Identity.State().Peers[c.Store] == recorded {
				return rejected
			}
			continue
		}
		err := g.cfg.Identity.Update(func(s *datadir.State) bool {
			if s.Peers[c.Store] != recorded {
				return false
			}
			s.SetPeer(c.Store, c.Start())
			return true
		})
		if err != nil {
			g.cfg.Logger.Error("cannot persist peer record", "peer", g.Label(c.Node), "err", err)
			return admission.Reject(protocol.CodeStorage, "cannot persist peer record: %w", err)
		}
	}
	if failure := g.failure.Load(); failure != nil {
		rejected := *failure // the caller may modify it
		return &rejected
	}
	return admission.Reject(protocol.CodeFailed, "the member has stopped")
}

// checkNewStart returns the rejection of admission.View.CheckStart, and starts the exchange that it
// asks for.
func (g *Gate) checkNewStart(s datadir.State, c admission.Candidate) *netstream.RejectedError {
	g.mu.Lock()
	defer g.mu.Unlock()
	d := g.viewLocked(s).CheckStart(c)
	p := g.peers[c.Node]
	if d.Probe && p.refused != c.Start() {
		p.refused = c.Start()
		p.refusedIn = p.started
		wait.Notify(p.wakeup)
	}
	if d.Rejected != nil && d.Rejected.Code == protocol.CodeDuplicateNode && g.logLimit.Allow() {
		g.cfg.Logger.Warn("refused a second process with a member's data directory", "peer", g.Label(c.Node), "running_at", p.address)
	}
	return d.Rejected
}

// view returns what this node knows now.
func (g *Gate) view() admission.View {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return g.viewLocked(g.cfg.Identity.State())
}

func (g *Gate) viewLocked(s datadir.State) admission.View {
	v := admission.View{State: s, Self: g.introduction(), Reports: g.reportsLocked(), Peers: map[catalog.NodeID]admission.Peer{}}
	for node, p := range g.peers {
		known := admission.Peer{Address: p.address, Admitted: p.admitted}
		if p.finished > p.refusedIn {
			known.Duplicate = p.refused
		}
		v.Peers[node] = known
	}
	return v
}

// checkPreviousAddress stops this node if its store still runs at the address from which the node
// has moved. Copies whose seeds lead only to each other may never contact a member that could tell
// them so, and the copy of a sole member has no peer at all.
func (g *Gate) checkPreviousAddress(address string) {
	other, err := seeds.Client{Endpoint: g.cfg.Endpoint}.Ask(g.ctx, address, seeds.Question{})
	running := err == nil && !other.Report.Failed
	if running && other.Report.Store == g.cfg.Identity.State().Store && other.BootID != g.cfg.Identity.BootID {
		rejected := admission.RejectDuplicate(g.Label(g.node), address)
		rejected.ByPeer = true
		rejected.Peer = transport.Identity{Node: uint64(g.node)}
		rejected.Address = address
		g.Stop()
		g.cfg.OnRejected(rejected)
	}
}

// offerCatalog passes on the catalog of m, if it has one and admission.TrustsCatalog allows it. The
// caller has checked the sender's start.
func (g *Gate) offerCatalog(node catalog.NodeID, m message) {
	if m.Catalog != nil && admission.TrustsCatalog(g.cfg.Identity.State(), g.sender(node, m), m.Catalog, g.quorumLost()) {
		g.cfg.OnCatalog(m.Catalog)
	}
}

// isExpectedAt reports whether the seeds lead to address, or the catalog has it for node. Any other
// address was advertised by a process that dialed in.
func (g *Gate) isExpectedAt(node catalog.NodeID, address string) bool {
	member, _ := g.cfg.Identity.State().Catalog.Member(node)
	return address == member.Address || g.cfg.Seeds.leadTo(address)
}

// isFirstContact reports whether address is where p is expected, and no admitted process of p has
// accepted this one. What p says about the time before this start is then all that this node knows
// of it.
func (g *Gate) isFirstContact(p *peer, address string) bool {
	return g.isExpectedAt(p.node, address) && !p.hasAccepted() // only the caller's goroutine writes p.admitted
}

// quorumLost reports whether this node has tried to reach every member, and has had no quorum for
// quorumLossRetries. A node that has just started has no quorum either, and a forged catalog could
// arrive before the first response of a peer.
func (g *Gate) quorumLost() bool {
	c := g.cfg.Identity.State().Catalog
	if c == nil || g.withoutQuorum() < quorumLossRetries*g.cfg.RetryInterval {
		return false
	}
	g.mu.RLock()
	defer g.mu.RUnlock()
	for _, m := range c.Members {
		if p := g.peers[m.ID]; m.ID != g.node && (p == nil || p.state == peerUntried) {
			return false
		}
	}
	return true
}

// withoutQuorum returns the time since this node last had a quorum, or else started.
func (g *Gate) withoutQuorum() time.Duration {
	g.mu.RLock()
	defer g.mu.RUnlock()
	if g.cfg.Identity.State().Catalog.HasQuorum(g.reportsLocked()) {
		return 0
	}
	return time.Since(g.hadQuorum)
}

// trustedReport returns the part of m's report that this node may plan with. A process that is not
// admitted may offer its store, but could otherwise claim to lead a group, and that Raft has
// removed the other replicas.
func (g *Gate) trustedReport(node catalog.NodeID, m message) catalog.Report {
	report := m.Report
	if !admission.IsAdmitted(g.cfg.Identity.State(), g.sender(node, m)) {
		report.Replicas = nil
	}
	return report
}
