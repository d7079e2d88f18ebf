// Package failover decides when a follower may campaign before its election timeout
// because the leader's process has exited. It performs no I/O and reads no clock.
//
// The kernel closes the connections of a dead process and refuses new ones. A voter
// that observes both sends a [Report] to the other voters. The campaign bypasses PreVote
// and would depose a healthy leader, so these rules replace that protection:
//
//  1. A voter reports only a connection that closed after it learned of the leader, and
//     only for one election timeout.
//  2. A campaign needs recent reports for the same leader and term from a majority of
//     the voters.
//  3. The campaign is valid only in that term.
//  4. Only the voter with the most up-to-date log campaigns. Ties go to a voter that is
//     not slow, and then to the lowest ID.
//  5. The campaign is repeated, because Raft ignores it while committed entries are
//     unapplied. If the election fails, the voters report again in the next term.
//
// The rules affect only availability. Raft's election still decides, and the election
// timeout covers every case in which they produce no leader.
package failover

import (
	"cmp"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

// Position identifies the last entry of a log.
type Position struct{ Term, Index uint64 }

// Compare orders logs from least to most up to date (Raft paper, section 5.4.1).
func (p Position) Compare(q Position) int {
	return cmp.Or(cmp.Compare(p.Term, q.Term), cmp.Compare(p.Index, q.Index))
}

// Report states that a voter in Term finds its last leader down.
type Report struct {
	Leader catalog.ReplicaID
	Term   uint64
	Log    Position
	Slow   bool
}

func (r Report) priority() int {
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

// State is a replica's view of its group.
type State struct {
	Leader Leader
	// Closed is when the connection to the leader closed. It is zero unless the latest
	// attempt to reconnect was refused.
	Closed time.Time
	// Term exceeds Leader.Term during an election.
	Term uint64
	Log  Position
	// Slow is set if the node is much slower than its peers.
	Slow bool
	// Voters excludes learners. Unreachable lists voters whose reports are not expected.
	Voters, Unreachable []catalog.ReplicaID
}

// Action is the result of a step.
type Action struct {
	Report Report
	// SendTo lists the replicas to which the caller must send Report.
	SendTo []catalog.ReplicaID
	// Campaign asks for an election, provided that Raft is still in Report.Term.
	Campaign bool
}

// Time limits, as divisors of the election timeout.
const (
	stepDivisor   = 500 // between steps
	resendDivisor = 50  // between copies of a report
	graceDivisor  = 25  // for the remaining reports, and for an election to finish
	expiryDivisor = 10  // until a received report expires
)

// StepInterval returns the time between calls to Step while Suspects is true.
func StepInterval(election time.Duration) time.Duration {
	return max(election/stepDivisor, time.Millisecond)
}

// Detector holds the failover state of one replica. It is not safe for concurrent use.
type Detector struct {
	self     catalog.ReplicaID
	election time.Duration
	received map[catalog.ReplicaID]received
	round    round
}

type received struct {
	Report
	at time.Time
}

// round is an attempt to replace the leader in one term.
type round struct {
	report                Report
	closed                time.Time
	start, sent, majority time.Time
}

// New returns the Detector of a replica with the given election timeout.
func New(self catalog.ReplicaID, election time.Duration) *Detector {
	return &Detector{self: self, election: election, received: map[catalog.ReplicaID]received{}}
}

// Receive records another replica's report. The caller must then call Step.
func (d *Detector) Receive(now time.Time, from catalog.ReplicaID, r Report) {
	d.received[from] = received{r, now}
}

// Suspects reports whether the replica has evidence that its leader is down. It reads
// only s.Leader and s.Closed.
func (d *Detector) Suspects(now time.Time, s State) bool {
	return !s.Closed.Before(s.Leader.Since) && now.Sub(s.Closed) < d.election
}

// Step returns the replica's next action.
func (d *Detector) Step(now time.Time, s State) (a Action) {
	if !d.Suspects(now, s) || !slices.Contains(s.Voters, d.self) {
		return Action{}
	}
	r := &d.round
	if r.report.Term != s.Term || !r.closed.Equal(s.Closed) {
		*r = round{report: Report{Leader: s.Leader.ID, Term: s.Term}, closed: s.Closed, start: now}
	}
	if s.Term > s.Leader.Term && now.Sub(r.start) < d.election/graceDivisor {
		return Action{}
	}
	// The leader's last entries may still be arriving. A fixed position gives all voters
	// the same ranking; otherwise two could each rank first and split the vote.
	if r.sent.IsZero() {
		r.report.Slow = s.Slow
		r.report.Log = s.Log
	}
	peers := slices.DeleteFunc(slices.Clone(s.Voters), func(id catalog.ReplicaID) bool { return id == d.self || id == s.Leader.ID })
	if now.Sub(r.sent) >= d.election/resendDivisor {
		a.SendTo, r.sent = peers, now
	}
	a.Report, a.Campaign = r.report, d.shouldCampaign(now, peers, s.Unreachable)
	return a
}

// shouldCampaign evaluates the reports of the voters other than this one and the leader.
func (d *Detector) shouldCampaign(now time.Time, peers, unreachable []catalog.ReplicaID) bool {
	own, reports, complete := d.round.report, 1, true
	for _, id := range peers {
		switch r := d.received[id]; {
		case r.Leader != own.Leader || r.Term != own.Term || now.Sub(r.at) >= d.election/expiryDivisor:
			complete = complete && slices.Contains(unreachable, id)
		case cmp.Or(r.Log.Compare(own.Log), cmp.Compare(r.priority(), own.priority()), cmp.Compare(d.self, id)) > 0:
			return false
		default:
			reports++
		}
	}
	// The leader counts as a voter even if State.Voters does not list it yet.
	if voters := len(peers) + 2; reports <= voters/2 {
		return false
	}
	if d.round.majority.IsZero() {
		d.round.majority = now
	}
	return complete || now.Sub(d.round.majority) >= d.election/graceDivisor
}
