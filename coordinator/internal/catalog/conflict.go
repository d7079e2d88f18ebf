package catalog

import (
	"fmt"
	"slices"

	"github.com/palisade-go/palisade/statemachine"
)

// Conflict records that the replica Local ignores Peer, whose log contradicts its own.
type Conflict struct {
	Group       statemachine.GroupID
	Local, Peer ReplicaID
}

// conflicting returns the members of a group whose replicas report a conflicting log, and those
// that they name. Such a group has had two histories, and counts as having no quorum; see
// raftnode/conflict.go.
func (c *Catalog) conflicting(group statemachine.GroupID, reports Reports) (nodes []NodeID) {
	for _, r := range c.Groups[group-1].Replicas {
		report, _ := reports.replica(group, r.ID)
		for _, peer := range report.Conflicts {
			nodes = append(nodes, r.ID.Node(), peer.Node())
		}
	}
	slices.Sort(nodes)
	return slices.Compact(nodes)
}

// conflictProblem describes a conflict in a group that has a replica on node, or returns "". It
// takes precedence over the other problems of a running member, because replicas that ignore each
// other also look stalled.
func (c *Catalog) conflictProblem(node NodeID, reports Reports) string {
	if _, running := reports[node]; !running {
		return ""
	}
	for i, g := range c.Groups {
		if nodes := c.conflicting(groupID(i), reports); len(nodes) > 0 && g.hasReplicaOn(node) {
			return fmt.Sprintf("the logs of %s conflict in group %d, because a member has run from a copy or a backup: %s",
				c.Label(nodes...), groupID(i), c.recoveryAdvice())
		}
	}
	return ""
}
