package catalog

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/palisade-go/palisade/statemachine"
)

// Plan returns the next version of c, or c itself if there is nothing to change.
// elapsed is a lower bound on the time since the bootstrap completed.
//
// Plan never moves replicas away from a member just because it is down.
func (c *Catalog) Plan(reports Reports, elapsed time.Duration) *Catalog {
	next := c.next()
	if elapsed >= c.Wait {
		next.Wait = 0
	}
	next.recordProgress(reports)
	for i := range next.Members {
		next.updateMember(&next.Members[i], reports)
	}
	next.repair(reports)
	if members := next.candidates(); count(members, reports.Running) == len(members) {
		next.rebalance(reports)
	}
	next.upgrade(reports)

	same := *c
	if same.Version++; reflect.DeepEqual(&same, next) {
		return c
	}
	return next
}

// recordProgress records the promotions and removals that groups have committed. Both
// are permanent, so the age of a report does not matter.
func (c *Catalog) recordProgress(reports Reports) {
	for i, g := range c.Groups {
		m := reports.leader(groupID(i), g).Membership
		for j, r := range g.Replicas {
			g.Replicas[j].Voter = r.Voter || slices.Contains(m.Voters, r.ID)
		}
		c.Groups[i].Replicas = slices.DeleteFunc(g.Replicas, func(r Replica) bool { return slices.Contains(m.Removed, r.ID) })
	}
	c.Members = slices.DeleteFunc(c.Members, func(m Member) bool {
		return m.Leaving && !c.hasReplica(m.ID, func(Replica) bool { return true })
	})
}

// updateMember binds an empty directory to a member that awaits one, and records a
// change of address.
func (c *Catalog) updateMember(m *Member, reports Reports) {
	report := reports[m.ID]
	if m.awaitsDirectory() && !reports.Running(*m) && c.bindProblem(*m, reports) == "" {
		m.Directory = report.Directory
		for g, r := range c.replicasOn(m.ID) {
			if !r.Leaving {
				r.Leaving = true
				c.assign(g, *m)
			}
		}
	}
	if !reports.Running(*m) {
		return
	}
	m.Replacing = false // also if the old directory has returned first
	if _, taken := c.memberAt(report.Address); !taken {
		m.Address = report.Address
	}
}

func (m Member) awaitsDirectory() bool { return !m.Leaving && (m.Directory == "" || m.Replacing) }

// bindProblem explains why the directory that m reports cannot be bound, or returns "".
func (c *Catalog) bindProblem(m Member, reports Reports) string {
	switch r, ok := reports[m.ID]; {
	case !ok:
		return fmt.Sprintf("node %d is unreachable: start it at %s with an empty data directory and Config.Join", m.ID, m.Address)
	case r.MachineVersion < c.MachineVersion:
		return fmt.Sprintf("node %d supports machine version %d, but the cluster needs %d: upgrade it", m.ID, r.MachineVersion, c.MachineVersion)
	case r.Bound || c.Admits(m.ID, r.Directory):
		return fmt.Sprintf("node %d has an old data directory: restart it with an empty one", m.ID)
	case r.Cluster != c.ID:
		return fmt.Sprintf("node %d has not joined yet: check its log", m.ID)
	}
	return ""
}

// assign gives m a new replica of g.
func (c *Catalog) assign(g *Group, m Member) {
	g.Replicas = append(g.Replicas, Replica{ID: ReplicaID(c.Version<<32 | uint64(m.ID)), Directory: m.Directory, Voter: c.Version == 0})
}

// candidates returns the members that can receive replicas.
func (c *Catalog) candidates() []Member {
	return slices.DeleteFunc(slices.Clone(c.Members), func(m Member) bool { return m.Leaving || m.Directory == "" })
}

// load returns the number of replicas of each member, without those that are leaving.
func (c *Catalog) load() map[NodeID]int {
	load := map[NodeID]int{}
	for _, g := range c.Groups {
		for _, id := range g.wanted() {
			load[id.Node()]++
		}
	}
	return load
}

