package catalog

import (
	"fmt"
	"slices"
	"time"
)

const (
	// ReplaceElections is the number of election timeouts after which Plan gives up on a store if
	// another answers in its place.
	ReplaceElections = 5
	// maxRepairs is the maximum length of AutoRepair.Recent.
	maxRepairs = 16
)

// RepairKind is a kind of automatic repair. The values are part of the wire format.
type RepairKind string

// The kinds of repair. Package admin documents them.
const (
	RepairReplace   RepairKind = "replace"
	RepairExchange  RepairKind = "exchange"
	RepairHandover  RepairKind = "handover"
	RepairReinstate RepairKind = "reinstate"
)

// Repair records a change that Plan made to a member.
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
	// Waited is how much of Catalog.Wait has passed. It is at most the time since the bootstrap,
	// and at most the time since a process of another cluster last said that it may yield; see
	// Decider.MayYield. Without the latter:
	//
	//  1. A Service switches to three new processes, which bootstrap a cluster and begin its wait.
	//  2. The old members find that cluster. They go on renewing leases for RetireAfter, and then
	//     yield.
	//  3. The wait ends a few seconds later, while those leases are still valid.
	//
	// This cannot stop a cluster that already grants locks. It ends when the other process has
	// yielded, which, like a recovery, needs an answer from every listed address.
	Waited time.Duration
	// Held is the time for which each outage has lasted without interruption; see Timers.
	Held map[Outage]time.Duration
	// Unix is the wall clock in seconds. It is only copied to Repair.Time.
	Unix int64
}

// Outage is a state of a member that Plan repairs if it lasts.
type Outage struct {
	Store StoreID // the member's, which is not in service
	// Successor is the store with which the member runs instead. If it is empty, a spare is needed.
	Successor StoreID
}

// outages returns the current outages, each with the time for which it must last.
func (c *Catalog) outages(reports Reports) map[Outage]time.Duration {
	outages := map[Outage]time.Duration{}
	for _, m := range c.Members {
		if reason, delay := c.exchangeReason(m, reports); reason != "" && m.isCandidate() {
			outages[Outage{Store: m.Store}] = delay
		}
		if r := reports[m.ID]; c.offersSuccessor(m, reports) && c.connectedTo(m, reports) == 0 {
			outages[Outage{Store: m.Store, Successor: r.Store}] = ReplaceElections * r.ElectionTimeout
		}
	}
	return outages
}

// Timers measures how long each outage has lasted. Every member keeps one in memory, although only
// the leader of group 1 acts on it. If each new leader started again, a dead member would never be
// replaced while leadership keeps moving.
type Timers struct {
	began map[Outage]time.Duration
}

// Observe notes the outages at the time now, which is read from a monotonic clock. It returns the
// value for Times.Held, and whether an outage has yet to become due for repair.
func (t *Timers) Observe(c *Catalog, reports Reports, now time.Duration) (held map[Outage]time.Duration, waiting bool) {
	began := map[Outage]time.Duration{}
	held = map[Outage]time.Duration{}
	// Measure nothing without a quorum. Suppose that this member is cut off for a minute, so
	// that all others seem to be down. It reconnects and becomes the leader. A member whose report
	// has not arrived yet, or that has just begun to restart, would be replaced at once.
	if !c.groupStatus(StorageGroup, reports).HasQuorum() {
		t.began = nil
		return nil, false
	}
	for outage, delay := range c.outages(reports) {
		start, known := t.began[outage]
		if !known {
			start = now
		}
		began[outage] = start
		held[outage] = now - start
		waiting = waiting || held[outage] < delay
	}
	t.began = began
	return held, waiting
}

// offersSuccessor reports whether m runs with another store than the listed one, and that may take
// its place.
//
// The store is usually empty: the process has found the listed one corrupt or rolled back. It
// cannot offer itself as a spare, because it keeps its node ID, under which it may hold leases.
//
// It can also be an earlier store that is still admitted:
//
//  1. A member's store seems corrupt, and the catalog lists an empty successor.
//  2. The member restarts before it learns that. The old store is intact again, so it deletes the
//     empty one.
//  3. The old replicas run, but wait for learners that do not exist. Listing the old store again
//     cancels those exchanges.
func (c *Catalog) offersSuccessor(m Member, reports Reports) bool {
	r := reports[m.ID]
	permitted := !c.AutoRepair.Disabled || m.Unwanted
	return permitted && !m.Leaving && !reports.Running(m) && (c.canList(r) || c.Admits(m.ID, r.Store))
}

