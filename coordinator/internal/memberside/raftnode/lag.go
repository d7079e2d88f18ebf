package raftnode

import (
	"slices"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

const (
	// A voter is reported once it has been behind or unresponsive for lagElections election
	// timeouts, and for at least minLagTime. A working one responds within an election timeout, or
	// it would also lose its leader.
	lagElections = 2
	minLagTime   = time.Second
	// stallFactor multiplies that time for a voter that responds but makes no progress. It allows
	// for a sync on a busy disk, and for the pauses before and after a snapshot.
	stallFactor = 5
)

// lagMonitor finds the replicas of one group that do not keep up, for Node.Report. It is safe for
// concurrent use.
//
// A member's reports travel on another stream than its Raft messages. They can arrive while a
// proxy discards those messages or the member's disk is stalled, and the group would then look
// healthy although it cannot survive another failure. So the leader follows the responses of the
// voters and learners.
//
// Each replica also checks itself. Its leader cannot see whether it applies what it has
// acknowledged, and nobody follows the responses of a leader or a sole voter.
//
// The monitor counts the checks of groupWatcher instead of time, so that a pause of this process
// is not taken for a stall of the others.
type lagMonitor struct {
	patience int // checks before a lag is reported

	mu        sync.Mutex
	term      uint64 // in which this replica leads, or 0
	elected   uint64 // commit index at the election
	commit    uint64 // at the last check
	followers []followerLag

	local       localProgress // at the last check
	applyingFor int           // consecutive checks that found the same apply operation running
	waitingFor  int           // consecutive checks that found the same entry waiting to be applied
	writingFor  int           // consecutive checks that found the same log write running
}

// localProgress is the state of the local replica at a check.
type localProgress struct {
	applied       uint64    // index
	unapplied     uint64    // committed entries
	waiting       bool      // one of those entries is meant for the state machine
	installing    bool      // a snapshot
	applyingSince time.Time // zero unless an apply operation is running
	writingSince  time.Time // zero unless the node is writing entries to its log
}

// followerLag is the leader's record of another replica.
//
// It is separate from the follower record, which describes the transfers to a replica. logLimiter
// discards that record when a follower cannot catch up. If the counts below were lost with it, the
// group would look healthy again just when the leader has given up on a voter.
type followerLag struct {
	id       catalog.ReplicaID
	index    uint64 // the last committed entry that it has, as far as known
	snapshot bool   // one is being sent to it

	responded, advanced bool // since the last check

	// Numbers of checks.
	behind     int // at which it lacked an entry that had been committed at the check before
	unanswered int // without a response, although one was due
	stuck      int // at which it was behind, and neither advanced nor was being sent a snapshot
}

func newLagMonitor(election time.Duration) *lagMonitor {
	minChecks := int((minLagTime + election - 1) / election) // rounded up
	return &lagMonitor{patience: max(lagElections, minChecks)}
}

// reset forgets the followers after a change of leader. term is 0 unless this replica leads.
func (l *lagMonitor) reset(term, commit uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.term = term
	l.elected = commit
	l.commit = commit
	l.followers = nil
}

// followerLocked returns the record of a replica, and creates it if necessary.
func (l *lagMonitor) followerLocked(id catalog.ReplicaID) *followerLag {
	for i := range l.followers {
		if l.followers[i].id == id {
			return &l.followers[i]
		}
	}
	l.followers = append(l.followers, followerLag{id: id, index: l.elected})
	return &l.followers[len(l.followers)-1]
}

// observe records a Heartbeat or Replicate message that Dragonboat sends as the leader, or a
// response that it receives. It reports whether that has changed the result of lags.
//
// A heartbeat response does not prove that its sender is in the Raft membership, so it counts only
// for a replica that the leader already follows:
//
//  1. The catalog assigns replica D, but an earlier step is slow, so the leader does not add D yet.
//  2. The group serves reads, so sendLearnerHeartbeats sends heartbeats to D, and D responds.
//  3. Dragonboat sends D no entries. D would be reported as stalled, although nothing is wrong.
func (l *lagMonitor) observe(voter catalog.ReplicaID, m *raftpb.Message) (changed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.term == 0 || m.Term != l.term {
		return false
	}
	if m.Type == raftpb.HeartbeatResp && !l.followsLocked(voter) {
		return false
	}
	f := l.followerLocked(voter)
	before := l.causeLocked(f)
	switch {
	case m.Type == raftpb.Replicate:
		// It only shows that the recipient is in the Raft membership.
	case m.Type != raftpb.Heartbeat:
		f.responded = true
		f.unanswered = 0
		if m.Type == raftpb.ReplicateResp && m.Reject {
			f.index = min(f.index, m.Hint) // Hint is the voter's last index
		}
		// During continuous reads, a learner gets only heartbeats without a commit index; see
		// sendLearnerHeartbeats. Its acknowledgments are then the only sign of progress.
		if index := min(m.LogIndex, l.commit); isAcknowledgment(m) && index > f.index {
			f.advanceTo(index, l.commit)
		}
	case m.Commit != 0 && m.Commit != f.index:
		// A heartbeat's commit index is capped at what the voter has acknowledged in this term.
		// Unlike an acknowledgment it is repeated, so it does not matter if f was created late.
		f.advanceTo(m.Commit, l.commit)
	}
	return l.causeLocked(f) != before
}

// advanceTo records that f has the entries up to index. commit is that of the last check.
func (f *followerLag) advanceTo(index, commit uint64) {
	f.index = index
	f.advanced = true
	f.stuck = 0
	if index >= commit {
		f.behind = 0
	}
}

// follows reports whether the leader has a record of a replica in this term.
func (l *lagMonitor) follows(id catalog.ReplicaID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.followsLocked(id)
}

func (l *lagMonitor) followsLocked(id catalog.ReplicaID) bool {
	return slices.ContainsFunc(l.followers, func(f followerLag) bool { return f.id == id })
}

// observeSnapshot records that the transfer of a snapshot has started or ended. An end counts as a
// check without progress, so that a voter whose snapshots all fail is eventually reported.
func (l *lagMonitor) observeSnapshot(to catalog.ReplicaID, sending bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.term == 0 {
		return
	}
	f := l.followerLocked(to)
	f.snapshot = sending
	if !sending {
		f.stuck++
	}
}

// observeCatchUp records that a catch-up message is on its way to a voter. That counts as progress
// for one check, because the message can take many seconds on a slow link.
func (l *lagMonitor) observeCatchUp(to catalog.ReplicaID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.term != 0 {
		l.followerLocked(to).advanced = true
	}
}

// checkFollowers must be called once per election timeout, with the other replicas in the
// Raft membership.
func (l *lagMonitor) checkFollowers(voters []catalog.ReplicaID, commit uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.term == 0 {
		return
	}
	l.followers = slices.DeleteFunc(l.followers, func(f followerLag) bool { return !slices.Contains(voters, f.id) })
	// A leader whose own log write is blocked sends no heartbeats. No voter responds then, but none
	// is at fault.
	anyResponded := slices.ContainsFunc(l.followers, func(f followerLag) bool { return f.responded })
	for _, id := range voters {
		f := l.followerLocked(id)
		// The newest entries are always in flight under load, so compare with the previous check.
		if f.index < l.commit {
			f.behind++
		} else {
			f.behind = 0
			f.stuck = 0
			f.snapshot = false
		}
		if anyResponded && !f.responded {
			f.unanswered++
		} else if f.unanswered < l.patience {
			f.unanswered = 0
		}
		if f.behind > 0 && f.responded && !f.advanced && !f.snapshot {
			f.stuck++
		}
		f.responded = false
		f.advanced = false
	}
	l.commit = commit
}

// checkLocal must be called once per election timeout.
//
// It is not enough to time the apply operations. Groups share Dragonboat's apply workers, so while
// one group is blocked, the entries of others wait without any operation of their own.
func (l *lagMonitor) checkLocal(now localProgress) {
	l.mu.Lock()
	defer l.mu.Unlock()
	count := func(checks *int, unchanged bool) {
		if unchanged {
			*checks++
		} else {
			*checks = 0
		}
	}
	last := l.local
	count(&l.applyingFor, !now.applyingSince.IsZero() && now.applyingSince.Equal(last.applyingSince))
	count(&l.waitingFor, now.waiting && last.waiting && now.applied == last.applied)
	count(&l.writingFor, !now.writingSince.IsZero() && now.writingSince.Equal(last.writingSince))
	l.local = now
}

// localCauseLocked returns 0 if the local replica keeps up, as far as it can tell.
func (l *lagMonitor) localCauseLocked() catalog.LagCause {
	stall := stallFactor * l.patience
	switch {
	case l.writingFor >= stall:
		return catalog.LagDiskBlocked
	case l.local.installing && l.waitingFor >= l.patience:
		return catalog.LagCatchingUp // a large snapshot can take any time
	case l.applyingFor >= stall, l.waitingFor >= stall:
		return catalog.LagNotApplying
	}
	return 0
}

// causeLocked returns 0 if f keeps up.
func (l *lagMonitor) causeLocked(f *followerLag) catalog.LagCause {
	switch {
	case f.unanswered >= l.patience:
		return catalog.LagSilent
	case f.behind < l.patience:
		return 0
	case f.stuck >= stallFactor*l.patience:
		return catalog.LagNotStoring
	}
	return catalog.LagCatchingUp
}

// lags returns the replicas that do not keep up, which may include the local replica, self.
func (l *lagMonitor) lags(self catalog.ReplicaID) (lags []catalog.Lag) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if cause := l.localCauseLocked(); cause != 0 {
		lags = append(lags, catalog.Lag{Replica: self, Entries: l.local.unapplied, Cause: cause})
	}
	for i := range l.followers {
		f := &l.followers[i]
		if cause := l.causeLocked(f); cause != 0 {
			lags = append(lags, catalog.Lag{Replica: f.id, Entries: l.commit - min(f.index, l.commit), Cause: cause})
		}
	}
	return lags
}

