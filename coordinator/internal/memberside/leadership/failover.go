package leadership

import (
	"cmp"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

// This file decides when a follower may campaign before its election timeout
// because the leader is down. It performs no I/O and reads no clock.
//
// The kernel closes the connections of a dead process and refuses new ones. A voter that
// observes both suspects its leader, and sends a [Suspicion] to the other voters. So does a
// voter that finds its leader silent, as protocol.PeerSilence defines it.
//
// An ordinary election starts with PreVote, in which voters that still receive heartbeats
// refuse the candidate. An early campaign skips PreVote, so it would depose even a healthy
// leader. These rules replace that protection:
//
//  1. A voter suspects its leader only if it found it down after it learned of that
//     leader. Otherwise a node that restarts and wins an election would be deposed at once,
//     because of the connection that its previous process closed. The voter gives up after
//     one election timeout, or one that a firewall rejects would send suspicions forever.
//  2. A campaign needs recent suspicions of the same leader and term from a majority of
//     the voters. A firewall that rejects connections looks like a dead process, and one
//     that drops packets like a frozen process. A minority behind either must not depose a
//     leader that the others can reach.
//  3. The campaign is valid only in that term. Otherwise a delayed campaign would depose
//     the leader that has been elected in the meantime.
//  4. Only the voter with the most up-to-date log campaigns, because another could be
//     refused, and several would split the vote. Ties go to a voter that is not slow, and
//     then to the lowest ID.
//  5. The campaign is repeated, because Raft ignores it while committed entries are
//     unapplied. If the election fails, the voters send new suspicions in the next term.
//
// The rules affect only availability. Raft's election still decides, and the election
// timeout covers every case in which they produce no leader.

// Position identifies the last entry of a log.
type Position struct{ Term, Index uint64 }

// Compare orders logs from least to most up to date (Raft paper, section 5.4.1).
func (p Position) Compare(q Position) int {
	return cmp.Or(cmp.Compare(p.Term, q.Term), cmp.Compare(p.Index, q.Index))
}

// Suspicion is the message in which a voter states that it finds Leader, the last leader that it
// knew, down. Term is the sender's current term. Log and Slow rank the sender as a candidate.
type Suspicion struct {
	Leader catalog.ReplicaID
	Term   uint64
	Log    Position
	Slow   bool
}

// priority ranks candidates whose logs are equal. The higher one campaigns.
func (r Suspicion) priority() int {
	if r.Slow {
		return 0
	}
	return 1
}

// Leader describes the last leader that a replica has known.
type Leader struct {
	ID    catalog.ReplicaID
	Term  uint64
	Since time.Time // when the replica learned of it
}

// FailoverState is a replica's view of its group.
type FailoverState struct {
	// ElectionTimeout is the effective one for SchedulingDelay; see clock.SchedulingMonitor.
	ElectionTimeout, SchedulingDelay time.Duration

	Leader Leader
	// Down is when the connection to the leader closed, if the latest attempt to reconnect was
	// refused, or when the leader was found silent, if it still is. Otherwise it is zero.
	Down time.Time
	// Term exceeds Leader.Term during an election.
	Term uint64
	Log  Position
	// Slow is set if the node is much slower than its peers.
	Slow bool
	// Voters excludes learners. Unreachable lists the voters from which no suspicion is
	// expected, so that a campaign need not wait for them.
	Voters, Unreachable []catalog.ReplicaID
}

// FailoverAction is the result of a step.
type FailoverAction struct {
	Suspicion Suspicion
	// SendTo lists the replicas to which the caller must send Suspicion.
	SendTo []catalog.ReplicaID
	// Campaign asks for an election, provided that Raft is still in Suspicion.Term.
	Campaign bool
}

// Time limits, as divisors of the election timeout.
const (
	stepDivisor   = 500 // between steps
	resendDivisor = 50  // between copies of a suspicion
	graceDivisor  = 25  // for an election to finish
	expiryDivisor = 10  // until a received suspicion expires
	waitDivisor   = 8   // for the suspicions beyond a majority
)

// electionMessages counts the request for a vote, the vote, and the first message of the winner.
const electionMessages = 3

// FailoverStepInterval returns the time between calls to Step while Suspects is true.
func FailoverStepInterval(election time.Duration) time.Duration {
	return max(election/stepDivisor, time.Millisecond)
}

// Failover holds the failover state of one replica. It is not safe for concurrent use.
type Failover struct {
	self     catalog.ReplicaID
	received map[catalog.ReplicaID]received
	attempt  failoverAttempt
}

type received struct {
	Suspicion
	at time.Time
}

// failoverAttempt is an attempt to replace the leader in one term.
type failoverAttempt struct {
	suspicion Suspicion // this replica's own
	down      time.Time // the State.Down that caused the attempt
	start     time.Time
	sent      time.Time // when the suspicion was last sent
	majority  time.Time // when a majority first agreed
}

// NewFailover returns the Failover of a replica.
func NewFailover(self catalog.ReplicaID) *Failover {
	return &Failover{self: self, received: map[catalog.ReplicaID]received{}}
}

// Receive records another replica's suspicion. The caller must then call Step.
func (d *Failover) Receive(now time.Time, from catalog.ReplicaID, r Suspicion) {
	d.received[from] = received{r, now}
}

// Suspects reports whether the replica has evidence that its leader is down, by rule 1 of the
// package comment. It reads only s.ElectionTimeout, s.Leader and s.Down.
func (d *Failover) Suspects(now time.Time, s FailoverState) bool {
	return !s.Down.Before(s.Leader.Since) && now.Sub(s.Down) < s.ElectionTimeout
}

// Step returns the replica's next action. While the replica suspects its leader, that is to
// send its suspicion to the other voters periodically, and to campaign once shouldCampaign holds.
func (d *Failover) Step(now time.Time, s FailoverState) (a FailoverAction) {
	if !d.Suspects(now, s) || !slices.Contains(s.Voters, d.self) {
		return FailoverAction{}
	}
	attempt := &d.attempt
	if attempt.suspicion.Term != s.Term || !attempt.down.Equal(s.Down) {
		*attempt = failoverAttempt{suspicion: Suspicion{Leader: s.Leader.ID, Term: s.Term}, down: s.Down, start: now}
	}
	// The term has risen, so an election is in progress. Give it time to finish, because
	// another campaign would raise the term again and cancel it.
	grace := s.ElectionTimeout/graceDivisor + electionMessages*s.SchedulingDelay
	if s.Term > s.Leader.Term && now.Sub(attempt.start) < grace {
		return FailoverAction{}
	}
	// Fix this replica's rank when it first sends the suspicion. The leader's last entries
	// may still be arriving. If two voters each compared their current log with the position
	// that the other sent earlier, each could rank itself first, and they would split the
	// vote.
	if attempt.sent.IsZero() {
		attempt.suspicion.Slow = s.Slow
		attempt.suspicion.Log = s.Log
	}
	peers := slices.DeleteFunc(slices.Clone(s.Voters), func(id catalog.ReplicaID) bool { return id == d.self || id == s.Leader.ID })
	if now.Sub(attempt.sent) >= s.ElectionTimeout/resendDivisor {
		a.SendTo = peers
		attempt.sent = now
	}
	a.Suspicion = attempt.suspicion
	a.Campaign = d.shouldCampaign(now, s, peers)
	return a
}

// shouldCampaign reports whether a majority suspects the leader and this replica ranks first
// among them. peers lists the voters other than this one and the leader.
func (d *Failover) shouldCampaign(now time.Time, s FailoverState, peers []catalog.ReplicaID) bool {
	own := d.attempt.suspicion
	agreeing := 1    // voters that suspect the leader, including this one
	complete := true // every reachable peer is among them
	for _, id := range peers {
		r := d.received[id]
		switch {
		case r.Leader != own.Leader || r.Term != own.Term || now.Sub(r.at) >= s.ElectionTimeout/expiryDivisor:
			// The peer has sent no recent suspicion of this leader in this term.
			complete = complete && slices.Contains(s.Unreachable, id)
		case cmp.Or(r.Log.Compare(own.Log), cmp.Compare(r.priority(), own.priority()), cmp.Compare(d.self, id)) > 0:
			return false // the peer is the better candidate
		default:
			agreeing++
		}
	}
	// Add this replica and the leader. The leader is a voter even if State.Voters, which
	// comes from the catalog, does not show its promotion yet.
	voters := len(peers) + 2
	if agreeing < catalog.Quorum(voters) {
		return false
	}
	if d.attempt.majority.IsZero() {
		d.attempt.majority = now
	}
	// A voter whose suspicion has not arrived may be the better candidate, and may have a
	// majority of its own. If both campaigned, they would split the vote. So wait for all
	// reachable voters, but only briefly, because one of them may never suspect the leader.
	//
	// The wait exceeds protocol.PingInterval if the election timeout is above 560 ms. If it does
	// not:
	//
	//  1. Leader A is cut off. Its last ping reaches B and C, but not D and E.
	//  2. D and E find A silent. B and C do so one interval later. All four are far apart.
	//  3. The suspicions of D and E arrive, and give both B and C a majority. Each campaigns,
	//     because the other's suspicion arrives one interval later. That happens in every group
	//     that A led.
	return complete || now.Sub(d.attempt.majority) >= s.ElectionTimeout/waitDivisor
}
