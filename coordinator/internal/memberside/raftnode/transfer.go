package raftnode

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/statemachine"
)

// Dragonboat makes one transfer attempt per election timeout and drops proposals
// until the attempt ends. It sends the target a single TimeoutNow message, which
// the target ignores if it has committed entries left to apply. A dead, lagging
// or busy target therefore stalls the group for an election timeout.
//
// transferLeadership avoids the stall. It chooses the target from the heartbeats
// that pass through the transport, repeats TimeoutNow until the target
// campaigns, and moves on to another member if it does not. Extra TimeoutNow
// messages are safe: they carry the leader's term and only start an election.

// Time limits of a transfer, in ticks. All but resendTicks are extended by the round trips that
// they cover, measured to the most distant peer. Suppose that the leader and B are in one region,
// and the target C is 280 ms away. B alone completes a quorum, at once. If the limits followed B,
// the leader would give up on C before C could answer.
const (
	// stragglerTicks is how long to wait for all peers before choosing among
	// those that have responded.
	stragglerTicks = 1
	// quorumTicks is how long to wait for a quorum and a caught-up peer.
	quorumTicks = electionTicks / 2
	// campaignTicks is how long a target has to start its campaign.
	// Moving on too early risks a split vote.
	campaignTicks = 2
	// resendTicks is how long TimeoutNow is repeated. It ends before Dragonboat
	// accepts proposals again, because a target that lacks an entry could depose
	// the leader and then lose the election.
	resendTicks = electionTicks - 2
)

// Transfer asks the group's leader to transfer leadership to the given member. It
// does not wait; Sink.Leader reports success. The leader drops proposals until
// the transfer succeeds or an election timeout passes.
//
// The error wraps ErrUnknownGroup, ErrClosed or ErrNotReady.
func (n *Node) Transfer(group statemachine.GroupID, to statemachine.NodeID) error {
	if n == nil {
		return unknownGroupError(group)
	}
	return n.engine.requestTransfer(group, to)
}

// StepDown transfers this node's leadership of a group to the given member. If to is 0, it
// chooses among the voters: it prefers those that are neither draining nor leaving, and starts
// with the one at index rotation, modulo their number. It does nothing unless the target is
// reachable and caught up.
//
// StepDown blocks until another member leads, ctx ends, or the attempt fails. It returns
// promptly if there is no other voter or if too few peers accept connections to form a
// quorum. It waits up to half an election timeout and a round trip for peers that are
// connected but do not respond.
func (n *Node) StepDown(ctx context.Context, group statemachine.GroupID, to statemachine.NodeID, rotation int) {
	if r := n.replica(group); r != nil {
		n.transfers.transferLeadership(ctx, r, rotation, to)
	}
}

// TransferSlack returns the additional time that each phase of StepDown may take because
// this node is slow. It never blocks.
func (n *Node) TransferSlack() time.Duration {
	if n == nil {
		return 0
	}
	return n.health.transferSlack()
}

// RefuseLeadership prepares for Close: from now on the node ignores transfers to itself,
// although it still votes.
//
// A replica that has just accepted a transfer may be about to win its election. If the caller
// gave away only the groups that it leads at that moment, it would close as that group's
// leader. RefuseLeadership therefore waits for such elections, for at most campaignTicks and a
// round trip, or until ctx ends.
func (n *Node) RefuseLeadership(ctx context.Context) {
	for r := range n.groups.replicas {
		r.leader.resign()
	}
	maxAge := campaignTicks*n.cfg.timing().effective().tick() + n.senders.roundTrip()
	for r := range n.groups.replicas {
		n.engine.poll(ctx, func() bool { return !r.leader.campaigning(maxAge) })
	}
}

// transferState is a replica's part in leadership transfers. It is safe for concurrent use.
type transferState struct {
	current         atomic.Pointer[transfer] // nil unless a transfer is running
	attempts        atomic.Uint32            // calls of nextRotation
	proposalsPaused atomic.Bool              // set while a slow leader transfers
}

