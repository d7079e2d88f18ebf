package raftnode

import (
	"context"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

// groupWatch is what groupWatcher remembers about one group.
type groupWatch struct {
	leaderless int           // consecutive checks without a known leader
	lags       []catalog.Lag // at the last check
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

// groupWatcher prompts the groups that would otherwise make no progress. It finds lagging
// replicas, sends the heartbeats that Dragonboat omits and announces commit indexes.
type groupWatcher struct {
	groups  groupTable
	health  *health
	writes  *writeMonitor
	timing  timing
	senders *senders
	// catchUpSenders have streams only while a follower catches up.
	catchUpSenders *senders
}

// run checks all groups once per effective election timeout until ctx ends. It never blocks on a
// group, so a stuck group delays no other.
func (w *groupWatcher) run(ctx context.Context) {
	ticker := time.NewTicker(w.timing.election)
	defer ticker.Stop()
	watches := make([]groupWatch, len(w.groups))
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.writes.delayed:
			w.sendExtraHeartbeats()
			continue
		case <-ticker.C:
		}
		ticker.Reset(w.timing.effective().election)
		w.catchUpSenders.stopUnused()
		w.sendLearnerHeartbeats()
		announcements := outbox[CommitMessage]{}
		for r := range w.groups.replicas {
			watch := &watches[r.group-1]
			w.checkLag(r, watch)
			leader, _ := r.leader.get()
			if watch.shouldAnnounceCommit(leader.Leader != 0) {
				w.announceCommit(r, announcements)
			}
		}
		announcements.send(w.senders)
	}
}

// checkLag announces a change in r's lags.
func (w *groupWatcher) checkLag(r *replica, watch *groupWatch) {
	lags := r.checkLag(w.writes.oldestRunning())
	if !slices.Equal(lags, watch.lags) {
		watch.lags = lags
		r.onChange()
	}
}

// sendLearnerHeartbeats sends the heartbeats that Dragonboat omits. It does not block.
//
// While a read is pending, a leader sends heartbeats only to voters. It resends lost entries
// to a replica only after a response from it. Under continuous reads, a learner that has
// missed an entry would therefore never catch up.
func (w *groupWatcher) sendLearnerHeartbeats() {
	out := outbox[HeartbeatMessage]{}
	for r := range w.groups.replicas {
		term := r.readHeartbeatTerm.Swap(0)
		if term == 0 {
			continue
		}
		for _, peer := range r.layout().Replicas {
			if peer.ID.Node() != r.id.Node() && !peer.Voter && !peer.Leaving && !w.health.unreachable(peer.ID) {
				out.add(peer.ID.Node(), HeartbeatMessage{Route: r.routeTo(peer.ID), Term: term})
			}
		}
	}
	out.send(w.senders)
}

// sendExtraHeartbeats sends a heartbeat or a heartbeat response for every replica. It is
// called after a slow log write.
//
// Dragonboat sends those messages from the step worker. Suppose that one of its groups votes. The
// worker waits for the write in progress and then for that of the vote, and its other groups send
// nothing meanwhile. If most members are slow, their followers would campaign against a live
// leader. Their votes would be delayed in the same way, so the elections would fail too.
//
// Extra heartbeats confirm neither an entry nor a read. A node with a stalled disk completes
// no write, so it sends none and is replaced as the leader.
func (w *groupWatcher) sendExtraHeartbeats() {
	out := outbox[HeartbeatMessage]{}
	for r := range w.groups.replicas {
		leader, leads := r.leader.get()
		electing := leader.Leader == 0 && leader.Term > 0 // any voter may have just won
		for _, id := range r.otherVoters() {
			expected := leads || electing || id.Node() == leader.Leader
			if expected && !w.health.unreachable(id) {
				out.add(id.Node(), HeartbeatMessage{Route: r.routeTo(id), Term: leader.Term, Response: !leads})
			}
		}
	}
	out.send(w.senders)
}
