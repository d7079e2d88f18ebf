package raftnode

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/leadership"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// This file holds every rule that inspects, edits, drops or forges a Raft message. It has
// three parts:
//
//   - messageRules.outgoing lists the rules for the messages that this node sends.
//   - messageRules.incoming lists the rules for the messages that it receives, and
//     inbound.dispatch those for side messages; see frames.go.
//   - The functions named new...Message build the messages that Dragonboat did not send.
//
// Four rules here are marked SAFETY: clampCommit, clampAcknowledgment, detectRollback and
// learnCommit. conflict.go and logtail.go have more. A mistake in one of them can lose a committed
// entry or make replicas diverge. The other rules keep a group available, or keep Dragonboat from
// panicking.
//
// docs/internals/dragonboat.md gives the failing history and the test of each rule.

// messageRules applies the rules to the messages of one node. It is safe for concurrent use.
type messageRules struct {
	node       statemachine.NodeID
	groups     groupTable
	election   time.Duration
	local      *localDelivery
	onRollback func(error)
	rolledBack atomic.Bool
	afterSync  closeGuard // see deliverAfterSync
	// startCatchUp is catchUpSender.start. newRaftTransport sets it.
	startCatchUp func(*replica, *follower, *catchUp)
	// pinger is set by newRaftTransport too.
	pinger *pinger

	suspected chan struct{} // wakes failoverLoop after a suspicion has arrived, or a peer has become silent
}

func newMessageRules(cfg Config, groups groupTable) *messageRules {
	return &messageRules{
		node:       cfg.Node,
		groups:     groups,
		election:   cfg.ElectionTimeout,
		local:      &localDelivery{},
		onRollback: cfg.OnRollback,
		suspected:  make(chan struct{}, 1),
	}
}

// Outgoing messages.

// outgoing applies the rules to a batch that is about to be sent to a peer,
// and returns the messages to send. It modifies messages in place.
func (mr *messageRules) outgoing(messages []raftpb.Message) []raftpb.Message {
	for i := range len(messages) { // the rules do not apply to appended messages
		m := &messages[i]
		mr.clampCommit(m) // SAFETY
		if sender := mr.groups.find(m.ShardID, m.From); sender != nil {
			recordPreVote(sender, m)
			recordRequest(sender, m)
			recordReadHeartbeat(sender, m)
			recordFirstCommit(sender, m)
			addPreviousKey(sender, m)
		}
		if mr.repeatTimeoutNow(m) {
			messages = append(messages, newTimeoutNowMessage(m.ShardID, m.From, m.To, m.Term))
		}
	}
	kept := messages[:0]
	for i := range messages {
		if mr.limitOverdue(&messages[i]) {
			kept = append(kept, messages[i])
		}
	}
	clear(messages[len(kept):])
	return kept
}

// limitOverdue keeps a follower's overdue entries off Raft's stream; see follower.go. It may remove
// entries from m, and reports whether m is still to be sent. It must follow clampCommit, because no
// rule applies to the catch-up stream.
func (mr *messageRules) limitOverdue(m *raftpb.Message) bool {
	if m.Type != raftpb.Replicate {
		return true
	}
	r := mr.groups.find(m.ShardID, m.From)
	if r == nil {
		return true
	}
	f := r.followers.get(catalog.ReplicaID(m.To), m.Term)
	if f == nil {
		return true
	}
	t := timing{election: mr.election}
	limit := t.maxOverdueBytes()
	overdue := f.overdueBytesWith(m)
	// A few bytes always fit, so that most messages need not consult the other groups.
	fits := overdue <= limit/len(mr.groups) || overdue+mr.groups.peerOverdueBytes(f.id.Node(), r) <= limit
	switch action, c := f.chooseAction(m, overdue, fits); action {
	case actionSend:
		return true
	case actionCatchUp:
		mr.startCatchUp(r, f, c)
	case actionDrop:
		// Otherwise Dragonboat would go on to read and send the rest of the log.
		mr.local.deliver(newUnreachableMessage(r, m.To))
	}
	return false
}

