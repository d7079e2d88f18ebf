package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

// Describe returns the members, the groups and the changes in progress. Any member or
// client may call it. The result reflects every change that was recorded before the call.
//
// If group 1 does not respond within 3 election timeouts (at least 1 second), or within half
// of the time until ctx's deadline, Describe returns one member's view and sets Stale. If no member
// responds within another 3 election timeouts, it returns [coordinator.ErrUnavailable]. As for
// [coordinator.Coordinator.TryAcquire], these timeouts exclude the time to connect.
func Describe(ctx context.Context, c *coordinator.Coordinator) (Cluster, error) {
	status, stale, err := bridge.AdminOf(c).Describe(ctx, "Describe")
	if err != nil {
		return Cluster{}, err
	}
	return clusterInfo(bridge.AdminOf(c).ClusterName(), status, stale), nil
}

// DescribeLocal returns a member's last known state of the cluster, which is always marked Stale.
// It performs no I/O and may be called after Close. On a client, it returns the zero value.
func DescribeLocal(c *coordinator.Coordinator) Cluster {
	status, ok := bridge.AdminOf(c).DescribeLocal()
	if !ok {
		return Cluster{}
	}
	return clusterInfo(bridge.AdminOf(c).ClusterName(), status, true)
}

// Cluster describes the members, the groups and the changes in progress. It is the result of
// [Describe].
type Cluster struct {
	Name    string
	ID      coordinator.ClusterID
	Version uint64 // increases with every change to the members or replicas
	// Stale reports that a quorum has not confirmed this information.
	Stale bool
	// Outage says what the cluster has lost, which addresses do not answer, and when locks return.
	// It is zero unless the member finds that a group lacks a majority of its data.
	Outage coordinator.Outage

	// Generation starts at 0 and rises with each recovery.
	Generation uint64

	// The settings from the bootstrap config.
	Replicas int // 0 means every member, up to 7
	MaxTTL   time.Duration

	// MachineVersion is the state machine version that members must support. It rises
	// automatically once all of them support a newer one.
	MachineVersion uint64

	// Size is the number of members that the cluster keeps; see [Resize].
	Size int

	Members []Member // sorted by ID
	Spares  []Member // the processes that can replace a member, sorted by ID
	Groups  []Group  // sorted by group
	Pending []PendingStep

	AutoRepair AutoRepair

	// Warnings lists conditions that need an operator, although they do not stop the locks. What
	// would block a recovery appears after two to three minutes, so that a rollout causes none.
	Warnings []Warning
}

// Label returns the text by which people know a member or spare. That is its name, followed by "#"
// and its ID if another process has the same name, or if the name is a number. For a node that is
// not listed, it is the ID.
func (c Cluster) Label(id coordinator.NodeID) string {
	all := slices.Concat(c.Members, c.Spares)
	i := slices.IndexFunc(all, func(m Member) bool { return m.ID == id })
	if i < 0 || all[i].Name == "" {
		return fmt.Sprint(id)
	}
	numeric := strings.Trim(all[i].Name, "0123456789") == ""
	if numeric || slices.ContainsFunc(all, func(m Member) bool { return m.Name == all[i].Name && m.ID != id }) {
		return all[i].qualifiedName()
	}
	return all[i].Name
}

// Lookup returns the ID of the member that has the given name or [Cluster.Label]. The error wraps
// [coordinator.ErrNotMember] if there is none, and [coordinator.ErrInvalid] if there are several.
func (c Cluster) Lookup(name string) (coordinator.NodeID, error) {
	var id coordinator.NodeID
	var labels, matches []string
	for _, m := range c.Members {
		label := c.Label(m.ID)
		labels = append(labels, label)
		if name != "" && (name == m.Name || name == m.qualifiedName() || name == label) {
			id = m.ID
			matches = append(matches, label+" at "+m.Address)
		}
	}
	switch len(matches) {
	case 0:
		return 0, catalog.ErrNotMember.Errorf("no member is named %.256q; the members are %s", name, strings.Join(labels, ", "))
	case 1:
		return id, nil
	}
	return 0, catalog.ErrInvalid.Errorf("the name %q is ambiguous: use %s", name, strings.Join(matches, ", or "))
}

