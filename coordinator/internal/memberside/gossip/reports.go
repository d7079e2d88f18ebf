package gossip

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/netstream"
)

// This file tells the rest of the node what the exchanges have shown.

// Reports returns the latest reports of this node and of the reachable peers.
func (g *Gate) Reports() catalog.Reports {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return g.reportsLocked()
}

func (g *Gate) reportsLocked() catalog.Reports {
	reports := catalog.Reports{g.node: g.self}
	for node, p := range g.peers {
		if p.inCluster() {
			reports[node] = p.report
		}
	}
	return reports
}

// Report returns the latest report of a reachable peer, or the zero value.
func (g *Gate) Report(node catalog.NodeID) catalog.Report {
	g.mu.RLock()
	defer g.mu.RUnlock()
	if p := g.peers[node]; p.inCluster() {
		return p.report
	}
	return catalog.Report{}
}

// AddSpares adds the latest reports of the spares of c to reports, which it returns.
func (g *Gate) AddSpares(c *catalog.Catalog, reports catalog.Reports) catalog.Reports {
	return g.AddApplicants(reports, c.IsSpare)
}

// AddApplicants is like AddSpares for the selected nodes of this cluster that have a stream to this
// one.
func (g *Gate) AddApplicants(reports catalog.Reports, selected func(catalog.NodeID) bool) catalog.Reports {
	g.mu.RLock()
	defer g.mu.RUnlock()
	for node, a := range g.applicants {
		if selected(node) && node <= catalog.MaxNodeID && a.report.Cluster == g.self.Cluster {
			reports[node] = a.report
		}
	}
	return reports
}

// Untried returns the latest reports of the nodes that have a stream to this one, and to which no
// dial from this node has ended. Those are the spares, and the members that were just added.
func (g *Gate) Untried() catalog.Reports {
	return g.AddApplicants(catalog.Reports{}, func(node catalog.NodeID) bool {
		p := g.peers[node] // AddApplicants holds g.mu
		return p == nil || p.state == peerUntried
	})
}

// Connected returns the value for catalog.Report.Connected.
func (g *Gate) Connected() (stores []catalog.StoreID) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	for _, node := range slices.Sorted(maps.Keys(g.peers)) {
		if p := g.peers[node]; p.inCluster() {
			stores = append(stores, p.report.Store)
		}
	}
	return stores
}

// Refresh returns the report of this node, and new reports from those of the selected
// peers that respond within the timeout.
func (g *Gate) Refresh(ctx context.Context, timeout time.Duration, selected func(catalog.NodeID) bool) catalog.Reports {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	// An exchange that is already running may return a report from before this call. So note how
	// many each peer has begun, and wait for a later one to finish.
	before := map[*peer]uint64{}
	g.mu.RLock()
	defer g.mu.RUnlock()
	for node, p := range g.peers {
		if selected(node) {
			before[p] = p.started
			wait.Notify(p.wakeup)
		}
	}
	reports := catalog.Reports{}
	for p, started := range before {
		for p.finished <= started && ctx.Err() == nil {
			exchanged := p.exchanged.Next()
			g.mu.RUnlock()
			wait.For(ctx, exchanged, timeout)
			g.mu.RLock()
		}
		if p.finished > started && p.inCluster() {
			reports[p.node] = p.report
		}
	}
	reports[g.node] = g.self
	return reports
}

// Resolve returns the address at which a peer last responded, or else the first to try.
//
// It fails if another peer has responded at that address since. Raft keeps one stream per address.
// Suppose that B stops and C takes its address. The messages for both would share a stream, and C
// would close it at each message for B.
func (g *Gate) Resolve(node catalog.NodeID) (string, error) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	p := g.peers[node]
	switch {
	case p == nil:
		return "", fmt.Errorf("%s is not a peer", g.Label(node))
	case p.displaced:
		return "", fmt.Errorf("another member has taken the address %s of %s", p.address, g.Label(node))
	}
	return p.address, nil
}

// Label names a member for people. It takes no lock.
func (g *Gate) Label(node catalog.NodeID) string { return g.cfg.Identity.State().Catalog.Label(node) }

// Unreachable reports whether a node is known to be unable to take part in Raft.
func (g *Gate) Unreachable(node catalog.NodeID) bool {
	g.mu.RLock()
	defer g.mu.RUnlock()
	p := g.peers[node]
	return p == nil || p.err != nil
}

// Rejection returns the rejection that ended the last exchange with a node, or nil.
func (g *Gate) Rejection(node catalog.NodeID) *netstream.RejectedError {
	g.mu.RLock()
	defer g.mu.RUnlock()
	if p := g.peers[node]; p != nil {
		return p.rejected
	}
	return nil
}

// Peers returns the result of the last exchange with each peer, sorted by node ID. While the node
// looks for a cluster, it lists the seeds that do not answer.
func (g *Gate) Peers() (all []protocol.Peer) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	s := g.cfg.Identity.State()
	if s.Catalog == nil {
		all = slices.Clone(g.found.unanswered)
	}
	for _, node := range slices.Sorted(maps.Keys(g.peers)) {
		p := g.peers[node]
		m, _ := s.Catalog.Member(node)
		all = append(all, protocol.Peer{Node: node, Name: cmp.Or(m.Name, p.name), Address: p.address, Reachable: p.state == peerConnected, Listed: g.cfg.Seeds.leadTo(p.address), Err: p.err})
	}
	return all
}

// DialProblem explains why the members cannot dial this spare, or returns "" if most of those that
// respond can. One member with a broken network must not stop the rollout that would replace it.
func (g *Gate) DialProblem() string {
	g.mu.RLock()
	defer g.mu.RUnlock()
	var reached int
	var failures []string
	for _, p := range g.peers {
		if p.inCluster() && p.dialError == "" {
			reached++
		} else if p.inCluster() {
			failures = append(failures, p.dialError)
		}
	}
	if len(failures) == 0 || reached > len(failures) {
		return ""
	}
	return fmt.Sprintf("the members cannot dial this process at %s: %s; check Advertise and any firewall", g.cfg.Address, slices.Min(failures))
}
