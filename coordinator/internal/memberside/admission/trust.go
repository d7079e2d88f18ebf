package admission

import (
	"maps"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/netstream"
)

// This file decides what a node believes of a process whose start it has checked.

// IsAdmitted reports whether c is the recorded start of a store that the catalog admits.
func IsAdmitted(s datadir.State, c Candidate) bool {
	return s.Catalog.Admits(c.Node, c.Store) && s.Peers[c.Store] == c.Start()
}

// TrustsCatalog reports whether a node may use the catalog that sender offers. quorumLost is as for
// catalog.Catalog.Trusts.
func TrustsCatalog(s datadir.State, sender Candidate, offered *catalog.Catalog, quorumLost bool) bool {
	// An empty node finds its cluster through its seeds, unless a bootstrap has just chosen it. A
	// wrong catalog would keep it out of that cluster.
	if s.Catalog == nil && !offered.Admits(s.Node, s.Store) {
		return false
	}
	// The catalog must list its sender's store. A node that has discarded a copy keeps the copy's
	// catalog, which may come from another history, until it learns that its new store is admitted.
	admitted := IsAdmitted(s, sender) && offered.Admits(sender.Node, sender.Store)
	return s.Catalog.Trusts(offered, admitted, quorumLost)
}

// MustStop reports whether this node must stop because an admitted process of the peer p has
// rejected it with code.
//
// Suppose that p could not reach this node for a while, and admitted a copy in its place. If this
// node still has a quorum, those members refuse the copy, which then stops. This node must not stop
// too. Once the copy is gone, p answers with CodeStaleDataDir, because the copy may have voted.
func (v View) MustStop(p catalog.NodeID, code netstream.Code) bool {
	if code != protocol.CodeDuplicateNode {
		return code == protocol.CodeStaleDataDir
	}
	return !v.prevailsOver(p)
}

// CheckCluster rejects a peer that cannot be in the same cluster as this node.
func (v View) CheckCluster(theirs catalog.Report) *netstream.RejectedError {
	ours := v.Reports[v.State.Node]
	if ours.Cluster != 0 && theirs.Cluster != 0 && ours.Cluster != theirs.Cluster {
		return Reject(netstream.CodeCluster, "cluster ID is %v (generation %d) here and %v (generation %d) there", ours.Cluster, ours.Generation, theirs.Cluster, theirs.Generation)
	}
	return nil
}

// CheckStore rejects a member that reports a store that the catalog does not admit. It accepts one
// whose catalog is newer than this node's, because that catalog may admit the store.
func (v View) CheckStore(node catalog.NodeID, theirs catalog.Report) *netstream.RejectedError {
	c := v.State.Catalog
	if _, listed := c.Member(node); !listed || theirs.Version > c.Version || c.Admits(node, theirs.Store) {
		return nil
	}
	reports := maps.Clone(v.Reports)
	reports[node] = theirs
	return Reject(protocol.CodeDirectory, "%s does not have its store: %s", c.Label(node), c.RepairAdvice(node, reports))
}
