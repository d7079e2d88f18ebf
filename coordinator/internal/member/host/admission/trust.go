package admission

import (
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/member/datadir"
)

// quorumLossRetries is how long a node must be without a quorum, in multiples of Config.RetryInterval,
// before it believes a process that it has not admitted. Members that start together, or reconnect,
// find each other sooner.
const quorumLossRetries = 20

// isAdmitted reports whether m comes from the recorded start of a directory that the catalog admits.
func (g *Gate) isAdmitted(node catalog.NodeID, m message) bool {
	s := g.cfg.Identity.State()
	return s.Catalog.Admits(node, m.Report.Directory) && s.Peers[m.Report.Directory] == m.Start
}

// offerCatalog passes on the catalog of m, if it has one and catalog.Catalog.Trusts allows it. The
// caller has checked the sender's start. offerCatalog reports whether it has ignored a catalog that
// this node would need if it lost its quorum.
func (g *Gate) offerCatalog(node catalog.NodeID, m message) (ignored bool) {
	if m.Catalog == nil {
		return false
	}
	s := g.cfg.Identity.State()
	switch {
	case s.Recovery != nil && !g.trustsDuringRecovery(s, node):
		return true
	case s.Recovery == nil && s.Catalog == nil && !g.trustsWhileEmpty(s, node):
		return true
	}
	c := s.Catalog
	// The catalog must list its sender's directory. A node that has discarded a copy keeps the copy's
	// catalog, which may come from another history, until it learns that its new directory is admitted.
	admitted := g.isAdmitted(node, m) && m.Catalog.Admits(node, m.Report.Directory)
	if c.Trusts(m.Catalog, admitted, g.quorumLost()) {
		g.cfg.OnCatalog(m.Catalog)
		return false
	}
	return m.Catalog.ID == c.ID && m.Catalog.Version > c.Version
}

// trustsWhileEmpty reports whether this node, which has no catalog, may take one from node. A forged
// one would keep it out of its cluster for good.
//
// A node that is not configured counts only once every configured peer has been tried, and none is in a
// cluster. The configuration may be outdated, and this node must not then bootstrap a second cluster.
// A peer that does not respond may only be restarting, and no bootstrap is possible without it, so
// this node first waits for it.
func (g *Gate) trustsWhileEmpty(s datadir.State, node catalog.NodeID) bool {
	if g.cfg.Addresses[node] != "" {
		return true
	}
	g.mu.RLock()
	defer g.mu.RUnlock()
	for _, p := range g.peers {
		awaited := p.response == nil && !g.quorumIsOverdueLocked()
		inCluster := p.report != nil && p.report.Version > 0 && p.report.Generation >= s.MinGeneration
		if p.finished == 0 || awaited || inCluster {
			return false
		}
	}
	return g.published
}

// trustsDuringRecovery reports whether this node, which has committed s.Recovery, may take a catalog
// from node. It has no catalog by which to judge the sender, and a forged one would end the recovery.
//
// A node outside the plan counts only if none in the plan responds. They may all have been replaced
// while this node was down.
func (g *Gate) trustsDuringRecovery(s datadir.State, node catalog.NodeID) bool {
	planned := slices.Concat(s.Recovery.Members, s.Recovery.Absent)
	if slices.ContainsFunc(planned, func(m catalog.Member) bool { return m.ID == node }) {
		return true
	}
	g.mu.RLock()
	defer g.mu.RUnlock()
	responds := func(m catalog.Member) bool { return g.peers[m.ID] != nil && g.peers[m.ID].response != nil }
	return g.quorumIsOverdueLocked() && !slices.ContainsFunc(planned, responds)
}

// isExpectedAt reports whether the configuration or the catalog has this address for node. Any other
// address was advertised by a process that dialed in.
func (g *Gate) isExpectedAt(node catalog.NodeID, address string) bool {
	member, _ := g.cfg.Identity.State().Catalog.Member(node)
	return address == member.Address || address == g.cfg.Addresses[node]
}

// isFirstContact reports whether address is where p is expected, and no admitted process of p has
// accepted this one. What p says about the time before this start is then all that this node knows
// of it. A member that has worked together with p cannot be stopped in this way.
func (g *Gate) isFirstContact(p *peer, address string) bool {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return g.isExpectedAt(p.node, address) && p.admittedAt == ""
}

// quorumLost reports whether this node has tried to reach every member, and has had no quorum for
// quorumLossRetries. A node that has just started has no quorum either, and a forged catalog could
// arrive before the first response of a peer.
func (g *Gate) quorumLost() bool {
	c := g.cfg.Identity.State().Catalog
	if c == nil {
		return true
	}
	g.mu.RLock()
	defer g.mu.RUnlock()
	for _, m := range c.Members {
		if p := g.peers[m.ID]; m.ID != g.node && (p == nil || p.finished == 0) {
			return false
		}
	}
	return !c.HasQuorum(g.reportsLocked()) && g.quorumIsOverdueLocked()
}

// quorumIsOverdueLocked reports whether quorumLossRetries have passed since this node started or
// last had a quorum.
func (g *Gate) quorumIsOverdueLocked() bool {
	return time.Since(g.hadQuorum) >= quorumLossRetries*g.cfg.RetryInterval
}

// trustedReport returns the part of m's report that this node may plan with. A process that is not
// admitted may offer its directory, but could otherwise claim to lead a group, and that Raft has
// removed the other replicas.
func (g *Gate) trustedReport(node catalog.NodeID, m message) *catalog.Report {
	report := m.Report
	if !g.isAdmitted(node, m) {
		report.Replicas = nil
	}
	return &report
}
