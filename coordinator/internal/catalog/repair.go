package catalog

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

const (
	// ReplaceElections is the number of election timeouts for which a member must report
	// another directory before Plan binds that directory.
	ReplaceElections = 5
	// EvacuateAfter is how long a member must be unreachable before Plan moves its replicas. It
	// exceeds the time that a restart or a reboot takes.
	EvacuateAfter = 5 * time.Minute

	// maxRepairs is the maximum length of AutoRepair.Recent.
	maxRepairs = 16
)

// RepairKind is a kind of automatic repair. The values are part of the wire format.
type RepairKind string

// The kinds of repair. Package admin documents them.
const (
	RepairReplace   RepairKind = "replace"
	RepairRebind    RepairKind = "rebind"
	RepairExchange  RepairKind = "exchange"
	RepairHandover  RepairKind = "handover"
	RepairEvacuate  RepairKind = "evacuate"
	RepairReinstate RepairKind = "reinstate"
)

// Repair records a change that Plan made to a member without a request.
type Repair struct {
	Version uint64     `cbor:"1,keyasint,omitzero"` // of the catalog that made the change
	Time    int64      `cbor:"2,keyasint,omitzero"` // in Unix seconds, on the planner's clock
	Kind    RepairKind `cbor:"3,keyasint,omitzero"`
	Node    NodeID     `cbor:"4,keyasint,omitzero"`
	Reason  string     `cbor:"5,keyasint,omitzero"`
}

// AutoRepair holds the setting and the history of automatic repair.
type AutoRepair struct {
	Disabled bool                  `cbor:"1,keyasint,omitzero" json:",omitzero"` // set by OpDisableRepair
	Recent   []Repair              `cbor:"2,keyasint,omitzero" json:",omitzero"` // oldest first
	Totals   map[RepairKind]uint64 `cbor:"3,keyasint,omitzero" json:",omitzero"` // since the bootstrap
}

func (c *Catalog) recordRepair(kind RepairKind, node NodeID, times Times, reason string) {
	a := &c.AutoRepair
	kept := a.Recent[max(0, len(a.Recent)+1-maxRepairs):]
	a.Recent = append(kept, Repair{Version: c.Version, Time: times.Unix, Kind: kind, Node: node, Reason: reason})
	if a.Totals == nil {
		a.Totals = map[RepairKind]uint64{}
	}
	a.Totals[kind]++
}

// Times is what Plan knows about time. The caller measures it.
type Times struct {
	// SinceBootstrap is a lower bound on the time since the bootstrap completed.
	SinceBootstrap time.Duration
	// Held is the time for which each outage has lasted without interruption; see Timers.
	Held map[Outage]time.Duration
	// Unix is the wall clock in seconds. It is only copied to Repair.Time.
	Unix int64
}

// Outage is a state of a member that Plan repairs if it lasts.
type Outage struct {
	Node  NodeID
	Bound DirectoryID // the member's directory, which is not in service
	// Successor is the directory that would be bound instead. If it is empty, the member's
	// replicas would be moved.
	Successor DirectoryID
}

// outages returns the current outages, each with the time for which it must last.
func (c *Catalog) outages(reports Reports) map[Outage]time.Duration {
	outages := map[Outage]time.Duration{}
	for _, m := range c.Members {
		if c.HasSize() && m.isCandidate() {
			if reason, delay := c.exchangeReason(m, reports); reason != "" {
				outages[Outage{Node: m.ID, Bound: m.Directory}] = delay
			}
		}
		if c.AutoRepair.Disabled || m.Directory == "" || m.Leaving || reports.Running(m) {
			continue
		}
		r, reachable := reports[m.ID]
		if reachable && c.successorProblem(m, reports) == "" {
			outages[Outage{m.ID, m.Directory, r.Directory}] = ReplaceElections * r.ElectionTimeout
		}
		if !c.HasSize() && !m.Evacuated && c.connectedTo(m, reports) == 0 {
			outages[Outage{Node: m.ID, Bound: m.Directory}] = EvacuateAfter
		}
	}
	return outages
}

// Timers measures how long each outage has lasted. Every member keeps one in memory, although only
// the leader of group 1 acts on it. If each new leader started again, a dead member would never be
// evacuated while leadership moves every few minutes.
type Timers struct {
	began map[Outage]time.Duration
}

// Observe notes the outages at the time now, which is read from a monotonic clock. It returns the
// value for Times.Held, and the time until the next outage is due for repair, or 0 if there is none.
func (t *Timers) Observe(c *Catalog, reports Reports, now time.Duration) (held map[Outage]time.Duration, next time.Duration) {
	began := map[Outage]time.Duration{}
	held = map[Outage]time.Duration{}
	// Measure nothing without a quorum. Suppose that this member is cut off for EvacuateAfter, so
	// that all others seem to be down. It reconnects and becomes the leader. A member whose report
	// has not arrived yet, or that has just begun to restart, would be evacuated at once.
	if !c.groupStatus(StorageGroup, reports).HasQuorum() {
		t.began = nil
		return nil, 0
	}
	for outage, delay := range c.outages(reports) {
		start, known := t.began[outage]
		if !known {
			start = now
		}
		began[outage] = start
		held[outage] = now - start
		if left := delay - held[outage]; left > 0 && (next == 0 || left < next) {
			next = left
		}
	}
	t.began = began
	return held, next
}

