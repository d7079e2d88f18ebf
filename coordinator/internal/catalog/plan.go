package catalog

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"

	"github.com/palisade-go/palisade/coordinator/internal/protocol/hostport"
	"github.com/palisade-go/palisade/statemachine"
)

// Plan returns the next version of c, or c itself if there is nothing to change.
//
// In order, Plan ends the recovery wait, records the progress that the groups' leaders report,
// binds the directories that an administrator has asked for, makes the automatic repairs that are
// due, gives each group its replica count, rebalances the replicas if every member that can receive
// one is running, and raises the machine version.
//
// Plan never adds or removes a member by itself. Suppose that every new process became a voter, and
// an application scaled from three processes to seven and back. Four of seven voters would be gone.
func (c *Catalog) Plan(reports Reports, times Times) *Catalog {
	next := c.next()
	if times.SinceBootstrap >= c.Wait {
		next.Wait = 0
	}
	next.recordProgress(reports)
	for i := range next.Members {
		next.updateMember(&next.Members[i], reports)
	}
	next.repairMembers(reports, times)
	next.fillGroups(reports)
	next.rebalance(reports)
	next.upgrade(reports)

	// Commit no version that differs from c only in its number.
	same := *c
	same.Version++
	if reflect.DeepEqual(&same, next) {
		return c
	}
	return next
}

// recordProgress records the promotions and removals that groups have committed, and drops
// the leaving members that have no replica left. An outdated report does no harm: Raft never
// demotes a voter or adds a removed ID, so such a report can only omit progress.
func (c *Catalog) recordProgress(reports Reports) {
	for i, g := range c.Groups {
		m := reports.leader(groupID(i), g).Membership
		for j, r := range g.Replicas {
			g.Replicas[j].Voter = r.Voter || slices.Contains(m.Voters, r.ID)
		}
		c.Groups[i].Replicas = slices.DeleteFunc(g.Replicas, func(r Replica) bool { return slices.Contains(m.Removed, r.ID) })
	}
	for _, m := range c.Members {
		if m.Leaving && !c.hasAnyReplica(m.ID) {
			c.recordRemoval(m.ID)
		}
	}
	c.Members = slices.DeleteFunc(c.Members, func(m Member) bool { return c.WasRemoved(m.ID) })
}

// updateMember binds an empty directory to a member that awaits one, and records a
// change of address or zone.
func (c *Catalog) updateMember(m *Member, reports Reports) {
	report := reports[m.ID]
	if m.awaitsDirectory() && !reports.Running(*m) && c.bindProblem(*m, reports) == "" {
		c.bind(m, report.Directory)
	}
	if !reports.Running(*m) {
		return
	}
	// The bound directory runs, so m no longer waits for one. Either it was bound above, or
	// the old directory has returned before an empty one appeared, which cancels the
	// replacement.
	m.Replacing = false
	m.Zone = report.Zone
	if m.Address == report.Address {
		return
	}
	// Only a running member keeps its address from being taken. If two members exchange
	// addresses, the catalog still lists each of them at the new address of the other.
	taken := slices.ContainsFunc(c.Members, func(other Member) bool {
		return other.ID != m.ID && reports.Running(other) && hostport.Equal(reports[other.ID].Address, report.Address)
	})
	if !taken {
		m.Address = report.Address
	}
}

// bind makes dir the directory of m. All replicas that m has become leaving, and each that was
// wanted gets a successor in dir. If dir still holds a replica of that group, fillGroups assigns the
// successor instead.
func (c *Catalog) bind(m *Member, dir DirectoryID) {
	m.Directory = dir
	for g, r := range c.replicasOn(m.ID) {
		wanted := r.wanted()
		r.Leaving = true
		if _, occupied := g.In(dir); wanted && !occupied {
			c.assign(g, *m)
		}
	}
}

func (m Member) awaitsDirectory() bool { return !m.Leaving && (m.Directory == "" || m.Replacing) }

// bindProblem explains why the directory that m reports cannot be bound, or returns "".
func (c *Catalog) bindProblem(m Member, reports Reports) string {
	r, ok := reports[m.ID]
	switch {
	case !ok && m.Directory == "":
		return fmt.Sprintf("node %d does not respond at %s: start it there with an empty data directory; %s", m.ID, m.Address, AddressAdvice(m.ID))
	case !ok:
		return fmt.Sprintf("node %d is unreachable: start it at %s with an empty data directory", m.ID, m.Address)
	case r.MachineVersion < c.MachineVersion:
		return fmt.Sprintf("node %d supports machine version %d, but the cluster needs %d: upgrade it", m.ID, r.MachineVersion, c.MachineVersion)
	case r.Bound || c.Admits(m.ID, r.Directory):
		return fmt.Sprintf("node %d has an old data directory: restart it with an empty one", m.ID)
	case r.Cluster != c.ID:
		return fmt.Sprintf("node %d has not joined yet: check its log", m.ID)
	case m.Directory == "" && !hostport.Equal(r.Address, m.Address):
		return fmt.Sprintf("node %d was added with the address %s, but runs at %s: "+
			"run `palisadectl member add %[1]d %[3]s`, or correct the node's own entry in Peers",
			m.ID, m.Address, r.Address)
	// All members should have the same election timeout, but they differ while a rolling
	// restart changes it. A new node is therefore accepted if it matches any running member.
	case !slices.ContainsFunc(c.Members, func(other Member) bool {
		return reports.Running(other) && reports[other.ID].ElectionTimeout == r.ElectionTimeout
	}):
		return fmt.Sprintf("node %d has ElectionTimeout %v, which no running member has: use the same value on all nodes", m.ID, r.ElectionTimeout)
	}
	return ""
}

