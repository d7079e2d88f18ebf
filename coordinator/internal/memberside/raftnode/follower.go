package raftnode

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// Dragonboat has no flow control for log entries. Suppose that follower C is 20 MiB behind leader
// A, on a link that carries 1 MiB per second:
//
//  1. A sends C all 20 MiB in one message.
//  2. A sends them again for each heartbeat response, because C has not acknowledged them yet.
//     The copies fill A's memory and the link.
//  3. A's later heartbeats wait behind the copies, so C campaigns.
//
// A leader therefore tracks each follower's overdue entries: those that the follower has not
// acknowledged, although they are committed or are being sent again. While they are few,
// messages take Raft's stream unchanged. A follower that a commit waits for normally has none.
// Otherwise the entries take a catch-up stream, which delays no heartbeat, one message at a time.
//
// One such message can be wasted. C commits an entry, and stops before A has its acknowledgment.
// A's first message after the restart begins with that entry. Raft ignores a message that begins
// with a committed entry, and answers with the commit index, so A sends the other entries again.

const (
	// slowLinkBytesPerSecond is the slowest link on which catching up must cause no election, 1
	// Mbit/s.
	slowLinkBytesPerSecond = 125_000
	// catchUpBytes is how much Dragonboat reads from the log for one message. A follower catches
	// up by at most this much per round trip.
	catchUpBytes = 1 << 20
	// catchUpIdleElections is how long a follower still counts as catching up after a response, in
	// election timeouts. It applies to the response to a catch-up message, and to all responses of
	// a follower that has needed a snapshot. The next response normally follows within a tick.
	catchUpIdleElections = 10
)

// maxOverdueBytes returns the limit for the overdue entries of all groups on Raft's stream to one
// peer. Heartbeats wait behind them, on a slow link for a third of the election timeout.
func (t timing) maxOverdueBytes() int {
	return int(slowLinkBytesPerSecond * t.election.Seconds() / 3)
}

// peerOverdueBytes returns the size of the overdue entries on Raft's stream to a peer, in the
// groups other than except's.
func (gs groupTable) peerOverdueBytes(peer statemachine.NodeID, except *replica) (bytes int) {
	for r := range gs.replicas {
		leader, leads := r.leader.get()
		if !leads || r == except {
			continue
		}
		for _, assigned := range r.layout().Replicas {
			if assigned.ID.Node() != peer {
				continue
			}
			if f := r.followers.find(assigned.ID, leader.Term); f != nil {
				bytes += f.lastOverdueBytes()
			}
		}
	}
	return bytes
}

// followerTable holds what a replica knows about its followers in the latest term. The zero value
// is ready for use, and it is safe for concurrent use.
type followerTable struct {
	mu        sync.Mutex
	term      uint64
	followers map[catalog.ReplicaID]*follower
}

// setTerm forgets the followers of earlier terms, which ends the transfers to them. The new leader
// starts its own, and they would compete for the link.
func (t *followerTable) setTerm(term uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.setTermLocked(term)
}

func (t *followerTable) setTermLocked(term uint64) {
	if term > t.term {
		t.term = term
		t.resetLocked()
	}
}

// reset forgets all followers, and ends the transfers to them.
func (t *followerTable) reset() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.resetLocked()
}

func (t *followerTable) resetLocked() {
	for _, f := range t.followers {
		f.cancel()
	}
	clear(t.followers)
}

// get returns a follower of term, and adds it if necessary. It returns nil if the term is over.
func (t *followerTable) get(id catalog.ReplicaID, term uint64) *follower {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.setTermLocked(term)
	if term < t.term {
		return nil
	}
	if t.followers == nil {
		t.followers = map[catalog.ReplicaID]*follower{}
	}
	if t.followers[id] == nil {
		t.followers[id] = newFollower(id)
	}
	return t.followers[id]
}

// find is like get, but returns nil instead of adding a follower.
func (t *followerTable) find(id catalog.ReplicaID, term uint64) *follower {
	t.mu.Lock()
	defer t.mu.Unlock()
	if term != t.term {
		return nil
	}
	return t.followers[id]
}

// forEach calls fn with each follower and its term. fn must not use t.
func (t *followerTable) forEach(fn func(f *follower, term uint64)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, f := range t.followers {
		fn(f, t.term)
	}
}

// retainAfter returns the index after which the followers that are catching up need the log. It
// returns false if there are none.
//
// The index is the last one that the follower has acknowledged. A follower that needs a snapshot is
// behind the start of the log, so the whole log is retained.
func (t *followerTable) retainAfter() (index uint64, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, f := range t.followers {
		if match, catchingUp := f.progress(); catchingUp && (!ok || match < index) {
			index = match
			ok = true
		}
	}
	return index, ok
}

