package leadership

import (
	"slices"
	"time"

	"github.com/palisade-go/palisade/statemachine"
)

// This file decides whether a member is persistently much slower than its peers, in
// which case it should not lead. It performs no I/O and reads no clock.
//
// A member measures itself in intervals of one election timeout, and only while its log is
// written. Its latency in an interval is its longest local delay (of a log write, an apply or a
// timer) plus the median round trip time to its peers.
//
// Suppose that one member has a slow link. All of its round trips are long, but so is one round
// trip of every other member. By the longest round trip, all members would be equally slow and
// none would step down. By the median, only the one behind the link is.
//
// An interval is bad if the latency exceeds both a minimum and four times the latency of at
// least half of the peers. Five consecutive bad intervals make the member slow, and so does a
// longer period in which more than a third are bad. Ten consecutive good intervals end that
// state. That number doubles each time the member soon becomes slow again (a relapse), because
// leading may itself be the cause. Starved peers raise the minimum; see OutlierDetector.Tolerate.

const (
	// outlierRatio is how many times faster than this member a peer must be to count against it.
	outlierRatio = 4

	// A latency below minLatency, or below the election timeout divided by minLatencyDivisor,
	// is never bad. A member that takes 2 ms beside peers that take 0.4 ms exceeds the ratio,
	// but a transfer would cost its callers more than it saves.
	minLatency        = 50 * time.Millisecond
	minLatencyDivisor = 20

	// stallElections is the latency, in election timeouts, above which an interval is bad even
	// without a peer to compare with.
	stallElections = 2

	// A bad interval adds penalty to the score, and a good one subtracts 1. A single stall is thus
	// forgotten, and the score rises over time only if more than a third of the intervals are bad.
	penalty   = 2
	slowScore = 5 * penalty

	// sampleIntervals is the number of intervals that a sample covers, and for which it is valid.
	//
	// Suppose that all members stall in every second interval, but not in the same intervals. If a
	// sample covered only the last interval, each member would compare its stall with a good
	// interval of its peers, and all would become slow although none is worse than the others. A
	// score rises only if stalls are less than penalty+1 intervals apart. A sample that holds the
	// highest latency of that many intervals therefore includes a stall of every peer that stalls
	// as often.
	sampleIntervals = penalty + 1

	// A slow member recovers after minRecoveryIntervals consecutive good intervals. Suppose that it
	// is slow only under the load of leading. It steps down, recovers, receives groups from leader
	// balancing and becomes slow again. Each such relapse doubles the number of intervals, up to
	// maxRecoveryIntervals, so that the cycle becomes rare.
	minRecoveryIntervals = 10
	maxRecoveryIntervals = 320
	// relapseIntervals is how long after a recovery becoming slow counts as a relapse.
	relapseIntervals = 600
)

// LatencySample is what a member tells its peers in each interval.
type LatencySample struct {
	Latency time.Duration // highest of its recent intervals
	Slow    bool
}

type peerLatency struct {
	LatencySample
	interval  int           // in which the sample arrived
	roundTrip time.Duration // 0 if unknown
}

// OutlierDetector holds the state of one member. It is not safe for concurrent use.
type OutlierDetector struct {
	election  time.Duration
	peers     map[statemachine.NodeID]peerLatency
	tolerated time.Duration // see Tolerate
	interval  int
	recent    [sampleIntervals]time.Duration

	slow      bool
	score     int // see penalty; the member becomes slow at slowScore; 0 while slow
	good      int // consecutive good intervals while slow
	needed    int // value of good at which the member recovers
	recovered int // interval of the last recovery
}

// NewOutlierDetector returns the Detector of a member with the given election timeout.
func NewOutlierDetector(election time.Duration) *OutlierDetector {
	return &OutlierDetector{election: election, peers: map[statemachine.NodeID]peerLatency{}}
}

// Sample returns the member's current sample.
func (d *OutlierDetector) Sample() LatencySample {
	return LatencySample{slices.Max(d.recent[:]), d.slow}
}

