package protocol

import "time"

// This file decides whether another process has stopped responding. It performs no I/O and
// reads no clock.
//
// A frozen process, a lost host and a link that drops packets close no connection. They look like a
// process that has nothing to say, or whose disk is slow. Pings tell these apart, because they need
// no disk. Members that share a group ping each other at a fixed rate, unless they are idle; see
// [PeerSilence]. A member can have thousands of clients, so those ping it only while they wait for
// it; see [SilenceDetector]. Both follow these rules:
//
//  1. The other process is silent if nothing arrives within a limit. Any byte counts, because on a
//     narrow link a ping can be behind a large message. TLS delivers bytes a record at a time.
//  2. The limit grows with the round-trip time, and with recent delays. A false alarm thus raises
//     the limit, up to the election timeout. The effect of a delay fades with time.
//  3. If this process itself runs late, the limit starts anew. Suppose that it is paused. When it
//     resumes, the limit has passed, and the data is in a socket that it has not read yet.
//  4. Between members, the limit also grows with the scheduling delay. In a starved process, a
//     timer can be punctual while the goroutine that reads the socket waits for a CPU.
//
// The result only decides when to try something else. Safety never depends on it.

const (
	// minScale is the election timeout below which the limits do not shrink. The pauses of a
	// healthy process do not depend on its configuration.
	minScale = time.Second
	// delayFactor is the limit as a multiple of recent delays.
	delayFactor = 3
	// maxLateDivisor sets how late this process may run under rule 3, as a divisor of the election
	// timeout.
	maxLateDivisor = 50
)

// silenceLimit implements rule 2.
type silenceLimit struct {
	min, max time.Duration // without the round trips
	halfLife time.Duration // after which a delay counts half as much

	delay   time.Duration // the longest recent one
	delayAt time.Time
}

func (l *silenceLimit) recordDelay(now time.Time, delay time.Duration) {
	delay = min(delay, l.max/delayFactor)
	if delay > l.recentDelay(now) {
		l.delay = delay
		l.delayAt = now
	}
}

func (l *silenceLimit) recentDelay(now time.Time) time.Duration {
	halvings := max(now.Sub(l.delayAt)/l.halfLife, 0)
	return l.delay >> halvings
}

// get returns the limit. The second round trip allows for jitter.
func (l *silenceLimit) get(now time.Time, roundTrip time.Duration) time.Duration {
	return roundTrip + max(l.min+roundTrip, delayFactor*l.recentDelay(now))
}

// The time between a member's pings, and the shortest limit for a peer, in percent of the election
// timeout. A false alarm can cost an election, and a pause can begin just before a ping is due. The
// difference therefore exceeds the 100 ms for which a CPU quota stops a process.
const (
	pingIntervalPercent = 7
	peerLimitPercent    = 18
)

// maxRoundTripPercent is the round-trip time above which a peer is never silent, in percent of the
// election timeout. Its limit would end about when Raft's own election begins:
//
//  1. Leader A is cut off. C's election timer expires, and B grants C's PreVote request.
//  2. B and C find A silent. B campaigns early, before it has received C's request for a vote.
//  3. Each has voted for itself, and the group waits for another election timeout.
const maxRoundTripPercent = 30

// PingInterval returns the time between the pings that a member sends to each peer. Like the
// limit, it does not shrink below minScale: more pings would cost CPU time and find no peer sooner.
func PingInterval(election time.Duration) time.Duration {
	return max(election, minScale) * pingIntervalPercent / 100
}

// PeerSilence watches a member that sends a ping every PingInterval. It is not safe for concurrent
// use.
type PeerSilence struct {
	limit    silenceLimit
	interval time.Duration
	maxLate  time.Duration

	starvedLimit time.Duration // see SetSchedulingDelay

	since  time.Time // start of the limit
	silent time.Time // see SilentSince
}

// NewPeerSilence returns a PeerSilence for a peer that is not silent.
func NewPeerSilence(election time.Duration) *PeerSilence {
	scale := max(election, minScale)
	return &PeerSilence{
		limit:    silenceLimit{min: scale * peerLimitPercent / 100, max: scale, halfLife: 30 * scale},
		interval: PingInterval(election),
		maxLate:  scale / maxLateDivisor,
	}
}

// Heard records that something has arrived from the peer at the given time.
func (p *PeerSilence) Heard(arrived time.Time) {
	p.silent = time.Time{}
	// Suppose that data arrives, and this process is paused before it is reported. A late check
	// then starts the limit anew under rule 3. If the report moved that start back, the pause would
	// count as silence.
	if arrived.Before(p.since) {
		return
	}
	// After a longer gap, Raft would have replaced a leader anyway, so that was no false alarm.
	if gap := arrived.Sub(p.since); gap <= p.limit.max {
		p.limit.recordDelay(arrived, gap-p.interval)
	}
	p.since = arrived
}

// Restart starts the limit anew. The time since data last arrived does not count as a delay.
func (p *PeerSilence) Restart(now time.Time) { p.since = now }

// SetSchedulingDelay makes the limit at least delayFactor times the delay; see rule 4.
//
// A peer within that limit is no longer silent. When a load begins, the old limit can pass before
// the first measurement of the delay has grown.
func (p *PeerSilence) SetSchedulingDelay(now time.Time, delay time.Duration) {
	p.starvedLimit = delayFactor * delay
	if now.Sub(p.since) < p.starvedLimit {
		p.silent = time.Time{}
	}
}