// follower is a leader's record of another replica, which may be a learner, during one term. It is
// safe for concurrent use.
type follower struct {
	id     catalog.ReplicaID
	ctx    context.Context // ends when the followerTable forgets the follower
	cancel context.CancelFunc

	snapshotBackoff wait.Backoff // used only between beginSnapshot and endSnapshot

	mu       sync.Mutex
	match    uint64        // the highest index that the follower has acknowledged
	sent     uint64        // the highest index that was sent on Raft's stream
	inFlight []sentEntries // unacknowledged messages on Raft's stream, by increasing index
	overdue  int           // bytes of inFlight that were overdue at the last message

	catchUp       *catchUp  // nil unless one awaits its response
	lastHeartbeat time.Time // see acceptHeartbeatResp

	snapshot       chan struct{} // closed when the snapshot transfer ends; nil if there is none
	neededSnapshot bool          // at any time since this record was added; see extendRetention
	retainUntil    time.Time     // the follower counts as catching up until then, even without a transfer
}

// catchUp is a message for the catch-up stream.
type catchUp struct {
	message    raftpb.Message // has entries, and is not modified
	answered   chan struct{}  // closed when the follower has acknowledged it, or has rejected a follow-up
	partial    chan struct{}  // receives a value when the follower has acknowledged only some of the entries
	connected  atomic.Bool    // the stream was open; the log is not retained for a follower that is down
	followedUp atomic.Bool    // a follow-up has been sent
}

// sentEntries describes the entries of a message.
type sentEntries struct {
	last  uint64 // index
	bytes int
}

func newFollower(id catalog.ReplicaID) *follower {
	ctx, cancel := context.WithCancel(context.Background())
	return &follower{id: id, ctx: ctx, cancel: cancel}
}

// progress returns the highest acknowledged index, and reports whether the follower is catching up.
func (f *follower) progress() (match uint64, catchingUp bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.match, f.receivingEntriesLocked() || f.snapshot != nil || time.Now().Before(f.retainUntil)
}

// receivingEntries reports whether a catch-up message is on its way to the follower.
func (f *follower) receivingEntries() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.receivingEntriesLocked()
}

func (f *follower) receivingEntriesLocked() bool {
	return f.catchUp != nil && f.catchUp.connected.Load()
}

// A replicateAction says what to do with a Replicate message.
type replicateAction int

const (
	actionSend    replicateAction = iota // send it on Raft's stream
	actionCatchUp                        // send it on the catch-up stream
	actionDrop                           // an earlier catch-up message awaits its response
)

// overdueBytesWith returns the size that the overdue entries on Raft's stream would have with m.
func (f *follower) overdueBytesWith(m *raftpb.Message) (bytes int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	isResent := m.LogIndex < f.sent
	for _, sent := range f.inFlight {
		if sent.last > m.Commit && !isResent {
			break
		}
		bytes += sent.bytes
	}
	for i := range m.Entries {
		if m.Entries[i].Index > max(m.Commit, f.sent) {
			break
		}
		bytes += m.Entries[i].Size()
	}
	return bytes
}

func (f *follower) lastOverdueBytes() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.overdue
}

// chooseAction decides how to send a Replicate message, and may remove entries from it. overdue is
// the result of overdueBytesWith, and fits says whether Raft's stream has room for that many bytes.
// The second result is set for actionCatchUp.
func (f *follower) chooseAction(m *raftpb.Message, overdue int, fits bool) (replicateAction, *catchUp) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.catchUp != nil {
		return actionDrop, nil
	}
	if len(m.Entries) == 0 {
		return actionSend, nil
	}
	if fits {
		f.recordSentLocked(m.Entries, overdue)
		return actionSend, nil
	}

	// Dragonboat may have queued a copy of the last catch-up message before the response arrived.
	for len(m.Entries) > 0 && m.Entries[0].Index <= f.match {
		m.LogIndex = m.Entries[0].Index
		m.LogTerm = m.Entries[0].Term
		m.Entries = m.Entries[1:]
	}
	if len(m.Entries) == 0 {
		return actionSend, nil
	}
	// The follower may reject entries that do not follow the acknowledged ones. If its log has
	// diverged, it rejects one message for each divergent entry. A message without entries gets
	// the same response, after which Dragonboat sends the entries again.
	if m.LogIndex > f.match {
		m.Entries = nil
		return actionSend, nil
	}

	f.catchUp = &catchUp{message: *m, answered: make(chan struct{}), partial: make(chan struct{}, 1)}
	f.catchUp.message.Entries = slices.Clone(m.Entries)
	return actionCatchUp, f.catchUp
}

