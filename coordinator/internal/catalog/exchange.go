package catalog

import (
	"slices"

	"github.com/palisade-go/palisade/statemachine"
)

// This file moves each group towards its target. A replica moves in only one way, whether its
// member is removed, is out of service, has lost its store or has too many replicas:
//
//  1. The exchange starts. The catalog assigns a learner, and records which voter it replaces. The
//     exchange can still be canceled, which removes the learner.
//  2. The learner has caught up. The catalog marks the voter as leaving, which cannot be undone.
//  3. The group's leader promotes the learner and removes the voter; see Group.Next.
//
// The leader must wait for the mark, although it could see for itself that the learner has caught
// up:
//
//  1. Learner D replaces voter C. C's member returns, and the catalog cancels the exchange.
//  2. The leader still has the older catalog. It removes C and promotes D.
//  3. It receives the newer catalog, and removes D too. The group has lost a voter, and the catalog
//     lists one that Raft will never add again.

// usable reports whether r is in the listed store of a member that may keep replicas.
func (c *Catalog) usable(r Replica) bool {
	m, _ := c.Member(r.ID.Node())
	return m.isCandidate() && m.Store == r.Store
}

// placed returns the replica set from which updateTargets starts for g, in ascending order.
//
// An exchange contributes one member: that of its voter if the voter is not leaving and the member
// may keep replicas, and otherwise that of its learner. Suppose that C is down, and a learner on
// D replaces its voter. The result has D. If C returns before the learner has caught up, the result
// has C again, and the exchange is canceled unless g.Target asks for it.
func (c *Catalog) placed(g Group) (nodes []NodeID) {
	for _, r := range g.wanted() {
		node := r.ID.Node()
		old, replaces := g.replica(r.Replaces)
		if m, _ := c.Member(old.ID.Node()); replaces && !old.Leaving && m.isCandidate() {
			node = m.ID
		}
		nodes = append(nodes, node)
	}
	slices.Sort(nodes)
	return nodes
}

// target returns the members that g's exchanges lead to now.
//
// That is g.Target if there is one, except that a repair comes first. Otherwise:
//
//  1. g.Target moves a voter from C to D, whose learner never catches up.
//  2. C loses its store, and the catalog lists an empty successor.
//  3. C gets no new replica, because it is not in g.Target. The group lacks a working voter for as
//     long as D is behind.
func (c *Catalog) target(g Group) []NodeID {
	placed := slices.DeleteFunc(slices.Compact(c.placed(g)), func(node NodeID) bool {
		m, _ := c.Member(node)
		return !m.isCandidate()
	})
	needsRepair := slices.ContainsFunc(g.Replicas, func(r Replica) bool {
		return !r.Leaving && !c.usable(r) && slices.Contains(placed, r.ID.Node())
	})
	if g.Target == nil || needsRepair && len(placed) == len(g.Target) {
		return placed
	}
	return g.Target
}

// place updates the targets, cancels and marks exchanges, and assigns the replicas that a group
// needs to replace unusable voters or to grow. All other exchanges are started by rebalance.
func (c *Catalog) place(reports Reports) {
	c.updateTargets(reports)
	for i := range c.Groups {
		g := &c.Groups[i]
		target := c.target(*g)
		c.cancelExchanges(g, target)
		g.markExchanges(groupID(i), reports)
		c.replaceUnusable(g, target)
		for _, to := range c.vacant(*g, target) {
			if len(g.wanted()) < len(target) {
				c.assign(g, to, g.unreplaced())
			}
		}
		if slices.Equal(g.Target, c.placed(*g)) {
			g.Target = nil
		}
	}
}

// cancelExchanges marks as leaving the learners that cannot stay on their members, and those whose
// exchanges are not marked and no longer lead to the target.
func (c *Catalog) cancelExchanges(g *Group, target []NodeID) {
	onTarget := func(r Replica) bool { return c.usable(r) && slices.Contains(target, r.ID.Node()) }
	for i, r := range g.Replicas {
		old, replaces := g.replica(r.Replaces)
		needless := replaces && !old.Leaving && (onTarget(old) || !onTarget(r))
		if needless || !r.Voter && !c.usable(r) {
			g.Replicas[i].Leaving = true
		}
	}
}

