package dashboard

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
)

// notOpen is the problem of a dashboard that has no Coordinator.
const notOpen = "not open yet: if this lasts, look in the program's log for an error from `Open` or `Connect`, " +
	"and check that the dashboard is among its `Observers`"

var errNotOpen = errors.New("node is not open yet")

// maxStartTime is how long after Open or Connect a process can count as starting.
const maxStartTime = 10 * time.Second

// health is what a process knows about its ability to take locks. The dashboard draws no
// conclusions of its own. It shows the errors of the probes, and the diagnosis of palisadectl
// status.
type health struct {
	status coordinator.Status
	member coordinator.MemberStatus // zero on a client
	done   bool                     // the Coordinator has closed or stopped

	starting bool // see isStarting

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
	h.starting = h.isStarting(time.Since(a.since))
	if h.starting {
		h.cluster = admin.Cluster{}
	}
	return h
}

// isStarting reports whether the process is new, is not ready, and knows of no fault. Its view of
// the cluster is then not shown. Otherwise:
//
//  1. A spare starts, and learns the membership from the first member that answers.
//  2. It has no report of the others yet, so it counts them as unreachable.
//  3. Its page says that the cluster has no quorum, and blames healthy members.
func (h health) isStarting(uptime time.Duration) bool {
	hasFailed := h.done || h.liveErr != nil || h.member.StorageErr != nil
	knowsOfFault := !h.status.Outage.IsZero() || h.cluster.Diagnose().Health == admin.Unsafe
	if uptime >= maxStartTime || hasFailed || knowsOfFault {
		return false
	}
	if h.member.CatchUpErr != nil || errors.Is(h.member.Err, coordinator.ErrNotMember) {
		return true
	}
	peerHasFailed := slices.ContainsFunc(h.status.Peers, func(p coordinator.PeerStatus) bool { return p.Err != nil })
	isConnecting := errors.Is(h.availableErr, coordinator.ErrUnavailable) && len(h.unavailable) == 0
	return isConnecting && !peerHasFailed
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
// keeps its own replicas from voting, which is otherwise a part of the first error. For a process
// that is starting, it returns only what that waits for.
func (h health) problems() []string {
	if h.starting {
		return []string{h.describeStart()}
	}
	problems := []string{}
	first := cmp.Or(h.availableErr, h.member.StorageErr, h.member.Err, h.member.CatchUpErr)
	for _, err := range []error{first, h.liveErr} {
		if err != nil {
			problems = append(problems, err.Error())
		}
	}
	return problems
}

// describeStart says what a process that is starting waits for. It omits CatchUpErr, which can
// blame a member that has not answered yet.
func (h health) describeStart() string {
	switch {
	case h.status.Member == nil:
		return "not connected to any member yet"
	case h.member.Err != nil:
		return h.member.Err.Error()
	}
	return "waiting to catch up with the cluster"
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
