package host

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/gossip"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftnode"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// reconciler performs the local replica's part in the changes of one group.
type reconciler struct {
	group    statemachine.GroupID
	cfg      *Config
	log      *slog.Logger
	id       *datadir.Identity
	gate     *gossip.Gate
	node     *raftnode.Node
	reporter *reporter
	changed  *wait.Signal
}

// step does what the local replica's role requires. A leader changes the Raft membership or
// upgrades the group. A learner reports whether it has caught up. Progress in Raft, such as a
// learner applying entries, does not wake step, so it asks for a retry while a change is pending.
func (r *reconciler) step(ctx context.Context) (retry bool) {
	s := r.id.State()
	g := s.Catalog.Groups[r.group-1]
	assigned, _ := g.In(s.Store)
	local, running := r.node.Report(r.group)
	if err := r.storeConflicts(local); err != nil {
		return true // a shortage passes, and any other error stops the replicas
	}
	leads := local.Term != 0 // only a leader reports a term
	switch {
	case !running || local.ID != assigned.ID:
		// incarnation.replicaLoop has not started the assigned replica yet, or there is none.
	case leads && !g.Stable():
		r.reconfigure(ctx, g, local.ID)
		return true
	case leads:
		retry = r.upgrade(ctx, s.Catalog.MachineVersion)
	case !assigned.Voter && !assigned.Leaving:
		r.reporter.setProgress(r.group, catalog.ReplicaReport{ID: local.ID, CaughtUp: r.caughtUp(ctx)})
		r.throttle(ctx)
		return true
	}
	r.reporter.setProgress(r.group, catalog.ReplicaReport{})
	return retry
}

// storeConflicts makes the local replica's conflicts outlast a restart. Without this:
//
//  1. A and C have different entries of one term, and have compacted them. A finds the conflict by
//     the entry IDs that it has in memory, and the group stops.
//  2. An operator restarts the members. They can now compare only terms, which match.
//  3. The cluster looks healthy, but A and C have different lock tables.
func (r *reconciler) storeConflicts(local catalog.ReplicaReport) error {
	for _, peer := range local.Conflicts {
		conflict := catalog.Conflict{Group: r.group, Local: local.ID, Peer: peer}
		err := r.id.Update(func(s *datadir.State) bool {
			known := slices.Contains(s.Conflicts, conflict)
			s.Conflicts = append(slices.Clip(s.Conflicts), conflict)
			return !known
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// maxPolls is how many times per election timeout the reconcilers of all changing groups
// together may poll. A poll is a step that checks for progress with linearizable reads.
const maxPolls = 200

// throttle delays the next poll. Progress in any group wakes every reconciler, so dozens
// of changing groups would otherwise flood the members with linearizable reads.
func (r *reconciler) throttle(ctx context.Context) {
	var delay time.Duration
	for _, g := range r.id.State().Catalog.Groups {
		if !g.Stable() {
			delay += r.cfg.ElectionTimeout / maxPolls
		}
	}
	wait.Sleep(ctx, delay)
}

// catchUpReads is the number of consecutive reads that show that a learner keeps up.
const catchUpReads = 3

// caughtUp reports whether the local replica completes catchUpReads linearizable reads in a
// row, each within an election timeout.
func (r *reconciler) caughtUp(ctx context.Context) bool {
	for range catchUpReads {
		ctx, cancel := context.WithTimeout(ctx, r.cfg.effectiveElectionTimeout())
		err := r.node.Read(ctx, r.group, func(*statemachine.Machine) {})
		cancel()
		if err != nil {
			return false
		}
	}
	return true
}

// reconfigure reports the group's Raft membership and takes the next step, if any.
func (r *reconciler) reconfigure(ctx context.Context, g catalog.Group, leader catalog.ReplicaID) {
	m, err := r.node.Membership(ctx, r.group)
	if err != nil {
		return
	}
	// Raft remembers every ID that it has removed. Report only those that the catalog still lists.
	m.Removed = slices.DeleteFunc(m.Removed, func(id catalog.ReplicaID) bool {
		return !slices.ContainsFunc(g.Replicas, func(r catalog.Replica) bool { return r.ID == id })
	})
	r.reporter.setProgress(r.group, catalog.ReplicaReport{ID: leader, Membership: m})

	// The stored reports can be an exchange interval old. A step that relied on them could remove
	// a voter although another has failed since, and cost the quorum. Asking the peers is too
	// expensive for every poll, so the stored reports decide only whether to ask.
	reports := r.gate.Reports()
	if g.Next(r.group, leader, m, reports).Action == "" {
		r.throttle(ctx)
		return
	}
	// Ask only the peers that run a replica of this group.
	maps.DeleteFunc(reports, func(_ catalog.NodeID, report catalog.Report) bool { return report.Replicas[r.group].ID == 0 })
	step := g.Next(r.group, leader, m, refresh(ctx, r.gate, r.cfg, reports))
	if step.Action == "" {
		return
	}
	member := r.gate.Label(step.Replica.Node()) // the step may remove it
	r.cfg.Env.OnStep(string(step.Action))
	if err := r.node.Reconfigure(ctx, r.group, step, m.Index); err != nil {
		r.log.Debug("cannot reconfigure group", "group", r.group, "step", step.Action, "member", member, "cause", err)
		if step.Action == catalog.StepDown {
			wait.Sleep(ctx, r.cfg.ElectionTimeout) // each attempt can pause the group
		}
		return
	}
	r.cfg.Env.AfterStep(string(step.Action))
	r.log.Info("reconfigured group", "group", r.group, "step", step.Action, "member", member)
	r.changed.Broadcast()
}

// upgrade raises the group's machine version to the one that all members support.
func (r *reconciler) upgrade(ctx context.Context, version statemachine.Version) (retry bool) {
	behind := false
	_ = r.node.View(r.group, func(m *statemachine.Machine) { behind = m.Meta().Version < version })
	return behind && r.node.Commit(ctx, r.group, statemachine.Upgrade{Version: version}) != nil
}
