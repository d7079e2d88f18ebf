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
// 8, campaigns and wins. This is safe for three reasons:
//
//   - Dragonboat raises the commit index only if D's entry at that index has the same
//     term. By Raft's Log Matching property, D's log then equals B's up to that index,
//     and all of those entries are committed.
//   - The message carries B's term, which is at least the term in which the entry was
//     committed. Dragonboat adopts a higher term and ignores a message with a lower one.
//     D therefore follows only leaders that have the entry. Without the term, D could
//     still follow a deposed leader that has other entries at those indexes. Dragonboat
//     answers a Replicate message from below its commit index by acknowledging that
//     index, without comparing entries. The deposed leader would count D toward a quorum
//     for entries that D does not have.
//   - The message names no sender. D does not take B for the leader, and its response
//     goes nowhere, so no leader counts it.

// announceCommitAfter is the number of consecutive checks without a leader after which
// a replica announces its commit index. watchGroups checks once per election timeout, and
// the replica announces at every further check until it knows a leader. An announcement
// restarts the election timer of a replica that learns from it, so announcing at the first
// check could delay an ordinary election.
const announceCommitAfter = 2

// isCommitAnnouncement reports whether m was sent by announceCommit. Dragonboat's own
// NoOP messages carry only a term.
func isCommitAnnouncement(m raftpb.Message) bool {
	return m.Type == raftpb.NoOP && m.Commit != 0
}

// observeSaved records the term and commit index that the log store has saved.
func (gs groupTable) observeSaved(updates []raftpb.Update) {
	for i := range updates {
		u := &updates[i]
		if r := gs.find(u.ShardID, u.ReplicaID); r != nil && !raftpb.IsEmptyState(u.State) {
			state := u.State
			r.saved.Store(&state)
		}
	}
}

// announceCommit adds to out an announcement for each reachable replica of r's group.
func (n *Node) announceCommit(r *replica, out outbox) {
	state := r.saved.Load()
	if state == nil || state.Commit == 0 {
		return
	}
	// Suppose r has an uncommitted entry at index 9 and receives a snapshot at that index.
	// The saved commit index becomes 9 before raftLog learns of the snapshot. The term of the
	// old entry must not be announced, or a replica that also has it would commit it. Term
	// fails instead, because the log store deletes all entries when it saves the snapshot.
	entryTerm, err := r.raftLog.Term(state.Commit)
	if err != nil {
		return // the log has just changed; the next check tries again
	}
	for _, peer := range r.layout().Replicas {
		if !n.unreachable(peer.ID) {
			out.add(r, peer.ID, raftpb.Message{Type: raftpb.NoOP, Term: state.Term, Commit: state.Commit, LogTerm: entryTerm})
		}
	}
}

// learnCommit returns the message that makes r adopt an announced commit index. It
// returns false if r would learn nothing.
func (r *replica) learnCommit(announcement raftpb.Message) (raftpb.Message, bool) {
	index := announcement.Commit
	if state := r.saved.Load(); state == nil || state.Commit >= index {
		return raftpb.Message{}, false
	}
	// Dragonboat considers an entry that it lacks to have term 0. A LogTerm of 0 would match
	// such an entry, and Dragonboat would panic on a commit index past the end of its log.
	entryTerm, err := r.raftLog.Term(index)
	if err != nil || entryTerm == 0 || entryTerm != announcement.LogTerm {
		return raftpb.Message{}, false
	}
	return raftpb.Message{
		Type:     raftpb.Replicate,
		ShardID:  uint64(r.group),
		To:       uint64(r.id),
		Term:     announcement.Term,
		LogIndex: index,
		LogTerm:  entryTerm,
		Commit:   index,
	}, true
}
