package catalog

import (
	"slices"

	"github.com/palisade-go/palisade/statemachine"
)

// maxChangingGroups is the number of groups that may change at once on one member.
//
// A changing group costs each of its members far more than an idle one: it does not quiesce, its
// leader and learners poll, and it sends entries or a snapshot. Suppose that a member with 256
// groups is replaced, and that the processes have a small CPU quota. If all groups changed at once,
// renewals would queue behind that work until the leases were lost.
const maxChangingGroups = 32

// Changing reports whether the group has a change in progress that is not queued.
func (g Group) Changing() bool { return !g.Stable() && !g.Queued }

// queueChanges queues the changes that c adds to previous, and then starts as many queued changes
// as maxChangingGroups allows. It starts them in the order of the groups, so StorageGroup is first.
//
// A change that has started is never queued again, because only then does the group's leader report
// the steps that it has taken. But a change that cannot proceed does not count against one that can.
// Otherwise a few groups that wait for a dead learner would keep all others from being repaired.
func (c *Catalog) queueChanges(previous *Catalog, reports Reports) {
	started := changeCounts{}
	proceeding := changeCounts{}
	start := func(i int) {
		c.Groups[i].Queued = false
		started.add(c.Groups[i])
		if c.canProceed(groupID(i), reports) {
			proceeding.add(c.Groups[i])
		}
	}
	for i, g := range c.Groups {
		c.Groups[i].Queued = !g.Stable() && !previous.Groups[i].Changing()
		if c.Groups[i].Changing() {
			start(i)
		}
	}
	for i, g := range c.Groups {
		if g.Queued && (started.hasRoom(g) || proceeding.hasRoom(g) && c.canProceed(groupID(i), reports)) {
			start(i)
		}
	}
}

// canProceed reports whether the change of a group has a quorum, and waits for more than learners
// that are down or stalled.
func (c *Catalog) canProceed(group statemachine.GroupID, reports Reports) bool {
	g := c.Groups[group-1]
	// Reports.working would not do. A replica that c has just assigned does not run yet.
	up := func(r Replica) bool {
		return reports[r.ID.Node()].Directory == r.Directory && !reports.stalled(group, g, r.ID)
	}
	learners := slices.DeleteFunc(slices.Clone(g.Replicas), func(r Replica) bool { return r.Voter })
	hasStep := func(learner Replica) bool { return learner.Leaving || up(learner) }
	return majority(g.voters(), up) && (len(learners) == 0 || slices.ContainsFunc(learners, hasStep))
}

// changeCounts holds a number of changing groups for each member.
type changeCounts map[NodeID]int

// add counts g for each member that has a replica of it.
func (counts changeCounts) add(g Group) {
	for i, r := range g.Replicas {
		sameNode := func(other Replica) bool { return other.ID.Node() == r.ID.Node() }
		if !slices.ContainsFunc(g.Replicas[:i], sameNode) {
			counts[r.ID.Node()]++
		}
	}
}

// hasRoom reports whether each member that has a replica of g is below the limit.
func (counts changeCounts) hasRoom(g Group) bool {
	return !slices.ContainsFunc(g.Replicas, func(r Replica) bool { return counts[r.ID.Node()] >= maxChangingGroups })
}
