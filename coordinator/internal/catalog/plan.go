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
// due, advances the exchanges, rebalances the replicas if every member that can receive
// one is running, and raises the machine version.
//
// reports includes those of the spares.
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
	if next.HasSize() {
		next.chooseMembers(reports, times)
	}
	next.place(reports)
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
			if slices.Contains(m.Removed, r.Replaces) {
				g.Replicas[j].Replaces = 0
			}
		}
		c.Groups[i].Replicas = slices.DeleteFunc(g.Replicas, func(r Replica) bool { return slices.Contains(m.Removed, r.ID) })
	}
	c.Members = slices.DeleteFunc(c.Members, func(m Member) bool { return m.isOutgoing() && !c.hasAnyReplica(m.ID) })
}

// updateMember binds an empty directory to a member that awaits one, and records a
// change of address or zone.
func (c *Catalog) updateMember(m *Member, reports Reports) {
	report := reports[m.ID]
	if m.awaitsDirectory() && !reports.Running(*m) && c.bindProblem(*m, reports) == "" {
		m.Directory = report.Directory
	}
	if !reports.Running(*m) {
		return
	}
	// The bound directory runs, so m no longer waits for one. Either it was bound above, or
	// the old directory has returned before an empty one appeared, which cancels the
	// replacement.
	m.Replacing = false
	m.Zone = report.Zone
	m.Name = report.Name
	m.Stopping = report.Stopping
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
	case !slices.ContainsFunc(c.Members, reports.Running):
		return "no member answers with its data: start or reconnect the other members"
	// All members should have the same election timeout, but they differ while a rolling
	// restart changes it. A new node is therefore accepted if it matches any running member.
	case !slices.ContainsFunc(c.Members, func(other Member) bool {
		return reports.Running(other) && reports[other.ID].ElectionTimeout == r.ElectionTimeout
	}):
		return fmt.Sprintf("node %d has ElectionTimeout %v, which no running member has: use the same value on all nodes", m.ID, r.ElectionTimeout)
	}
	return ""
}

// isCandidate reports whether m may keep and receive replicas.
func (m Member) isCandidate() bool { return m.Directory != "" && !m.isOutgoing() && !m.Evacuated }

// isOutgoing reports whether m is to be dropped with its last replica.
func (m Member) isOutgoing() bool { return m.Leaving || m.Exchange != "" }

func (c *Catalog) candidates() []Member {
	return slices.DeleteFunc(slices.Clone(c.Members), func(m Member) bool { return !m.isCandidate() })
}

// replicaCount returns the number of replicas that each group should have.
func (c *Catalog) replicaCount() int {
	if n := len(c.candidates()); n >= minReplicas {
		return min(n, cmp.Or(c.Replicas, MaxReplicas))
	}
	return 1
}

func (c *Catalog) leaving(node NodeID) bool {
	m, _ := c.Member(node)
	return m.isOutgoing()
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
	// A spare stores the catalog too, and its process would stop.
	for node, r := range reports {
		if c.IsSpare(node) {
			versions = append(versions, r.MachineVersion)
		}
	}
	c.MachineVersion = max(c.MachineVersion, slices.Min(versions))
}
