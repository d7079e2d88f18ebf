// Package outlier decides whether a member is persistently much slower than its peers, in
// which case it should not lead. It performs no I/O and reads no clock.
//
// A member measures itself in rounds of one election timeout, and only while its log is
// written. Its latency in a round is its longest local delay plus the median round trip
// time to its peers. With the median, a slow link counts only against the member behind it.
//
// A round is bad if the latency exceeds both a minimum and four times the latency of at
// least half of the peers. Five consecutive bad rounds make the member slow, and so does a
// longer period in which more than a third are bad. Ten consecutive good rounds end that
// state. The number doubles with each relapse, because leading may itself be the cause.
package outlier

import (
	"slices"
	"time"

	"github.com/palisade-go/palisade/statemachine"
)

const (
	ratio = 4
	// minLatency is raised to a twentieth of the election timeout, if that is longer.
	minLatency = 50 * time.Millisecond

	// A bad round adds penalty to the score, and a good one subtracts 1.
	penalty   = 2
	slowScore = 5 * penalty

	// reportRounds is the number of rounds that a report covers, and for which it is valid.
	// Members that all stall often enough to raise the score thus never appear fast.
	reportRounds = penalty + 1

	minRecoveryRounds = 10
	maxRecoveryRounds = 320
	// relapseRounds is how long after a recovery becoming slow counts as a relapse.
	relapseRounds = 600
)

// Report is what a member tells its peers in each round.
type Report struct {
	Latency time.Duration // highest of its recent rounds
	Slow    bool
}

type peer struct {
	Report
	round     int           // in which the report arrived
	roundTrip time.Duration // 0 if unknown
}

// Detector holds the state of one member. It is not safe for concurrent use.
type Detector struct {
	election time.Duration
	peers    map[statemachine.NodeID]peer
	round    int
	recent   [reportRounds]time.Duration

	slow      bool
	score     int // 0 while slow
	good      int // consecutive good rounds while slow
	needed    int // value of good at which the member recovers
	recovered int // round of the last recovery
}

// New returns the Detector of a member with the given election timeout.
func New(election time.Duration) *Detector {
	return &Detector{election: election, peers: map[statemachine.NodeID]peer{}}
}

// Report returns the member's current report.
func (d *Detector) Report() Report { return Report{slices.Max(d.recent[:]), d.slow} }

// Receive records a peer's report.
func (d *Detector) Receive(from statemachine.NodeID, r Report) {
	d.peers[from] = peer{r, d.round, d.peers[from].roundTrip}
}

// SetRoundTrip records the round trip time to a peer, if that peer has a valid report.
func (d *Detector) SetRoundTrip(to statemachine.NodeID, roundTrip time.Duration) {
	if p, ok := d.peers[to]; ok {
		p.roundTrip = max(roundTrip, 1)
		d.peers[to] = p
	}
}

// Undecided reports whether the latest rounds contradict the member's state. The caller
// should then cause further rounds, even if the cluster is idle.
func (d *Detector) Undecided() bool { return d.score > 0 || d.good > 0 }

// EndRound evaluates a round with the given longest local delay. It returns the median
// round trip time.
func (d *Detector) EndRound(local time.Duration) (network time.Duration) {
	var roundTrips []time.Duration
	for id, p := range d.peers {
		if d.round-p.round >= reportRounds {
			delete(d.peers, id)
		} else if p.roundTrip > 0 {
			roundTrips = append(roundTrips, p.roundTrip)
		}
	}
	if slices.Sort(roundTrips); len(roundTrips) > 0 {
		network = roundTrips[(len(roundTrips)-1)/2]
	}
	d.round++
	d.recent[d.round%reportRounds] = local + network
	d.update(d.isBad(local + network))
	return network
}

func (d *Detector) isBad(latency time.Duration) bool {
	if d.slow {
		latency += latency / 2 // hysteresis
	}
	if len(d.peers) == 0 {
		// Idle peers and older versions do not report. A leader with a stalled apply loop must
		// step down anyway, because its Expire commands are outdated and have no effect.
		return latency > 2*d.election
	}
	faster := 0
	for _, p := range d.peers {
		if !p.Slow && p.Latency < latency/ratio {
			faster++
		}
	}
	return latency > max(minLatency, d.election/20) && 2*faster >= len(d.peers)
}

func (d *Detector) update(bad bool) {
	switch {
	case d.slow && bad:
		d.good = 0
	case d.slow:
		if d.good++; d.good >= d.needed {
			d.slow, d.good, d.recovered = false, 0, d.round
		}
	case !bad:
		d.score = max(d.score-1, 0)
	case d.score+penalty < slowScore:
		d.score += penalty
	default:
		if d.round-d.recovered > relapseRounds {
			d.needed = 0
		}
		d.slow, d.score, d.needed = true, 0, min(max(2*d.needed, minRecoveryRounds), maxRecoveryRounds)
	}
}
