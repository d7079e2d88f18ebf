package dashboard

import (
	"cmp"
	"slices"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
)

// notOpen is the problem of a dashboard that has no Coordinator.
const notOpen = "not open yet: if this lasts, look in the program's log for an error from `Open` or `Connect`, " +
	"and check that the dashboard is among its `Observers`"

// health is what a process knows about its ability to take locks. The dashboard draws no
// conclusions of its own. It shows the errors of the probes, and the diagnosis of palisadectl
// status.
type health struct {
	status coordinator.Status
	member coordinator.MemberStatus // zero on a client
	done   bool                     // the Coordinator has closed or stopped

	availableErr, liveErr error
	// unavailable lists the groups in which no member has served this process for about three
	// election timeouts.
	unavailable []int

	// cluster is the membership as this member sees it, or zero if it is unknown.
	cluster admin.Cluster
}

// readHealth does not block.
func readHealth(a *attachment) health {
	h := health{
		availableErr: a.node.Available(),
		liveErr:      a.node.Live(),
		unavailable:  bridge.AdminOf(a.node).UnavailableGroups(),
		status:       a.node.Status(),
		done:         a.done(),
	}
	if h.status.Member != nil {
		h.member = *h.status.Member
	}
	if h.member.StorageErr == nil { // otherwise the member no longer checks its peers
		h.cluster = admin.DescribeLocal(a.node)
	}
	return h
}

// leaderlessGroups returns the groups that have lost their leader, or that node cannot reach.
func leaderlessGroups(node *coordinator.Coordinator) map[int]bool {
	unavailable := bridge.AdminOf(node).UnavailableGroups()
	groups := map[int]bool{}
	for _, g := range node.Status().Groups {
		reported := g.Term > 0 // false if a client has only just begun to use the group
		lostLeader := reported && g.Leader == 0
		if lostLeader || slices.Contains(unavailable, g.Group) {
			groups[g.Group] = true
		}
	}
	return groups
}

// problems returns the errors of Available and Live. If the process is available, it includes what
// keeps its own replicas from voting, which is otherwise a part of the first error.
func (h health) problems() []string {
	problems := []string{}
	first := cmp.Or(h.availableErr, h.member.StorageErr, h.member.Err, h.member.CatchUpErr)
	for _, err := range []error{first, h.liveErr} {
		if err != nil {
			problems = append(problems, err.Error())
		}
	}
	return problems
}

// diagnosis returns the health of the cluster, or nil if the process does not know it.
func (h health) diagnosis() *diagnosisView {
	// A process without a catalog learns of an outage from the processes that it reaches.
	cluster := h.cluster
	cluster.Outage = cmp.Or(cluster.Outage, h.status.Outage)
	view := diagnosisView(cluster.Diagnose())
	if h.done || view.Health == admin.Unknown {
		return nil
	}
	return &view
}

// group returns the replicas of a group, or the zero value if they are unknown.
func (h health) group(id int) admin.Group {
	if id > len(h.cluster.Groups) {
		return admin.Group{}
	}
	return h.cluster.Groups[id-1]
}