// repairMembers replaces or evacuates the members whose outages have lasted long enough, and
// reinstates the evacuated members that have returned.
func (c *Catalog) repairMembers(reports Reports, times Times) {
	outages := c.outages(reports)
	due := func(o Outage) bool {
		delay, current := outages[o]
		held, observed := times.Held[o]
		return current && observed && held >= delay
	}
	for i := range c.Members {
		m := &c.Members[i]
		successor := reports[m.ID].Directory
		if successor != "" && due(Outage{m.ID, m.Directory, successor}) && c.quorumProblem(m.ID, reports) == "" {
			c.bindSuccessor(m, reports, times)
		}
		// The cluster may have upgraded while the member was evacuated; see upgrade.
		if m.Evacuated && !m.Leaving && reports.Running(*m) && reports[m.ID].MachineVersion >= c.MachineVersion {
			m.Evacuated = false
			c.recordRepair(RepairReinstate, m.ID, times, "it is running again")
		}
	}
	// The members that were bound or reinstated above can take replicas now.
	for i := range c.Members {
		m := &c.Members[i]
		if c.HasSize() || !due(Outage{Node: m.ID, Bound: m.Directory}) {
			continue
		}
		// The replica count follows the number of candidates, and an outage must not lower it.
		enoughOthers := count(c.candidates(), reports.Running) >= c.replicaCount()
		if enoughOthers && c.quorumProblem(m.ID, reports) == "" {
			m.Evacuated = true
			c.recordRepair(RepairEvacuate, m.ID, times, fmt.Sprintf("it has been out of service for %v", EvacuateAfter))
		}
	}
}

// bindSuccessor binds the directory that m reports, in place of one that has vanished.
//
// The successor is usually empty. It can also be a replaced directory that is still admitted.
// Suppose that a volume fails to mount, the member is replaced, and it then restarts with the volume
// before the new replicas vote. The old replicas run again, but wait for replacements in a directory
// that no longer exists. Binding the old directory again cancels those exchanges. A replica that is
// already leaving is removed from its group, and then added again.
func (c *Catalog) bindSuccessor(m *Member, reports Reports, times Times) {
	dir := reports[m.ID].Directory
	switch {
	case c.Admits(m.ID, dir):
		c.recordRepair(RepairRebind, m.ID, times, "it returned with its previous data directory, and no member could reach the new one")
	case reports[m.ID].WasCorrupt:
		c.recordRepair(RepairReplace, m.ID, times, "its data directory was corrupt; check its disk")
	default:
		c.recordRepair(RepairReplace, m.ID, times, "it had an empty data directory, and no member could reach the previous one")
	}
	m.Directory = dir
	c.updateMember(m, reports)
}

// successorProblem explains why the directory that m reports cannot take the place of its bound
// directory, or returns "".
//
// The bound directory may be in use although the planner does not see it. Suppose that a second
// process is started by mistake with a member's ID, while the real one is cut off only from the
// leader of group 1. The leader then sees only an empty directory. Without the reports of the other
// members, it would discard a working member's data in favor of the mistake.
func (c *Catalog) successorProblem(m Member, reports Reports) string {
	if peer := c.connectedTo(m, reports); peer != 0 {
		return fmt.Sprintf("node %d is connected to another process of node %d, which has its data directory: stop one of the two processes", peer, m.ID)
	}
	if r := reports[m.ID]; c.Admits(m.ID, r.Directory) {
		return "" // upgrade has waited for this directory, so it supports the machine version
	}
	return c.bindProblem(m, reports)
}

// connectedTo returns a member that is connected to the bound directory of m, or 0.
func (c *Catalog) connectedTo(m Member, reports Reports) NodeID {
	peer, _ := find(c.Members, func(peer Member) bool { return slices.Contains(reports[peer.ID].Connected, m.Directory) })
	return peer.ID
}

// quorumProblem names a group that has a replica on node and has no quorum, or returns "".
//
// A repair waits for a quorum in each of the member's groups. Suppose that the stores of two of a
// group's three voters are unreadable at one start, while group 1 keeps its quorum. The group cannot
// add a replica until one of those stores returns. Binding the members' new stores would repair
// nothing, and they would no longer return to the only ones that can restore the quorum.
func (c *Catalog) quorumProblem(node NodeID, reports Reports) string {
	for i, g := range c.Groups {
		if g.hasReplicaOn(node) && !c.canCommit(groupID(i), reports) {
			return fmt.Sprintf("group %d has no quorum without node %d: start its other voters with their data directories, "+
				"or if those are lost, see `palisadectl help recover`", groupID(i), node)
		}
	}
	return ""
}

// awaitsSuccessor reports whether m runs from a directory that Plan may bind without a request.
func (c *Catalog) awaitsSuccessor(m Member, reports Reports) bool {
	r, reachable := reports[m.ID]
	if c.AutoRepair.Disabled || !reachable || m.Leaving || m.Directory == "" || m.Directory == r.Directory {
		return false
	}
	return !r.Bound || c.Admits(m.ID, r.Directory)
}

// replaceBlocker explains what the automatic replacement of m waits for, other than its delay.
func (c *Catalog) replaceBlocker(m Member, reports Reports) string {
	return cmp.Or(c.successorProblem(m, reports), c.quorumProblem(m.ID, reports))
}

// replaceAdvice tells an operator what happens to a member that runs with an empty directory.
func (c *Catalog) replaceAdvice(node NodeID, reports Reports) string {
	if c.AutoRepair.Disabled {
		return "automatic repair is off, so " + ReplaceAdvice(node)
	}
	if m, _ := c.Member(node); c.awaitsSuccessor(m, reports) {
		if blocker := c.replaceBlocker(m, reports); blocker != "" {
			return "its automatic replacement is waiting, because " + blocker
		}
	}
	return "the cluster will replace it automatically"
}