// MemberState is the stage of a member's life cycle. A member that is joining, replacing or
// leaving may also be down; see Member.Problem.
type MemberState string

// The member states.
const (
	MemberJoining   MemberState = "joining"   // chosen from the spares, but not yet voting
	MemberActive    MemberState = "active"    // running, and not joining, replacing its store or leaving
	MemberDown      MemberState = "down"      // would be active, but is unreachable or does not use its store
	MemberReplacing MemberState = "replacing" // moving to a new store; see RepairReplace
	MemberLeaving   MemberState = "leaving"   // being removed, stopping, or being exchanged for a spare
	MemberSpare     MemberState = "spare"     // in Cluster.Spares
)

// Member describes a member.
type Member struct {
	ID      coordinator.NodeID
	Name    string // member.Config.Name
	Address string
	Zone    string // member.Config.Zone, as last reported
	State   MemberState
	// Exchange says which spare is replacing the member and why, or is empty. The wording may
	// change.
	Exchange string
	// Problem is empty if the member is reachable, has its data directory,
	// and has no stalled replica. Otherwise it describes the most serious
	// problem and how to fix it.
	Problem  string
	Replicas int // groups in which the member votes
	Leaders  int // groups that it leads

	// BuildVersion is the version of Palisade in the member's program, or empty if the member is
	// unreachable. It is normally a module version, such as "v0.1.0". It can also be "path@version"
	// for a fork, a VCS revision, "(devel)" for source code in a directory, or "(unknown)".
	BuildVersion string
	// ProtocolVersion and MachineVersion are the newest that the member supports, or 0 if it is
	// unreachable.
	ProtocolVersion uint64
	MachineVersion  uint64
}

func (m Member) qualifiedName() string { return fmt.Sprintf("%s#%d", m.Name, m.ID) }

// Group describes the replicas of a Raft group.
type Group struct {
	Group    int
	Leader   coordinator.NodeID // 0 if unknown
	Voters   []coordinator.NodeID
	Learners []coordinator.NodeID // replicas that are catching up
	// Running is the number of voters that are reachable and acknowledge the leader's entries.
	Running int
	Lags    []Lag // the replicas that do not keep up, sorted by node
}

// Quorum returns the number of voters that must be running for the group to grant and renew
// leases: more than half of Voters.
func (g Group) Quorum() int { return catalog.Quorum(len(g.Voters)) }

// Lag describes a replica that has been behind its leader, or has not responded to it, for about
// two election timeouts.
type Lag struct {
	Node  coordinator.NodeID
	Label string // of Node; see Cluster.Label
	// Entries is the number of committed log entries that the voter lacks. If it has never
	// responded to the current leader, only the entries since the election count.
	Entries uint64
	// Stalled is false while the voter is catching up. Otherwise Member.Problem gives the cause.
	Stalled bool
}

// String describes the lag in a few words.
func (l Lag) String() string {
	state := "catching up"
	if l.Stalled {
		state = "stalled"
	}
	return fmt.Sprintf("%s is %s, %d entries behind", l.Label, state, l.Entries)
}

// The values of [PendingStep.Action].
const (
	ActionReplaceMember  = "replace member"  // give a member a new store; see RepairReplace
	ActionRemoveMember   = "remove member"   // remove a member, or exchange it for a spare
	ActionAddReplica     = "add replica"     // make a member a voter of a group
	ActionRemoveReplica  = "remove replica"  // remove a member's replica from a group
	ActionFinishRecovery = "finish recovery" // wait until the leases of an earlier cluster have expired
	ActionFinishStarting = "finish starting" // the same wait in generation 0
)

