package catalog

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// zonePattern matches the values of Kubernetes labels, and so the zone names of the common clouds.
var zonePattern = regexp.MustCompile(`^[A-Za-z0-9._-]{0,63}$`)

// CheckZone returns an error unless zone is empty or a valid name.
func CheckZone(zone string) error {
	if !zonePattern.MatchString(zone) {
		return fmt.Errorf("%.64q: must be at most 63 letters, digits, '.', '_' or '-'", zone)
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

// zoneWarnings names the groups that the loss of one zone would stop, and the members that lack a
// zone although others have one.
func (c *Catalog) zoneWarnings() (warnings []string) {
	zones := c.zones()
	if len(zones) == 0 || len(c.Members) == 1 {
		return nil
	}
	for _, zone := range slices.Compact(slices.Sorted(maps.Values(zones))) {
		var stopped []int
		for i, g := range c.Groups {
			voters := count(g.Replicas, func(r Replica) bool { return r.Voter })
			inside := count(g.Replicas, func(r Replica) bool { return r.Voter && zones[r.ID.Node()] == zone })
			if 2*inside >= voters {
				stopped = append(stopped, int(groupID(i)))
			}
		}
		if len(stopped) > 0 {
			warnings = append(warnings, fmt.Sprintf("the loss of zone %s would stop %s: run enough members in at least three zones", zone, formatGroups(stopped)))
		}
	}
	var unknown []NodeID
	for _, m := range c.candidates() {
		if m.Zone == "" {
			unknown = append(unknown, m.ID)
		}
	}
	if len(unknown) > 0 {
		warnings = append(warnings, fmt.Sprintf("each member without a zone (%s) counts as a zone of its own: set Config.Zone on all members", c.Label(unknown...)))
	}
	return warnings
}

// formatGroups formats sorted group IDs as in "group 4" or "groups 1-3,7".
func formatGroups(groups []int) string {
	if len(groups) == 1 {
		return fmt.Sprint("group ", groups[0])
	}
	var ranges []string
	for len(groups) > 0 {
		n := 1
		for n < len(groups) && groups[n] == groups[0]+n {
			n++
		}
		if n == 1 {
			ranges = append(ranges, fmt.Sprint(groups[0]))
		} else {
			ranges = append(ranges, fmt.Sprintf("%d-%d", groups[0], groups[n-1]))
		}
		groups = groups[n:]
	}
	return "groups " + strings.Join(ranges, ",")
}
