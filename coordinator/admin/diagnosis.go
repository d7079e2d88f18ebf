package admin

import (
	"fmt"
	"slices"
	"strings"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

// Health says whether a cluster grants locks.
type Health string

// The values of Health.
const (
	Healthy     Health = "healthy"
	Degraded    Health = "degraded"    // a member or a group has a problem, but every group has a quorum
	Unavailable Health = "unavailable" // some or all groups grant no locks
	Unknown     Health = "unknown"     // the description is empty, as that of DescribeLocal on a client
)

// Diagnosis is the result of [Cluster.Diagnose]. The wording of its texts may change.
type Diagnosis struct {
	Health Health
	// Reason is the most serious problem. It is empty if the cluster is healthy.
	Reason string
	// NextStep and LastResort say how to regain a quorum. They are empty if no quorum is lost, or if
	// Reason has its own advice.
	NextStep, LastResort string
}

// Diagnose returns the health of the cluster, as the dashboard shows it. If c is Stale, that is the
// view of one member, which may be cut off from a healthy cluster. A result of [Describe] is stale only if group 1
// has not responded, so palisadectl status counts that as Unavailable too.
func (c Cluster) Diagnose() Diagnosis {
	if c.Outage != "" {
		return Diagnosis{Health: Unavailable, Reason: c.Outage}
	}
	if len(c.Members) == 0 && len(c.Groups) == 0 && len(c.Pending) == 0 {
		return Diagnosis{Health: Unknown, Reason: "the process does not know the members"}
	}
	if reason := c.quorumProblem(); reason != "" {
		return Diagnosis{
			Health: Unavailable,
			Reason: reason,
			NextStep: "if the missing members are running, repair the network or their problems; otherwise start them with their data " +
				"directories, or on ephemeral storage let new processes recover the cluster by themselves",
			LastResort: "only if their data is lost for good, see `palisadectl help recover`; a recovery ends all leases",
		}
	}
	for _, p := range c.Pending {
		if recovering := p.Node == 0; recovering { // every other step concerns a member
			return Diagnosis{Health: Unavailable, Reason: "recovering: " + p.Blocked}
		}
	}
	for _, m := range c.Members {
		if m.Problem != "" {
			return Diagnosis{Health: Degraded, Reason: m.Problem}
		}
	}
	for _, g := range c.Groups {
		if g.Running < len(g.Voters) {
			return Diagnosis{Health: Degraded, Reason: fmt.Sprintf("group %d has %d of %d voters running", g.Group, g.Running, len(g.Voters))}
		}
		if g.Leader == 0 {
			return Diagnosis{Health: Degraded, Reason: fmt.Sprintf("group %d has no known leader", g.Group)}
		}
	}
	return Diagnosis{Health: Healthy}
}

// quorumProblem names the groups that have no quorum and their voters that have a problem, or returns "".
func (c Cluster) quorumProblem() string {
	var groups []int
	var voters []coordinator.NodeID
	for _, g := range c.Groups {
		if g.Running < g.Quorum() {
			groups = append(groups, g.Group)
			voters = append(voters, g.Voters...)
		}
	}
	if len(groups) == 0 {
		return ""
	}
	reason := "no quorum in " + catalog.FormatGroups(groups, len(c.Groups))
	var missing []string
	for _, m := range c.Members {
		if m.Problem != "" && slices.Contains(voters, m.ID) {
			missing = append(missing, c.Label(m.ID))
		}
	}
	if len(missing) > 0 {
		reason += " (members with a problem: " + strings.Join(missing, ",") + ")"
	}
	return reason
}
