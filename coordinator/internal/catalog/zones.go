package catalog

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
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

// zoneWarnings names the zones whose loss would stop a group, and the members that lack a
// zone although others have one.
func (c *Catalog) zoneWarnings() (warnings []string) {
	zones := c.zones()
	if len(zones) == 0 || len(c.Members) == 1 {
		return nil
	}
	for _, zone := range slices.Compact(slices.Sorted(maps.Values(zones))) {
		outside := func(r Replica) bool { return zones[r.ID.Node()] != zone }
		stopped := count(c.Groups, func(g Group) bool { return !majority(g.voters(), outside) })
		if stopped > 0 {
			warnings = append(warnings, fmt.Sprintf("the loss of zone %s would stop %d of %d groups: run enough members in at least three zones", zone, stopped, len(c.Groups)))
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
