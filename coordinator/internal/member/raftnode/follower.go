package raftnode

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// Dragonboat has no flow control for log entries. Suppose that follower C is 20 MiB behind leader
// A, on a link that carries 1 MiB per second:
//
//  1. A sends C all 20 MiB in one message.
//  2. A sends them again for each heartbeat response, because C has not acknowledged them yet.
//     The copies fill A's memory and the link.
//  3. A's later heartbeats wait behind the copies, so C campaigns.
//
// A leader therefore tracks each follower's backlog: the entries that the follower has not
// acknowledged, although they are committed or are being sent again. While the backlog is small,
// messages take Raft's stream unchanged. A follower that a commit waits for normally has none.
// Otherwise the entries take a catch-up stream, which delays no heartbeat, one message at a time.

const (
	// maxBacklogBytes is the largest backlog of one follower on Raft's stream. Heartbeats wait
	// behind it, for half a second at 1 Mbit/s.
	maxBacklogBytes = 64 << 10
	// catchUpBytes is how much Dragonboat reads from the log for one message. A follower catches
	// up by at most this much per round trip.
	catchUpBytes = 1 << 20
	// catchUpIdleElections is how long a follower still counts as catching up after a snapshot or
	// a catch-up message, in election timeouts. The next message normally follows within a tick.
	catchUpIdleElections = 10
)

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

// retainAfter returns the index after which the followers that are catching up need the log. It
// returns false if there are none.
//
// During a snapshot transfer the index precedes the log, which is thus retained in full. The
// entries after the snapshot would not be enough. If the follower's response is lost, Dragonboat
// continues from the index of its own last snapshot, which is older than the one that it sent.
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
	wakeup chan struct{} // signals the catch-up goroutine

	mu       sync.Mutex
	match    uint64        // the highest index that the follower has acknowledged
	sent     uint64        // the highest index that was sent on Raft's stream
	inFlight []sentEntries // unacknowledged messages on Raft's stream, by increasing index

	catchUp       *raftpb.Message // the unacknowledged message for the catch-up stream, or nil
	streaming     bool            // the catch-up goroutine is running
	connected     bool            // it has a stream; the log is not retained for a follower that is down
	probed        bool            // a probe has followed catchUp
	lastHeartbeat time.Time       // see acceptHeartbeatResp

	snapshot    chan struct{} // closed when the snapshot transfer ends; nil if there is none
	retainUntil time.Time     // the follower counts as catching up until then, even without a transfer
}

// sentEntries describes the entries of a message.
type sentEntries struct {
	last  uint64 // index
	bytes int
}

func newFollower(id catalog.ReplicaID) *follower {
	ctx, cancel := context.WithCancel(context.Background())
	return &follower{id: id, ctx: ctx, cancel: cancel, wakeup: make(chan struct{}, 1)}
}

// progress returns the highest acknowledged index, and reports whether the follower is catching up.
func (f *follower) progress() (match uint64, catchingUp bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.match, f.connected || f.snapshot != nil || time.Now().Before(f.retainUntil)
}

// A route says what to do with a Replicate message.
type route int

const (
	routeRaft         route = iota // send it on Raft's stream
	routeCatchUp                   // the catch-up goroutine sends it
	routeStartCatchUp              // likewise, but the caller must start that goroutine
	routeDrop                      // an earlier catch-up message is still unacknowledged
)

// route decides how to send a Replicate message, and may remove entries from it. idle is the
// duration of catchUpIdleElections.
func (f *follower) route(m *raftpb.Message, idle time.Duration) route {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.catchUp != nil {
		return routeDrop
	}
	if len(m.Entries) == 0 {
		return routeRaft
	}
	if f.backlogLocked(m) <= maxBacklogBytes {
		f.recordSentLocked(m.Entries)
		return routeRaft
	}

	// Dragonboat may have queued a copy of the last catch-up message before the response arrived.
	for len(m.Entries) > 0 && m.Entries[0].Index <= f.match {
		m.LogIndex = m.Entries[0].Index
		m.LogTerm = m.Entries[0].Term
		m.Entries = m.Entries[1:]
	}
	if len(m.Entries) == 0 {
		return routeRaft
	}
	// The follower may reject entries that do not follow the acknowledged ones. If its log has
	// diverged, it rejects one message for each divergent entry. A message without entries gets
	// the same response, after which Dragonboat sends the entries again.
	if m.LogIndex > f.match {
		m.Entries = nil
		// A follower ignores these messages while it installs a large snapshot.
		if now := time.Now(); now.Before(f.retainUntil) {
			f.retainUntil = now.Add(idle)
		}
		return routeRaft
	}

	message := *m
	message.Entries = slices.Clone(m.Entries)
	f.catchUp = &message
	f.probed = false
	if f.streaming {
		wait.Notify(f.wakeup)
		return routeCatchUp
	}
	f.streaming = true
	return routeStartCatchUp
}

// backlogLocked returns the size that the backlog on Raft's stream would have with m.
func (f *follower) backlogLocked(m *raftpb.Message) (bytes int) {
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

func (f *follower) recordSentLocked(entries []raftpb.Entry) {
	last := entries[len(entries)-1].Index
	if last <= f.match {
		return
	}
	bytes := 0
	for i := range entries {
		bytes += entries[i].Size()
	}
	f.sent = max(f.sent, last)
	if n := len(f.inFlight); n > 0 && last <= f.inFlight[n-1].last {
		f.inFlight[n-1].bytes += bytes
		return
	}
	f.inFlight = append(f.inFlight, sentEntries{last: last, bytes: bytes})
}

// recordResponse records a ReplicateResp message.
func (f *follower) recordResponse(m *raftpb.Message) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if m.Reject {
		f.inFlight = f.inFlight[:0] // Dragonboat sends them all again
		// A rejection names the index that precedes the entries of the rejected message. Before
		// the probe, the same index can come from an earlier message on Raft's stream.
		if f.catchUp != nil && f.probed && m.LogIndex == lastEntry(f.catchUp).Index {
			f.catchUp = nil // see newProbeMessage
		}
		return
	}
	f.match = max(f.match, m.LogIndex)
	f.inFlight = slices.DeleteFunc(f.inFlight, func(sent sentEntries) bool { return sent.last <= f.match })
	if f.catchUp != nil && lastEntry(f.catchUp).Index <= f.match {
		f.catchUp = nil
	}
}

func lastEntry(m *raftpb.Message) *raftpb.Entry { return &m.Entries[len(m.Entries)-1] }

// acceptHeartbeatResp reports whether Dragonboat may receive a heartbeat response. While a catch-up
// message is unacknowledged, it accepts one per interval. Dragonboat reads that message from the log
// again for each response, and every linearizable read causes a response.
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

// pendingCatchUp returns the unacknowledged catch-up message, or nil. It must not be modified.
func (f *follower) pendingCatchUp() *raftpb.Message {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.catchUp
}

// recordConnected records that the catch-up goroutine has opened its stream.
func (f *follower) recordConnected() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.connected = true
}

// recordProbe records that a probe is about to follow the catch-up message m.
func (f *follower) recordProbe(m *raftpb.Message) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.probed = f.catchUp == m
}

// endCatchUp records that the catch-up goroutine has ended. Dragonboat repeats a message that is
// still unacknowledged.
func (f *follower) endCatchUp() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.streaming = false
	f.connected = false
	f.catchUp = nil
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
	return nil
}

// endSnapshot records the end of the transfer. The follower counts as catching up for retain.
func (f *follower) endSnapshot(retain time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	close(f.snapshot)
	f.snapshot = nil
	f.retainUntil = time.Now().Add(retain)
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