// replaceStores lists the successors that members have offered for long enough.
func (c *Catalog) replaceStores(reports Reports, times Times) {
	outages := c.outages(reports)
	for i, m := range c.Members {
		r := reports[m.ID]
		outage := Outage{Store: m.Store, Successor: r.Store}
		delay, current := outages[outage]
		if r.Store == "" || !current || times.Held[outage] < delay || c.quorumProblem(m.ID, reports) != "" {
			continue
		}
		c.recordRepair(RepairReplace, m.ID, times, c.describeLoss(m, reports))
		c.Members[i].Store = r.Store
		c.Members[i].Unwanted = false // that concerned the old store
	}
}

// connectedTo returns a member that is connected to the listed store of m, or 0. Such a store is
// not replaced. Otherwise a leader that is cut off only from m would give up on a member that
// works.
func (c *Catalog) connectedTo(m Member, reports Reports) NodeID {
	peer, _ := find(c.Members, func(peer Member) bool { return slices.Contains(reports[peer.ID].Connected, m.Store) })
	return peer.ID
}

// quorumProblem names a group that has a replica on node and has no quorum, or returns "".
//
// A repair waits for a quorum in each of the member's groups. Suppose that the stores of two of a
// group's three voters are unreadable at one start, while group 1 keeps its quorum. The group
// cannot add a replica until one of those stores returns. Listing the members' new stores would
// repair nothing, and they would no longer return to the only ones that can restore the quorum.
func (c *Catalog) quorumProblem(node NodeID, reports Reports) string {
	for i, g := range c.Groups {
		if g.hasReplicaOn(node) && !c.canCommit(groupID(i), reports) {
			return fmt.Sprintf("group %d has no quorum without %s: start its other voters with their data directories, "+
				"or if those are lost, %s", groupID(i), c.Label(node), c.recoveryAdvice())
		}
	}
	return ""
}

// seemsLost reports whether a store other than the given one answers as m, or at the address of m.
func (c *Catalog) seemsLost(m Member, store StoreID, reports Reports) bool {
	if r := reports[m.ID]; r.Store != "" {
		return r.Store != store
	}
	return slices.ContainsFunc(c.spares(reports), func(spare Member) bool { return spare.Address == m.Address })
}

// describeLoss describes a member whose listed store seems lost.
func (c *Catalog) describeLoss(m Member, reports Reports) string {
	switch r := reports[m.ID]; {
	case c.Admits(m.ID, r.Store):
		return c.Label(m.ID) + " has returned to its previous store"
	case r.WasCorrupt:
		return c.Label(m.ID) + " found its store corrupt (check its disk; if the fault was temporary, restart it)"
	}
	return "another store answers in place of " + c.Label(m.ID)
}

// replaceBlocker explains what the replacement of m waits for, other than its delay, or returns "".
func (c *Catalog) replaceBlocker(m Member, reports Reports) string {
	if peer := c.connectedTo(m, reports); peer != 0 {
		return fmt.Sprintf("%s is still connected to its store: if a second process runs from a copy of its data directory, stop that", c.Label(peer))
	}
	if problem := c.quorumProblem(m.ID, reports); problem != "" {
		return problem
	}
	switch r := reports[m.ID]; {
	case r.Store == "" || c.offersSuccessor(m, reports) || len(c.spares(reports)) > 0:
		return "" // nothing answers in the member's place, or a successor is available
	case r.Stopping:
		return "its process is stopping, and there is no spare: start another process"
	case r.MachineVersion < c.MachineVersion:
		return "its version of Palisade is too old, and there is no spare: upgrade it"
	}
	return ""
}

// RepairAdvice tells an operator what happens to a member that has lost its store. A replacement
// needs a quorum in each group, so if half of some group's voters seem lost, the advice is to
// recover the cluster.
func (c *Catalog) RepairAdvice(node NodeID, reports Reports) string {
	for i, g := range c.Groups {
		voters := g.voters()
		lost := count(voters, func(r Replica) bool {
			m, _ := c.Member(r.ID.Node())
			return c.seemsLost(m, r.Store, reports)
		})
		if len(voters)-lost < Quorum(len(voters)) {
			return fmt.Sprintf("%d of the %d voters of group %d do not have their data; if that data is lost for good, %s", lost, len(voters), groupID(i), c.recoveryAdvice())
		}
	}
	m, _ := c.Member(node)
	if c.AutoRepair.Disabled && !m.Unwanted {
		return fmt.Sprintf("automatic repair is off, so run `palisadectl member remove %s` or call RemoveMember", c.Label(node))
	}
	if blocker := c.replaceBlocker(m, reports); blocker != "" {
		return "its automatic replacement is waiting, because " + blocker
	}
	return "the cluster will replace it automatically"
}
