package admission

import (
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

// quorumLossRetries is how long a node must be without a quorum, in multiples of Config.RetryInterval,
// before it believes a process that it has not admitted. Members that start together, or reconnect,
// find each other sooner.
const quorumLossRetries = 20

// isAdmitted reports whether m comes from the recorded start of a store that the catalog admits.
func (g *Gate) isAdmitted(node catalog.NodeID, m message) bool {
	s := g.cfg.Identity.State()
	return s.Catalog.Admits(node, m.Report.Store) && s.Peers[m.Report.Store] == m.Start
}

// offerCatalog passes on the catalog of m, if it has one and catalog.Catalog.Trusts allows it. The
// caller has checked the sender's start.
func (g *Gate) offerCatalog(node catalog.NodeID, m message) {
	if m.Catalog == nil {
		return
	}
	s := g.cfg.Identity.State()
	// An empty node finds its cluster through its seeds, unless a bootstrap has just chosen it. A wrong catalog
	// would keep it out of that cluster.
	if s.Catalog == nil && !m.Catalog.Admits(s.Node, s.Store) {
		return
	}
	// The catalog must list its sender's store. A node that has discarded a copy keeps the copy's
	// catalog, which may come from another history, until it learns that its new store is admitted.
	admitted := g.isAdmitted(node, m) && m.Catalog.Admits(node, m.Report.Store)
	if s.Catalog.Trusts(m.Catalog, admitted, g.quorumLost()) {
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
// of it. A member that has worked together with p cannot be stopped in this way.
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
	if !g.isAdmitted(node, m) {
		report.Replicas = nil
	}
	return report
}
