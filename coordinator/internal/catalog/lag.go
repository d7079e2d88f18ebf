package catalog

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/palisade-go/palisade/statemachine"
)

// Lag describes a replica that does not keep up with its group.
type Lag struct {
	Replica ReplicaID `cbor:"1,keyasint,omitzero"`
	// Entries is the number of committed entries that the replica has not acknowledged or, if it
	// reports the lag itself, not applied. If the replica has never responded to this leader, it
	// counts only the entries since the election.
	Entries uint64   `cbor:"2,keyasint,omitzero"`
	Cause   LagCause `cbor:"3,keyasint,omitzero"`
}

// LagCause says why a replica does not keep up. The values are part of the wire format.
type LagCause uint8

// The causes. A replica reports LagNotApplying and LagDiskBlocked itself, and LagCatchingUp while
// it installs a snapshot. Its leader reports the other cases.
const (
	LagCatchingUp  LagCause = 1 // it is receiving entries or a snapshot
	LagSilent      LagCause = 2 // the leader receives no Raft message from it
	LagNotStoring  LagCause = 3 // it responds, but acknowledges no more entries
	LagNotApplying LagCause = 4 // it applies none of its committed entries
	LagDiskBlocked LagCause = 5 // a write to its member's Raft log does not return
)

// Stalled reports whether the replica has stopped making progress.
func (l Lag) Stalled() bool { return l.Cause != LagCatchingUp }

// blocksCommits reports whether the leader cannot count the voter towards a quorum.
func (l Lag) blocksCommits() bool {
	return l.Cause == LagSilent || l.Cause == LagNotStoring || l.Cause == LagDiskBlocked
}

// lag returns the lag of a replica, or false if it keeps up. A stall takes precedence.
func (rs Reports) lag(group statemachine.GroupID, leader ReplicaReport, id ReplicaID) (Lag, bool) {
	isReplica := func(l Lag) bool { return l.Replica == id }
	own, _ := rs.replica(group, id)
	observed, behind := find(leader.Lags, isReplica)
	if blocked, ok := find(own.Lags, isReplica); ok && !observed.blocksCommits() {
		return blocked, true
	}
	return observed, behind
}

// stalled reports whether a replica of g is known to have stopped making progress.
func (rs Reports) stalled(group statemachine.GroupID, g Group, id ReplicaID) bool {
	lag, behind := rs.lag(group, rs.leader(group, g), id)
	return behind && lag.Stalled()
}

// working reports whether a replica of g runs and is not stalled. A decision that needs a quorum
// to remain counts only such replicas.
//
// A report proves only that a member's process responds. Suppose that A, B and C vote, and that
// B's disk is blocked. If B counted, C could be removed. Every commit would then wait for B.
func (rs Reports) working(group statemachine.GroupID, g Group, id ReplicaID) bool {
	_, running := rs.replica(group, id)
	return running && !rs.stalled(group, g, id)
}

// caughtUp reports whether a learner of g is ready to vote.
func (rs Reports) caughtUp(group statemachine.GroupID, g Group, id ReplicaID) bool {
	report, _ := rs.replica(group, id)
	return report.CaughtUp && !rs.stalled(group, g, id)
}

// stallProblem describes the stalled replica of a node that is furthest behind, or returns "".
func (c *Catalog) stallProblem(node NodeID, groups []GroupStatus) string {
	type stall struct {
		Lag
		group  statemachine.GroupID
		leader NodeID
	}
	var stalls []stall
	for i, g := range groups {
		for _, l := range g.Lags {
			if l.Replica.Node() == node && l.Stalled() {
				stalls = append(stalls, stall{l, groupID(i), g.Leader})
			}
		}
	}
	if len(stalls) == 0 {
		return ""
	}
	worst := slices.MaxFunc(stalls, func(a, b stall) int { return cmp.Compare(a.Entries, b.Entries) })
	problem := fmt.Sprintf("%s is stalled in group %d, %d entries behind", c.Label(node), worst.group, worst.Entries)
	if len(stalls) > 1 {
		problem += fmt.Sprintf(" (%d groups in all)", len(stalls))
	}
	switch worst.Cause {
	case LagSilent:
		return fmt.Sprintf("%s: it does not respond to the leader, %s; check its disk, and any proxy or firewall between the two", problem, c.Label(worst.leader))
	case LagDiskBlocked:
		return problem + ": a write to its log does not return; check its disk and its disk space"
	case LagNotApplying:
		return problem + ": it applies no entries; check its disk, and restart it if this lasts"
	}
	return fmt.Sprintf("%s: it stores no entries or snapshot from the leader, %s; check the logs of both, and its disk space", problem, c.Label(worst.leader))
}