// checkLag updates r's lagMonitor, and returns its lags. writingSince is as in localProgress.
func (r *replica) checkLag(writingSince time.Time) []catalog.Lag {
	commit := r.commitIndex()
	applied := r.applied()
	applyingSince, _ := r.applying.Since()
	r.lag.checkLocal(localProgress{
		applied:       applied,
		unapplied:     commit - min(applied, commit),
		waiting:       r.lastCommand.Load() > applied,
		installing:    r.installing.Load(),
		applyingSince: applyingSince,
		writingSince:  writingSince,
	})
	var voters []catalog.ReplicaID
	replicas := r.layout().Replicas
	for _, peer := range replicas {
		// A replica that is joining or leaving may not be in the Raft membership. One whose member
		// has a new directory does not respond because it is gone, which says nothing about that
		// member.
		replaced := slices.ContainsFunc(replicas, func(other catalog.Replica) bool {
			return other.ID.Node() == peer.ID.Node() && other.ID > peer.ID
		})
		if peer.ID != r.id && !replaced && (peer.Stable() || r.lag.follows(peer.ID)) {
			voters = append(voters, peer.ID)
		}
	}
	leader, _ := r.leader.get()
	for _, id := range voters {
		if f := r.followers.find(id, leader.Term); f != nil && f.receivingEntries() {
			r.lag.observeCatchUp(id)
		}
	}
	r.lag.checkFollowers(voters, commit)
	return r.lag.lags(r.id)
}

// commitIndex returns the commit index that was last passed to the log store.
func (r *replica) commitIndex() uint64 {
	if state := r.saved.Load(); state != nil {
		return state.Commit
	}
	return 0
}