// PendingStep is an unfinished part of a membership change or a recovery.
type PendingStep struct {
	Node  coordinator.NodeID // 0 for a recovery
	Label string             // of Node, or empty for a recovery; see Cluster.Label
	Group int                // 0 unless the step concerns one replica
	// Action says what the step does, such as [ActionRemoveMember].
	Action string
	// Blocked says what the step is waiting for. It is empty if the step is progressing.
	Blocked string
}

// String describes the step in one line.
func (p PendingStep) String() string {
	s := p.Action
	if p.Group != 0 {
		s += fmt.Sprintf(" of group %d on %s", p.Group, p.Label)
	} else if p.Node != 0 {
		s += " " + p.Label
	}
	if p.Blocked != "" {
		s += " (" + p.Blocked + ")"
	}
	return s
}

func clusterInfo(name string, s catalog.Status, stale bool) Cluster {
	info := Cluster{
		Name:           name,
		ID:             coordinator.ClusterID(s.ID),
		Version:        s.Version,
		Stale:          stale,
		Outage:         coordinator.Outage(s.Outage),
		Generation:     s.Generation,
		Replicas:       s.Replicas,
		MaxTTL:         s.MaxTTL,
		MachineVersion: uint64(s.MachineVersion),
		Size:           s.Size,
		Members:        memberInfos(s.Members),
		Spares:         memberInfos(s.Spares),
		AutoRepair:     autoRepairInfo(s.AutoRepair),
	}
	for _, w := range s.Warnings {
		info.Warnings = append(info.Warnings, Warning{Kind: WarningKind(w.Kind), Problem: w.Problem, Effect: w.Effect, NextStep: w.NextStep})
	}
	for i, g := range s.Groups {
		var lags []Lag
		for _, l := range g.Lags {
			node := coordinator.NodeID(l.Replica.Node())
			lags = append(lags, Lag{Node: node, Label: info.Label(node), Entries: l.Entries, Stalled: l.Stalled()})
		}
		info.Groups = append(info.Groups, Group{
			Group:    i + 1,
			Leader:   coordinator.NodeID(g.Leader),
			Voters:   nodeIDs(g.Voters),
			Learners: nodeIDs(g.Learners),
			Running:  g.Running,
			Lags:     lags,
		})
	}
	for _, p := range s.Pending {
		step := PendingStep{Node: coordinator.NodeID(p.Node), Group: int(p.Group), Action: p.Action, Blocked: p.Blocked}
		if step.Node != 0 {
			step.Label = info.Label(step.Node)
		}
		info.Pending = append(info.Pending, step)
	}
	return info
}

func memberInfos(members []catalog.MemberStatus) (infos []Member) {
	for _, m := range members {
		infos = append(infos, Member{
			ID:              coordinator.NodeID(m.ID),
			Name:            m.Name,
			Exchange:        m.Exchange,
			Address:         m.Address,
			State:           MemberState(m.State),
			Zone:            m.Zone,
			Problem:         m.Problem,
			Replicas:        m.Replicas,
			Leaders:         m.Leaders,
			BuildVersion:    m.BuildVersion,
			ProtocolVersion: uint64(m.ProtocolVersion),
			MachineVersion:  uint64(m.MachineVersion),
		})
	}
	return infos
}

func autoRepairInfo(a catalog.AutoRepair) AutoRepair {
	info := AutoRepair{Disabled: a.Disabled, Totals: map[RepairAction]uint64{
		RepairReplace: 0, RepairReinstate: 0, RepairExchange: 0, RepairHandover: 0,
	}}
	for kind, n := range a.Totals {
		info.Totals[RepairAction(kind)] = n
	}
	for _, r := range slices.Backward(a.Recent) {
		info.Recent = append(info.Recent, Repair{
			Time:   time.Unix(r.Time, 0).UTC(),
			Action: RepairAction(r.Kind),
			Node:   coordinator.NodeID(r.Node),
			Reason: r.Reason,
		})
	}
	return info
}

func nodeIDs(ids []catalog.NodeID) (converted []coordinator.NodeID) {
	for _, id := range ids {
		converted = append(converted, coordinator.NodeID(id))
	}
	return converted
}