// repair adds replicas to the groups that have too few.
func (c *Catalog) repair(reports Reports) {
	members, load := c.candidates(), c.load()
	target := min(len(members), cmp.Or(c.Replicas, MaxReplicas))
	if target < minReplicas {
		target = 1
	}
	cost := func(m Member) int {
		if !reports.Running(m) || reports[m.ID].Draining {
			return load[m.ID] + MaxGroups
		}
		return load[m.ID]
	}
	for i := range c.Groups {
		g := &c.Groups[i]
		if len(g.wanted()) >= target {
			continue
		}
		slices.SortStableFunc(members, func(a, b Member) int { return cost(a) - cost(b) })
		for _, m := range members {
			if _, has := g.In(m.Directory); !has && len(g.wanted()) < target {
				c.assign(g, m)
				load[m.ID]++
			}
		}
	}
}

// rebalance moves replicas until the members' counts differ by at most one. To limit
// the extra load, each group and each receiving member has one move at a time.
func (c *Catalog) rebalance(reports Reports) {
	members, load := c.candidates(), c.load()
	if len(members) < minReplicas {
		return
	}
	slices.SortStableFunc(members, func(a, b Member) int { return load[a.ID] - load[b.ID] })
	lowest := MaxGroups
	for _, to := range members {
		if reports[to.ID].Draining {
			continue
		}
		// A move to any but the emptiest members might have to be repeated later.
		lowest = min(lowest, load[to.ID])
		if load[to.ID] > lowest || c.hasReplica(to.ID, func(r Replica) bool { return !r.Voter }) {
			continue
		}
		if g, from := c.chooseMove(to, load); g != nil {
			from.Leaving = true
			load[from.ID.Node()]--
			load[to.ID]++
			c.assign(g, to)
		}
	}
}

// chooseMove returns a replica to move from the fullest possible member, or nil.
func (c *Catalog) chooseMove(to Member, load map[NodeID]int) (group *Group, from *Replica) {
	highest := load[to.ID] + 1
	for i, g := range c.Groups {
		if _, has := g.In(to.Directory); has || !g.Stable() {
			continue
		}
		for j, r := range g.Replicas {
			if n := load[r.ID.Node()]; n > highest {
				highest, group, from = n, &c.Groups[i], &g.Replicas[j]
			}
		}
	}
	return group, from
}

// upgrade raises the machine version once every admitted directory is known to
// support it.
func (c *Catalog) upgrade(reports Reports) {
	var versions []statemachine.Version
	for _, m := range c.Members {
		if m.Directory == "" {
			continue // bindProblem checks it later
		}
		if !reports.Running(m) || c.state(m) == StateReplacing {
			return
		}
		versions = append(versions, reports[m.ID].MachineVersion)
	}
	c.MachineVersion = max(c.MachineVersion, slices.Min(versions))
}

// Transfer is a planned leadership transfer.
type Transfer struct {
	Group statemachine.GroupID
	To    NodeID
}

// BalanceLeaders returns a transfer from node to a member that leads at least two
// fewer groups, or the zero value if there is none.
func (c *Catalog) BalanceLeaders(node NodeID, reports Reports) (best Transfer) {
	led := map[NodeID]int{}
	for i, g := range c.Groups {
		led[reports.leader(groupID(i), g).ID.Node()]++
	}
	lowest := led[node] - 1
	for i, g := range c.Groups {
		if leader := reports.leader(groupID(i), g); leader.ID.Node() != node || leader.Pinned || !g.Stable() {
			continue
		}
		for _, r := range g.Replicas {
			to := r.ID.Node()
			if _, running := reports.replica(groupID(i), r.ID); running && !reports[to].Draining && led[to] < lowest {
				lowest, best = led[to], Transfer{groupID(i), to}
			}
		}
	}
	return best
}
