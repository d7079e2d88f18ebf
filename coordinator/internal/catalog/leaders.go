package catalog

import (
	"slices"

	"github.com/palisade-go/palisade/statemachine"
)

// ReplicaSet is a set of members, and the groups whose replicas are on exactly those members.
type ReplicaSet struct {
	Nodes  []NodeID               // sorted
	Groups []statemachine.GroupID // sorted
}

// ReplicaSets returns the replica sets of the stable groups, in the order of their first groups.
func (c *Catalog) ReplicaSets() (sets []ReplicaSet) {
	for i, g := range c.Groups {
		if !g.Stable() {
			continue
		}
		nodes := g.wantedNodes()
		j := slices.IndexFunc(sets, func(s ReplicaSet) bool { return slices.Equal(s.Nodes, nodes) })
		if j < 0 {
			j = len(sets)
			sets = append(sets, ReplicaSet{Nodes: nodes})
		}
		sets[j].Groups = append(sets[j].Groups, groupID(i))
	}
	return sets
}

// Transfer is a planned leadership transfer.
type Transfer struct {
	Group statemachine.GroupID
	To    NodeID
}

// BalanceLeaders returns the transfers that node should make, so that the groups of each replica
// set have one leader.
//
// A leader sends the entries of all its groups to a follower in one frame, and each member writes
// them with one sync. If the same groups have different leaders, every member both leads and
// follows, and their entries reach it at different times. Eight such groups needed more than twice
// the syncs and frames.
//
// The owner of a set is the eligible member that leads the most of its groups. The lowest ID breaks
// a tie. The others pass their groups to the owner. It then still leads the most, so members that
// act at different times choose the same owner. A member that restarts or recovers leads nothing,
// and so takes no set back.
func (c *Catalog) BalanceLeaders(node NodeID, reports Reports) (transfers []Transfer) {
	for _, set := range c.ReplicaSets() {
		s, ok := c.observe(set, reports)
		if !ok {
			continue
		}
		for i, group := range s.Groups {
			if s.leaders[i] == node && s.owner != node {
				transfers = append(transfers, Transfer{group, s.owner})
			}
		}
	}
	return transfers
}

// ledSet is a replica set and what the reports say about its leaders.
type ledSet struct {
	ReplicaSet
	leaders []NodeID // of each group
	owner   NodeID   // the member that should lead all of them
}

// observe returns false if the set must be left alone, because no member is eligible or the leader
// of a group is unknown. Suppose that A and B cannot reach each other, and each leads two groups.
// If they counted only the groups that they see, they would disagree on the owner.
//
// A member is eligible unless it is draining, or one of its replicas in the set does not work.
// Such a member could receive only some of the groups, and might have to return them.
//
// A set with a starved member is left alone too. A transfer could stop a group for seconds there,
// and leases could expire.
func (c *Catalog) observe(set ReplicaSet, reports Reports) (s ledSet, ok bool) {
	if slices.ContainsFunc(set.Nodes, func(node NodeID) bool { return reports[node].Starved }) {
		return s, false
	}
	s.ReplicaSet = set
	eligible := slices.DeleteFunc(slices.Clone(set.Nodes), func(node NodeID) bool { return reports[node].Draining })
	led := map[NodeID]int{}
	for _, group := range set.Groups {
		g := c.Groups[group-1]
		leader := reports.leader(group, g).ID.Node()
		if leader == 0 {
			return s, false
		}
		s.leaders = append(s.leaders, leader)
		led[leader]++
		for _, r := range g.Replicas {
			if !reports.working(group, g, r.ID) {
				eligible = slices.DeleteFunc(eligible, func(node NodeID) bool { return node == r.ID.Node() })
			}
		}
	}
	if led[s.leaders[0]] == len(set.Groups) {
		s.owner = s.leaders[0] // if it is unfit, it steps down by itself
		return s, true
	}
	if len(eligible) == 0 {
		return s, false
	}
	s.owner = slices.MaxFunc(eligible, func(a, b NodeID) int { return led[a] - led[b] })
	return s, true
}