// recordPreVote records r's own PreVote request or grant; see tieBreaker.
func recordPreVote(r *replica, m *raftpb.Message) {
	if m.Type == raftpb.RequestPreVote {
		r.tieBreaker.send(catalog.ReplicaID(m.To).Node(), preVoteOf(m))
	}
	if m.Type == raftpb.RequestPreVoteResp && !m.Reject {
		r.tieBreaker.grant(catalog.ReplicaID(m.To).Node())
	}
}

func preVoteOf(m *raftpb.Message) preVote {
	return preVote{
		candidate: catalog.ReplicaID(m.From).Node(),
		term:      m.Term,
		log:       leadership.Position{Term: m.LogTerm, Index: m.LogIndex},
	}
}

// clampCommit limits the commit index in a Replicate message to the sender's durable log.
//
// SAFETY. Dragonboat sends Replicate messages before it writes their entries, and a sole
// voter commits an entry as soon as it has appended it in memory:
//
//  1. A is the only voter, and D is a learner. A appends entry 11 and sends it to D with
//     commit index 11.
//  2. D applies the entry. A crashes before it has written the entry.
//  3. A restarts and commits another entry at index 11. A and D have diverged.
func (mr *messageRules) clampCommit(m *raftpb.Message) {
	toInitialVoter := catalog.ReplicaID(m.To).Version() == 0 // never a learner
	if m.Type != raftpb.Replicate || toInitialVoter {
		return
	}
	var durable uint64
	if r := mr.groups.find(m.ShardID, m.From); r != nil && r.running.Load() {
		durable = r.tail.durable.Load()
	}
	if m.Commit <= durable {
		return
	}
	m.Commit = durable

	// D may normally store the entries that A has not written. If A crashes, it restarts in
	// a higher term and overwrites them. In two cases they must be removed from the message.
	//
	// If the entry before m.Entries is from an earlier term, A may not have written its new term
	// either. After a crash it would win the same term again and create other entries with
	// the same indexes and term. D would take its own entries for those.
	//
	// If the sender has stopped, its durable log is unknown and the commit index is now 0.
	// D could then hold two membership changes that it considers uncommitted, and Dragonboat
	// panics if such a replica becomes the leader.
	if m.LogTerm != m.Term || durable == 0 {
		m.Entries = upTo(m.Entries, durable)
	}
}

// recordRequest passes a Heartbeat or Replicate message that r sends to its lagMonitor.
func recordRequest(r *replica, m *raftpb.Message) {
	if m.Type != raftpb.Heartbeat && m.Type != raftpb.Replicate {
		return
	}
	if r.lag.observe(catalog.ReplicaID(m.To), m) {
		r.onChange()
	}
}

// recordReadHeartbeat records that r has sent a heartbeat that confirms a read. Dragonboat
// sends those only to voters; see groupWatcher.sendLearnerHeartbeats.
func recordReadHeartbeat(r *replica, m *raftpb.Message) {
	if m.Type == raftpb.Heartbeat && m.Hint != 0 { // Hint identifies the read
		r.readHeartbeatTerm.Store(m.Term)
	}
}

// recordFirstCommit lets r.firstCommit see a Replicate message that r sends or receives.
func recordFirstCommit(r *replica, m *raftpb.Message) {
	if m.Type == raftpb.Replicate {
		r.firstCommit.observe(m.Term, m.Commit, m.Entries)
	}
}

// repeatTimeoutNow records what m says about a running leadership transfer, and reports
// whether a TimeoutNow must follow m. Dragonboat sends only one, and a target that is
// applying entries ignores it.
func (mr *messageRules) repeatTimeoutNow(m *raftpb.Message) bool {
	t := mr.transferFor(m)
	if t == nil {
		return false
	}
	to := catalog.ReplicaID(m.To)
	if m.Type == raftpb.TimeoutNow {
		// Dragonboat's own TimeoutNow proves that it has paused proposals.
		t.setTarget(to)
		return false
	}
	// A heartbeat's commit index is capped at the peer's match index.
	return t.setProgress(to, m.Commit)
}

