package catalog

import (
	"slices"

	"github.com/palisade-go/palisade/statemachine"
)

// Membership is the committed Raft configuration of a group. The lists are sorted.
type Membership struct {
	// Index is the log index of the last change. Raft rejects a step that names another.
	Index    uint64
	Voters   []ReplicaID
	Learners []ReplicaID
	Removed  []ReplicaID // barred permanently; may omit replicas that are not in the catalog
}

// Action is a kind of Step.
type Action string

// The actions. The zero value means that no step is possible now.
const (
	AddLearner Action = "add learner"
	Promote    Action = "promote learner"
	Remove     Action = "remove replica"
	StepDown   Action = "transfer leadership"
)

// Step is one change to a group's Raft configuration.
type Step struct {
	Action  Action
	Replica ReplicaID
}

// Next returns the step that moves m towards g. It must be submitted with m.Index.
// Every step leaves a majority of the voters running according to reports.
func (g Group) Next(group statemachine.GroupID, leader ReplicaID, m Membership, reports Reports) Step {
	running := func(id ReplicaID) bool {
		_, ok := reports.replica(group, id)
		return ok
	}
	var leaving, ready, behind []ReplicaID
	for _, r := range g.Replicas {
		report, _ := reports.replica(group, r.ID)
		voter := slices.Contains(m.Voters, r.ID)
		learner := slices.Contains(m.Learners, r.ID)
		removed := slices.Contains(m.Removed, r.ID)
		switch {
		case removed && !r.Leaving:
			return Step{} // the catalog is outdated
		case removed, voter && !r.Leaving:
		case voter:
			leaving = append(leaving, r.ID)
		case r.Leaving:
			return Step{Remove, r.ID} // even if it is absent, to bar a delayed AddLearner
		case !learner && running(r.ID):
			return Step{AddLearner, r.ID}
		case learner && report.CaughtUp:
			ready = append(ready, r.ID)
		default:
			behind = append(behind, r.ID)
		}
	}
	// A sole survivor could forget the removal in a crash and then wait for the other vote.
	removable := func(id ReplicaID) bool {
		rest := slices.DeleteFunc(slices.Clone(m.Voters), func(v ReplicaID) bool { return v == id })
		return len(rest) >= 2 && majority(rest, running)
	}

	// A voter that is down goes before its replacement is promoted, which keeps the quorum
	// small. It stays until the replacement has caught up, in case it returns.
	for _, id := range leaving {
		replaced := len(leaving) > len(behind) && !slices.ContainsFunc(behind, func(b ReplicaID) bool { return b.Node() == id.Node() })
		if !running(id) && replaced && removable(id) {
			return Step{Remove, id}
		}
	}
	// A sole voter waits for two learners, so that the group has two voters only briefly.
	if len(ready) > 0 && len(m.Voters)+len(ready) >= minReplicas && majority(slices.Concat(m.Voters, ready[:1]), running) {
		return Step{Promote, ready[0]}
	}
	id, ok := find(leaving, removable)
	switch {
	case !ok || len(ready)+len(behind) > 0:
		return Step{}
	case id == leader:
		return Step{StepDown, id}
	}
	return Step{Remove, id}
}

// ProvesRollback reports whether c shows that dir, which stores old, is an outdated copy
// of a sole voter. Such a copy elects itself and ignores the other voters. The real
// directory must have stored a catalog with their replicas before it added them.
func (c *Catalog) ProvesRollback(old *Catalog, dir DirectoryID) bool {
	if old == nil || old.ID != c.ID {
		return false
	}
	for i, g := range old.Groups {
		if _, hosted := g.In(dir); hosted && len(g.Replicas) == 1 &&
			slices.ContainsFunc(c.Groups[i].Replicas, func(r Replica) bool { return r.Voter && r.Directory != dir }) {
			return true
		}
	}
	return false
}