// markExchanges marks as leaving the voters whose replacements have caught up.
func (g *Group) markExchanges(group statemachine.GroupID, reports Reports) {
	for i, r := range g.Replicas {
		if learner, ok := g.replacement(r.ID); ok && reports.caughtUp(group, *g, learner.ID) {
			g.Replicas[i].Leaving = true
		}
	}
}

// replaceUnusable starts an exchange for each voter that cannot stay where it is. If the group is
// shrinking and has enough other voters, it marks the voter as leaving instead.
func (c *Catalog) replaceUnusable(g *Group, target []NodeID) {
	unusable := func() []Replica { return slices.DeleteFunc(g.wanted(), c.usable) }
	for {
		e, ok := c.bestExchange(*g, unusable(), c.vacant(*g, target))
		if !ok {
			break
		}
		c.assign(g, e.to, e.from.ID)
	}
	for _, r := range unusable() {
		if count(g.Replicas, Replica.Stable) > c.replicaCount() {
			g.Replicas[slices.Index(g.Replicas, r)].Leaving = true
		}
	}
}

// vacant returns the members of target that can take a replica of g. A store holds at most one, so
// a member with a leaving replica must first delete that.
func (c *Catalog) vacant(g Group, target []NodeID) []Member {
	return slices.DeleteFunc(c.candidates(), func(m Member) bool {
		_, occupied := g.In(m.Store)
		return occupied || !slices.Contains(target, m.ID)
	})
}

// unreplaced returns a leaving voter that has lost its replacement, or 0.
func (g Group) unreplaced() ReplicaID {
	r, _ := find(g.Replicas, func(r Replica) bool {
		_, replaced := g.replacement(r.ID)
		return r.Voter && r.Leaving && !replaced
	})
	return r.ID
}

// assign gives m a new replica of g, in place of the given one unless that is 0. The replicas of
// version 0 start as voters, and all later ones as learners.
func (c *Catalog) assign(g *Group, m Member, replaces ReplicaID) {
	id := ReplicaID(c.Version<<nodeIDBits | uint64(m.ID))
	g.Replicas = append(g.Replicas, Replica{ID: id, Store: m.Store, Voter: c.Version == 0, Replaces: replaces})
}

// exchange is a possible move of a voter to a member.
type exchange struct {
	from Replica
	to   Member
	// crowding is the change in the number of pairs of the group's replicas that share a zone.
	crowding int
}

// bestExchange pairs one of the voters with one of the members, or returns false if either list is
// empty. It prefers a voter's own member, and then the pair that leaves g best spread over the
// zones.
func (c *Catalog) bestExchange(g Group, voters []Replica, members []Member) (best exchange, ok bool) {
	for _, from := range voters {
		source, _ := c.Member(from.ID.Node())
		sharing := func(zone string) int {
			return count(g.wanted(), func(r Replica) bool {
				m, _ := c.Member(r.ID.Node())
				return r.ID != from.ID && zone != "" && m.Zone == zone
			})
		}
		for _, to := range members {
			e := exchange{from: from, to: to, crowding: sharing(to.Zone) - sharing(source.Zone)}
			if to.ID == source.ID {
				return e, true
			}
			if !ok || e.crowding < best.crowding {
				best = e
				ok = true
			}
		}
	}
	return best, ok
}

// rebalance starts the exchanges that only improve the layout, unless a member is down. To limit
// the extra load, each group and each receiving member has one at a time.
//
// They come to an end. updateTargets changes the targets only when the candidates or their zones
// change, or when a member returns that improves the spread over the zones. In between, each
// exchange lowers the number of replicas outside their targets.
func (c *Catalog) rebalance(reports Reports) {
	if members := c.candidates(); count(members, reports.Running) < len(members) {
		return
	}
	busy := func(m Member) bool {
		return reports[m.ID].Draining || c.hasReplica(m.ID, func(r Replica) bool { return !r.Voter })
	}
	for i := range c.Groups {
		g := &c.Groups[i]
		if g.Target == nil || !g.Stable() {
			continue
		}
		outside := slices.DeleteFunc(g.wanted(), func(r Replica) bool { return slices.Contains(g.Target, r.ID.Node()) })
		vacant := c.vacant(*g, g.Target)
		best, _ := c.bestExchange(*g, outside, vacant)
		// Wait for a busy member rather than crowd a zone more than the target requires.
		if e, ok := c.bestExchange(*g, outside, slices.DeleteFunc(vacant, busy)); ok && e.crowding <= max(0, best.crowding) {
			c.assign(g, e.to, e.from.ID)
		}
	}
}
