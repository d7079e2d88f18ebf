package catalog

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"
)

// This file chooses the members. Every process with a store that the catalog does not list is a
// spare. Plan keeps Size candidates, and changes them in one way: it exchanges a member for a
// spare. The spare becomes a candidate, and the member stops being one. Its replicas then move as
// exchange.go describes, and the catalog drops it with the last of them.
//
// Further processes never become members. Suppose that they did, and that an application scaled
// from three processes to seven and back. Four of seven voters would be gone.

const (
	// DefaultReplaceAfter is the default of Report.ReplaceAfter.
	DefaultReplaceAfter = 30 * time.Second
	// maxListed is the maximum length of Catalog.Members. It lets all members be exchanged at once.
	maxListed = 2 * MaxMembers
	// maxChosenLast is the maximum length of Catalog.ChosenLast.
	maxChosenLast = 16
	// provenUptime is how long a process must run to count as proven.
	provenUptime = time.Minute
	// stableUptime is how long a spare must run before it replaces a working member; see
	// preferred.go. The kubelet forgets the crashes of a container after the same time.
	stableUptime = 10 * time.Minute
)

// RoundUptime returns the value for Report.Uptime, and the time until that changes. It rounds down
// to one of a few steps, because each change of a report is sent to all members.
func RoundUptime(uptime time.Duration) (rounded, validFor time.Duration) {
	for _, step := range []time.Duration{provenUptime, 5 * time.Minute, stableUptime, time.Hour} {
		if uptime < step {
			return rounded, step - uptime
		}
		rounded = step
	}
	return rounded, math.MaxInt64
}

// isProven reports whether the process has run for long enough to show that it does not die early.
func (r Report) isProven() bool { return r.Uptime >= provenUptime }

// IsSpare reports whether node, which has stored c, is a spare.
func (c *Catalog) IsSpare(node NodeID) bool {
	_, listed := c.Member(node)
	return c != nil && !listed
}

// spares returns the spares that can become members, sorted by ID.
func (c *Catalog) spares(reports Reports) (spares []Member) {
	for _, node := range slices.Sorted(maps.Keys(reports)) {
		r := reports[node]
		if c.IsSpare(node) && c.canList(r) {
			spares = append(spares, r.member(node))
		}
	}
	return spares
}

// canList reports whether the store that has sent r can become a member's.
func (c *Catalog) canList(r Report) bool {
	return r.Cluster == c.ID && !r.WasAdmitted && !r.Stopping && !r.Undialable && !r.NotInSeeds && r.MachineVersion >= c.MachineVersion
}

// member returns the catalog's entry for the node that has sent r.
func (r Report) member(node NodeID) Member {
	return Member{ID: node, Name: r.Name, Address: r.Address, Store: r.Store, Zone: r.Zone, Ephemeral: r.Ephemeral}
}

// sharingZone returns the number of candidates in zone, other than except.
func (c *Catalog) sharingZone(zone string, except NodeID) int {
	return count(c.candidates(), func(m Member) bool { return zone != "" && m.Zone == zone && m.ID != except })
}

