package catalog

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/statemachine"
)

// State summarizes a member's part in the current changes.
type State string

// The states. Package admin documents them.
const (
	StateJoining   State = "joining"
	StateActive    State = "active"
	StateDown      State = "down"
	StateReplacing State = "replacing"
	StateLeaving   State = "leaving"
	StateSpare     State = "spare"
)

func (c *Catalog) state(m Member, reports Reports) State {
	switch {
	case m.isOutgoing(), m.Unwanted, m.Stopping:
		return StateLeaving
	case c.hasOldStore(m):
		return StateReplacing
	case c.hasReplica(m.ID, func(r Replica) bool { return !r.Voter }) && !c.hasReplica(m.ID, Replica.Stable):
		return StateJoining
	case !reports.Running(m):
		return StateDown
	}
	return StateActive
}

// Status describes a cluster to an operator. It mirrors admin.Cluster.
type Status struct {
	ID             ClusterID `cbor:"1,keyasint,omitzero"`
	Version        uint64    `cbor:"2,keyasint,omitzero"`
	Settings       `cbor:"3,keyasint,omitzero"`
	MachineVersion statemachine.Version `cbor:"4,keyasint,omitzero"`
	Members        []MemberStatus       `cbor:"5,keyasint,omitzero"`
	Groups         []GroupStatus        `cbor:"6,keyasint,omitzero"`
	Pending        []Pending            `cbor:"7,keyasint,omitzero"`
	Warnings       []Warning            `cbor:"8,keyasint,omitzero"`
	AutoRepair     AutoRepair           `cbor:"9,keyasint,omitzero"`
	Spares         []MemberStatus       `cbor:"10,keyasint,omitzero"`
	Outage         Diagnosis            `cbor:"11,keyasint,omitzero"` // see Decider.Outage
}

// MemberStatus describes a member.
type MemberStatus struct {
	ID              NodeID               `cbor:"1,keyasint,omitzero"`
	Address         string               `cbor:"2,keyasint,omitzero"`
	State           State                `cbor:"3,keyasint,omitzero"`
	Problem         string               `cbor:"4,keyasint,omitzero"`
	Replicas        int                  `cbor:"5,keyasint,omitzero"`
	Leaders         int                  `cbor:"6,keyasint,omitzero"`
	MachineVersion  statemachine.Version `cbor:"7,keyasint,omitzero"`
	Zone            string               `cbor:"8,keyasint,omitzero"`
	BuildVersion    string               `cbor:"9,keyasint,omitzero"`
	ProtocolVersion uint16               `cbor:"10,keyasint,omitzero"`
	Name            string               `cbor:"11,keyasint,omitzero"`
	Exchange        string               `cbor:"12,keyasint,omitzero"`
}

// GroupStatus describes a group.
type GroupStatus struct {
	Leader   NodeID   `cbor:"1,keyasint,omitzero"`
	Voters   []NodeID `cbor:"2,keyasint,omitzero"`
	Learners []NodeID `cbor:"3,keyasint,omitzero"`
	Running  int      `cbor:"4,keyasint,omitzero"` // voters that can count towards a quorum
	Lags     []Lag    `cbor:"5,keyasint,omitzero"` // sorted by node
}

// HasQuorum reports whether more than half of the voters are running.
func (s GroupStatus) HasQuorum() bool { return s.Running >= Quorum(len(s.Voters)) }

// FormatGroups names some of a cluster's total groups, for a sentence such as "no quorum in ...".
// It returns "group 2", "groups 1, 3" or "any group".
func FormatGroups(groups []int, total int) string {
	switch len(groups) {
	case 1:
		return fmt.Sprint("group ", groups[0])
	case total:
		return "any group"
	}
	names := make([]string, len(groups))
	for i, group := range groups {
		names[i] = fmt.Sprint(group)
	}
	return "groups " + strings.Join(names, ", ")
}

// The values of Pending.Action. Package admin documents them.
const (
	PendingReplaceMember  = "replace member"
	PendingRemoveMember   = "remove member"
	PendingAddReplica     = "add replica"
	PendingRemoveReplica  = "remove replica"
	PendingFinishRecovery = "finish recovery"
	PendingFinishStarting = "finish starting"
)

// Pending is an unfinished step of a change.
type Pending struct {
	Node    NodeID               `cbor:"1,keyasint,omitzero"` // 0 for the recovery wait
	Group   statemachine.GroupID `cbor:"2,keyasint,omitzero"` // 0 unless the step adds or removes a replica
	Action  string               `cbor:"3,keyasint,omitzero"`
	Blocked string               `cbor:"4,keyasint,omitzero"` // why the step cannot proceed, or ""
}

