package raftnode

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/member/raftnode/raftwire"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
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
//   - the leader is unknown, is unreachable, or is this node and lacks a quorum; or
//   - this node leads and a reachable voter lags, since only heartbeats let it catch up. A
//     stalled stream may have lost its entries, or it may be a former leader that does not know
//     that it was replaced.
//
// A follower's election timer keeps running while it is quiesced, so it campaigns at the first
// tick after it wakes, unless a message from the leader arrives first:
//
//  1. Leader A is 280 ms away from B and C, which are close to each other.
//  2. A read wakes B, which forwards it to A.
//  3. B campaigns within 100 ms. C has not heard from A either, and elects B.
//
// A follower therefore lets its leader wake it. It wakes itself only after the leader has had time
// to do so; see Node.awaitHeartbeat, quiescence.takeProposed and messageRules.receiveDiscovery.

// quiescence holds the recent events that decide whether a replica may stay quiesced. It is
// safe for concurrent use.
type quiescence struct {
	// proposedAt is the time of the first proposal that takeProposed has not reported, or nil.
	proposedAt atomic.Pointer[time.Time]
	// heartbeatAt is the time of the last heartbeat from a leader, or nil.
	heartbeatAt atomic.Pointer[time.Time]
	// woken fires at each heartbeat from a leader, and when the leader changes.
	woken wait.Signal
	// acceptedAt is the time of the last accepted Quiesce message, or nil.
	acceptedAt atomic.Pointer[time.Time]
}

func (q *quiescence) recordProposal() {
	if q.proposedAt.Load() == nil {
		now := time.Now()
		q.proposedAt.Store(&now)
	}
}

// takeProposed reports whether this node has proposed an entry at least minAge ago, and forgets
// all proposals if so.
func (q *quiescence) takeProposed(minAge time.Duration) bool {
	at := q.proposedAt.Load()
	if at == nil || time.Since(*at) < minAge {
		return false
	}
	q.proposedAt.Store(nil)
	return true
}

func (q *quiescence) recordHeartbeat() {
	now := time.Now()
	q.heartbeatAt.Store(&now)
	q.woken.Broadcast()
}

// heartbeatWithin reports whether a heartbeat arrived less than d ago.
func (q *quiescence) heartbeatWithin(d time.Duration) bool {
	at := q.heartbeatAt.Load()
	return at != nil && time.Since(*at) < d
}

func (q *quiescence) recordAccepted() {
	now := time.Now()
	q.acceptedAt.Store(&now)
}

// acceptedWithin reports whether a Quiesce message was accepted less than d ago.
func (q *quiescence) acceptedWithin(d time.Duration) bool {
	at := q.acceptedAt.Load()
	return at != nil && time.Since(*at) < d
}

// wakeTime returns the time that a leader has to wake a follower. It needs one round trip, and the
// second allows for variation. The tick allows for delays that do not grow with the distance. Without
// it, a leader on a local network would have no time at all, and a short pause could depose it.
func wakeTime(election, roundTrip time.Duration) time.Duration {
	return 2*roundTrip + timing{election: election}.tick()
}

// awaitHeartbeat prepares r for a read. If r is a follower that may be quiesced, it asks the leader
// for a heartbeat, and waits for it for at most wakeTime, or until the leader changes or ctx ends.
func (n *Node) awaitHeartbeat(ctx context.Context, r *replica) {
	if r.quiescence.heartbeatWithin(n.cfg.ElectionTimeout / 2) {
		return
	}
	woken := r.quiescence.woken.Next()
	leader, leads := r.leader.get()
	id, known := r.voterOn(leader.Leader)
	if leads || !known || n.health.unreachable(id) {
		return
	}
	defer n.engine.leaders.beginRequest(r).endRequest()
	out := outbox[raftwire.Discovery]{}
	out.add(leader.Leader, raftwire.Discovery{Route: r.routeTo(id)})
	out.send(n.senders)
	wait.For(ctx, woken, wakeTime(n.cfg.ElectionTimeout, n.senders.roundTrip()))
}

// wakeAfter is the number of consecutive checks without an applied entry after
// which a group with keys in use is woken. It leaves time for several
// attempts before the group quiesces.
const wakeAfter = 3

