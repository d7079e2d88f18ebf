package admin

import (
	"fmt"
	"slices"
	"strings"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

// Health says whether a cluster grants locks, and does so safely.
type Health string

// The values of Health.
const (
	Healthy     Health = "healthy"
	AtRisk      Health = "at risk"     // everything works, but Cluster.Warnings is not empty
	Degraded    Health = "degraded"    // a member or a group has a problem, but every group has a quorum
	Unavailable Health = "unavailable" // some or all groups grant no locks
	Unsafe      Health = "unsafe"      // another cluster has the same name, so a key can have two holders
	Unknown     Health = "unknown"     // the description is empty, as that of DescribeLocal on a client
)

// Diagnosis is the result of [Cluster.Diagnose]. The wording of its texts may change.
type Diagnosis struct {
	Health Health
	// Problem is the most serious problem that was found. If the cluster is degraded, it includes
	// that of each member. It is empty if the cluster is healthy.
	Problem string
	// Effect says what follows from Problem, and NextStep what to do. They are empty if Problem
	// says that itself.
	Effect, NextStep string
	// LastResort says how to regain a quorum if NextStep is impossible. It may be empty.
	LastResort string
}

// Diagnose returns the health of the cluster, as the dashboard shows it. If c is Stale, that is the
// view of one member, which may be cut off from a healthy cluster. A result of [Describe] is stale
// only if group 1 has not responded, so palisadectl status counts that as Unavailable too.
func (c Cluster) Diagnose() Diagnosis {
	// A second cluster comes first, because the advice for an outage assumes that there is none.
	for _, w := range c.Warnings {
		if w.Kind == WarningSecondCluster {
			return w.diagnosis(Unsafe)
		}
	}
	if o := c.Outage; !o.IsZero() {
		return Diagnosis{Health: Unavailable, Problem: o.Problem, Effect: o.Effect, NextStep: o.NextStep}
	}
	if len(c.Members) == 0 && len(c.Groups) == 0 && len(c.Pending) == 0 {
		return Diagnosis{Health: Unknown, Problem: "the process does not know the members"}
	}
	if problem := c.quorumProblem(); problem != "" {
		return Diagnosis{
			Health:  Unavailable,
			Problem: problem,
			Effect:  "those groups grant no locks, and their leases end",
			NextStep: "if the missing members are running, repair the network or their problems; otherwise start them with their data " +
				"directories, or on ephemeral storage start new processes, and check the status again",
			LastResort: "only if their data is lost for good, see `palisadectl help recover`; a recovery ends all leases",
		}
	}
	for _, p := range c.Pending {
		if p.Node != 0 {
			continue // only the wait of a new cluster concerns no member
		}
		problem := "recovering: a new cluster has replaced the previous one"
		if c.Generation == 0 {
			problem = "starting: a new cluster waits before its first lock"
		}
		return Diagnosis{Health: Unavailable, Problem: problem, Effect: p.Blocked, NextStep: "wait, and keep the processes running"}
	}
	if problem := c.replicaProblem(); problem != "" {
		return Diagnosis{
			Health:   Degraded,
			Problem:  problem,
			Effect:   c.describeTolerance(),
			NextStep: "stop no other member; " + c.repairAdvice() + "; see docs/runbooks/cluster.md",
		}
	}
	if len(c.Warnings) > 0 {
		return c.Warnings[0].diagnosis(AtRisk)
	}
	return Diagnosis{Health: Healthy}
}

func (w Warning) diagnosis(health Health) Diagnosis {
	return Diagnosis{Health: health, Problem: w.Problem, Effect: w.Effect, NextStep: w.NextStep}
}

// replicaProblem returns the problems of all members, or else the first problem of a group, or "".
func (c Cluster) replicaProblem() string {
	var problems []string
	for _, m := range c.Members {
		// Members whose logs conflict have the same problem.
		if m.Problem != "" && !slices.Contains(problems, m.Problem) {
			problems = append(problems, m.Problem)
		}
	}
	if len(problems) > 0 {
		return strings.Join(problems, "; ")
	}
	for _, g := range c.Groups {
		if g.Running < len(g.Voters) {
			return fmt.Sprintf("group %d has %d of %d voters running", g.Group, g.Running, len(g.Voters))
		}
		if g.Leader == 0 {
			return fmt.Sprintf("group %d has no known leader", g.Group)
		}
	}
	return ""
}

// repairAdvice says how a degraded cluster becomes healthy, and whether that needs an operator.
func (c Cluster) repairAdvice() string {
	const repair = "if this lasts, repair or restart each affected member"
	var down []Member // and not being exchanged yet
	var exchanges []string
	for _, m := range c.Members {
		switch {
		case m.Problem == "":
		case m.Exchange != "":
			exchanges = append(exchanges, m.Exchange)
		case m.State != MemberActive && m.State != MemberReplacing: // no spare replaces those
			down = append(down, m)
		}
	}
	if len(down) == 0 && len(exchanges) > 0 {
		return "a spare is taking over (" + strings.Join(exchanges, "; ") + ")"
	}
	if len(down) == 0 {
		return repair
	}

	isRemoved := slices.ContainsFunc(c.Pending, func(p PendingStep) bool {
		return p.Node == down[0].ID && p.Action == ActionRemoveMember
	})
	needsCommand := c.AutoRepair.Disabled && !isRemoved
	command := fmt.Sprintf("run `palisadectl member remove %s`, because automatic repair is off", c.Label(down[0].ID))
	hasSpares := len(c.Spares) >= len(down)
	var replacement string
	switch {
	case needsCommand && hasSpares:
		replacement = command
	case needsCommand:
		replacement = "start another process, and " + command
	case hasSpares:
		replacement = "a spare will take over"
	default:
		replacement = "start another process to replace it"
	}
	return repair + "; if it stays down, " + replacement
}

// describeTolerance says what the next failure would cost. Every group must have a quorum.
func (c Cluster) describeTolerance() string {
	if slices.ContainsFunc(c.Groups, func(g Group) bool { return g.Running == g.Quorum() }) {
		return "every group has a quorum, but the failure of one more member can stop the locks"
	}
	return "every group has a quorum, and would keep it if one more member failed"
}

// quorumProblem names the groups that have no quorum and their voters that have a problem, or
// returns "".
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
	problem := "no quorum in " + catalog.FormatGroups(groups, len(c.Groups))
	var missing []string
	for _, m := range c.Members {
		if m.Problem != "" && slices.Contains(voters, m.ID) {
			missing = append(missing, c.Label(m.ID))
		}
	}
	if len(missing) > 0 {
		problem += " (members with a problem: " + strings.Join(missing, ",") + ")"
	}
	return problem
}
