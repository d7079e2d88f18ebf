package catalog

import (
	"cmp"
	"slices"
)

// This file chooses the members that store each group. It divides the candidates into disjoint
// replica sets, and the groups evenly among those. The groups of a set share a leader, and so share
// network frames and syncs; see [Catalog.BalanceLeaders]. Few sets also mean that few combinations
// of failures stop a group (Cidon et al., "Copysets", USENIX ATC 2013).
//
// Size is a multiple of the replica count, so every member can be in a set. A candidate is in none
// if there are more sets than groups, or if the cluster is growing and lacks the processes for
// another set.

// updateTargets sets each group's Target to its replica set.
//
// The targets are stored, and each call starts from those of the last. A division that was computed
// anew after each move could differ each time, and the moves might never end.
func (c *Catalog) updateTargets(reports Reports) {
	candidates := c.candidates()
	if c.replicaCount() < minReplicas {
		// A sole voter cannot move. A new cluster puts all on its first member, or else the loss of
		// either of two members would stop some groups.
		for i, g := range c.Groups {
			c.Groups[i].Target = nil
			if len(g.Replicas) == 0 {
				c.Groups[i].Target = []NodeID{candidates[0].ID}
			}
		}
		return
	}
	var present, planned []memberSet
	for _, g := range c.Groups {
		placed := setOf(candidates, c.placed(g))
		present = append(present, placed)
		if g.Target != nil {
			placed = setOf(candidates, g.Target)
		}
		planned = append(planned, placed)
	}
	sets := c.divideMembers(planned, reports)
	for i, set := range divideGroups(planned, sets) {
		c.Groups[i].Target = nil
		if set.overlap(present[i]) < len(set) {
			c.Groups[i].Target = set.nodes()
		}
	}
}

// memberSet is a replica set, which may be incomplete.
type memberSet []Member

// setOf returns those of the members that nodes lists.
func setOf(members []Member, nodes []NodeID) memberSet {
	return slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return !slices.Contains(nodes, m.ID) })
}

func (s memberSet) has(m Member) bool {
	return slices.ContainsFunc(s, func(other Member) bool { return other.ID == m.ID })
}

func (s memberSet) overlap(other memberSet) int { return count(s, other.has) }

// withoutDown returns s without its members that are down, or without limit of them if there are
// more.
func (s memberSet) withoutDown(limit int, reports Reports) (rest memberSet) {
	for _, m := range s {
		if limit > 0 && !reports.Running(m) {
			limit--
			continue
		}
		rest = append(rest, m)
	}
	return rest
}

// nodes returns the IDs in ascending order.
func (s memberSet) nodes() (nodes []NodeID) {
	for _, m := range s {
		nodes = append(nodes, m.ID)
	}
	slices.Sort(nodes)
	return nodes
}

// inZone returns the number of members in zone. A member without a zone has one of its own. If all
// such members counted as one zone, the first member to be given a zone would cause moves that gain
// nothing.
func (s memberSet) inZone(zone string) int {
	return count(s, func(m Member) bool { return zone != "" && m.Zone == zone })
}

// crowding returns the change in the number of pairs that share a zone, if in replaced out. They
// must not be in the same zone.
func (s memberSet) crowding(out, in Member) int {
	return s.inZone(in.Zone) - max(0, s.inZone(out.Zone)-1)
}

// divideMembers returns disjoint replica sets that resemble the planned sets of the groups.
//
// It keeps the most complete of those, and fills their gaps with members that are in no set. A
// successor is such a member, and so takes all replicas of the one that it replaces.
//
// If there are more such members than gaps, it leaves out those that are down. Otherwise:
//
//  1. A, B and C store the only group. D, E and F have no replicas. A and D are lost.
//  2. The only spare replaces A, and D fills the gap.
//  3. D never catches up, and no spare is left to replace it. The group has two working voters,
//     although five members run.
func (c *Catalog) divideMembers(planned []memberSet, reports Reports) []memberSet {
	free := memberSet(c.candidates())
	replicas := c.replicaCount()
	wanted := min(len(free)/replicas, len(c.Groups))

	var sets []memberSet
	largestFirst := func(a, b memberSet) int { return len(b) - len(a) }
	for _, set := range slices.SortedStableFunc(slices.Values(planned), largestFirst) {
		if len(sets) < wanted && set.overlap(free) == len(set) {
			sets = append(sets, slices.Clone(set))
			free = slices.DeleteFunc(free, set.has)
		}
	}
	sets = append(sets, make([]memberSet, wanted-len(sets))...)
	unneeded := len(c.candidates()) - wanted*replicas
	free = free.withoutDown(unneeded, reports)
	for i := range sets {
		for len(sets[i]) < replicas {
			best := slices.MinFunc(free, func(a, b Member) int {
				return cmp.Or(
					cmp.Compare(sets[i].inZone(a.Zone), sets[i].inZone(b.Zone)),
					falseFirst(!c.hasAnyReplica(a.ID), !c.hasAnyReplica(b.ID)), // it may have some of the groups
				)
			})
			sets[i] = append(sets[i], best)
			free = slices.DeleteFunc(free, memberSet{best}.has)
		}
	}
	for swapForZones(sets, free) {
	}
	return sets
}

// swapForZones swaps a member of a set with one of another set or a free one, if fewer pairs within
// the sets then share a zone. It reports whether it did.
//
// When no such swap is left, the members of each zone are divided evenly among the sets. Suppose
// that set A has two more members of zone x than set B. The sets are equally large, so B has more
// of some zone y than A, and swapping an x for a y would be a gain.
func swapForZones(sets []memberSet, free memberSet) bool {
	others := append(slices.Clone(sets), free)
	for i, a := range sets {
		for j := i + 1; j < len(others); j++ {
			b := others[j]
			for x := range a {
				for y := range b {
					if a[x].Zone == b[y].Zone {
						continue
					}
					change := a.crowding(a[x], b[y])
					if j < len(sets) {
						change += b.crowding(b[y], a[x])
					}
					if change < 0 {
						a[x], b[y] = b[y], a[x]
						return true
					}
				}
			}
		}
	}
	return false
}

// divideGroups returns one of sets for each group. It starts with the set that is closest to the
// group's planned one, and then moves groups until no set has two more than another.
func divideGroups(planned, sets []memberSet) []memberSet {
	groups := make([][]int, len(sets)) // of each set, as indexes into planned
	for g, p := range planned {
		closest := 0
		for i, set := range sets {
			if set.overlap(p) > sets[closest].overlap(p) {
				closest = i
			}
		}
		groups[closest] = append(groups[closest], g)
	}
	for {
		from, to := 0, 0
		for i := range groups {
			if len(groups[i]) > len(groups[from]) {
				from = i
			}
			if len(groups[i]) < len(groups[to]) {
				to = i
			}
		}
		if len(groups[from]) <= len(groups[to])+1 {
			break
		}
		// Move the group that needs the fewest further copies, or else the last.
		copies := func(g int) int { return sets[from].overlap(planned[g]) - sets[to].overlap(planned[g]) }
		moved := slices.MinFunc(groups[from], func(a, b int) int { return cmp.Or(copies(a)-copies(b), b-a) })
		groups[from] = slices.DeleteFunc(groups[from], func(g int) bool { return g == moved })
		groups[to] = append(groups[to], moved)
	}
	result := make([]memberSet, len(planned))
	for i, set := range sets {
		for _, g := range groups[i] {
			result[g] = set
		}
	}
	return result
}