// nextRotation returns a rotation for transferLeadership that differs between groups and
// between attempts.
func (s *transferState) nextRotation(group statemachine.GroupID) int {
	return int(group) + int(s.attempts.Add(1))
}

// transferrer runs leadership transfers. It is safe for concurrent use.
type transferrer struct {
	engine  *engine
	health  *health
	senders *senders
	timing  timing
}

// transferLeadership moves the leadership of r's group to another member, if this
// node has it. The first target is the candidate at index rotation, modulo the
// number of candidates. If to is nonzero, only that member is a candidate.
func (tr *transferrer) transferLeadership(ctx context.Context, r *replica, rotation int, to statemachine.NodeID) {
	t := tr.beginTransfer(ctx, r)
	if t == nil {
		return
	}
	defer r.transfer.current.Store(nil)

	candidates, quorumTime := tr.findCandidates(ctx, r, t)
	roundTrip := max(quorumTime, t.roundTrip)
	candidates = slices.DeleteFunc(candidates, func(id catalog.ReplicaID) bool { return to != 0 && id.Node() != to })
	if len(candidates) == 0 {
		return
	}
	target := candidates[rotation%len(candidates)]
	// Dragonboat pauses proposals for one election timeout, and a slow node can need longer
	// to send TimeoutNow. It would then append entries that the target lacks, and the target
	// would lose the election. So a slow node also pauses proposals itself.
	r.transfer.proposalsPaused.Store(t.slack > 0)
	defer r.transfer.proposalsPaused.Store(false)
	// An error other than ErrClosed means that another transfer is pending. That
	// one also pauses proposals, and the loop below recovers if it fails.
	_ = tr.engine.requestTransfer(r.group, target.Node())

	tick := tr.timing.effective().tick()
	start := time.Now()
	chosen := start
	// Wait for a new leader. Until then, repeatTimeoutNow adds a TimeoutNow to each heartbeat
	// for t.target.
	tr.engine.poll(ctx, func() bool {
		leader, leads := r.leader.get()
		switch {
		case leader.Leader != 0 && leader.Term > t.term:
			return true
		case !leads || time.Since(start) >= resendTicks*tick+t.slack:
			r.transfer.proposalsPaused.Store(false)
			// Stop repeating TimeoutNow, but keep waiting: the caller may be about to close,
			// and the election may need this node's vote.
			t.setTarget(0)
		case time.Since(chosen) >= campaignTicks*tick+2*roundTrip+t.slack:
			// The target has not campaigned in time. Try the next candidate.
			candidates, _, _ = t.tally()
			if len(candidates) > 0 {
				next := slices.Index(candidates, target) + 1
				target = candidates[next%len(candidates)]
			}
			t.setTarget(target)
			chosen = time.Now()
		default:
			tr.engine.sendHeartbeats(r) // they carry TimeoutNow
		}
		return time.Since(start) >= tr.timing.effective().election+t.roundTrip+t.slack
	})
}

// beginTransfer waits for any earlier transfer to end and attaches a new one to r. It
// returns nil if r does not lead or has no other voter, or if ctx ends or the Node closes
// first.
func (tr *transferrer) beginTransfer(ctx context.Context, r *replica) *transfer {
	if !r.running.Load() {
		return nil
	}
	t := &transfer{
		log:       &r.tail,
		roundTrip: tr.senders.roundTrip(),
		slack:     tr.health.transferSlack(),
		peers:     make(map[catalog.ReplicaID]peerProgress),
	}
	for _, peer := range r.layout().Replicas {
		if peer.Voter && peer.ID != r.id {
			t.peers[peer.ID] = peerProgress{lastResort: peer.Leaving || tr.health.unfit(peer.ID)}
		}
	}
	t.voters = len(t.peers) + 1
	if t.voters == 1 {
		return nil
	}
	tr.engine.poll(ctx, func() bool {
		leader, leads := r.leader.get()
		t.term = leader.Term
		t.startIndex = t.log.durable.Load()
		return !leads || r.transfer.current.CompareAndSwap(nil, t)
	})
	if r.transfer.current.Load() != t {
		return nil
	}
	return t
}