func (f *follower) recordSentLocked(entries []raftpb.Entry, overdue int) {
	last := entries[len(entries)-1].Index
	if last <= f.match {
		return
	}
	bytes := 0
	for i := range entries {
		bytes += entries[i].Size()
	}
	f.overdue = overdue
	f.sent = max(f.sent, last)
	if n := len(f.inFlight); n > 0 && last <= f.inFlight[n-1].last {
		f.inFlight[n-1].bytes += bytes
		return
	}
	f.inFlight = append(f.inFlight, sentEntries{last: last, bytes: bytes})
}

// extendRetention is called for each response to a heartbeat, to entries or to a snapshot. A
// follower that has needed a snapshot counts as catching up for as long as it responds, because the
// leader cannot tell when the installation ends. Suppose that it counted only until it had
// acknowledged all entries:
//
//  1. Follower C stores a snapshot from leader A, and begins to install it.
//  2. C acknowledges the snapshot and the entries that follow, so A considers it up to date.
//  3. C cannot apply those entries yet. When its queue of committed entries is half full,
//     Dragonboat on C ignores all Replicate messages. It still answers heartbeats.
//  4. A truncates its log.
//  5. C completes the installation. The next entry that it needs is gone, so A sends another
//     snapshot.
//
// After the installation the rule costs little, because only unacknowledged entries are retained.
func (f *follower) extendRetention(t timing) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.neededSnapshot {
		f.retainUntil = time.Now().Add(t.catchUpIdle())
	}
}

// recordResponse records a ReplicateResp message.
func (f *follower) recordResponse(m *raftpb.Message, t timing) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !m.Reject {
		f.match = max(f.match, m.LogIndex)
	}
	// After a rejection, Dragonboat sends all unacknowledged entries again.
	for len(f.inFlight) > 0 && (m.Reject || f.inFlight[0].last <= f.match) {
		f.overdue = max(f.overdue-f.inFlight[0].bytes, 0)
		f.inFlight = f.inFlight[1:]
	}
	if f.catchUp == nil {
		return
	}
	last := lastEntry(&f.catchUp.message).Index
	// A rejection names the index that precedes the entries of the rejected message. Before the
	// follow-up, the same index can come from an earlier message on Raft's stream.
	lost := m.Reject && m.LogIndex == last && f.catchUp.followedUp.Load()
	if last <= f.match || lost {
		close(f.catchUp.answered)
		f.catchUp = nil
		f.retainUntil = time.Now().Add(t.catchUpIdle())
	} else if f.match > f.catchUp.message.LogIndex && !f.catchUp.followedUp.Load() {
		wait.Notify(f.catchUp.partial)
	}
}

func lastEntry(m *raftpb.Message) *raftpb.Entry { return &m.Entries[len(m.Entries)-1] }

// acceptHeartbeatResp reports whether Dragonboat may receive a heartbeat response. While a catch-up
// message is unacknowledged, it accepts one per interval. Dragonboat reads that message from the
// log again for each response, and every linearizable read causes a response.
func (f *follower) acceptHeartbeatResp(interval time.Duration) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.catchUp == nil {
		return true
	}
	if time.Since(f.lastHeartbeat) < interval {
		return false
	}
	f.lastHeartbeat = time.Now()
	return true
}

// abandonCatchUp stops waiting for the response to c. Dragonboat then repeats the message.
func (f *follower) abandonCatchUp(c *catchUp) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.catchUp == c {
		f.catchUp = nil
	}
}

// beginSnapshot records the start of a snapshot transfer, and returns nil. If one is already
// running, it returns a channel that is closed when that one ends.
func (f *follower) beginSnapshot() (running <-chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.snapshot != nil {
		return f.snapshot
	}
	f.snapshot = make(chan struct{})
	f.neededSnapshot = true
	return nil
}

// endSnapshot records the end of the transfer.
func (f *follower) endSnapshot() {
	f.mu.Lock()
	defer f.mu.Unlock()
	close(f.snapshot)
	f.snapshot = nil
}

// transferContext returns a context for a transfer from r to f. It ends when r stops or forgets f.
func transferContext(r *replica, f *follower) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(r.ctx)
	stop := context.AfterFunc(f.ctx, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}