// Status describes the cluster. waited is Times.Waited.
func (c *Catalog) Status(reports Reports, waited time.Duration) Status {
	s := Status{ID: c.ID, Version: c.Version, Settings: c.Settings, MachineVersion: c.MachineVersion, AutoRepair: c.AutoRepair}
	hosted := map[NodeID]int{}
	led := map[NodeID]int{}
	for i := range c.Groups {
		g := c.groupStatus(groupID(i), reports)
		for _, id := range g.Voters {
			hosted[id]++
		}
		led[g.Leader]++
		s.Groups = append(s.Groups, g)
	}
	for _, m := range c.Members {
		status := memberStatus(m, c.state(m, reports), reports[m.ID])
		status.Problem = cmp.Or(c.conflictProblem(m.ID, reports), c.problem(m, reports), c.stallProblem(m.ID, s.Groups))
		status.Replicas = hosted[m.ID]
		status.Leaders = led[m.ID]
		s.Members = append(s.Members, status)
	}
	for _, m := range c.spares(reports) {
		s.Spares = append(s.Spares, memberStatus(m, StateSpare, reports[m.ID]))
	}
	s.Warnings = slices.Concat(
		c.secondClusterWarnings(reports),
		c.settingWarnings(reports),
		c.zoneWarnings(),
		s.omitHealthyAddresses(c.recoveryWarnings(reports), reports),
		c.diskWarnings(reports),
		c.starvationWarnings(reports),
		c.sizeWarnings(reports),
		c.electionTimeoutWarnings(reports),
		c.policyWarnings(reports),
	)
	s.Pending = c.pending(reports, waited)
	if len(s.Pending) == 0 {
		s.Pending = c.Plan(reports, Times{Waited: waited}).pending(reports, waited) // moves that are about to start
	}
	return s
}

// newSpareTime is for how long after its start a spare may be named by a warning from before that
// start. It is the first step of RoundUptime that exceeds CheckInterval.
const newSpareTime = 5 * time.Minute

// omitHealthyAddresses returns warnings without the silent addresses at which s lists a healthy
// member, or a new spare. It drops a warning that has no other address. Otherwise:
//
//  1. A RecoveryCheck finds an address silent, and its warning stands until the next round.
//  2. The process returns at that address, and the status lists it as healthy.
//  3. For up to CheckInterval, the same status tells the operator to turn its machine off.
//
// An older spare stays in the warning. It can look healthy on the streams that it has opened,
// although nobody can dial it, and no other warning would say so.
//
// A report carries a warning only as text, so this takes the result of Round.describeSilent apart.
// It leaves a list that is cut short as it is.
func (s Status) omitHealthyAddresses(warnings []Warning, reports Reports) (kept []Warning) {
	isOld := func(spare MemberStatus) bool { return reports[spare.ID].Uptime >= newSpareTime }
	newSpares := slices.DeleteFunc(slices.Clone(s.Spares), isOld)
	processes := slices.Concat(s.Members, newSpares)
	isHealthy := func(entry string) bool {
		address, _, _ := strings.Cut(entry, lastKnownAs)
		return slices.ContainsFunc(processes, func(m MemberStatus) bool { return m.Address == address && m.Problem == "" })
	}
	for _, w := range warnings {
		list, isSilent := strings.CutPrefix(w.Problem, noAnswerFrom)
		if isSilent && !strings.HasSuffix(list, moreSuffix) {
			silent := slices.DeleteFunc(strings.Split(list, ", "), isHealthy)
			if len(silent) == 0 {
				continue
			}
			w.Problem = noAnswerFrom + strings.Join(silent, ", ")
		}
		kept = append(kept, w)
	}
	return kept
}

func memberStatus(m Member, state State, r Report) MemberStatus {
	return MemberStatus{
		ID:              m.ID,
		Name:            m.Name,
		Address:         m.Address,
		Zone:            m.Zone,
		State:           state,
		Exchange:        m.Exchange,
		MachineVersion:  r.MachineVersion,
		BuildVersion:    r.BuildVersion,
		ProtocolVersion: r.ProtocolVersion,
	}
}

