package catalog

import (
	"slices"
	"time"
)

// HasQuorum reports whether a majority of the voters of StorageGroup run from their stores.
// A node that has their reports learns of every later version of c from one of them. The result
// does not depend on Raft traffic, so it also holds for a node that has no replica.
// It is false unless c is bootstrapped.
//
// It is weaker than canCommit, which also requires a leader and voters that are not stalled.
func (c *Catalog) HasQuorum(reports Reports) bool {
	if !c.Bootstrapped() {
		return false
	}
	voters := c.Groups[StorageGroup-1].voters()
	return majority(voters, func(r Replica) bool { return reports[r.ID.Node()].Store == r.Store })
}

// Trusts reports whether a node whose catalog is c may act on the catalog that a process has sent.
// c may be nil. admitted is set if both catalogs admit the sender's store, and the node has
// recorded the sender's start as the latest of that store. quorumLost is set if the node has tried
// to reach its peers, and has been without a quorum for some time; see HasQuorum.
//
// A catalog can remove the node, and is not signed. Suppose that copies of all stores have run
// as a cluster of their own. Their catalogs are newer than c, and would stop a cluster that works. A
// node that has a quorum needs no such source.
//
// Without a quorum it does. Suppose that the node was down while all other members were replaced.
// Only processes that c does not admit can tell it so.
func (c *Catalog) Trusts(offered *Catalog, admitted, quorumLost bool) bool {
	switch {
	case !c.Bootstrapped():
		return true
	case offered.ID != c.ID:
		return false // see Yields
	case quorumLost:
		return true
	}
	// A sole voter is always a quorum, even if it is a backup from before the cluster grew. Only the
	// later members can expose it; see ProvesRollback.
	soleVoter := len(c.Groups[StorageGroup-1].Replicas) == 1
	return admitted || soleVoter
}

// Yields reports whether node, whose catalog is c, must leave its cluster for that of offered. The
// node has dialed an address of its seeds or from c, and the process there has answered with
// its catalog, offered, and its report, theirs. A process that has dialed in does not count: anyone with
// a member's certificate could do that.
//
// It does not matter whether the node's own cluster has a quorum. Suppose that A is recovered while
// B and C run behind a partition, which then heals. Both clusters have a quorum, and would grant
// the same keys for good.
//
// But the other cluster must have one. Suppose that a cluster has lost its quorum, and its members are
// started empty. One old store then returns. It must not stop the cluster that works. Nor does its
// node yield, because its cluster is the earlier one, so an operator must delete that store.
//
// A spare has no data to lose, so it also follows a cluster that does not supersede its own. It first waits
// until withoutQuorum, the time since it last had a quorum, is so long that its leases have ended.
func (c *Catalog) Yields(node NodeID, withoutQuorum time.Duration, offered *Catalog, theirs Report) bool {
	if c == nil || !offered.ReachesQuorum(theirs) || offered.ID == c.ID {
		return false
	}
	return offered.Supersedes(c) || c.IsSpare(node) && withoutQuorum >= c.MaxTTL
}

// ReachesQuorum is like HasQuorum, for another node that has sent c and the report theirs.
func (c *Catalog) ReachesQuorum(theirs Report) bool {
	runs := func(r Replica) bool {
		return r.Store == theirs.Store || slices.Contains(theirs.Connected, r.Store)
	}
	return c.Bootstrapped() && majority(c.Groups[StorageGroup-1].voters(), runs)
}
