package catalog

import (
	"cmp"
	"slices"
)

// placer chooses the members for new replicas, and keeps count of its choices. It modifies the
// catalog that it was created from.
//
// It follows the groups' targets, which updateTargets computes. But a target may name a member that
// cannot take a replica now. A group that lacks a replica, or has too many in one zone, then uses
// another member instead of waiting.
type placer struct {
	c       *Catalog
	reports Reports
	load    map[NodeID]int // see Catalog.load
	zones   map[NodeID]string
}

func (c *Catalog) newPlacer(reports Reports) *placer {
	return &placer{c: c, reports: reports, load: c.load(), zones: c.zones()}
}

// ready reports whether m should receive replicas now.
func (p *placer) ready(m Member) bool { return p.reports.Running(m) && !p.reports[m.ID].Draining }

// sharing returns the number of g's wanted replicas on other members in the zone of node.
//
// A member without a zone shares it with no other. If all such members counted as one zone, the
// first member to be given a zone would attract a replica of every group.
func (p *placer) sharing(g *Group, node NodeID) int {
	zone := p.zones[node]
	if zone == "" {
		return 0
	}
	return count(g.Replicas, func(r Replica) bool { return r.wanted() && r.ID.Node() != node && p.zones[r.ID.Node()] == zone })
}

// choose returns the best of members for a new replica of g. Members that are down or draining
// come last. It returns false if all of them have a replica of g.
func (p *placer) choose(g *Group, members []Member) (best Member, ok bool) {
	var lowest []int
	for _, m := range members {
		if _, has := g.In(m.Directory); has {
			continue
		}
		cost := []int{rank(!p.ready(m)), p.sharing(g, m.ID), rank(!slices.Contains(g.Target, m.ID)), p.load[m.ID]}
		if !ok || slices.Compare(cost, lowest) < 0 {
			best = m
			lowest = cost
			ok = true
		}
	}
	return best, ok
}

// add gives g a new replica on one of members, and reports whether it could.
func (p *placer) add(g *Group, members []Member) bool {
	to, ok := p.choose(g, members)
	if ok {
		p.c.assign(g, to)
		p.load[to.ID]++
	}
	return ok
}

// cancelMove makes an outgoing replica of g on one of members wanted again, and reports whether
// there was one.
func (p *placer) cancelMove(g *Group, members []Member) bool {
	for i, r := range g.Replicas {
		if r.Outgoing && !r.Leaving && slices.ContainsFunc(members, func(m Member) bool { return m.ID == r.ID.Node() }) {
			g.Replicas[i].Outgoing = false
			p.load[r.ID.Node()]++
			return true
		}
	}
	return false
}

// move describes the move of a replica to another member.
type move struct {
	group *Group
	from  int // index in group.Replicas
	to    Member
}

func (p *placer) start(m move) {
	from := &m.group.Replicas[m.from]
	from.Outgoing = true
	p.load[from.ID.Node()]--
	p.load[m.to.ID]++
	p.c.assign(m.group, m.to)
	m.group.dropReachedTarget()
}

// receiving reports whether a member has a replica that does not vote yet.
func (p *placer) receiving(node NodeID) bool {
	return p.c.hasReplica(node, func(r Replica) bool { return !r.Voter })
}

// crowding returns how a move changes the number of pairs of g's replicas that share a zone. The
// fewer such pairs a group has, the more evenly it is spread.
func (p *placer) crowding(g *Group, from, to NodeID) int {
	if p.zones[from] == p.zones[to] {
		return 0
	}
	return p.sharing(g, to) - p.sharing(g, from)
}

// rebalance starts moves towards the groups' targets. To limit the extra load, each group and each
// receiving member has one move at a time. The moves that improve the spread over the zones come
// first.
//
// The moves come to an end. updateTargets changes the targets only finitely often, because each
// change lowers their cost or removes them. In between, each move either lowers the number of pairs
// of replicas that share a zone, or keeps it and lowers the number of replicas outside their targets.
func (c *Catalog) rebalance(reports Reports) {
	members := c.receivers()
	if len(c.candidates()) < minReplicas || count(members, reports.Running) < len(members) {
		return
	}
	p := c.newPlacer(reports)
	ready := slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return !p.ready(m) })
	if spread := p.spread(ready); spread {
		p.approachTargets(ready)
	}
}

// spread starts moves out of the zones that have too many of a group's replicas. It reports whether
// no stable group needs such a move.
func (p *placer) spread(members []Member) (done bool) {
	done = true
	for i := range p.c.Groups {
		g := &p.c.Groups[i]
		outside := func(node NodeID) int { return rank(!slices.Contains(g.Target, node)) }
		crowded := slices.MaxFunc(g.Replicas, func(a, b Replica) int {
			x, y := a.ID.Node(), b.ID.Node()
			return cmp.Or(p.sharing(g, x)-p.sharing(g, y), outside(x)-outside(y), p.load[x]-p.load[y])
		})
		if !g.Stable() || p.sharing(g, crowded.ID.Node()) == 0 {
			continue
		}
		to, ok := p.choose(g, members)
		if !ok || p.crowding(g, crowded.ID.Node(), to.ID) >= 0 {
			continue
		}
		done = false
		if !p.receiving(to.ID) {
			p.start(move{g, slices.Index(g.Replicas, crowded), to})
		}
	}
	return done
}

// approachTargets starts a move to each of members that is not receiving a replica, and that the
// target of a stable group names.
func (p *placer) approachTargets(members []Member) {
	for _, to := range members {
		if p.receiving(to.ID) {
			continue
		}
		for i := range p.c.Groups {
			if m, ok := p.moveToTarget(&p.c.Groups[i], to); ok {
				p.start(m)
				break
			}
		}
	}
}

// moveToTarget returns the move of a replica from outside g's target to a member of it, which
// leaves g as well spread. Every target is spread as evenly as possible, so each of its members
// has such a move.
//
// It leaves the replicas of an evacuated member to moveReplicas.
func (p *placer) moveToTarget(g *Group, to Member) (m move, ok bool) {
	if _, has := g.In(to.Directory); has || !slices.Contains(g.Target, to.ID) || !g.Stable() {
		return move{}, false
	}
	from := slices.IndexFunc(g.Replicas, func(r Replica) bool {
		node := r.ID.Node()
		return r.wanted() && !slices.Contains(g.Target, node) && p.crowding(g, node, to.ID) <= 0 && !p.c.evacuated(node)
	})
	return move{g, from, to}, from >= 0
}

// dropReachedTarget clears g's target if the wanted replicas are there.
func (g *Group) dropReachedTarget() {
	if slices.Equal(g.Target, g.wantedNodes()) {
		g.Target = nil
	}
}