// groupWatch tracks the activity of one group.
type groupWatch struct {
	applied uint64 // applied index at the last check
	idle    int    // checks since the last applied entry or wakeup

	leaderless int // consecutive checks without a known leader

	lags []catalog.Lag // at the last check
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
		w.applied = applied
		w.idle = 0
		return false
	}
	w.idle++
	if !urgent && (!inUse || w.idle < wakeAfter) {
		return false
	}
	w.idle = 0
	return true
}

// groupWatcher prompts the groups that would otherwise make no progress. It wakes quiesced
// groups, sends heartbeats to learners, announces commit indexes, resolves conflicts and keeps the
// streams to peers open.
type groupWatcher struct {
	groups   groupTable
	engine   *engine
	health   *health
	writes   *writeMonitor
	election time.Duration
	senders  *senders
	// catchUpSenders have streams only while a follower catches up.
	catchUpSenders *senders
}

// run checks all groups once per election timeout until ctx ends. It never blocks on a
// group, so a stuck group delays no other.
func (w *groupWatcher) run(ctx context.Context) {
	ticker := time.NewTicker(w.election)
	defer ticker.Stop()
	watches := make([]groupWatch, len(w.groups))
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		w.senders.maintain(w.groups.peers())
		w.catchUpSenders.stopUnused()
		w.sendLearnerHeartbeats()
		roundTrip := w.senders.roundTrip()
		announcements := outbox[raftwire.Commit]{}
		conflicts := outbox[raftwire.Conflict]{}
		for r := range w.groups.replicas {
			w.reportConflicts(r, conflicts)
			w.confirmConflicts(r)
			watch := &watches[r.group-1]
			leader, leads := r.leader.get()
			proposed := r.quiescence.takeProposed(wakeTime(w.election, roundTrip))
			lagging := w.checkLag(r, watch)
			urgent := proposed || !r.layout().Stable() || !w.health.leaderAvailable(r) || leads && lagging
			if watch.shouldWake(r.counters.applied.Load(), urgent, r.machine.inUse()) {
				w.engine.wake(r)
			}
			if watch.shouldAnnounceCommit(leader.Leader != 0) {
				w.announceCommit(r, announcements)
			}
		}
		announcements.send(w.senders)
		conflicts.send(w.senders)
	}
}

// checkLag announces a change in r's lags. It reports whether a reachable replica lags.
func (w *groupWatcher) checkLag(r *replica, watch *groupWatch) bool {
	lags := r.checkLag(w.writes.oldestRunning())
	if !slices.Equal(lags, watch.lags) {
		watch.lags = lags
		r.machine.onChange()
	}
	return slices.ContainsFunc(lags, func(l catalog.Lag) bool { return !w.health.unreachable(l.Replica) })
}

// discoverLeaders prompts all leaders to contact this node after it starts. A
// quiesced leader sends no heartbeats, so the node would otherwise campaign and
// depose a healthy leader. It does not block.
//
// The messages are not repeated. A member that is down runs discoverLeaders itself when
// it starts.
func (w *groupWatcher) discoverLeaders() {
	out := outbox[raftwire.Discovery]{}
	for r := range w.groups.replicas {
		for _, voter := range r.otherVoters() {
			out.add(voter.Node(), raftwire.Discovery{Route: r.routeTo(voter)})
		}
	}
	out.send(w.senders)
}

// sendLearnerHeartbeats sends the heartbeats that Dragonboat omits. It does not block.
//
// While a read is pending, a leader sends heartbeats only to voters. It resends lost entries
// to a replica only after a response from it. Under continuous reads, a learner that has
// missed an entry would therefore never catch up.
func (w *groupWatcher) sendLearnerHeartbeats() {
	out := outbox[raftwire.Heartbeat]{}
	for r := range w.groups.replicas {
		term := r.readHeartbeatTerm.Swap(0)
		if term == 0 {
			continue
		}
		for _, peer := range r.layout().Replicas {
			if peer.ID.Node() != r.id.Node() && !peer.Voter && !peer.Leaving && !w.health.unreachable(peer.ID) {
				out.add(peer.ID.Node(), raftwire.Heartbeat{Route: r.routeTo(peer.ID), Term: term})
			}
		}
	}
	out.send(w.senders)
}