// transferFor returns the running transfer that m is relevant to, or nil.
func (mr *messageRules) transferFor(m *raftpb.Message) *transfer {
	if m.Type != raftpb.Heartbeat && m.Type != raftpb.HeartbeatResp && m.Type != raftpb.TimeoutNow {
		return nil
	}
	r := mr.groups.get(m.ShardID)
	if r == nil {
		return nil
	}
	t := r.transfer.current.Load()
	if t == nil || t.term != m.Term {
		return nil
	}
	return t
}

// recordDialFailure tells the running transfers that the recipient of messages cannot be
// dialed, so that they do not wait for its response.
func (mr *messageRules) recordDialFailure(messages []raftpb.Message) {
	for i := range messages {
		m := &messages[i]
		if t := mr.transferFor(m); t != nil {
			t.setReachable(catalog.ReplicaID(m.To), false)
		}
	}
}

// reportUnreachable tells the leaders on this node that messages to a peer may have been lost.
// Dragonboat does that itself only after a send error, and connection.SendMessageBatch never
// returns one.
func (mr *messageRules) reportUnreachable(peer statemachine.NodeID) {
	for r := range mr.groups.replicas {
		if _, leads := r.leader.get(); !leads {
			continue
		}
		for _, follower := range r.layout().Replicas {
			if follower.ID.Node() == peer {
				mr.local.deliver(newUnreachableMessage(r, uint64(follower.ID)))
			}
		}
	}
}

// Incoming messages.

var errOtherCluster = errors.New("belongs to another cluster")

// incoming applies the rules to a batch from a peer, and passes the remaining messages to
// Dragonboat. If any message is invalid, it passes none and returns an error.
func (mr *messageRules) incoming(from transport.Identity, batch raftpb.MessageBatch) error {
	if batch.DeploymentId != mr.local.deployment {
		return errOtherCluster
	}
	for i := range batch.Requests {
		m := &batch.Requests[i]
		if err := mr.validate(from, m); err != nil {
			return err
		}
		mr.recordTransferResponse(m)
		mr.recordResponse(m)
	}
	batch.Requests = slices.DeleteFunc(batch.Requests, mr.withhold)
	for i := range batch.Requests {
		mr.clampAcknowledgment(&batch.Requests[i]) // SAFETY
	}
	if !mr.rolledBack.Load() { // SAFETY; see detectRollback
		mr.local.deliverBatch(batch)
	}
	return nil
}

// withhold applies the first rule that matches a valid message, and reports whether
// Dragonboat must not receive the message.
func (mr *messageRules) withhold(m raftpb.Message) bool {
	r := mr.groups.find(m.ShardID, m.To)
	switch {
	case r == nil || !r.running.Load():
		return true // not an error, because other groups share the connection
	case r.conflictsWith(catalog.ReplicaID(m.From)):
		return true
	case m.Type == raftpb.Propose:
		return r.transfer.proposalsPaused.Load() // see transferLeadership
	case m.Type == raftpb.Replicate:
		if mr.detectConflict(r, &m) { // SAFETY
			return true
		}
		recordFirstCommit(r, &m)
		return false
	case m.Type == raftpb.ReplicateResp, m.Type == raftpb.HeartbeatResp:
		return !mr.trackFollower(r, &m)
	case m.Type == raftpb.Heartbeat && r.detectSecondLeader(&m): // SAFETY
		return true
	case m.Type == raftpb.Heartbeat:
		return mr.detectRollback(r, m) // SAFETY
	case m.Type == raftpb.TimeoutNow:
		return !r.leader.acceptTimeoutNow(m.Term)
	case m.Type == raftpb.RequestPreVote:
		r.tieBreaker.receive(preVoteOf(&m))
		return false
	case m.Type == raftpb.RequestPreVoteResp:
		return !m.Reject && r.tieBreaker.yielded(catalog.ReplicaID(m.From).Node(), mr.election/electionTicks)
	}
	return false
}

