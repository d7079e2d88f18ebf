package catalog

import (
	"slices"

	"github.com/palisade-go/palisade/statemachine"
)

// minVotersAfterRemoval is the fewest voters that a removal may leave.
//
// A replica changes its Raft configuration when it applies the change, and the log store
// does not sync the commit index. Suppose that one of two voters is removed and deletes its
// data, and the other then crashes. It may restart without knowing that the removal has
// committed, and wait forever for the vote of the deleted replica.
const minVotersAfterRemoval = 2

// Membership is the committed Raft configuration of a group. The lists are sorted.
type Membership struct {
	// Index is the log index of the last change. A step is submitted with it, and Raft
	// rejects the step if another change has committed since.
	Index    uint64      `cbor:"1,keyasint,omitzero"`
	Voters   []ReplicaID `cbor:"2,keyasint,omitzero"`
	Learners []ReplicaID `cbor:"3,keyasint,omitzero"`
	Removed  []ReplicaID `cbor:"4,keyasint,omitzero"` // Raft never adds these again; may omit replicas that are not in the catalog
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

// Next returns the step that moves m towards g, or the zero Step if none is needed or safe
// now. leader is the replica that will take the step, and must submit it with m.Index.
// Every step leaves a majority of the voters working according to reports. A stalled voter counts
// as one that is down.
func (g Group) Next(group statemachine.GroupID, leader ReplicaID, m Membership, reports Reports) Step {
	running := func(id ReplicaID) bool { return reports.working(group, g, id) }
	// leaving collects the voters that must go. ready collects the learners that may be promoted.
	var leaving, ready []ReplicaID
	for _, r := range g.Replicas {
		_, started := reports.replica(group, r.ID)
		voter := slices.Contains(m.Voters, r.ID)
		learner := slices.Contains(m.Learners, r.ID)
		removed := slices.Contains(m.Removed, r.ID)
		switch {
		case removed && !r.Leaving:
			// Only leaving replicas are removed, so an earlier leader had a newer catalog
			// than g. Wait for that catalog.
			return Step{}
		case removed, voter && !r.Leaving:
			// Raft already matches the catalog for this replica.
		case voter:
			leaving = append(leaving, r.ID)
		case r.Leaving:
			// Remove the replica even if Raft does not have it. An earlier AddLearner may
			// still be in flight, and would add a replica that no catalog lists any more.
			// The removal makes Raft refuse that ID.
			return Step{Remove, r.ID}
		case !learner && started:
			// A stall is no reason to wait. A learner is part of no quorum, and a replica can
			// make no progress until it is added.
			return Step{AddLearner, r.ID}
		case learner && reports.caughtUp(group, g, r.ID):
			// Wait until the catalog can no longer cancel the exchange; see exchange.go.
			if old, replaces := g.replica(r.Replaces); !replaces || old.Leaving {
				ready = append(ready, r.ID)
			}
		}
	}
	removable := func(id ReplicaID) bool {
		rest := slices.DeleteFunc(slices.Clone(m.Voters), func(v ReplicaID) bool { return v == id })
		return len(rest) >= minVotersAfterRemoval && majority(rest, running)
	}

	// Remove a leaving voter that is down before promoting its replacement. With three
	// voters of which one is down, promoting first would give four voters and a quorum of
	// three, so the group would depend on the new replica as well as on both others.
	//
	// But keep the voter if its replacement has failed since the mark. If a second voter is lost
	// then, only the return of the first can restore the quorum.
	for _, id := range leaving {
		replacement, _ := g.replacement(id)
		if !running(id) && id != leader && slices.Contains(ready, replacement.ID) && removable(id) {
			return Step{Remove, id}
		}
	}
	// Two voters need each other for every commit. When a group grows from one voter, it
	// therefore promotes no learner until two have caught up, so that the second promotion
	// can follow at once.
	if len(ready) > 0 && len(m.Voters)+len(ready) >= minReplicas && majority(slices.Concat(m.Voters, ready[:1]), running) {
		return Step{Promote, ready[0]}
	}
	// Any other leaving voter goes once its own replacement votes. It must not wait for other
	// learners. Suppose that D is being added and never catches up. Each time that C loses its
	// store, the group would gain a voter and keep the lost one, until it had no quorum.
	//
	// A voter without a replacement goes if minReplicas voters remain. It also goes if the catalog
	// wants fewer replicas, because its store must then delete it before it can take a new one.
	id, ok := find(leaving, func(id ReplicaID) bool {
		if replacement, replaced := g.replacement(id); replaced {
			return slices.Contains(m.Voters, replacement.ID) && removable(id)
		}
		return len(m.Voters) > min(len(g.wanted()), minReplicas) && removable(id)
	})
	switch {
	case !ok:
		return Step{}
	case id == leader: // the next leader removes it
		return Step{StepDown, id}
	}
	return Step{Remove, id}
}

// ProvesRollback reports whether c shows that store, whose catalog is old, is an outdated copy of a
// sole voter.
//
// Suppose that a cluster grows from one member to three, and the first member is then
// restored from a backup that predates the growth. Its log says that it is the only voter,
// so it elects itself and ignores the other two, and both sides could grant the same key.
//
// A member that merely missed some catalogs cannot look like this. A sole voter is the
// leader, so it adds the other voters itself, and it stores the catalog that lists them
// before it does. If c has such a voter and old does not list it, store has lost that write.
func (c *Catalog) ProvesRollback(old *Catalog, store StoreID) bool {
	if old == nil || old.ID != c.ID {
		return false
	}
	for i, g := range old.Groups {
		if _, hosted := g.In(store); hosted && len(g.Replicas) == 1 &&
			slices.ContainsFunc(c.Groups[i].Replicas, func(r Replica) bool { return r.Voter && r.Store != store }) {
			return true
		}
	}
	return false
}
