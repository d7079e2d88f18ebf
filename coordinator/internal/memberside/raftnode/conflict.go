package raftnode

import (
	"sync"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

// A member that has lost acknowledged entries can split the history of a group:
//
//  1. B's directory is copied while B runs, and C stops.
//  2. A and B commit entries 11 to 20. A is paused.
//  3. B starts from the copy, and C starts. They elect B, and commit other entries from 11 on.
//  4. A resumes.
//
// Dragonboat assumes that this cannot happen. A answers B's entries by acknowledging its own commit
// index, 20, without comparing them, so B counts A for entries that A does not have. Depending on
// the lengths and terms of the logs, A then rejects B's entries forever, or appends them to its own
// history and serves a different state.
//
// So A compares each Replicate message and snapshot with its committed entries. If they differ, it
// ignores the sender, even after a restart, and reports the conflict. An operator must then recover
// the cluster. If a snapshot has replaced an entry, only the entry's term remains to compare, and A
// misses a conflict between entries of the same term. docs/reference/clusters.md states that
// limit.
//
// No replica gives up its data, because both sides see the same evidence. A may still consider
// itself the leader, so that C finds the same conflict in A's messages. Nor can a quorum decide. A
// store holds all groups of its member, and different histories may have the quorum in different
// groups.

// entryID identifies a log entry.
//
// Index and term do not suffice. In the history above, B may have voted for A in term 6 after the
// copy was taken. The copy does not remember that and wins term 6 itself, so both histories have
// entries of that term. But Dragonboat gives each proposal a random key.
type entryID struct {
	index, term uint64
	key         uint64 // 0 for the first entry of a term
	keyKnown    bool
}

func idOf(e *raftpb.Entry) entryID {
	return entryID{index: e.Index, term: e.Term, key: e.Key, keyKnown: true}
}

// recentCovered is the number of entries in recentEntries that replica.raftLog covers too.
const recentCovered = 32

// recentEntries holds the IDs of the last entries of a log: those that replica.raftLog does not
// cover yet, and a few more, so that most messages need no read from the log store. It is safe for
// concurrent use.
type recentEntries struct {
	mu  sync.Mutex
	ids []entryID // consecutive
}

// observe records an update that is about to be written. uncovered is the number of entries that
// replica.raftLog lacks.
func (re *recentEntries) observe(u *raftpb.Update, uncovered int) {
	re.mu.Lock()
	defer re.mu.Unlock()
	if !raftpb.IsEmptySnapshot(u.Snapshot) { // it replaces all entries
		re.ids = nil
	}
	for i := range u.EntriesToSave {
		id := idOf(&u.EntriesToSave[i])
		for len(re.ids) > 0 && re.ids[len(re.ids)-1].index >= id.index { // overwritten
			re.ids = re.ids[:len(re.ids)-1]
		}
		re.ids = append(re.ids, id)
	}
	re.ids = re.ids[max(0, len(re.ids)-uncovered-recentCovered):]
}

func (re *recentEntries) get(index uint64) (entryID, bool) {
	re.mu.Lock()
	defer re.mu.Unlock()
	if len(re.ids) == 0 || index < re.ids[0].index || index > re.ids[len(re.ids)-1].index {
		return entryID{}, false
	}
	return re.ids[index-re.ids[0].index], true
}

// termAt returns the term of r's durable entry at index, or false if it has none. r must be
// running.
func (r *replica) termAt(index uint64) (uint64, bool) {
	// A replica that is behind routinely gets announcements of entries that it lacks. Dragonboat
	// would log an error for each lookup past the end of the log.
	if _, last := r.raftLog.GetRange(); index > last {
		return 0, false
	}
	term, err := r.raftLog.Term(index)
	return term, err == nil && term != 0
}

// entryAt returns the ID of r's entry at index, or false if it has none. An entry above the
// commit index may since have been replaced. r must be running.
func (r *replica) entryAt(index uint64) (entryID, bool) {
	if index == 0 || index > r.tail.last.Load() {
		return entryID{}, false
	}
	if id, ok := r.recent.get(index); ok {
		return id, true
	}
	first, last := r.raftLog.GetRange()
	if index+1 == first { // only the term of the last compacted entry is known
		term, ok := r.termAt(index)
		return entryID{index: index, term: term}, ok
	}
	if index < first || index > last {
		return entryID{}, false
	}
	entries, err := r.raftLog.Entries(index, index+1, 0)
	if err != nil || len(entries) == 0 {
		return entryID{}, false
	}
	return idOf(&entries[0]), true
}

// contradicts reports whether no log can contain both theirs and r's entries up to commit, or r has
// another entry with the same index and term. It returns false if it cannot tell.
func (r *replica) contradicts(theirs entryID, commit uint64) bool {
	if theirs.index == 0 {
		return false
	}
	own, ok := r.entryAt(theirs.index)
	if ok && own.term == theirs.term {
		// It does not matter whether the entry is committed. Dragonboat would keep it either way.
		return own.keyKnown && theirs.keyKnown && own.key != theirs.key
	}
	if ok && theirs.index <= commit {
		return true
	}
	// The entry is above the commit index or has been compacted. Terms never decrease along a log.
	last, ok := r.entryAt(commit)
	if theirs.index > commit {
		return ok && theirs.term < last.term
	}
	return ok && theirs.term > last.term
}

// conflictsWith reports whether r has found a conflict in a message from peer, and so ignores it.
func (r *replica) conflictsWith(peer catalog.ReplicaID) bool {
	_, found := r.conflicts.Load(peer)
	return found
}

// recordConflict makes r ignore a peer whose log differs from its own at or before index.
func (r *replica) recordConflict(peer catalog.ReplicaID, index uint64) {
	if _, known := r.conflicts.LoadOrStore(peer, true); !known {
		r.log.Error("a peer's log conflicts with committed entries; a member has lost data or runs from a copy; see `palisadectl status`",
			"group", r.group, "peer", r.label(peer.Node()), "index", index)
		r.onChange()
	}
}

// addPreviousKey adds to a Replicate message the key of the entry that precedes its entries.
// Dragonboat does not use the two hints in such a message. The second repeats the index, because
// later rules may change LogIndex.
func addPreviousKey(r *replica, m *raftpb.Message) {
	if m.Type != raftpb.Replicate || !r.running.Load() {
		return
	}
	if id, ok := r.entryAt(m.LogIndex); ok && id.term == m.LogTerm && id.keyKnown {
		m.Hint = id.key
		m.HintHigh = id.index
	}
}

// detectConflict reports whether a Replicate message contradicts r's log.
//
// SAFETY. A false report would cut off a good replica. There is none unless a member has lost
// acknowledged state. The saved commit index covers only entries that were committed in the saved
// term or before. By Raft's Leader Completeness property, the leader of that term or a later one
// has them all. The leader of an earlier term may not, but Dragonboat ignores its messages. The
// entries are saved before the commit index that covers them is published, and never change
// afterwards. And by the Log Matching property, an index and a term identify one entry, committed
// or not.
func (mr *messageRules) detectConflict(r *replica, m *raftpb.Message) bool {
	state := r.saved.Load()
	if state == nil || m.Term < state.Term {
		return false
	}
	previous := entryID{index: m.LogIndex, term: m.LogTerm}
	if m.HintHigh == m.LogIndex {
		previous.key = m.Hint
		previous.keyKnown = true
	}
	if mr.checkEntry(r, m.From, previous, state.Commit) {
		return true
	}
	last := r.tail.last.Load()
	for i := range m.Entries {
		e := &m.Entries[i]
		if e.Index > last {
			break
		}
		// Two logs that differ in one entry differ in all later ones, so it suffices to compare the
		// last of the committed entries.
		if e.Index < state.Commit && i < len(m.Entries)-1 {
			continue
		}
		if mr.checkEntry(r, m.From, idOf(e), state.Commit) {
			return true
		}
	}
	return false
}

// detectSecondLeader reports whether a heartbeat is of a term in which r leads, and if so records a
// conflict. In the history above, the copy can vote again in A's term, and elect C. A and C then
// both count B for their quorums. In an idle group they send no entries, so detectConflict finds
// nothing.
func (r *replica) detectSecondLeader(heartbeat *raftpb.Message) bool {
	leader, leads := r.leader.get()
	if !leads || leader.Term != heartbeat.Term {
		return false
	}
	_, last := r.raftLog.GetRange()
	r.recordConflict(catalog.ReplicaID(heartbeat.From), last)
	return true
}

// detectSnapshotConflict is like detectConflict for a chunk. A snapshot is committed, so the term
// of its sender does not matter.
func (mr *messageRules) detectSnapshotConflict(r *replica, chunk *raftpb.Chunk) bool {
	state := r.saved.Load()
	if state == nil || chunk.Term == 0 {
		return false
	}
	return mr.checkEntry(r, chunk.From, entryID{index: chunk.Index, term: chunk.Term}, state.Commit)
}

// checkEntry reports whether a peer's entry contradicts r's log. If so, r begins to ignore the
// peer.
func (mr *messageRules) checkEntry(r *replica, from uint64, theirs entryID, commit uint64) bool {
	if !r.contradicts(theirs, commit) {
		return false
	}
	r.recordConflict(catalog.ReplicaID(from), theirs.index)
	return true
}

// committedInNewTerm reports whether r has committed an entry of a term that began after r started.
func (r *replica) committedInNewTerm() bool {
	state := r.saved.Load()
	if state == nil {
		return false
	}
	last, ok := r.entryAt(state.Commit)
	return ok && last.term > r.startTerm
}