// Check reports whether the peer has just become silent. Unless the peer is silent or too distant,
// it also returns when to check again. late is the time since this check was due.
func (p *PeerSilence) Check(now time.Time, late, roundTrip time.Duration) (deadline time.Time, becameSilent bool) {
	if !p.silent.IsZero() {
		return time.Time{}, false
	}
	if late > p.maxLate || p.since.IsZero() {
		p.Restart(now)
	}
	if roundTrip > p.limit.max*maxRoundTripPercent/100 {
		return time.Time{}, false
	}
	deadline = p.since.Add(max(p.limit.get(now, roundTrip), p.starvedLimit))
	if now.Before(deadline) {
		return deadline, false
	}
	p.silent = now
	return time.Time{}, true
}

// SilentSince returns when the peer was found silent, or the zero time if it has been heard since.
func (p *PeerSilence) SilentSince() time.Time { return p.silent }

// SilenceDetector watches the member through which a process reaches its groups. It is not safe for
// concurrent use.
//
// The member is pinged only if a request waits for it and nothing has arrived for a pause, and the
// limit starts with that ping. The pause doubles whenever it has caused a needless ping, and halves
// whenever it has not. Otherwise an overloaded member would receive many pings for each request
// that it delays.
type SilenceDetector struct {
	limit              silenceLimit
	minPause, maxPause time.Duration // minPause is also the time between steps while a ping is unanswered
	maxLate            time.Duration

	pause  time.Duration
	due    time.Time // of the next step; zero if none is due
	pinged time.Time // start of the limit; zero unless a ping is unanswered
	silent bool
}

// NewSilenceDetector returns a detector for a member that is not silent. Its limit is short,
// because a false alarm costs only a read on each of the other members.
func NewSilenceDetector(election time.Duration) *SilenceDetector {
	scale := max(election, minScale)
	minPause := scale / 100
	return &SilenceDetector{
		limit:    silenceLimit{min: scale / 30, max: scale, halfLife: 10 * scale},
		minPause: minPause,
		maxPause: scale / 2,
		maxLate:  scale / maxLateDivisor,
		pause:    minPause,
	}
}

// SilenceInput is what the caller has observed.
type SilenceInput struct {
	// Waiting is set if a request waits for the member.
	Waiting bool
	// Heard is set if anything has arrived from the member since the last step.
	Heard bool
	// RoundTrip is the round-trip time of the network, without any queuing.
	RoundTrip time.Duration
}

// SilenceAction is the result of a step.
type SilenceAction struct {
	// Ping asks the caller to ping the member.
	Ping bool
	// Silent is set in the step that finds the member silent.
	Silent bool
	// Next is the time until the next step. If it is 0, no step is due until a request waits.
	Next time.Duration
}

// Silent reports whether the member was found silent, and no later step has heard from it.
func (d *SilenceDetector) Silent() bool { return d.silent }

// Answered records that the member has answered a ping after elapsed. Every late answer counts,
// because on a narrow link a ping can wait behind the process's own batches.
func (d *SilenceDetector) Answered(now time.Time, elapsed, roundTrip time.Duration) {
	d.limit.recordDelay(now, elapsed-roundTrip)
}

// Step returns the next action. The caller must call it when SilenceAction.Next has passed, and
// when a request begins to wait while no step is due.
func (d *SilenceDetector) Step(now time.Time, in SilenceInput) SilenceAction {
	a := d.step(now, in)
	d.due = time.Time{}
	if a.Next > 0 {
		d.due = now.Add(a.Next)
	}
	return a
}

func (d *SilenceDetector) step(now time.Time, in SilenceInput) SilenceAction {
	starting := d.due.IsZero()
	if in.Heard {
		if !d.pinged.IsZero() {
			d.pause = min(2*d.pause, d.maxPause)
		} else if !starting {
			d.pause = max(d.pause/2, d.minPause)
		}
		d.pinged = time.Time{}
		d.silent = false
	}
	switch {
	case d.silent:
		return SilenceAction{}
	case !d.pinged.IsZero():
		return d.awaitAnswer(now, in)
	case !in.Waiting:
		return SilenceAction{}
	case starting || in.Heard:
		return SilenceAction{Next: d.pause + in.RoundTrip}
	}
	d.pinged = now
	return SilenceAction{Ping: true, Next: d.minPause}
}

// awaitAnswer is the step while a ping is unanswered. It continues even if no request waits any
// longer. Otherwise callers that give up sooner than the limit would never find the member silent.
func (d *SilenceDetector) awaitAnswer(now time.Time, in SilenceInput) SilenceAction {
	if now.Sub(d.due) > d.maxLate {
		if !in.Waiting {
			d.pinged = time.Time{}
			return SilenceAction{}
		}
		d.pinged = now
	}
	remaining := d.limit.get(now, in.RoundTrip) - now.Sub(d.pinged)
	if remaining <= 0 {
		d.pinged = time.Time{}
		d.silent = true
		return SilenceAction{Silent: true}
	}
	return SilenceAction{Next: min(remaining, d.minPause)}
}