// trackFollower passes a response to r's record of its sender, and reports whether Dragonboat may
// receive it.
func (mr *messageRules) trackFollower(r *replica, m *raftpb.Message) bool {
	f := r.followers.find(catalog.ReplicaID(m.From), m.Term)
	if f == nil {
		return true
	}
	t := timing{election: mr.election}
	f.extendRetention(t)
	if m.Type == raftpb.HeartbeatResp {
		return f.acceptHeartbeatResp(t.tick() / 2)
	}
	f.recordResponse(m, t)
	return true
}

// clampAcknowledgment limits an acknowledgment to its recipient's durable log. The rest follows
// after the sync; see newDeferredAcknowledgments. trackFollower must have recorded m first, or a
// sync that ended between the two would miss it.
//
// SAFETY. Dragonboat counts the leader's copy of an entry as soon as that is in memory:
//
//  1. Leader A is still syncing entry 11 when B acknowledges it. A commits it, and B applies it.
//  2. A loses power and restarts without the entry.
//  3. A and C elect a leader that lacks a committed entry.
//
// The rule covers learners too. A sole voter commits at once, and its heartbeats pass on that index
// as far as the learner has acknowledged it.
func (mr *messageRules) clampAcknowledgment(m *raftpb.Message) {
	if r := mr.groups.find(m.ShardID, m.To); r != nil && isAcknowledgment(m) {
		m.LogIndex = min(m.LogIndex, r.tail.durable.Load())
	}
}

// deliverAfterSync passes the messages of logWriter to Dragonboat, unless the transport is closed.
// Dragonboat closes the log last, and would panic on a message by then.
func (mr *messageRules) deliverAfterSync(messages []raftpb.Message) {
	if len(messages) == 0 || mr.rolledBack.Load() || !mr.afterSync.enter() {
		return
	}
	defer mr.afterSync.leave()
	mr.local.deliver(messages...)
}

// incomingChunk checks a snapshot chunk from a peer. It returns the replica that may store
// the chunk, or nil if there is none.
func (mr *messageRules) incomingChunk(from transport.Identity, chunk *raftpb.Chunk) (*replica, error) {
	if err := mr.checkRoute(from, chunk.ShardID, chunk.From, chunk.ReplicaID); err != nil {
		return nil, err
	}
	r := mr.groups.find(chunk.ShardID, chunk.ReplicaID)
	if r == nil || !r.running.Load() || mr.rolledBack.Load() {
		return nil, nil
	}
	if r.conflictsWith(catalog.ReplicaID(chunk.From)) || mr.detectSnapshotConflict(r, chunk) { // SAFETY
		return nil, nil
	}
	return r, nil
}

// peerMessageTypes are the message types that a peer may send. The other types
// are unused or local to Dragonboat, and InstallSnapshot even names a local file.
var peerMessageTypes = map[raftpb.MessageType]bool{
	raftpb.NoOP:               true,
	raftpb.Propose:            true,
	raftpb.Replicate:          true,
	raftpb.ReplicateResp:      true,
	raftpb.RequestVote:        true,
	raftpb.RequestVoteResp:    true,
	raftpb.RequestPreVote:     true,
	raftpb.RequestPreVoteResp: true,
	raftpb.Heartbeat:          true,
	raftpb.HeartbeatResp:      true,
	raftpb.ReadIndex:          true,
	raftpb.ReadIndexResp:      true,
	raftpb.SnapshotReceived:   true,
	raftpb.LeaderTransfer:     true,
	raftpb.TimeoutNow:         true,
	raftpb.RateLimit:          true,
}

// validate rejects a message that no correct peer sends. Dragonboat would panic on it.
func (mr *messageRules) validate(from transport.Identity, m *raftpb.Message) error {
	if !peerMessageTypes[m.Type] {
		return fmt.Errorf("unexpected message type %v", m.Type)
	}
	return mr.checkRoute(from, m.ShardID, m.From, m.To)
}