func (c *Catalog) groupStatus(group statemachine.GroupID, reports Reports) GroupStatus {
	g := c.Groups[group-1]
	leader := reports.leader(group, g)
	s := GroupStatus{Leader: leader.ID.Node()}
	for _, r := range g.Replicas {
		// A replica that Raft has removed does not respond until the catalog drops it.
		lag, behind := reports.lag(group, leader, r.ID)
		if behind && !slices.Contains(leader.Membership.Removed, r.ID) {
			s.Lags = append(s.Lags, lag)
		}
		if !r.Voter {
			s.Learners = append(s.Learners, r.ID.Node())
			continue
		}
		s.Voters = append(s.Voters, r.ID.Node())
		if _, ok := reports.replica(group, r.ID); ok && !lag.blocksCommits() {
			s.Running++
		}
	}
	slices.SortFunc(s.Lags, func(a, b Lag) int { return cmp.Compare(a.Replica.Node(), b.Replica.Node()) })
	slices.Sort(s.Voters)
	slices.Sort(s.Learners)
	return s
}

// canCommit reports whether a group has a leader, a majority of working voters and no conflict.
func (c *Catalog) canCommit(group statemachine.GroupID, reports Reports) bool {
	g := c.Groups[group-1]
	working := func(r Replica) bool { return reports.working(group, g, r.ID) }
	return reports.leader(group, g).ID != 0 && majority(g.voters(), working) && len(c.conflicting(group, reports)) == 0
}

// CanCommitAll reports whether every group can commit. It is false if c is nil.
func (c *Catalog) CanCommitAll(reports Reports) bool {
	if c == nil {
		return false
	}
	for i := range c.Groups {
		if !c.canCommit(groupID(i), reports) {
			return false
		}
	}
	return true
}

// problem explains why m cannot run its replicas, or returns "".
func (c *Catalog) problem(m Member, reports Reports) string {
	switch {
	case reports.Running(m):
		return ""
	case c.seemsLost(m, m.Store, reports) && !m.Leaving:
		return c.describeLoss(m, reports) + ": " + c.RepairAdvice(m.ID, reports)
	}
	return c.Label(m.ID) + " is unreachable"
}

// electionTimeoutWarnings warns if the running members have different election timeouts. The
// catalog does not store the value, so that a rollout can change it.
func (c *Catalog) electionTimeoutWarnings(reports Reports) []Warning {
	first, _ := find(c.Members, reports.Running)
	for _, m := range c.Members {
		if a, b := reports[first.ID].ElectionTimeout, reports[m.ID].ElectionTimeout; reports.Running(m) && a != b {
			return []Warning{{
				Kind:     WarnElectionTimeoutsDiffer,
				Problem:  fmt.Sprintf("ElectionTimeout is %v on %s and %v on %s", a, c.Label(first.ID), b, c.Label(m.ID)),
				Effect:   "the member with the shorter timeout may start needless elections",
				NextStep: "use the same value in all processes",
			}}
		}
	}
	return nil
}

// StarvationRemedy says what to do about a process that is starved of CPU time.
const StarvationRemedy = `run fewer goroutines that compute at once, or see "Starved processes" in docs/runbooks/cluster.md`

// starvationWarnings names the running members and spares that are starved of CPU time.
func (c *Catalog) starvationWarnings(reports Reports) []Warning {
	var labels []string
	for _, m := range slices.Concat(c.Members, c.spares(reports)) {
		if reports.Running(m) && reports[m.ID].Starved {
			labels = append(labels, m.Label())
		}
	}
	if len(labels) == 0 {
		return nil
	}
	return []Warning{{
		Kind:     WarnStarved,
		Problem:  "starved of CPU time: " + strings.Join(labels, ", "),
		Effect:   "locks and failovers are slow, and leases can be lost if the load grows or a member fails",
		NextStep: StarvationRemedy,
	}}
}

const policyRemedy = "correct the file; the log of that process says what is wrong"

