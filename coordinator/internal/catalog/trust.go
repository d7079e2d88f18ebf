package catalog

import "slices"

// HasQuorum reports whether a majority of the voters of StorageGroup run from their stores.
// A node that has their reports learns of every later version of c from one of them. The result
// does not depend on Raft traffic, so it also holds for a node that has no replica.
// It is false if c is nil.
//
// It is weaker than canCommit, which also requires a leader and voters that are not stalled.
func (c *Catalog) HasQuorum(reports Reports) bool {
	if c == nil {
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
// A catalog can remove the node, and is not signed. Suppose that copies of all stores have run as a
// cluster of their own. Their catalogs are newer than c, and would stop a cluster that works. A
// node that has a quorum needs no such source.
//
// Without a quorum it does. Suppose that the node was down while all other members were replaced.
// Only processes that c does not admit can tell it so.
func (c *Catalog) Trusts(offered *Catalog, admitted, quorumLost bool) bool {
	switch {
	case c == nil:
		return true
	case offered.ID != c.ID:
		return false // see Round.decideYield
	case quorumLost:
		return true
	}
	// A sole voter is always a quorum, even if it is a backup from before the cluster grew. Only
	// the later members can expose it; see ProvesRollback.
	soleVoter := len(c.Groups[StorageGroup-1].Replicas) == 1
	return admitted || soleVoter
}

// ReachesQuorum is like HasQuorum, for another node that has sent c and the report theirs.
func (c *Catalog) ReachesQuorum(theirs Report) bool {
	runs := func(r Replica) bool {
		return r.Store == theirs.Store || slices.Contains(theirs.Connected, r.Store)
	}
	return c != nil && majority(c.Groups[StorageGroup-1].voters(), runs)
}
