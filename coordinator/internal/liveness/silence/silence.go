// Package silence decides whether a peer has stopped responding while requests wait for it. It
// performs no I/O and reads no clock.
//
// A frozen process, a lost host and a link that drops packets close no connection. They look like a
// peer that has nothing to say, or whose disk is slow. A ping tells these apart, because the peer
// answers it without using its disk. A follower applies the rules below to its leader, and any
// process to the member through which it reaches a group:
//
//  1. A peer is pinged only if a request waits for it and nothing has arrived from it for a pause.
//     Neither an idle peer nor one that responds promptly is ever pinged.
//  2. The pause doubles whenever it has caused a needless ping, and halves whenever it has not.
//     Otherwise an overloaded member would receive many pings for each request that it delays.
//  3. The peer is silent if nothing arrives within a limit after the ping. Any byte counts, because
//     on a narrow link the answer can be behind a large message.
//  4. The limit grows with the round-trip time, and with the delay of recent answers. An answer
//     that arrives after the limit, which is a false alarm, thus at least doubles the limit, up
//     to Timing.MaxLimit. The effect of a delay fades with time.
//  5. If the Detector itself runs late, the limit starts anew. Suppose that this process is paused
//     just after it has sent a ping. When it resumes, the limit has passed, and the answer is in a
//     socket that it has not read yet. A process that is short of CPU time is in the same position.
//
// The result only decides when to try something else. Safety never depends on it.
package silence

import "time"

// Timing holds the durations of a Detector.
type Timing struct {
	// MinPause and MaxPause bound the pause of rule 2. MinPause is also the time between steps
	// while a ping is unanswered.
	MinPause, MaxPause time.Duration
	// MinLimit is the limit for a peer that is close and has answered promptly. MaxLimit bounds what
	// late answers can make of it.
	MinLimit, MaxLimit time.Duration
	// HalfLife is the time after which the delay of an answer counts half as much.
	HalfLife time.Duration
	// Outage, if not 0, is the delay above which an answer shows that the alarm was right. Such an
	// answer does not raise the limit, and neither do those to later pings of the same outage.
	Outage time.Duration
}

// minScale is the election timeout below which the durations do not shrink. The pauses of a healthy
// process do not depend on its configuration.
const minScale = time.Second

// ForLeader returns the Timing with which a follower watches its leader.
//
// A false alarm can cost an election. MinLimit therefore exceeds the 100 ms for which a CPU quota
// stops a process, and the tenth of an election timeout between a leader's heartbeats. A leader that
// takes longer than the election timeout would have been replaced anyway, so that is no false alarm.
func ForLeader(election time.Duration) Timing {
	scale := max(election, minScale)
	return Timing{
		MinPause: scale / 100,
		MaxPause: scale / 25,
		MinLimit: scale / 6,
		MaxLimit: scale,
		HalfLife: 30 * scale,
		Outage:   scale,
	}
}

// ForMember returns the Timing with which a process watches the member that it uses.
//
// A false alarm costs only a read on each of the other members. If all processes use the leader,
// those reads are the first requests that wait on its followers, so the two limits add up. MinLimit
// is therefore short. MaxPause is long, because a member can have thousands of clients. Every late
// answer counts, because on a narrow link a ping can wait behind the process's own batches.
func ForMember(election time.Duration) Timing {
	scale := max(election, minScale)
	return Timing{
		MinPause: scale / 100,
		MaxPause: scale / 2,
		MinLimit: scale / 30,
		MaxLimit: scale,
		HalfLife: 10 * scale,
	}
}

const (
	// delayFactor is the limit as a multiple of the delay of recent answers.
	delayFactor = 3
	// maxLateSteps is how late a step may be under rule 5, in multiples of Timing.MinPause.
	maxLateSteps = 2
	// overdueDivisor sets the time between copies of a ping, as a divisor of Timing.MinLimit.
	overdueDivisor = 5
)

// Input is what the caller has observed.
type Input struct {
	// Waiting is set if a request waits for the peer.
	Waiting bool
	// Heard is set if anything has arrived from the peer since the last step.
	Heard bool
	// RoundTrip is the round-trip time of the network, without any queuing.
	RoundTrip time.Duration
}