// Receive records a peer's sample.
func (d *OutlierDetector) Receive(from statemachine.NodeID, r LatencySample) {
	d.peers[from] = peerLatency{r, d.interval, d.peers[from].roundTrip}
}

// SetRoundTrip records the round trip time to a peer, if that peer has a valid sample.
func (d *OutlierDetector) SetRoundTrip(to statemachine.NodeID, roundTrip time.Duration) {
	if p, ok := d.peers[to]; ok {
		p.roundTrip = max(roundTrip, 1)
		d.peers[to] = p
	}
}

// Tolerate sets a latency up to which no interval is bad, because the peers are starved.
//
// Suppose that leader A and follower B are starved, and C is idle. A is much slower than half of
// its peers. But every quorum has A or B, so another leader would gain little, and the transfer
// would stop the group for seconds.
func (d *OutlierDetector) Tolerate(latency time.Duration) { d.tolerated = latency }

// Undecided reports whether the member has had recent bad intervals but is not slow yet, or good
// intervals but is still slow. The caller should then cause further intervals, even if the cluster
// is idle. Otherwise a slow leader with few requests would delay five of them before it stepped
// down, and a member that has recovered would count as slow until the log had been written in
// ten more intervals.
func (d *OutlierDetector) Undecided() bool { return d.score > 0 || d.good > 0 }

// EndInterval evaluates an interval with the given longest local delay. It returns the median
// round trip time.
func (d *OutlierDetector) EndInterval(local time.Duration) (network time.Duration) {
	var roundTrips []time.Duration
	for id, p := range d.peers {
		if d.interval-p.interval >= sampleIntervals {
			delete(d.peers, id)
		} else if p.roundTrip > 0 {
			roundTrips = append(roundTrips, p.roundTrip)
		}
	}
	slices.Sort(roundTrips)
	if len(roundTrips) > 0 {
		network = roundTrips[(len(roundTrips)-1)/2]
	}
	d.interval++
	d.recent[d.interval%sampleIntervals] = local + network
	d.update(d.isBad(local + network))
	return network
}

// isBad reports whether an interval with this latency is bad, as the package comment defines it.
func (d *OutlierDetector) isBad(latency time.Duration) bool {
	if latency <= d.tolerated {
		return false
	}
	if d.slow {
		// A member whose latency is close to the threshold would otherwise alternate between
		// the states. To recover, it must be below two thirds of the threshold.
		latency += latency / 2
	}
	if len(d.peers) == 0 {
		// A peer sends samples only while its log is written, so there may be nobody to compare
		// with. Suppose that a leader's apply loop stalls and a holder then dies. The leader still
		// sends heartbeats, so there is no election. It has not applied the holder's last renewal,
		// so its Expire commands are outdated and have no effect. The key stays locked until this
		// member steps down, which must therefore not depend on samples.
		return latency > stallElections*d.election
	}
	// A slow peer does not count as faster. It has given away its groups, so its latency says
	// little about how it would lead.
	faster := 0
	for _, p := range d.peers {
		if !p.Slow && p.Latency < latency/outlierRatio {
			faster++
		}
	}
	return latency > max(minLatency, d.election/minLatencyDivisor) && 2*faster >= len(d.peers)
}

// update counts a bad or good interval, and changes the state once there are enough of them.
func (d *OutlierDetector) update(bad bool) {
	switch {
	case d.slow && bad:
		d.good = 0
	case d.slow:
		d.good++
		if d.good >= d.needed {
			d.slow = false
			d.good = 0
			d.recovered = d.interval
		}
	case !bad:
		d.score = max(d.score-1, 0)
	case d.score+penalty < slowScore:
		d.score += penalty
	default:
		if d.interval-d.recovered > relapseIntervals {
			d.needed = 0
		}
		d.slow = true
		d.score = 0
		d.needed = min(max(2*d.needed, minRecoveryIntervals), maxRecoveryIntervals)
	}
}
