package catalog

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
)

const (
	maxNameLength = 63  // that of a DNS label, and so of a host name
	maxZoneLength = 253 // that of a DNS name, and so of the name of a Kubernetes node
)

var namePattern = regexp.MustCompile(`^[A-Za-z0-9._-]*$`)

// CheckName returns an error unless name is empty or a valid name for a process.
func CheckName(name string) error { return checkName(name, maxNameLength) }

// CheckZone returns an error unless zone is empty or a valid name for a zone.
func CheckZone(zone string) error { return checkName(zone, maxZoneLength) }

func checkName(name string, maxLength int) error {
	if len(name) > maxLength || !namePattern.MatchString(name) {
		return fmt.Errorf("%.64q: must be at most %d letters, digits, '.', '_' or '-'", name, maxLength)
	}
	return nil
}

// zones returns the zone of each member that has one.
func (c *Catalog) zones() map[NodeID]string {
	zones := map[NodeID]string{}
	for _, m := range c.Members {
		if m.Zone != "" {
			zones[m.ID] = m.Zone
		}
	}
	return zones
}

// dependsOn returns the number of groups that the loss of zone would stop, and the members in zone
// that store those groups.
//
// An exchange counts as its old voter until that is removed. Otherwise each handover within a zone
// would cause a warning, for the moment in which both replicas vote.
func (c *Catalog) dependsOn(zone string) (groups int, members []NodeID) {
	zones := c.zones()
	outside := func(r Replica) bool { return zones[r.ID.Node()] != zone }
	extra := func(r Replica) bool { return r.Replaces != 0 || r.Leaving && !r.Voter }
	for _, g := range c.Groups {
		replicas := slices.DeleteFunc(slices.Clone(g.Replicas), extra)
		if majority(replicas, outside) {
			continue
		}
		groups++
		for _, r := range slices.DeleteFunc(replicas, outside) {
			members = append(members, r.ID.Node())
		}
	}
	return groups, sortedSet(members)
}

// improveMembers exchanges one working member for a spare that would be a better one, and reports
// whether it did. Without it:
//
//  1. A, B and C run on three machines, each of which is a zone. C's machine is drained, and its
//     successor starts beside A.
//  2. The machine returns, and a spare starts there. No member has a reason to leave.
//  3. A's machine dies, and takes two of the three voters with it.
//
// These exchanges come to an end. Each lowers the number of pairs of members that share a zone, or
// else keeps that number and adds a preferred member. If the spare does not catch up, addCandidate
// takes the member back. The spare is then in ChosenLast, and is not tried again.
func (c *Catalog) improveMembers(reports Reports, times Times) bool {
	spares := slices.DeleteFunc(c.spares(reports), func(spare Member) bool {
		r := reports[spare.ID]
		return r.Uptime < stableUptime || r.Draining || slices.Contains(c.ChosenLast, spare.ID)
	})
	if len(spares) == 0 || len(c.Members) < minReplicas || c.AutoRepair.Disabled || !c.isSettled(reports) {
		return false
	}
	slices.SortStableFunc(spares, func(a, b Member) int {
		return cmp.Or(cmp.Compare(c.sharingZone(a.Zone, 0), c.sharingZone(b.Zone, 0)), c.preferredFirst(a, b))
	})
	preferredLast := func(a, b Member) int { return c.preferredFirst(b, a) }
	members := slices.SortedStableFunc(slices.Values(c.Members), preferredLast)
	for _, spare := range spares {
		for _, m := range members {
			reason := c.improvementReason(m, spare)
			if reason == "" {
				continue
			}
			c.addMember(spare)
			m.Exchange = fmt.Sprintf("%s replaces %s, because %s", c.Label(spare.ID), c.Label(m.ID), reason)
			m.Outranked = true
			c.setMember(m)
			c.recordRepair(RepairHandover, m.ID, times, m.Exchange)
			return true
		}
	}
	return false
}

// improvementReason says why spare would be a better member than m, or returns "".
func (c *Catalog) improvementReason(m, spare Member) string {
	if spare.Ephemeral != m.Ephemeral || spare.Zone == "" && m.Zone != "" {
		return ""
	}
	sharingBefore := c.sharingZone(m.Zone, m.ID)
	sharingAfter := c.sharingZone(spare.Zone, m.ID)
	if sharingAfter < sharingBefore {
		if _, needed := c.dependsOn(m.Zone); slices.Contains(needed, m.ID) {
			return fmt.Sprintf("it shares zone %s with another member", m.Zone)
		}
	}
	if sharingAfter <= sharingBefore && c.isPreferred(spare) && !c.isPreferred(m) {
		return fmt.Sprintf("it is not among the first %d pods", c.Size)
	}
	return ""
}

// isSettled reports whether all replicas work, and no change or rollout is in progress. A process
// that is stopping, or a member that is not yet proven, is the sign of a rollout, which moves the
// members anyway.
func (c *Catalog) isSettled(reports Reports) bool {
	for node, r := range reports {
		if r.Stopping || !r.isProven() && !c.IsSpare(node) {
			return false
		}
	}
	for i, g := range c.Groups {
		if !g.Stable() || g.Target != nil || c.groupStatus(groupID(i), reports).Running < len(g.Replicas) {
			return false
		}
	}
	active := count(c.Members, func(m Member) bool { return c.state(m, reports) == StateActive })
	return c.Wait == 0 && active == len(c.Members) && c.CanCommitAll(reports)
}

// zoneWarnings names the zones whose loss would stop a group, and the members that lack a
// zone although others have one.
func (c *Catalog) zoneWarnings() (warnings []Warning) {
	zones := c.zones()
	if len(zones) == 0 || len(c.Members) == 1 {
		return nil
	}
	remedy := "run processes in at least three zones (on three machines, if each is a zone); " +
		"a spare in a zone without a member takes over after ten minutes, or else move one of these members there"
	if c.AutoRepair.Disabled {
		remedy = "run `palisadectl auto-repair on`, and " + remedy
	}
	for _, zone := range slices.Compact(slices.Sorted(maps.Values(zones))) {
		if stopped, members := c.dependsOn(zone); stopped > 0 {
			warnings = append(warnings, Warning{
				Kind:     WarnSharedZone,
				Problem:  fmt.Sprintf("too many members (%s) run in the same zone, %s", c.Label(members...), zone),
				Effect:   fmt.Sprintf("the loss of zone %s would stop the locks of %d of %d groups", zone, stopped, len(c.Groups)),
				NextStep: remedy,
			})
		}
	}
	var unknown []NodeID
	for _, m := range c.candidates() {
		if m.Zone == "" {
			unknown = append(unknown, m.ID)
		}
	}
	if len(unknown) > 0 {
		warnings = append(warnings, Warning{
			Kind:     WarnMissingZone,
			Problem:  fmt.Sprintf("some members (%s) have no zone", c.Label(unknown...)),
			Effect:   "each of them counts as a zone of its own",
			NextStep: "set PALISADE_ZONE on all members",
		})
	}
	return warnings
}