// policyWarnings names the running members and spares that cannot load their policy file, and two
// of the others if their files differ.
func (c *Catalog) policyWarnings(reports Reports) (warnings []Warning) {
	var loaded []Member
	for _, m := range slices.Concat(c.Members, c.spares(reports)) {
		switch r := reports[m.ID]; {
		case !reports.Running(m):
		case !r.BadPolicyFile:
			loaded = append(loaded, m)
		case r.PolicyDigest == "":
			warnings = append(warnings, Warning{
				Kind:     WarnBadPolicyFile,
				Problem:  m.Label() + " cannot load its policy file",
				Effect:   "it serves no clients",
				NextStep: policyRemedy,
			})
		default:
			warnings = append(warnings, Warning{
				Kind:     WarnBadPolicyFile,
				Problem:  m.Label() + " cannot reload its policy file",
				Effect:   "it enforces the previous one",
				NextStep: policyRemedy,
			})
		}
	}
	differs := func(m Member) bool { return reports[m.ID].PolicyDigest != reports[loaded[0].ID].PolicyDigest }
	if other, ok := find(loaded, differs); ok {
		warnings = append(warnings, Warning{
			Kind:     WarnPoliciesDiffer,
			Problem:  fmt.Sprintf("%s and %s enforce different policies", loaded[0].Label(), other.Label()),
			Effect:   "what a client may do depends on the member that serves it",
			NextStep: "give all processes the same policy file",
		})
	}
	return warnings
}

// pending lists the unfinished steps: the recovery wait, then those of members, then those of
// replicas.
func (c *Catalog) pending(reports Reports, waited time.Duration) (steps []Pending) {
	if c.Wait > 0 {
		left := max(0, c.Wait-waited).Round(time.Second)
		action := PendingFinishRecovery
		if c.Generation == 0 {
			action = PendingFinishStarting
		}
		steps = append(steps, Pending{Action: action, Blocked: fmt.Sprintf("leases of an earlier cluster may still be valid, so locks are granted in %v", left)})
	}
	problems := map[NodeID]string{}
	for _, m := range c.Members {
		problems[m.ID] = c.problem(m, reports)
		switch {
		case m.isOutgoing():
			steps = append(steps, Pending{Node: m.ID, Action: PendingRemoveMember})
		case c.seemsLost(m, m.Store, reports) && (!c.AutoRepair.Disabled || m.Unwanted):
			steps = append(steps, Pending{Node: m.ID, Action: PendingReplaceMember, Blocked: c.replaceBlocker(m, reports)})
		case m.Unwanted && len(c.spares(reports)) == 0:
			steps = append(steps, Pending{Node: m.ID, Action: PendingRemoveMember, Blocked: "there is no spare: start another process"})
		case m.Unwanted:
			steps = append(steps, Pending{Node: m.ID, Action: PendingRemoveMember, Blocked: c.quorumProblem(m.ID, reports)})
		}
	}
	for i, g := range c.Groups {
		wanted := g.wanted()
		for _, r := range g.Replicas {
			if !slices.Contains(wanted, r) || !c.usable(r) {
				steps = append(steps, Pending{r.ID.Node(), groupID(i), PendingRemoveReplica, c.blocker(groupID(i), reports, problems)})
			} else if !r.Voter {
				steps = append(steps, Pending{r.ID.Node(), groupID(i), PendingAddReplica, c.blocker(groupID(i), reports, problems)})
			}
		}
	}
	return steps
}

// blocker explains why a group's change cannot finish, or returns "". problems holds the result of
// problem for each member.
func (c *Catalog) blocker(group statemachine.GroupID, reports Reports, problems map[NodeID]string) string {
	g := c.Groups[group-1]
	if s := c.groupStatus(group, reports); s.Leader == 0 && !s.HasQuorum() {
		return fmt.Sprintf("group %d has no quorum: %d of its voters (%s) are running", group, s.Running, c.Label(s.Voters...))
	}
	problem := func(id ReplicaID) string {
		if p := problems[id.Node()]; p != "" || !reports.stalled(group, g, id) {
			return p
		}
		return fmt.Sprintf("%s is stalled in group %d", c.Label(id.Node()), group)
	}
	// A learner whose member has a problem always blocks the change. A voter does so only if a
	// majority is missing. Both a majority of the wanted replicas and a majority of those that are
	// not leaving must work. The latter include a voter that is being removed but has no
	// replacement yet.
	remaining := slices.DeleteFunc(slices.Clone(g.Replicas), func(r Replica) bool { return r.Leaving })
	quorum := majority(g.wanted(), func(r Replica) bool { return problem(r.ID) == "" }) &&
		majority(remaining, func(r Replica) bool { return problem(r.ID) == "" })
	blocking := slices.DeleteFunc(remaining, func(r Replica) bool { return problem(r.ID) == "" || r.Voter && quorum })
	// Prefer a member that stays, because the operator can start or replace it.
	if r, ok := find(blocking, func(r Replica) bool { return !c.leaving(r.ID.Node()) }); ok {
		return problem(r.ID)
	}
	if len(blocking) > 0 {
		return problem(blocking[0].ID)
	}
	return ""
}