// addCandidate makes the best spare a candidate, or returns false if there is none. replaced is the
// member whose place it takes, or 0.
//
// A member that has returned during its own exchange counts as the best spare. Otherwise:
//
//  1. C is down, and is exchanged for the only spare, D. Some groups remove C.
//  2. D is lost, and C returns.
//  3. The other groups keep C for lack of a replacement, so C never becomes a spare. The first
//     groups have two working voters, although three processes run.
//
// A proven spare is better than a new one, even than one in a better zone. Otherwise:
//
//  1. A rollout starts D and E from a release that dies after 20 seconds. It stops A and B.
//  2. D and E replace A and B, although spares of the old release are running.
//  3. D and E die, and with them the quorum.
//
// Of two spares in equally good zones, the older is better, in case the release dies later or the
// other keeps crashing. Failing that, a preferred one is.
func (c *Catalog) addCandidate(replaced NodeID, reports Reports) (Member, bool) {
	if i := slices.IndexFunc(c.Members, func(m Member) bool { return c.canReinstate(m, reports) }); i >= 0 {
		c.Members[i].Exchange = ""
		c.Members[i].Outranked = false
		return c.Members[i], true
	}
	spares := c.spares(reports)
	if len(spares) <= c.reserved(replaced, reports) || len(c.Members) >= maxListed {
		return Member{}, false
	}
	best := slices.MinFunc(spares, func(a, b Member) int {
		return cmp.Or(
			cmp.Compare(slices.Index(c.ChosenLast, a.ID), slices.Index(c.ChosenLast, b.ID)),
			falseFirst(reports[a.ID].Draining, reports[b.ID].Draining),
			falseFirst(!reports[a.ID].isProven(), !reports[b.ID].isProven()),
			cmp.Compare(c.sharingZone(a.Zone, replaced), c.sharingZone(b.Zone, replaced)),
			cmp.Compare(reports[b.ID].Uptime, reports[a.ID].Uptime),
			c.preferredFirst(a, b),
		)
	})
	c.addMember(best)
	return best, true
}

func (c *Catalog) addMember(m Member) {
	c.Members = append(c.Members, m)
	slices.SortFunc(c.Members, compareMembers)
}

// reserved returns the number of spares that addCandidate must leave: one for each voter that is
// down, unless replaced is a voter itself. Otherwise:
//
//  1. A, B and C vote, and the fourth member is missing or never catches up.
//  2. C is wiped. Before its exchange is due, its new store becomes the fourth member and votes.
//  3. C is wiped again. One machine has cost two of four voters, and so the quorum.
func (c *Catalog) reserved(replaced NodeID, reports Reports) int {
	if len(c.candidates()) < minReplicas || replaced != 0 && !c.isJoining(replaced) {
		return 0
	}
	return count(c.candidates(), func(m Member) bool { return !reports.Running(m) && !c.isJoining(m.ID) })
}

// falseFirst compares two booleans.
func falseFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case b:
		return -1
	}
	return 1
}

// canReinstate reports whether m is being exchanged for a reason that has passed, or only by
// improveMembers.
func (c *Catalog) canReinstate(m Member, reports Reports) bool {
	wanted := !m.Leaving && !m.Stopping && !m.Unwanted
	return m.Exchange != "" && wanted && reports.Running(m) && reports[m.ID].MachineVersion >= c.MachineVersion
}

// isJoining reports whether node has replicas, of which none votes.
func (c *Catalog) isJoining(node NodeID) bool {
	return c.hasAnyReplica(node) && !c.hasReplica(node, func(r Replica) bool { return r.Voter })
}

// exchangeReason says why the candidate m should be exchanged, and how long that must have been so.
// The reason is empty if m should stay. A stopping member that keeps its vote is judged like one
// that is not stopping: it stays while it runs, and is unreachable once it has exited.
func (c *Catalog) exchangeReason(m Member, reports Reports) (reason string, delay time.Duration) {
	var brief, replaceAfter time.Duration
	for _, other := range c.Members {
		brief = max(brief, ReplaceElections*reports[other.ID].ElectionTimeout)
		replaceAfter = max(replaceAfter, reports[other.ID].ReplaceAfter)
	}
	switch {
	case m.Unwanted:
		return "an operator has removed it", 0
	case c.AutoRepair.Disabled:
		return "", 0
	case m.Stopping && !c.isExpectedBack(m):
		return "its process is stopping", 0
	case m.Stopping && !c.keepsVote(m, reports):
		// If the StatefulSet is being scaled to zero, the spares are about to stop too. They must
		// not get the votes just because their signals arrive a moment later.
		return "its process is stopping", brief
	case c.isJoining(m.ID) && (!reports.Running(m) || c.hasStalledReplica(m, reports)):
		return "its replicas do not catch up", brief
	case reports.Running(m), c.connectedTo(m, reports) != 0:
		return "", 0
	case reports[m.ID].Failed:
		return "its store has failed", 0
	case c.seemsLost(m, m.Store, reports):
		return "another store answers at its address", brief
	}
	return "it is unreachable", cmp.Or(replaceAfter, DefaultReplaceAfter)
}

