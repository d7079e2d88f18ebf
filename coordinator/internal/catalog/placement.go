package catalog

import (
	"cmp"
	"slices"
)

// placer chooses the members for new replicas, and keeps count of its choices. It modifies the
// catalog that it was created from.
//
// It has two goals. The first is to spread each group over the zones as evenly as possible, so that
// the loss of a zone costs the group as few voters as possible. The second, which never overrides
// the first, is to give all members the same number of replicas.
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
		unready := 1
		if p.ready(m) {
			unready = 0
		}
		if cost := []int{unready, p.sharing(g, m.ID), p.load[m.ID]}; !ok || slices.Compare(cost, lowest) < 0 {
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

// rebalance moves replicas until each group is spread over the zones as evenly as possible. It
// then evens out the members' counts, as far as single moves can without undoing that: the counts
// within a zone, or of members without one, end up differing by at most one. To limit the extra
// load, each group and each receiving member has one move at a time.
//
// The moves come to an end. One of the first kind lowers the number of pairs that share a zone.
// One of the second kind keeps that number, and lowers the sum of the squares of the counts.
func (c *Catalog) rebalance(reports Reports) {
	members := c.receivers()
	if len(c.candidates()) < minReplicas || count(members, reports.Running) < len(members) {
		return
	}
	p := c.newPlacer(reports)
	ready := slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return !p.ready(m) })
	if spread := p.spread(ready); spread {
		p.balance(ready)
	}
}

// spread starts moves out of the zones that have too many of a group's replicas. It reports whether
// no stable group needs such a move.
func (p *placer) spread(members []Member) (done bool) {
	done = true
	for i := range p.c.Groups {
		g := &p.c.Groups[i]
		crowded := slices.MaxFunc(g.Replicas, func(a, b Replica) int {
			x, y := a.ID.Node(), b.ID.Node()
			return cmp.Or(p.sharing(g, x)-p.sharing(g, y), p.load[x]-p.load[y])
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

// balance starts moves from the fullest members to the emptiest. It sorts members.
func (p *placer) balance(members []Member) {
	slices.SortStableFunc(members, func(a, b Member) int { return p.load[a.ID] - p.load[b.ID] })
	lowest := MaxGroups
	for _, to := range members {
		// Fill only the emptiest members. Suppose that the emptiest is busy with another
		// move. A fuller member that took a replica now could end up above its share, and
		// have to pass one on later. Each move copies a whole lock table.
		load := p.load[to.ID]
		if load > lowest {
			continue
		}
		moves := p.balancingMoves(to)
		if len(moves) == 0 {
			continue // the zones allow it no more, so it must not hold up the others
		}
		lowest = load
		if m, ok := find(moves, func(m move) bool { return m.group.Stable() }); ok && !p.receiving(to.ID) {
			p.start(m)
		}
	}
}

// balancingMoves returns the moves to a member that leave their groups as well spread, and come
// from a member with at least two more replicas. With one more, a move would only swap the counts.
//
// It returns only the moves from the fullest such members. A member with fewer replicas could fall
// below its share, and would need another move to get one back.
func (p *placer) balancingMoves(to Member) (moves []move) {
	highest := p.load[to.ID] + 2
	if !slices.ContainsFunc(p.c.Members, func(m Member) bool { return p.load[m.ID] >= highest }) {
		return nil // the usual case, which needs no search
	}
	for i := range p.c.Groups {
		g := &p.c.Groups[i]
		if slices.ContainsFunc(g.Replicas, func(r Replica) bool { return r.ID.Node() == to.ID && r.wanted() }) {
			continue
		}
		for j, r := range g.Replicas {
			from := r.ID.Node()
			if !r.wanted() || p.load[from] < highest || p.crowding(g, from, to.ID) > 0 || p.c.evacuated(from) {
				continue
			}
			if p.load[from] > highest {
				highest = p.load[from]
				moves = nil
			}
			moves = append(moves, move{g, j, to})
		}
	}
	return moves
}