// checkRoute verifies the group, sender and recipient of a message or chunk.
func (mr *messageRules) checkRoute(peer transport.Identity, group, from, to uint64) error {
	sender := catalog.ReplicaID(from).Node()
	recipient := catalog.ReplicaID(to).Node()
	switch {
	case uint64(sender) != peer.Node:
		return fmt.Errorf("sender claims to be node %d", sender)
	case group < 1 || group > uint64(len(mr.groups)):
		return fmt.Errorf("group %d is out of range 1 to %d", group, len(mr.groups))
	case recipient != mr.node:
		return fmt.Errorf("addressed to node %d, but this is node %d", recipient, mr.node)
	}
	return nil
}

// recordTransferResponse tells a running transfer that the sender of m is alive.
func (mr *messageRules) recordTransferResponse(m *raftpb.Message) {
	if t := mr.transferFor(m); t != nil {
		t.setReachable(catalog.ReplicaID(m.From), true)
	}
}

// recordResponse passes a follower's response to the leader's leaderView and lagMonitor.
func (mr *messageRules) recordResponse(m *raftpb.Message) {
	if m.Type != raftpb.ReplicateResp && m.Type != raftpb.HeartbeatResp {
		return
	}
	r := mr.groups.find(m.ShardID, m.To)
	if r == nil {
		return
	}
	if m.Type == raftpb.HeartbeatResp {
		r.leader.recordResponse(m.Term)
	}
	if r.lag.observe(catalog.ReplicaID(m.From), m) {
		r.onChange()
	}
}

// decodeSide decodes a frame of side messages from this cluster.
func decodeSide[M SideMessage](mr *messageRules, payload []byte) ([]M, error) {
	batch, err := DecodeSideBatch[M](payload)
	if err != nil {
		return nil, err
	}
	if batch.Deployment != mr.local.deployment {
		return nil, errOtherCluster
	}
	return batch.Messages, nil
}

// incomingSide checks a frame of side messages as incoming checks Raft's, and passes each message
// to receive, together with the replica that it names. If any message is invalid, it passes none
// and returns an error.
func incomingSide[M RoutedMessage](mr *messageRules, from transport.Identity, payload []byte, receive func(*replica, M)) error {
	messages, err := decodeSide[M](mr, payload)
	if err != nil {
		return err
	}
	for _, m := range messages {
		route := m.Routing()
		if err := mr.checkRoute(from, uint64(route.Group), uint64(route.From), uint64(route.To)); err != nil {
			return err
		}
	}
	if mr.rolledBack.Load() { // SAFETY; see detectRollback
		return nil
	}
	for _, m := range messages {
		route := m.Routing()
		if r := mr.groups.find(uint64(route.Group), uint64(route.To)); r != nil && r.running.Load() {
			receive(r, m)
		}
	}
	return nil
}

// incomingPings passes the pings in a frame to the pinger.
func (mr *messageRules) incomingPings(from transport.Identity, payload []byte) error {
	pings, err := decodeSide[PingMessage](mr, payload)
	if err != nil {
		return err
	}
	for _, p := range pings {
		if p.To != mr.node || p.Sent < 0 || p.Echo < 0 || p.Latency < 0 || p.SchedulingDelay < 0 {
			return fmt.Errorf("invalid ping %+v for node %d", p, mr.node)
		}
	}
	for _, p := range pings {
		mr.pinger.receive(statemachine.NodeID(from.Node), p)
	}
	return nil
}

// receiveSuspicion passes another voter's failover suspicion to r's detector.
func (mr *messageRules) receiveSuspicion(r *replica, m SuspicionMessage) {
	if !slices.Contains(r.otherVoters(), m.From) {
		return
	}
	r.detector.receive(m.From, leadership.Suspicion{
		Leader: m.Leader,
		Term:   m.Term,
		Log:    leadership.Position{Term: m.LogTerm, Index: m.LogIndex},
		Slow:   m.Slow,
	})
	wait.Notify(mr.suspected)
}

