package raftnode

import (
	"github.com/lni/dragonboat/v4/raftpb"
)

// Replicas that have no leader tell each other their commit index. Raft does not need
// this, but Dragonboat does, because a membership change takes effect on a replica only
// when that replica applies it:
//
//  1. A leads the voters A, B and C. It appends the promotion of learner D at index 8,
//     and another entry at index 9.
//  2. B and C receive entry 8, learn that it is committed, and apply it. They now need
//     three votes of four.
//  3. D receives both entries, but not the commit index. A stops.
//  4. D refuses to vote for B or C, because its log is longer. It does not campaign,
//     because it still considers itself a learner. No leader is ever elected.
//
// A voter that missed the commit of a removal blocks the group in the same way: it
// campaigns, but needs a quorum of the old membership.
//
// So B sends D its term, its commit index and the term of the entry at that index. D
// passes them to Dragonboat as a Replicate message without entries. D then applies entry
// 8, campaigns and wins. messageRules.learnCommit explains why this is safe.

// announceCommitAfter is the number of consecutive checks without a leader after which
// a replica announces its commit index. groupWatcher checks once per election timeout, and
// the replica announces at every further check until it knows a leader. An announcement
// restarts the election timer of a replica that learns from it, so announcing at the first
// check could delay an ordinary election.
const announceCommitAfter = 2

// observeCommitted records the entries that Dragonboat passes on to be applied.
func (r *replica) observeCommitted(entries []raftpb.Entry) {
	for i := len(entries) - 1; i >= 0; i-- {
		if e := &entries[i]; e.IsUpdateEntry() {
			r.lastCommand.Store(e.Index)
			return
		}
	}
}

// announceCommit adds to out an announcement for each reachable replica of r's group.
func (w *groupWatcher) announceCommit(r *replica, out outbox[CommitMessage]) {
	state := r.saved.Load()
	if state == nil || state.Commit == 0 {
		return
	}
	// Suppose r has an uncommitted entry at index 9 and receives a snapshot at that index.
	// The saved commit index becomes 9 before r.raftLog learns of the snapshot. The term of
	// the old entry must not be announced, or a replica that also has that entry would
	// commit it. That cannot happen: the log store deletes all entries when it saves the
	// snapshot, so termAt finds no entry.
	entryTerm, ok := r.termAt(state.Commit)
	if !ok {
		return // the log has just changed; the next check tries again
	}
	for _, peer := range r.layout().Replicas {
		if peer.ID.Node() != r.id.Node() && !w.health.unreachable(peer.ID) {
			out.add(peer.ID.Node(), CommitMessage{Route: r.routeTo(peer.ID), Term: state.Term, Index: state.Commit, EntryTerm: entryTerm})
		}
	}
}