// findCandidates sends heartbeats until it knows which peers can take over. It
// returns them, or none if no transfer can succeed, and the time that a quorum
// took to respond. The group keeps serving requests meanwhile.
func (tr *transferrer) findCandidates(ctx context.Context, r *replica, t *transfer) (candidates []catalog.ReplicaID, quorumTime time.Duration) {
	tick := tr.timing.effective().tick()
	start := time.Now()
	needed := t.voters / 2 // peers that form a quorum with this node
	tr.engine.poll(ctx, func() bool {
		if leader, leads := r.leader.get(); !leads || leader.Term != t.term {
			return true
		}
		ready, responded, pending := t.tally()
		elapsed := time.Since(start)
		// A slow node waits longer for responses, by one multiple of its latency.
		late := elapsed >= stragglerTicks*tick+t.roundTrip+t.slack/slackLatencies
		if late {
			// Config.Unreachable may be stale, so consult it only for peers that have not
			// responded.
			pending = slices.DeleteFunc(pending, tr.health.unreachable)
		}
		if responded < needed {
			quorumTime = elapsed
		} else if len(ready) > 0 && (late || len(ready) == responded+len(pending)) {
			candidates = ready
			return true
		}
		tr.engine.sendHeartbeats(r)
		return responded+len(pending) < needed || elapsed >= quorumTicks*tick+t.roundTrip+t.slack
	})
	return candidates, quorumTime
}

// transfer holds the peer state that the transport observes during a leadership
// transfer. Peer state is not tracked at other times.
type transfer struct {
	log        *logTail
	term       uint64
	voters     int
	startIndex uint64        // last log index when the transfer began
	roundTrip  time.Duration // to the most distant peer
	slack      time.Duration // extends the time limits on a slow node

	mu     sync.Mutex
	peers  map[catalog.ReplicaID]peerProgress
	target catalog.ReplicaID // recipient of repeated TimeoutNow messages, or 0
}

type peerProgress struct {
	lastResort bool // leaving, slow or draining
	responded  bool // answered a heartbeat
	down       bool // the last dial failed
	caughtUp   bool // has the log up to startIndex
}

// tally returns the peers that can take over, the number of peers that have responded, and the
// peers that may still respond. The first are ordered by node, which unlike the order of replica
// IDs is the same in all groups of a replica set.
func (t *transfer) tally() (ready []catalog.ReplicaID, responded int, pending []catalog.ReplicaID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, p := range t.peers {
		switch {
		case p.down: // has not responded, and will not
		case !p.responded:
			pending = append(pending, id)
		default:
			responded++
			if p.caughtUp {
				ready = append(ready, id)
			}
		}
	}
	lastResort := func(id catalog.ReplicaID) bool { return t.peers[id].lastResort }
	if preferred := slices.DeleteFunc(slices.Clone(ready), lastResort); len(preferred) > 0 {
		ready = preferred
	}
	slices.SortFunc(ready, func(a, b catalog.ReplicaID) int { return cmp.Or(cmp.Compare(a.Node(), b.Node()), cmp.Compare(a, b)) })
	return ready, responded, pending
}

func (t *transfer) setTarget(target catalog.ReplicaID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.target = target
}

// setReachable records a heartbeat response from a peer, or a failure to dial it.
func (t *transfer) setReachable(peer catalog.ReplicaID, reachable bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p, voter := t.peers[peer]; voter {
		p.responded = reachable
		p.down = !reachable
		t.peers[peer] = p
	}
}

// setProgress records that a peer has the log at least up to index. It reports whether the
// peer is the target and has the whole log.
func (t *transfer) setProgress(peer catalog.ReplicaID, index uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p, voter := t.peers[peer]; voter {
		p.caughtUp = index >= t.startIndex
		t.peers[peer] = p
	}
	return peer == t.target && index >= t.log.last.Load()
}
