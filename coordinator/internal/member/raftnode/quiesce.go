package raftnode

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// An idle group quiesces: its replicas stop sending heartbeats and do not
// campaign. This removes most of the cost of an idle cluster. A follower quiesces
// after twenty election timeouts with no reads and no messages except heartbeats,
// and tells the other replicas to do the same. The leader never quiesces first,
// because active followers send it a RateLimit message every election timeout. A
// message or a read wakes a replica.
//
// Dragonboat does not always wake a group when necessary. In particular, a
// proposal does not wake the local replica, so a leader that died while the group
// was quiesced would never be replaced. Each node therefore checks its groups
// once per election timeout, and wakes a group that has applied nothing if:
//   - it has keys in use, which cannot expire without a live leader;
//   - this node has proposed an entry;
//   - its membership is changing, since a learner cannot wake the voters;
//   - the leader is unknown, is unreachable, or is this node and lacks a quorum;
//     or
//   - this node leads and a member has become reachable again, since that member
//     may be a former leader that does not know it was replaced.

// wakeAfter is the number of consecutive checks without an applied entry after
// which a group with keys in use is woken. It leaves time for several
// attempts before the group quiesces.
const wakeAfter = 3

// groupWatch tracks the activity of one group.
type groupWatch struct {
	applied uint64 // applied index at the last check
	idle    int    // checks since the last applied entry or wakeup

	leaderless int // consecutive checks without a known leader
}

// shouldAnnounceCommit reports whether to announce the commit index; see commit.go.
func (w *groupWatch) shouldAnnounceCommit(hasLeader bool) bool {
	if hasLeader {
		w.leaderless = 0
		return false
	}
	w.leaderless++
	return w.leaderless >= announceCommitAfter
}

// shouldWake reports whether to wake the group. A check is idle if no entry was
// applied since the previous one. The group is woken at any idle check if urgent
// is set, and after wakeAfter idle checks if inUse is set.
func (w *groupWatch) shouldWake(applied uint64, urgent, inUse bool) bool {
	if applied != w.applied {
		w.applied, w.idle = applied, 0
		return false
	}
	w.idle++
	if !urgent && (!inUse || w.idle < wakeAfter) {
		return false
	}
	w.idle = 0
	return true
}

// watchGroups checks all groups until ctx ends. It never blocks on a group, so a
// stuck group delays no other.
func (n *Node) watchGroups(ctx context.Context) {
	ticker := time.NewTicker(n.cfg.ElectionTimeout)
	defer ticker.Stop()
	watches := make([]groupWatch, len(n.groups))
	down := make(map[statemachine.NodeID]bool)
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		n.sendLearnerHeartbeats(ctx)
		returned := n.peerReturned(down)
		announcements := outbox{}
		for r := range n.groups.replicas {
			watch := &watches[r.group-1]
			leader, leads := r.leaderInfo()
			urgent := r.proposed.Swap(false) || !r.layout().Stable() || !n.leaderAvailable(r) || leads && returned
			if watch.shouldWake(r.counters.applied.Load(), urgent, r.inUse()) {
				n.wake(r)
			}
			if watch.shouldAnnounceCommit(leader.Leader != 0) {
				n.announceCommit(r, announcements)
			}
		}
		n.send(ctx, announcements)
	}
}

// leaderAvailable reports whether r's leader is a reachable peer, or is r itself
// and can reach a quorum.
func (n *Node) leaderAvailable(r *replica) bool {
	if leader, leads := r.leaderInfo(); !leads {
		return leader.Leader != 0 && !n.cfg.Unreachable(leader.Leader)
	}
	others := r.otherVoters()
	needed := (len(others) + 1) / 2
	return len(slices.DeleteFunc(others, n.unreachable)) >= needed
}

func (n *Node) unreachable(id catalog.ReplicaID) bool { return n.cfg.Unreachable(id.Node()) }

