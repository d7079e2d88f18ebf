package catalog

import (
	"cmp"
	"reflect"
	"slices"
	"time"

	"github.com/palisade-go/palisade/statemachine"
)

// Plan returns the next version of c, or c itself if there is nothing to change.
//
// In order, Plan advances the recovery wait, records the progress that the groups' leaders report,
// chooses the successors that are due, advances the exchanges, exchanges a member for a better one,
// rebalances the replicas if every member that can receive one is running, and raises the machine
// version.
//
// reports includes those of the spares.
func (c *Catalog) Plan(reports Reports, times Times) *Catalog {
	next := c.next()
	next.recordWait(times.Waited)
	next.recordProgress(reports)
	next.replaceStores(reports, times)
	next.updateMembers(reports)
	next.chooseMembers(reports, times)
	next.place(reports)
	if next.improveMembers(reports, times) { // after place, which may spread a group without a spare
		next.place(reports)
	}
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

// checkpointInterval is how often the progress of a wait is stored. A restart loses at most this.
const checkpointInterval = 5 * time.Second

// recordWait ends the wait of a new cluster, or records its progress. waited is Times.Waited. If
// the progress were only in memory:
//
//  1. A program takes a lock at its start, and exits if that takes a minute.
//  2. The wait is longer, so all processes exit and restart.
//  3. Each restart begins the wait again, and no lock is ever granted.
//
// The wait starts again if another cluster may yield, so a lower value is recorded at once.
func (c *Catalog) recordWait(waited time.Duration) {
	switch {
	case waited >= c.Wait:
		c.Wait = 0
		c.Waited = 0
	case waited < c.Waited, waited >= c.Waited+checkpointInterval:
		c.Waited = waited
	}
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

// updateMembers records what the running members report about themselves.
func (c *Catalog) updateMembers(reports Reports) {
	for i, m := range c.Members {
		if r := reports[m.ID]; reports.Running(m) {
			m.Address = r.Address
			m.Zone = r.Zone
			m.Name = r.Name
			m.Ephemeral = r.Ephemeral
			m.Stopping = r.Stopping
			c.Members[i] = m
		}
	}
}

// isCandidate reports whether m may keep and receive replicas.
func (m Member) isCandidate() bool { return m.ID != 0 && !m.isOutgoing() }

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

// upgrade raises the machine version once every admitted store is known to support it. A
// binary that is too old for the catalog refuses to run.
//
// So upgrade waits while a member is down, because it may return with an old binary. It also
// waits while a replaced store is admitted. That store may still be needed for a
// quorum, and the member's report describes only the new one.
func (c *Catalog) upgrade(reports Reports) {
	var versions []statemachine.Version
	for _, m := range c.Members {
		if !reports.Running(m) || c.hasOldStore(m) {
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