func (c *Catalog) hasStalledReplica(m Member, reports Reports) bool {
	for i, g := range c.Groups {
		if r, ok := g.In(m.Store); ok && reports.stalled(groupID(i), g, r.ID) {
			return true
		}
	}
	return false
}

// chooseMembers brings the number of candidates to Size, and starts and cancels the exchanges of
// members.
func (c *Catalog) chooseMembers(reports Reports, times Times) {
	c.cancelForReturned(reports, times)
	c.grow(reports)
	c.shrink(reports)
	if len(c.candidates()) < minReplicas {
		return // a sole voter cannot move; see minVotersAfterRemoval
	}
	// If spares are short, use them for the members that are down. The others still vote.
	candidates := c.candidates()
	slices.SortStableFunc(candidates, func(a, b Member) int { return falseFirst(reports.Running(a), reports.Running(b)) })
	for _, m := range candidates {
		reason, delay := c.exchangeReason(m, reports)
		lasted := times.Held[Outage{Store: m.Store}]
		if reason == "" || lasted < delay || c.quorumProblem(m.ID, reports) != "" {
			continue
		}
		successor, ok := c.addCandidate(m.ID, reports)
		if !ok {
			continue
		}
		kind := RepairExchange
		if m.Unwanted || m.Stopping && !c.keepsVote(m, reports) {
			kind = RepairHandover
		}
		m.Exchange = fmt.Sprintf("%s replaces %s, because %s", c.Label(successor.ID), c.Label(m.ID), reason)
		if m.Unwanted || c.isJoining(m.ID) {
			m.Leaving = true
			// A successor that was stopped gracefully has not failed, and may be tried again.
			if m.Unwanted || !m.Stopping {
				c.chooseLast(m.ID)
			}
		}
		c.setMember(m)
		c.recordRepair(kind, m.ID, times, m.Exchange)
	}
}

// cancelForReturned cancels the exchange of each member that has returned, unless a voter has been
// marked as leaving for it or for its successor.
func (c *Catalog) cancelForReturned(reports Reports, times Times) {
	for _, m := range c.Members {
		if m.Outranked {
			continue // it was never away
		}
		if !c.canReinstate(m, reports) || c.hasReplica(m.ID, func(r Replica) bool { return r.Leaving }) {
			continue
		}
		successor, ok := find(c.candidates(), func(other Member) bool {
			replacesAnother := func(r Replica) bool { return r.Replaces.Node() != m.ID }
			return c.isJoining(other.ID) && !c.hasReplica(other.ID, replacesAnother)
		})
		if !ok {
			continue
		}
		successor.Leaving = true
		c.setMember(successor)
		m.Exchange = ""
		c.setMember(m)
		c.recordRepair(RepairReinstate, m.ID, times, fmt.Sprintf("%s has returned before %s caught up", c.Label(m.ID), c.Label(successor.ID)))
	}
}

// grow adds spares until the cluster has Size candidates.
func (c *Catalog) grow(reports Reports) {
	for len(c.candidates()) < c.Size {
		if _, ok := c.addCandidate(0, reports); !ok {
			return
		}
	}
}

// shrink removes the candidates beyond Size: first those that are down, then those that are about
// to go, then those that do not vote yet, then those that share a zone, and then those that are
// not preferred.
func (c *Catalog) shrink(reports Reports) {
	for len(c.candidates()) > c.Size {
		worst := slices.MaxFunc(c.candidates(), func(a, b Member) int {
			return cmp.Or(
				falseFirst(!reports.Running(a), !reports.Running(b)),
				falseFirst(a.Stopping || a.Unwanted, b.Stopping || b.Unwanted),
				falseFirst(c.isJoining(a.ID), c.isJoining(b.ID)),
				cmp.Compare(c.sharingZone(a.Zone, 0), c.sharingZone(b.Zone, 0)),
				c.preferredFirst(a, b),
			)
		})
		worst.Leaving = true
		c.setMember(worst)
	}
}

