package catalog

import (
	"cmp"
	"math/bits"
	"slices"
)

// A layout holds the replica set of each group. These are its goals, in order of priority:
//
//  1. Each group is spread over the zones as evenly as possible, so that the loss of a zone costs
//     it as few voters as possible.
//  2. The members have the same number of replicas, as far as the zones allow.
//  3. There are few distinct replica sets. Groups with the same set share a leader, and so share
//     network frames and syncs; see [Catalog.BalanceLeaders]. Fewer sets also mean that fewer
//     combinations of failures stop a group (Cidon et al., "Copysets", USENIX ATC 2013).
type layout []memberSet

// memberSet is a set of indexes into placer.members.
type memberSet uint64

const _ = memberSet(1) << (MaxMembers - 1) // every index must fit

func (s memberSet) has(member int) bool       { return s&(1<<member) != 0 }
func (s memberSet) with(member int) memberSet { return s | 1<<member }
func (s memberSet) len() int                  { return bits.OnesCount64(uint64(s)) }

// all iterates over the members in ascending order.
func (s memberSet) all(yield func(int) bool) {
	for s != 0 && yield(bits.TrailingZeros64(uint64(s))) {
		s &= s - 1
	}
}

// updateTargets sets each group's Target to its replica set in the best known layout.
//
// The targets are stored because single moves cannot be judged on their own. Suppose that six
// members are evenly loaded, but share four replica sets. Every move makes the counts uneven, and
// only several together lead to two sets. A layout that was computed anew after each move could
// also differ each time, and the moves might never end. So the stored layout is replaced only by a
// strictly better one, or by the present placement if that is as good.
func (c *Catalog) updateTargets() {
	p := c.newPlacer()
	if p.replicas < minReplicas {
		// A sole voter cannot move. A new cluster puts all on its first member, or else the loss of
		// either of two members would stop some groups.
		for i, g := range c.Groups {
			c.Groups[i].Target = nil
			if len(g.Replicas) == 0 {
				c.Groups[i].Target = []NodeID{p.members[0].ID}
			}
		}
		return
	}
	var present, stored layout
	for _, g := range c.Groups {
		nodes := c.placed(g)
		present = append(present, p.setOf(nodes))
		if g.Target != nil {
			nodes = g.Target
		}
		stored = append(stored, p.setOf(nodes))
	}
	best := present
	if p.better(stored, best) {
		best = stored
	}
	// Repeat until the result leads to nothing better. Otherwise more moves would follow as soon
	// as these have ended, even in a new cluster.
	for next := p.plan(present); p.better(next, best); next = p.plan(best) {
		best = p.match(present, next)
	}
	for i, set := range best {
		g := &c.Groups[i]
		g.Target = nil
		if set != present[i] {
			for member := range set.all {
				g.Target = append(g.Target, p.members[member].ID)
			}
		}
	}
}

// placer computes and compares the layouts of one catalog.
type placer struct {
	members  []Member // those that can receive replicas
	replicas int      // per group
	// zone identifies the zone of each member by the index of the zone's first member. A member
	// without a zone has one of its own. If all such members counted as one zone, the first member
	// to be given a zone would attract a replica of every group.
	zone []int
}

func (c *Catalog) newPlacer() *placer {
	p := &placer{members: c.candidates(), replicas: c.replicaCount()}
	for i, m := range p.members {
		zone := i
		if m.Zone != "" {
			zone = slices.IndexFunc(p.members, func(other Member) bool { return other.Zone == m.Zone })
		}
		p.zone = append(p.zone, zone)
	}
	return p
}

// setOf returns those of nodes that can receive replicas.
func (p *placer) setOf(nodes []NodeID) (set memberSet) {
	for _, node := range nodes {
		if i, ok := slices.BinarySearchFunc(p.members, Member{ID: node}, compareMembers); ok {
			set = set.with(i)
		}
	}
	return set
}

// better reports whether a gives each group its replica count, and b does not or has a higher cost.
func (p *placer) better(a, b layout) bool {
	incomplete := func(set memberSet) bool { return set.len() != p.replicas }
	if slices.ContainsFunc(a, incomplete) {
		return false
	}
	return slices.ContainsFunc(b, incomplete) || slices.Compare(p.cost(a), p.cost(b)) < 0
}

// cost returns one number for each goal of a layout: the pairs of a group's replicas that share a
// zone, the sum of the squares of the members' counts, and the distinct sets. Lower is better.
func (p *placer) cost(l layout) []int {
	pairs := 0
	var load [MaxMembers]int
	for _, set := range l {
		var inZone [MaxMembers]int
		for member := range set.all {
			pairs += inZone[p.zone[member]]
			inZone[p.zone[member]]++
			load[member]++
		}
	}
	squares := 0
	for _, n := range load {
		squares += n * n
	}
	distinct := slices.Compact(slices.Sorted(slices.Values(l)))
	return []int{pairs, squares, len(distinct)}
}

// plan returns a layout that meets the first two goals exactly, has few sets, and resembles the
// present one, whose sets may be incomplete. The order of its sets is arbitrary; see match.
//
// It first divides the members into replica sets that are disjoint if the zones allow, and keeps
// together those that share the most groups now. It then fills one set after the other. If the
// number of members is not a multiple of the replica count, the remaining members form overlapping
// sets with the members of the last.
func (p *placer) plan(present layout) layout {
	shared := newAffinity(len(p.members), present)
	var order []int
	for member := range p.members {
		order = append(order, member)
	}
	// The members of established sets come first, so that new members are the ones that remain.
	slices.SortStableFunc(order, func(a, b int) int { return shared.strongest[b] - shared.strongest[a] })

	// The first call of divide asks for only as many sets as can be disjoint, and serves to order the
	// members by set. The second call follows that order, and so prefers the same sets.
	var bySet []int
	for _, set := range p.divide(len(p.members)/p.replicas, order, shared) {
		for member := range set.all {
			if !slices.Contains(bySet, member) {
				bySet = append(bySet, member)
			}
		}
	}
	for _, member := range order {
		if !slices.Contains(bySet, member) {
			bySet = append(bySet, member)
		}
	}
	return p.divide(len(present), bySet, shared)
}