// Action is the result of a step.
type Action struct {
	// Ping asks the caller to ping the peer.
	Ping bool
	// Overdue is set with Ping if an earlier ping is still unanswered.
	Overdue bool
	// Silent is set in the step that finds the peer silent.
	Silent bool
	// Next is the time until the next step. If it is 0, no step is due until a request waits.
	Next time.Duration
}

// Detector holds the state for one peer. It is not safe for concurrent use.
type Detector struct {
	timing Timing
	pause  time.Duration

	due      time.Time // of the next step; zero if none is due
	pinged   time.Time // start of the limit; zero unless a ping is unanswered
	lastPing time.Time
	silent   time.Time // see SilentSince

	delay     time.Duration // of the slowest recent answer, beyond the round-trip time
	delayAt   time.Time
	outageEnd time.Time // see Timing.Outage
}

// New returns a Detector for a peer that is not silent.
func New(timing Timing) *Detector { return &Detector{timing: timing, pause: timing.MinPause} }

// SilentSince returns when the peer was found silent. It returns the zero time if the peer has not
// been found silent, or if a later step has heard from it.
func (d *Detector) SilentSince() time.Time { return d.silent }

// Answered records that the peer has answered a ping after elapsed.
func (d *Detector) Answered(now time.Time, elapsed, roundTrip time.Duration) {
	if d.timing.Outage > 0 && elapsed-roundTrip > d.timing.Outage {
		d.outageEnd = now
	}
	if sent := now.Add(-elapsed); sent.Before(d.outageEnd) {
		return
	}
	delay := min(elapsed-roundTrip, d.timing.MaxLimit/delayFactor)
	if delay > d.recentDelay(now) {
		d.delay = delay
		d.delayAt = now
	}
}

func (d *Detector) recentDelay(now time.Time) time.Duration {
	halvings := max(now.Sub(d.delayAt)/d.timing.HalfLife, 0)
	return d.delay >> halvings
}

// limit returns how long a ping may be unanswered. The second round trip allows for jitter.
func (d *Detector) limit(now time.Time, roundTrip time.Duration) time.Duration {
	return roundTrip + max(d.timing.MinLimit+roundTrip, delayFactor*d.recentDelay(now))
}

// Step returns the next action. The caller must call it when Action.Next has passed, and when a
// request begins to wait while no step is due.
func (d *Detector) Step(now time.Time, in Input) Action {
	a := d.step(now, in)
	d.due = time.Time{}
	if a.Next > 0 {
		d.due = now.Add(a.Next)
	}
	if a.Ping {
		d.lastPing = now
	}
	return a
}

func (d *Detector) step(now time.Time, in Input) Action {
	starting := d.due.IsZero()
	if in.Heard {
		if !d.pinged.IsZero() {
			d.pause = min(2*d.pause, d.timing.MaxPause)
		} else if !starting {
			d.pause = max(d.pause/2, d.timing.MinPause)
		}
		d.pinged = time.Time{}
		d.silent = time.Time{}
	}
	switch {
	case !d.silent.IsZero():
		return Action{}
	case !d.pinged.IsZero():
		return d.awaitAnswer(now, in)
	case !in.Waiting:
		return Action{}
	case starting || in.Heard:
		return Action{Next: d.pause + in.RoundTrip}
	}
	d.pinged = now
	return Action{Ping: true, Next: d.timing.MinPause}
}

// awaitAnswer is the step while a ping is unanswered. It continues even if no request waits any
// longer. Otherwise callers that give up sooner than the limit would never find the peer silent.
func (d *Detector) awaitAnswer(now time.Time, in Input) Action {
	if now.Sub(d.due) > maxLateSteps*d.timing.MinPause {
		if !in.Waiting {
			d.pinged = time.Time{}
			return Action{}
		}
		d.pinged = now
	}
	remaining := d.limit(now, in.RoundTrip) - now.Sub(d.pinged)
	if remaining <= 0 {
		d.pinged = time.Time{}
		d.silent = now
		return Action{Silent: true}
	}
	overdue := now.Sub(d.lastPing) >= in.RoundTrip+d.timing.MinLimit/overdueDivisor
	return Action{Ping: overdue, Overdue: overdue, Next: min(remaining, d.timing.MinPause)}
}
