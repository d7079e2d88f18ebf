package raftnode

import (
	"slices"
	"sync/atomic"

	"github.com/lni/dragonboat/v4/raftpb"
)

// logTail tracks the end of a replica's log, which may not be synced yet; see logWriter. It
// performs no I/O. Only the replica's step worker may call its methods, but any goroutine may read
// the indexes.
type logTail struct {
	// last is the index of the last entry that was passed to logWriter, and durable that of the
	// last one that is synced. Both fall if entries are overwritten.
	last, durable atomic.Uint64

	lastTerm uint64         // of the entry at last; 0 if that is from an earlier start
	state    raftpb.State   // the last one that was passed to logWriter
	held     raftpb.Message // the acknowledgment that waits for a sync; its LogIndex is 0 if there is none
}

// init records what the log store has when the replica starts.
func (t *logTail) init(state raftpb.State, last uint64) {
	t.state = state
	t.last.Store(last)
	t.durable.Store(last)
}

// take returns the part of u that has not been written yet, and reports whether the step worker may
// continue before it is synced. That is so only if it appends ordinary entries or raises the commit
// index.
//
// SAFETY. hideUnsynced holds back only acknowledgments and applies, and compares only indexes. So
// all other updates must be waited for:
//
//   - Dragonboat sends a vote as soon as SaveRaftState returns. After a power loss, the replica
//     could vote again in that term.
//   - B has synced entry 11 of term 4, and the leader of term 5 overwrites it. Index 11 would count
//     as durable, so B would acknowledge an entry that it can lose. A snapshot replaces entries in
//     the same way.
//
// Membership changes wait too. They are rare, and the rules for them then need not consider
// background writes.
func (t *logTail) take(u *raftpb.Update) (unwritten raftpb.Update, ordinary bool) {
	entries, appends := t.newEntries(u.EntriesToSave)
	unwritten = raftpb.Update{ShardID: u.ShardID, ReplicaID: u.ReplicaID, State: u.State, Snapshot: u.Snapshot, EntriesToSave: entries}
	if last, ok := lastOf(&unwritten); ok {
		t.last.Store(last.index)
		t.lastTerm = last.term
	}
	previous := t.state
	if !raftpb.IsEmptyState(u.State) {
		t.state = u.State
	}
	sameVote := t.state.Term == previous.Term && t.state.Vote == previous.Vote
	changesMembership := slices.ContainsFunc(entries, func(e raftpb.Entry) bool { return e.IsConfigChange() })
	return unwritten, appends && sameVote && !changesMembership && raftpb.IsEmptySnapshot(u.Snapshot)
}

// newEntries returns the offered entries that follow t.last. If they do not continue the log, it
// returns all of them and false.
func (t *logTail) newEntries(offered []raftpb.Entry) (entries []raftpb.Entry, appends bool) {
	last := t.last.Load()
	known := upTo(offered, last)
	if len(known) == 0 {
		return offered, true
	}
	// By Raft's Log Matching property, the earlier entries are unchanged if the last one is.
	if e := &known[len(known)-1]; e.Index != last || e.Term != t.lastTerm {
		return offered, false
	}
	return offered[len(known):], true
}

// hideUnsynced edits u, so that Dragonboat neither acknowledges nor applies an entry that is not
// synced.
//
// SAFETY. Dragonboat keeps the entries above StableLogTo in memory, and offers them again in its
// next step. It applies committed entries before SaveRaftState only if it offers none of them for
// saving, so every unsynced one can still be removed here.
func (t *logTail) hideUnsynced(u *raftpb.Update) {
	// Read the index once. Suppose that B reported entry 10 as saved, a sync ended, and B
	// acknowledged 11. The next heartbeat could commit 11, which detectRollback would find beyond
	// B's log.
	durable := t.durable.Load()
	if synced := upTo(u.EntriesToSave, durable); len(synced) < len(u.EntriesToSave) {
		u.EntriesToSave = synced
		last := lastID(synced)
		u.UpdateCommit.StableLogTo = last.index
		u.UpdateCommit.StableLogTerm = last.term
	}
	if synced := upTo(u.CommittedEntries, durable); len(synced) < len(u.CommittedEntries) {
		u.CommittedEntries = synced
		u.UpdateCommit.Processed = lastID(synced).index
		u.MoreCommittedEntries = false // or the worker would step without pause until the sync ends
	}
	t.holdAcknowledgments(u, durable)
}

// holdAcknowledgments removes from u the acknowledgments above durable. Whenever more entries are
// synced, it adds one for as much of the highest as they cover.
//
// SAFETY. Otherwise:
//
//  1. B acknowledges entry 11 before its sync, and leader A commits it. C does not have it.
//  2. B loses power and restarts without the entry. A stops.
//  3. B and C elect a leader that lacks a committed entry.
func (t *logTail) holdAcknowledgments(u *raftpb.Update, durable uint64) {
	if t.held.Term != t.state.Term { // the new leader may overwrite the entries
		t.held = raftpb.Message{}
	}
	u.Messages = slices.DeleteFunc(u.Messages, func(m raftpb.Message) bool {
		early := isAcknowledgment(&m) && m.LogIndex > durable
		if early && m.Term == t.state.Term && m.LogIndex > t.held.LogIndex {
			t.held = m
		}
		return early
	})
	newlySynced := len(upTo(u.EntriesToSave, durable)) > 0
	if t.held.LogIndex == 0 || !newlySynced {
		return
	}
	synced := t.held
	synced.LogIndex = min(t.held.LogIndex, durable)
	u.Messages = append(u.Messages, synced)
	if t.held.LogIndex <= durable {
		t.held = raftpb.Message{}
	}
}

func isAcknowledgment(m *raftpb.Message) bool { return m.Type == raftpb.ReplicateResp && !m.Reject }

// upTo returns those of the consecutive entries whose index is at most last.
func upTo(entries []raftpb.Entry, last uint64) []raftpb.Entry {
	if len(entries) == 0 || last < entries[0].Index {
		return nil
	}
	return entries[:min(last-entries[0].Index+1, uint64(len(entries)))]
}

// lastID returns the ID of the last of entries, or the zero value.
func lastID(entries []raftpb.Entry) entryID {
	if len(entries) == 0 {
		return entryID{}
	}
	return idOf(&entries[len(entries)-1])
}

// lastOf returns the end of the log after u, or false if u does not change the log.
func lastOf(u *raftpb.Update) (entryID, bool) {
	if len(u.EntriesToSave) > 0 {
		return lastID(u.EntriesToSave), true
	}
	return entryID{index: u.Snapshot.Index, term: u.Snapshot.Term}, !raftpb.IsEmptySnapshot(u.Snapshot)
}