// setMember replaces the entry that has the ID of m.
func (c *Catalog) setMember(m Member) {
	i, _ := slices.BinarySearchFunc(c.Members, m, compareMembers)
	c.Members[i] = m
}

// chooseLast moves node to the end of c.ChosenLast, which earlier versions may share.
func (c *Catalog) chooseLast(node NodeID) {
	others := slices.DeleteFunc(slices.Clone(c.ChosenLast), func(id NodeID) bool { return id == node })
	c.ChosenLast = append(others[max(0, len(others)+1-maxChosenLast):], node)
}

// sizeWarnings warns if there are too few processes for Size, or if a sole member has spares, to
// which it cannot hand over. If all processes are configured for a larger cluster, settingWarnings
// has the better advice.
func (c *Catalog) sizeWarnings(reports Reports) []Warning {
	members := c.candidates()
	spares := c.spares(reports)
	configured, _ := c.commonConfig(reports)
	switch {
	case len(members)+len(spares) < c.Size:
		return []Warning{{
			Kind:     WarnTooFewMembers,
			Problem:  fmt.Sprintf("the cluster has %d of its %d members", len(members), c.Size),
			Effect:   "it may survive fewer failures than planned",
			NextStep: "start more processes",
		}}
	case c.Size == 1 && len(spares) > 0 && configured.Size <= 1:
		return []Warning{{
			Kind:     WarnSoleMember,
			Problem:  "Size is 1, and a spare cannot replace a sole member",
			Effect:   "each rollout stops the locks, as does a failure of that member; on ephemeral storage, all leases end too",
			NextStep: fmt.Sprintf("run at least %[1]d processes, run `palisadectl member resize %[1]d`, and then set PALISADE_SIZE=%[1]d", max(minReplicas, c.Replicas)),
		}}
	}
	return nil
}

// SpareProblem explains why the cluster is about to need a spare, or returns "". A spare does not
// count as ready until then. Otherwise:
//
//  1. A rollout stops A before it starts A's successor, D. B and C have a quorum.
//  2. D counts as ready while it is a spare, so the rollout kills B.
//  3. D has not replaced A yet, and now never can.
//
// The same happens if the cluster has chosen another spare than D, and that does not vote yet.
func (c *Catalog) SpareProblem(reports Reports) string {
	candidates := c.candidates()
	if len(candidates) < c.Size {
		return fmt.Sprintf("waiting for the cluster to grow to %d members", c.Size)
	}
	if len(candidates) < minReplicas {
		return ""
	}
	for _, m := range candidates {
		if reason, _ := c.exchangeReason(m, reports); reason != "" {
			return fmt.Sprintf("waiting for a spare to replace %s, because %s", m.Label(), reason)
		}
		if c.AutoRepair.Disabled && (m.Stopping || !reports.Running(m)) {
			return fmt.Sprintf("waiting for %s, which is down or stopping: %s", m.Label(), c.RepairAdvice(m.ID, reports))
		}
		// After a power loss, the other members need some seconds to notice.
		if !reports.Running(m) {
			return fmt.Sprintf("waiting for an answer from %s at %s", m.Label(), m.Address)
		}
	}
	return c.VoterProblem("", reports)
}