// affinity counts the groups that members have in common.
type affinity struct {
	pairs     [][MaxMembers]int
	strongest []int // the largest count of each member, or 1 if it has only sole replicas
}

func newAffinity(members int, l layout) *affinity {
	a := &affinity{pairs: make([][MaxMembers]int, members), strongest: make([]int, members)}
	for _, set := range l {
		for x := range set.all {
			a.strongest[x] = max(a.strongest[x], 1)
			for y := range set.all {
				if x != y {
					a.pairs[x][y]++
					a.strongest[x] = max(a.strongest[x], a.pairs[x][y])
				}
			}
		}
	}
	return a
}

// to returns the sum of the counts between member and each member of set.
func (a *affinity) to(set memberSet, member int) (sum int) {
	for other := range set.all {
		sum += a.pairs[member][other]
	}
	return sum
}

// quotas holds the numbers of replicas that remain to be placed.
type quotas struct {
	groups int
	member [MaxMembers]int
	zone   [MaxMembers]int
}

// newQuotas shares out the replicas of some groups, first evenly among the zones and then among
// the members. Members that are early in order get the remainder.
func (p *placer) newQuotas(groups int, order []int) *quotas {
	q := &quotas{groups: groups}
	// A zone's level is the number of replicas that it has of every group.
	level := func(member int) int { return q.zone[p.zone[member]] / groups }
	for range groups * p.replicas {
		best := -1
		for _, member := range order {
			if q.member[member] == groups {
				continue
			}
			if best < 0 || cmp.Or(level(member)-level(best), q.member[member]-q.member[best]) < 0 {
				best = member
			}
		}
		q.member[best]++
		q.zone[p.zone[best]]++
	}
	return q
}

// divide returns the replica sets of some groups. It repeats each set as often as the quotas allow.
//
// Suppose that four members must each get three replicas of four groups. If the first three groups
// had the set {1, 2, 3}, the last would need three replicas on member 4. A set is therefore valid only
// if it gives each member and each zone its quota divided by the remaining groups, rounded up or
// down. After one group, member 4 has a quota of three for three groups, and must be in all of them.
//
// A valid set always exists, because the quotas add up to the replica count times the remaining
// groups, and no member's quota exceeds the remaining groups. Taking a valid set keeps both true.
func (p *placer) divide(groups int, order []int, shared *affinity) (sets layout) {
	q := p.newQuotas(groups, order)
	var set, used memberSet
	for q.groups > 0 {
		if !p.valid(set, q) {
			set = p.nextSet(q, order, used, shared)
			used |= set
		}
		sets = append(sets, set)
		q.groups--
		for member := range set.all {
			q.member[member]--
			q.zone[p.zone[member]]--
		}
	}
	return sets
}

// valid reports whether the next group can have the given set; see divide.
func (p *placer) valid(set memberSet, q *quotas) bool {
	var inSet, inZone [MaxMembers]int
	for member := range set.all {
		inSet[member] = 1
		inZone[p.zone[member]]++
	}
	// isShare reports whether n is quota/q.groups, rounded up or down.
	isShare := func(quota, n int) bool { return (n-1)*q.groups < quota && quota < (n+1)*q.groups }
	for i := range p.members {
		if !isShare(q.member[i], inSet[i]) || !isShare(q.zone[i], inZone[i]) {
			return false
		}
	}
	return set.len() == p.replicas
}

// nextSet returns a valid set. Where it has a choice, it prefers members that are in no earlier
// set, then those that share the most groups with the ones chosen so far, and then the first in order.
func (p *placer) nextSet(q *quotas, order []int, used memberSet, shared *affinity) (set memberSet) {
	const (
		memberRequired = iota // it must be in all remaining groups
		zoneRequired          // its zone must have another replica
		optional
	)
	var inZone [MaxMembers]int
	for range p.replicas {
		var best int
		var lowest []int
		for _, member := range order {
			zone := p.zone[member]
			zoneQuota := q.zone[zone] - inZone[zone]*q.groups
			if set.has(member) || q.member[member] == 0 || zoneQuota <= 0 {
				continue
			}
			need := optional
			if q.member[member] == q.groups {
				need = memberRequired
			} else if zoneQuota >= q.groups {
				need = zoneRequired
			}
			cost := []int{need, rank(used.has(member)), -shared.to(set, member)}
			if lowest == nil || slices.Compare(cost, lowest) < 0 {
				best = member
				lowest = append(lowest[:0], cost...)
			}
		}
		set = set.with(best)
		inZone[p.zone[best]]++
	}
	return set
}

// match gives each group one of sets, and starts with the pairs that need the fewest moves. It
// modifies sets.
func (p *placer) match(present, sets layout) layout {
	l := make(layout, len(present))
	for kept := p.replicas; kept >= 0; kept-- {
		for i, old := range present {
			if l[i] != 0 {
				continue
			}
			if j := slices.IndexFunc(sets, func(set memberSet) bool { return (set & old).len() >= kept }); j >= 0 {
				l[i] = sets[j]
				sets = slices.Delete(sets, j, j+1)
			}
		}
	}
	return l
}

// rank converts a drawback to a cost.
func rank(drawback bool) int {
	if drawback {
		return 1
	}
	return 0
}
