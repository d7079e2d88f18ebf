package catalog

import (
	"fmt"
	"slices"
)

// ReadyProblem explains why a node that has started with store is not yet a full member according
// to c, or returns "". A full member has the listed store, no replica left in another one, and no
// replica that has yet to be promoted. It need not have any replica.
//
// A rollout stops the next member once this one is ready. Suppose that A, B and C vote, and that C
// has replaced a corrupt store. Until C's new replica votes, stopping B ends the quorum. If B loses
// its store too, the quorum never returns. The same is true after the promotion, for as long as C's
// old replica is a fourth voter.
//
// A store that was listed again may have voters that are already leaving. Each is about to be
// removed, and only then added again, so its group will have one voter less for a while.
func (c *Catalog) ReadyProblem(node NodeID, store StoreID) string {
	if m, _ := c.Member(node); m.Store != store {
		return "waiting for the cluster to accept this data directory"
	}
	var learners, old int
	target := c.replicaCount()
	for g, r := range c.replicasOn(node) {
		switch {
		case r.Store != store:
			old++
		case !r.Voter && !r.Leaving:
			learners++
		case r.Leaving && len(g.wanted()) < target:
			learners++ // it will be added again
		}
	}
	switch {
	case learners > 0:
		return fmt.Sprintf("waiting for this member's replicas to become voters (%d left)", learners)
	case old > 0:
		return fmt.Sprintf("waiting for the replicas of this member's previous data directory to be removed (%d left)", old)
	}
	return ""
}

// VoterProblem names a changing group that a process must wait for before it counts as ready, or
// returns "". A member that has restarted passes its store, and a spare or a new member passes "".
//
// A process waits for a group that has too few running voters. Otherwise:
//
//  1. A, B and C vote in a group, and D is a member without replicas. A rollout kills A, and starts
//     E.
//  2. E takes A's place as a member, but A's replica goes to D. E has no replica to wait for.
//  3. The rollout kills B before D votes. C alone can never promote D.
//
// A voter of that group does not wait for this after a restart, which leaves the group as it was.
// Otherwise, if D failed too, B and C could not become ready again although they have a quorum. A
// new voter does wait: if E takes over from B while D is still a learner, only C and E run, and the
// rollout must not kill C.
//
// Every process waits for the removal of an extra voter that is down, which needs only a quorum.
// Otherwise:
//
//  1. A hands over to D, which is promoted. A is killed before its removal.
//  2. Three voters run, so the new process counts as ready, and the rollout kills B.
//  3. C and D are two of four voters, and can never remove A.
func (c *Catalog) VoterProblem(restarted StoreID, reports Reports) string {
	runs := func(r Replica) bool { return reports[r.ID.Node()].Store == r.Store }
	leavingAndDown := func(r Replica) bool { return r.Leaving && !runs(r) }
	// Nobody waits for a learner that only enlarges its group. But a successor looks the same once
	// the voter that it replaces has been removed, because that clears Replaces. So a group needs
	// at least minReplicas voters, which survive the loss of one, unless its target is smaller.
	enlarges := func(r Replica) bool { return !r.Voter && !r.Leaving && r.Replaces == 0 }
	target := c.replicaCount()
	for i, g := range c.Groups {
		voters := g.voters()
		if len(voters) > target && slices.ContainsFunc(voters, leavingAndDown) {
			return fmt.Sprintf("waiting for group %d to remove a voter that is down", groupID(i))
		}
		own, _ := g.In(restarted)
		needed := max(target-count(g.Replicas, enlarges), min(target, minReplicas))
		if !g.Stable() && !own.Voter && count(voters, runs) < needed {
			return fmt.Sprintf("waiting for group %d to get a new voter", groupID(i))
		}
	}
	return ""
}

// IsCurrent reports whether a majority of the voters of StorageGroup have reported, and no node has
// reported a later version than c.
//
// A member that starts cannot judge itself by its stored catalog alone. It may have been assigned
// replicas while it was down, and would find that it has nothing to wait for.
func (c *Catalog) IsCurrent(reports Reports) bool {
	for _, r := range reports {
		if r.Cluster == c.ID && r.Version > c.Version {
			return false
		}
	}
	return c.HasQuorum(reports)
}