// assign gives m a new replica of g. The replicas of version 0 start as voters, and all
// later ones as learners.
func (c *Catalog) assign(g *Group, m Member) {
	g.Replicas = append(g.Replicas, Replica{ID: ReplicaID(c.Version<<nodeIDBits | uint64(m.ID)), Directory: m.Directory, Voter: c.Version == 0})
}

// candidates returns the members that count towards the replica count. An evacuated member
// counts until each of its replicas has a successor, so that an outage never costs a group a voter.
func (c *Catalog) candidates() []Member {
	return slices.DeleteFunc(slices.Clone(c.Members), func(m Member) bool {
		return m.Leaving || m.Directory == "" || m.Evacuated && !c.hasReplica(m.ID, Replica.wanted)
	})
}

// receivers returns the members that can receive replicas.
func (c *Catalog) receivers() []Member {
	return slices.DeleteFunc(c.candidates(), func(m Member) bool { return m.Evacuated })
}

// load returns the number of wanted replicas of each member.
func (c *Catalog) load() map[NodeID]int {
	load := map[NodeID]int{}
	for _, g := range c.Groups {
		for _, id := range g.wanted() {
			load[id.Node()]++
		}
	}
	return load
}

// replicaCount returns the number of replicas that each group should have.
func (c *Catalog) replicaCount() int {
	if n := len(c.candidates()); n >= minReplicas {
		return min(n, cmp.Or(c.Replicas, MaxReplicas))
	}
	return 1
}

// fillGroups updates the targets, and brings each group up to its replica count, first by canceling
// moves and then by assigning new replicas. Once a group has enough replicas without its outgoing
// ones, fillGroups lets those leave.
func (c *Catalog) fillGroups(reports Reports) {
	c.updateTargets()
	p := c.newPlacer(reports)
	candidates := c.candidates()
	receivers := c.receivers()
	target := c.replicaCount()
	for i := range c.Groups {
		g := &c.Groups[i]
		missing := target - count(g.Replicas, Replica.wanted)
		for missing > 0 && (p.cancelMove(g, candidates) || p.add(g, receivers)) {
			missing--
		}
		// A directory holds at most one replica of a group. If replicas are still missing,
		// each remaining candidate is evacuated, or has a leaving one that it must delete first.
		// Until then the outgoing replicas have no replacement, and must stay.
		if missing == 0 {
			c.markLeaving(g)
		}
		g.dropReachedTarget()
	}
}

// markLeaving marks g's outgoing replicas as leaving.
//
// That mark cannot be undone. If rebalancing moves a replica and the destination fails, the
// best outcome is to keep the replica where it is. So a replica whose member stays in the
// cluster is marked only when all new replicas vote. A replica whose member is being removed
// must go in any case, and is marked at once.
func (c *Catalog) markLeaving(g *Group) {
	promoted := !slices.ContainsFunc(g.Replicas, func(r Replica) bool { return r.wanted() && !r.Voter })
	for i, r := range g.Replicas {
		if r.Outgoing && (promoted || c.leaving(r.ID.Node())) {
			g.Replicas[i].Leaving = true
		}
	}
}

func (c *Catalog) leaving(node NodeID) bool {
	m, _ := c.Member(node)
	return m.Leaving
}

func (c *Catalog) evacuated(node NodeID) bool {
	m, _ := c.Member(node)
	return m.Evacuated
}

// upgrade raises the machine version once every admitted directory is known to support it. A
// binary that is too old for the catalog refuses to run.
//
// So upgrade waits while a member is down, because it may return with an old binary. It also
// waits while a replaced directory is admitted. That directory may still be needed for a
// quorum, and the member's report describes only the new one.
//
// It does not wait for an evacuated member without replicas, which no group needs. repairMembers
// checks that member's version when it returns.
func (c *Catalog) upgrade(reports Reports) {
	var versions []statemachine.Version
	for _, m := range c.Members {
		if m.Directory == "" {
			continue // bindProblem checks its version when it joins
		}
		if m.Evacuated && !c.hasAnyReplica(m.ID) {
			continue
		}
		if !reports.Running(m) || c.hasOldDirectory(m) {
			return
		}
		versions = append(versions, reports[m.ID].MachineVersion)
	}
	c.MachineVersion = max(c.MachineVersion, slices.Min(versions))
}