// receiveExtraHeartbeat passes an extra heartbeat to Dragonboat. It says nothing about the
// progress of a replica, so a running transfer does not see it.
func (mr *messageRules) receiveExtraHeartbeat(r *replica, m HeartbeatMessage) {
	if r.conflictsWith(m.From) {
		return
	}
	message := newHeartbeatMessage(m)
	mr.recordResponse(&message)
	mr.local.deliver(message)
}

// learnCommit makes r adopt the commit index that another replica has announced, unless r
// would learn nothing. See commit.go for why replicas announce it.
//
// SAFETY. This is the only way in which a replica commits an entry without a leader. It is
// safe for three reasons:
//
//   - Dragonboat raises the commit index only if r's entry at that index has the
//     announced term. By Raft's Log Matching property, r's log then equals the announcer's
//     up to that index, and all of those entries are committed.
//   - The message carries the announcer's term, which is at least the term in which the
//     entry was committed. Dragonboat adopts a higher term and ignores a message with a
//     lower one. So r follows only leaders that have the entry. Without the term, r could
//     still follow a deposed leader that has other entries at those indexes. Dragonboat
//     answers a Replicate message from below its commit index by acknowledging that
//     index, without comparing entries. The deposed leader would count r toward a quorum
//     for entries that r does not have.
//   - The message names no sender. So r does not take the announcer for the leader, and
//     its response goes nowhere, so no leader counts it.
func (mr *messageRules) learnCommit(r *replica, announcement CommitMessage) {
	index := announcement.Index
	state := r.saved.Load()
	if state == nil || state.Commit >= index {
		return
	}
	// Dragonboat considers an entry that it lacks to have term 0. An EntryTerm of 0 would match
	// such an entry, and Dragonboat would panic on a commit index past the end of its log.
	// termAt never finds an entry with term 0.
	entryTerm, ok := r.termAt(index)
	if !ok || entryTerm != announcement.EntryTerm {
		return
	}
	mr.local.deliver(newCommitMessage(r, announcement))
}

// detectRollback reports whether a heartbeat commits entries that r lacks. If so, the node
// receives no further message for any group.
//
// SAFETY. A leader caps a heartbeat's commit index at what the recipient has acknowledged,
// so such a heartbeat proves that the directory has lost entries:
//
//  1. Leader A and follower B commit entry 11. Follower C does not have it.
//  2. B's directory is restored from a backup that ends at entry 10.
//  3. A sends B a heartbeat with commit index 11, on which Dragonboat would panic.
//
// Lowering the index would not repair B, because A never resends acknowledged entries.
// Dropping only the heartbeat would leave B a voter: if A stopped, B would elect C, and the
// committed entry 11 would be lost.
//
// It is too late for that once B and C have elected a leader and committed other entries. B is then
// needed for their quorum, and the heartbeat shows a conflict with A; see conflict.go.
func (mr *messageRules) detectRollback(r *replica, heartbeat raftpb.Message) bool {
	_, last := r.raftLog.GetRange()
	if heartbeat.Commit <= last {
		return false
	}
	if r.committedInNewTerm() {
		r.recordConflict(catalog.ReplicaID(heartbeat.From), heartbeat.Commit)
	} else if !mr.rolledBack.Swap(true) {
		mr.onRollback(fmt.Errorf("%w: the log of group %d ends at index %d, but this node has acknowledged %d",
			ErrRolledBack, r.group, last, heartbeat.Commit))
	}
	return true
}

// Forged messages that Dragonboat receives as if a peer had sent them.

// localDelivery passes messages to this node's Dragonboat. No rule applies to them.
// raftTransport.Create sets its fields before any message is sent or received.
type localDelivery struct {
	deployment uint64
	handler    raftio.MessageHandler
}

func (d *localDelivery) deliverBatch(batch raftpb.MessageBatch) { d.handler(batch) }

func (d *localDelivery) deliver(messages ...raftpb.Message) {
	d.handler(newBatch(d.deployment, messages))
}

func newBatch(deployment uint64, messages []raftpb.Message) raftpb.MessageBatch {
	return raftpb.MessageBatch{DeploymentId: deployment, BinVer: raftio.TransportBinVersion, Requests: messages}
}

