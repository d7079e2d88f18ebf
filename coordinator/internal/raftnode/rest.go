package raftnode

import (
	"context"
	"time"

	"github.com/palisade-go/palisade/statemachine"
)

// A group that nobody uses rests: its replicas send no heartbeats and stand for no
// election, which is most of what an idle cluster costs. The engine calls it
// quiescence. A follower rests after twenty election timeouts in which it got no message
// but heartbeats and asked for no read, and tells the others, who rest with it. A leader
// rests only so: while a follower is awake it tells the leader once in an election timeout
// how much memory its log takes. A message or a read wakes a replica.
//
// A group in which anybody has a lease or waits must not rest: without a leader nothing
// expires, so one that dies has to be replaced at once. Nor does the engine wake a group
// whenever it should. A proposal does not wake the replica that it is made at: if the
// leader is well it wakes that, and with it the others, but if it has died at rest nobody
// would ever replace it. So each node looks at its groups once in an election timeout,
// and wakes those
//   - that somebody uses, and in which nothing happens for a while,
//   - in which something was proposed here, and nothing was applied,
//   - whose leader is not known or not reached, or is this node without a majority,
//   - that this node leads, when a member is reached again: it may have led the group before,
//     and not know that it was replaced.

// wakeAfter is after how many looks, from the first that finds nothing new applied, a
// group is woken that must not rest: early enough that some attempts may fail.
const wakeAfter = 3

// groupWatch is how a node keeps one group from resting when it must not.
type groupWatch struct {
	applied uint64 // at the last look
	calm    int    // looks since then, or since the group was woken
}

// look reports whether the group has to be woken. Wanted: something was proposed since
// the last look, there is no leader to be seen, or another node may take itself for the
// leader. Occupied: somebody has a lease or waits. A group in which something was applied
// is awake for long.
func (w *groupWatch) look(applied uint64, wanted, occupied bool) bool {
	if applied != w.applied {
		w.applied, w.calm = applied, 0
		return false
	}
	w.calm++
	if !wanted && (!occupied || w.calm < wakeAfter) {
		return false
	}
	w.calm = 0
	return true
}

// watchGroups looks at all groups until ctx ends. It waits for no group, so that one
// that is stuck delays no other.
func (n *Node) watchGroups(ctx context.Context) {
	ticker := time.NewTicker(n.cfg.ElectionTimeout)
	defer ticker.Stop()
	watches := make([]groupWatch, len(n.replicas))
	away := make(map[statemachine.NodeID]bool)
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		returned := n.returned(away)
		for i, r := range n.replicas {
			leader, leads := r.leads()
			wanted := r.asked.Swap(false) || !n.sees(leader.Leader) || leads && returned
			if watches[i].look(r.counters.applied.Load(), wanted, r.occupied()) {
				n.wake(r)
			}
		}
	}
}

// sees reports whether a leader is there, as far as can be seen from here: another node
// that is reached, or this one with a majority.
func (n *Node) sees(leader statemachine.NodeID) bool {
	if leader != n.cfg.Node {
		return leader != 0 && !n.cfg.Unreachable(leader)
	}
	unreached := 0
	for _, member := range n.cfg.Members {
		if member != n.cfg.Node && n.cfg.Unreachable(member) {
			unreached++
		}
	}
	return 2*unreached < len(n.cfg.Members)
}

// returned reports whether a member is reached that was away at the last look. It updates
// away.
func (n *Node) returned(away map[statemachine.NodeID]bool) bool {
	returned := false
	for _, member := range n.cfg.Members {
		unreached := member != n.cfg.Node && n.cfg.Unreachable(member)
		returned = returned || away[member] && !unreached
		away[member] = unreached
	}
	return returned
}

// occupied reports whether anybody has a lease or waits in the group, and true while
// something is being applied.
func (r *replica) occupied() bool {
	if !r.mu.TryRLock() {
		return true
	}
	defer r.mu.RUnlock()
	stats := r.machine.Stats()
	return stats.Leases > 0 || stats.Waiters > 0
}

// wake wakes the replica of a group here, and the others with the heartbeat that the
// leader answers with: it is a read, for whose end nobody waits. The engine refuses it
// when it is busy, and is awake then.
func (n *Node) wake(r *replica) {
	if !n.gate.enter() {
		return
	}
	defer n.gate.leave()
	_, _ = n.host.ReadIndex(uint64(r.group), 2*n.cfg.ElectionTimeout)
}
