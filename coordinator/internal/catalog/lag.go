package catalog

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/palisade-go/palisade/statemachine"
)

// Lag describes a voter that does not keep up with its group. It is for operators only: no
// membership change depends on it.
type Lag struct {
	Replica ReplicaID `cbor:"1,keyasint,omitzero"`
	// Entries is the number of committed entries that the voter has not acknowledged, or for
	// LagNotApplying, not applied. If the voter has never responded to this leader, it counts only
	// the entries since the election.
	Entries uint64   `cbor:"2,keyasint,omitzero"`
	Cause   LagCause `cbor:"3,keyasint,omitzero"`
}

// LagCause says why a voter does not keep up. The values are part of the wire format.
type LagCause uint8

// The causes. A voter reports LagNotApplying itself, and its leader reports the others.
const (
	LagCatchingUp  LagCause = 1 // it is receiving entries or a snapshot
	LagSilent      LagCause = 2 // the leader receives no Raft message from it
	LagNotStoring  LagCause = 3 // it responds, but acknowledges no more entries
	LagNotApplying LagCause = 4 // its apply loop is blocked
)

// Stalled reports whether the voter has stopped making progress.
func (l Lag) Stalled() bool { return l.Cause != LagCatchingUp }

// blocksCommits reports whether the leader cannot count the voter towards a quorum.
func (l Lag) blocksCommits() bool { return l.Cause == LagSilent || l.Cause == LagNotStoring }

// lag returns the lag of a voter, or false if it keeps up. A stall takes precedence.
func (rs Reports) lag(group statemachine.GroupID, leader ReplicaReport, id ReplicaID) (Lag, bool) {
	isVoter := func(l Lag) bool { return l.Replica == id }
	own, _ := rs.replica(group, id)
	observed, behind := find(leader.Lags, isVoter)
	if blocked, ok := find(own.Lags, isVoter); ok && !observed.blocksCommits() {
		return blocked, true
	}
	return observed, behind
}

// stallProblem describes the stalled replica of a node that is furthest behind, or returns "".
func stallProblem(node NodeID, groups []GroupStatus) string {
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
	problem := fmt.Sprintf("node %d is stalled in group %d, %d entries behind", node, worst.group, worst.Entries)
	if len(stalls) > 1 {
		problem += fmt.Sprintf(" (%d groups in all)", len(stalls))
	}
	switch worst.Cause {
	case LagSilent:
		return fmt.Sprintf("%s: it does not respond to the leader, node %d; check its disk, and any proxy or firewall between the two", problem, worst.leader)
	case LagNotApplying:
		return problem + ": it applies no entries; check its disk, and restart it if this lasts"
	}
	return fmt.Sprintf("%s: it stores no entries or snapshot from the leader, node %d; check the logs of both, and its disk space", problem, worst.leader)
}