// newCommitMessage returns a Replicate message without entries that raises r's commit index
// to the announced one.
//
// SAFETY. It must carry the announcer's term and no sender; see learnCommit.
func newCommitMessage(r *replica, announcement CommitMessage) raftpb.Message {
	return raftpb.Message{
		Type:     raftpb.Replicate,
		ShardID:  uint64(r.group),
		To:       uint64(r.id),
		Term:     announcement.Term,
		LogIndex: announcement.Index,
		LogTerm:  announcement.EntryTerm,
		Commit:   announcement.Index,
	}
}

// newStepMessage returns a message whose only effect is that r takes a step.
func newStepMessage(r *replica) raftpb.Message {
	return raftpb.Message{Type: raftpb.NoOP, ShardID: uint64(r.group), To: uint64(r.id)}
}

// newTickMessage returns the message that advances r's clock to the given number of ticks.
func newTickMessage(r *replica, count uint64) raftpb.Message {
	id := uint64(r.id)
	return raftpb.Message{Type: raftpb.LocalTick, ShardID: uint64(r.group), From: id, To: id, Hint: count}
}

// newSnapshotStatusMessage returns the message that tells r how a snapshot for follower has ended.
func newSnapshotStatusMessage(r *replica, follower uint64, failed bool) raftpb.Message {
	return raftpb.Message{Type: raftpb.SnapshotStatus, ShardID: uint64(r.group), From: follower, To: uint64(r.id), Reject: failed}
}

// newDeferredAcknowledgments returns what clampAcknowledgment has kept from r and may pass now that
// its durable index has risen from previous. Repeating older ones would make dead followers seem
// active, and r would keep leading without a quorum.
func newDeferredAcknowledgments(r *replica, previous, durable uint64) (messages []raftpb.Message) {
	r.followers.forEach(func(f *follower, term uint64) {
		if match, _ := f.progress(); match > previous {
			messages = append(messages, raftpb.Message{
				Type:     raftpb.ReplicateResp,
				ShardID:  uint64(r.group),
				From:     uint64(f.id),
				To:       uint64(r.id),
				Term:     term,
				LogIndex: min(match, durable),
			})
		}
	})
	return messages
}

// newUnreachableMessage returns the message that makes r, if it leads, resend the entries
// that peer has not acknowledged.
func newUnreachableMessage(r *replica, peer uint64) raftpb.Message {
	return raftpb.Message{Type: raftpb.Unreachable, ShardID: uint64(r.group), From: peer, To: uint64(r.id)}
}

// newTimeoutNowMessage returns the message with which the leader of term makes a replica
// campaign at once. A leader sends it to repeat a transfer,
// and a follower delivers it to itself on behalf of a dead leader. So does a leader that has
// stepped down too early.
//
// Dragonboat ignores the message once the recipient has a higher term. It would obey a
// message without a term at any time, and depose a leader that has won meanwhile.
func newTimeoutNowMessage(group, leader, to, term uint64) raftpb.Message {
	return raftpb.Message{Type: raftpb.TimeoutNow, ShardID: group, From: leader, To: to, Term: term}
}

// newHeartbeatMessage returns a heartbeat or heartbeat response that commits nothing and confirms
// no read.
func newHeartbeatMessage(extra HeartbeatMessage) raftpb.Message {
	m := raftpb.Message{
		Type:    raftpb.Heartbeat,
		ShardID: uint64(extra.Group),
		From:    uint64(extra.From),
		To:      uint64(extra.To),
		Term:    extra.Term,
	}
	if extra.Response {
		m.Type = raftpb.HeartbeatResp
	}
	return m
}

// newFollowUpMessage returns a Replicate message without entries that follows those of m. The
// recipient acknowledges it if it has m's entries, and rejects it otherwise.
func newFollowUpMessage(m *raftpb.Message) raftpb.Message {
	followUp := *m
	followUp.LogIndex = lastEntry(m).Index
	followUp.LogTerm = lastEntry(m).Term
	followUp.Entries = nil
	return followUp
}