// HandoverProblem explains why node, whose process is stopping, should keep running, or returns "".
//
// A member runs until it is replaced, because a rollout does not wait for the processes that it has
// told to stop. Without a spare it may exit, as in a restart with the same store. But only one
// voter of a group may:
//
//  1. A and B begin to stop together. Their successors have not started yet.
//  2. Both see no spare, and exit. Their disks are deleted.
//  3. The successors arrive, but C alone cannot add them.
//
// So a member first waits until the catalog says that it is stopping. Of two such marks one is
// committed later, and the member with that one sees both.
//
// Nobody waits if the whole cluster is stopping. A member that is down counts as stopping only if
// it has the mark, and the lack of a quorum is no reason to exit either. Otherwise:
//
//  1. A and B wait for their successors, as above.
//  2. C crashes, and restarts a second later with its store.
//  3. In that second, A and B see no member that stays, and exit. C never has a quorum again.
//
// The same would happen if C had restarted and still had the mark, so a running member's own report
// decides. C may also be a successor that does not vote yet: it shows that the cluster is meant to
// go on.
//
// A member with persistent storage loses nothing by exiting, so it waits only if the handover can
// proceed. A preferred member normally has no handover; see keepsVote.
func (c *Catalog) HandoverProblem(node NodeID, reports Reports) string {
	if c.IsSpare(node) {
		return c.spareExitProblem(reports)
	}
	if c == nil || !c.hasAnyReplica(node) || c.Size == 1 {
		return ""
	}
	mayStay := func(m Member) bool {
		if reports.Running(m) {
			return !reports[m.ID].Stopping
		}
		return !m.Stopping
	}
	self, _ := c.Member(node)
	switch {
	case !self.Stopping && c.HasQuorum(reports):
		return "waiting for the cluster to record that this member is stopping"
	case !reports[node].Ephemeral && !c.canHandOver(self, reports):
		return ""
	case c.keepsVote(self, reports):
		return ""
	case len(c.spares(reports)) > 0:
		return "waiting for a spare to replace this member"
	case !slices.ContainsFunc(c.Members, mayStay):
		return "" // the whole cluster is stopping
	case !self.Stopping:
		return "waiting for a quorum to record that this member is stopping"
	case !self.isCandidate():
		return "waiting for this member's replicas to move"
	case len(c.candidates()) < minReplicas:
		return "waiting for a third member, because this one is the only voter"
	}
	if other, found := c.findUnreliablePeer(node, reports); found {
		return fmt.Sprintf("waiting for a spare, because %s is down, stopping or not yet a voter", other.Label())
	}
	return ""
}

// findUnreliablePeer returns a member that shares a group with node, and is down, is stopping, or
// is joining or leaving that group.
func (c *Catalog) findUnreliablePeer(node NodeID, reports Reports) (_ Member, found bool) {
	stays := func(m Member) bool { return reports.Running(m) && !m.Stopping && !reports[m.ID].Stopping }
	for g := range c.replicasOn(node) {
		for _, r := range g.Replicas {
			other, _ := c.Member(r.ID.Node())
			if other.ID != node && (!stays(other) || !r.Stable()) {
				return other, true
			}
		}
	}
	return Member{}, false
}

// spareExitProblem is HandoverProblem for a spare. The reports must be from after the members have
// learned that it is stopping. Suppose that a spare exited at once:
//
//  1. All processes are told to stop. The leader of StorageGroup learns that member A is stopping
//     before it learns that spare D is.
//  2. It commits a catalog that marks A as stopping, and exchanges it for D. Meanwhile D exits.
//  3. D is now a member that is down and has no mark, so the others wait for it until they are
//     killed.
//
// So D waits for A's mark. If that catalog has chosen D, it continues as a member.
func (c *Catalog) spareExitProblem(reports Reports) string {
	for _, m := range c.Members {
		if reports.Running(m) && reports[m.ID].Stopping && !m.Stopping && c.HasQuorum(reports) {
			return fmt.Sprintf("waiting for the cluster to record that %s is stopping", m.Label())
		}
	}
	return ""
}

// canHandOver reports whether the processes that are running can replace m without a command.
func (c *Catalog) canHandOver(m Member, reports Reports) bool {
	for i, g := range c.Groups {
		needed := groupID(i) == StorageGroup || g.hasReplicaOn(m.ID)
		if needed && !c.groupStatus(groupID(i), reports).HasQuorum() {
			return false
		}
	}
	hasSpare := len(c.spares(reports)) > 0 && (!c.AutoRepair.Disabled || m.Unwanted)
	lostSuccessor := func(other Member) bool { return c.isJoining(other.ID) && !reports.Running(other) }
	hasSuccessor := !m.isCandidate() && !slices.ContainsFunc(c.candidates(), lostSuccessor)
	return hasSpare || hasSuccessor
}