// peerReturned reports whether a peer in down has become reachable, and updates
// down.
func (n *Node) peerReturned(down map[statemachine.NodeID]bool) bool {
	returned := false
	for member := range n.groups.peers() {
		unreachable := n.cfg.Unreachable(member)
		returned = returned || down[member] && !unreachable
		down[member] = unreachable
	}
	return returned
}

// inUse reports whether the group has keys in use, or is applying entries.
func (r *replica) inUse() bool {
	if !r.mu.TryRLock() {
		return true
	}
	defer r.mu.RUnlock()
	return r.machine.Stats().Keys > 0
}

// acceptQuiesce reports whether r may obey a Quiesce message. Dragonboat obeys any, and a
// follower may send one by mistake while it receives a snapshot or after a long pause.
func (r *replica) acceptQuiesce() bool {
	if r.inUse() || !r.layout().Stable() {
		return false
	}
	now := time.Now()
	r.quiesceAt.Store(&now)
	return true
}

// justQuiesced reports whether r accepted a Quiesce message within half an election
// timeout. A RateLimit message must not reach it during that time:
//
//  1. Follower B quiesces, and sends Quiesce to leader A and follower C.
//  2. Before that message arrives, C sends its periodic RateLimit message.
//  3. A quiesces, and then the RateLimit message wakes it. For twenty election
//     timeouts it now ignores Quiesce messages, and its heartbeats wake B and C.
//
// The group needs another attempt, which can fail in the same way. A later RateLimit
// message does wake the leader, because its sender is still awake and needs heartbeats.
func (r *replica) justQuiesced(election time.Duration) bool {
	at := r.quiesceAt.Load()
	return at != nil && time.Since(*at) < election/2
}

// wake unquiesces the group with a ReadIndex request, which makes the leader send
// heartbeats. The result is ignored: a replica that is too busy to accept the
// request is already awake.
func (n *Node) wake(r *replica) {
	if !n.guard.enter() {
		return
	}
	defer n.guard.leave()
	_, _ = n.host.ReadIndex(uint64(r.group), 2*n.cfg.ElectionTimeout)
}

// discoverLeaders prompts all leaders to contact this node after it starts. A
// quiesced leader sends no heartbeats, so the node would otherwise campaign and
// depose a healthy leader. It does not block.
//
// A leader reacts to a ReadIndex request with heartbeats, and a follower forwards it.
// The local replica drops the responses, which match no pending read. A member that
// is down runs discoverLeaders itself when it starts.
func (n *Node) discoverLeaders(ctx context.Context) {
	out := outbox{}
	for r := range n.groups.replicas {
		for _, voter := range r.otherVoters() {
			out.add(r, voter, raftpb.Message{Type: raftpb.ReadIndex, Hint: 1 + rand.Uint64N(1<<63), HintHigh: 1 + rand.Uint64N(1<<63)})
		}
	}
	n.send(ctx, out)
}

// outbox holds messages to other nodes that bypass Dragonboat.
type outbox map[statemachine.NodeID][]raftpb.Message

func (o outbox) add(from *replica, to catalog.ReplicaID, m raftpb.Message) {
	if node := to.Node(); node != from.id.Node() {
		m.ShardID, m.From, m.To = uint64(from.group), uint64(from.id), uint64(to)
		o[node] = append(o[node], m)
	}
}

// send sends messages in the background, on new connections. It ignores errors.
func (n *Node) send(ctx context.Context, out outbox) {
	for member, messages := range out {
		n.workers.Go(func() { n.sendTo(ctx, member, messages) })
	}
}

func (n *Node) sendTo(ctx context.Context, member statemachine.NodeID, messages []raftpb.Message) {
	address, err := n.cfg.Resolve(member)
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := n.cfg.Network.Dial(ctx, n.cfg.Address, address, transport.KindRaft)
	if err != nil {
		return
	}
	out := outbound{conn: closeWithContext(ctx, conn)}
	defer out.Close()
	_ = out.sendBatch(raftpb.MessageBatch{DeploymentId: n.cfg.deploymentID(), BinVer: raftio.TransportBinVersion, Requests: messages})
}
