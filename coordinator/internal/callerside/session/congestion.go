package session

import (
	"math"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/batcher"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
)

const (
	// targetDivisor sets congestion.target, as a divisor of Config.Attempt.
	targetDivisor = 4
	// promptDivisor sets the queuing delay below which the window doubles, as a divisor of the target.
	promptDivisor = 8

	// The bounds of the window, and what a round trip within the target adds to it.
	minWindow       = 1.0 / 32
	maxWindow       = batcher.MaxInflight * batcher.MaxCommands
	windowIncrement = 1.0 / 8
	// minGroupWindow is about the number of acquires that all sessions of a group may have in flight
	// together, however long a commit takes.
	minGroupWindow = 64
	// maxPauseTargets limits the pause between acquires, as a multiple of the target.
	maxPauseTargets = 64
)

// congestion limits a session's acquires while its group is overloaded. It never limits renewals or
// releases. Without it:
//
//  1. Callers request twice what the group can commit, so the queue of uncommitted entries grows
//     by a second in every second.
//  2. Batches time out, and their copies join the queue. Callers give up, and their Cancels join it too.
//  3. Renewals wait in the same queue, and every holder loses its lease.
//
// The excess must wait in the callers' processes instead, where it delays no renewal and is withdrawn
// at no cost. So a session has a window of acquires in flight. It shrinks when a batch has queued for
// longer than a target, and grows otherwise. With thousands of sessions even one acquire from each is
// too much, so a window below 1 stands for a pause between acquires. Both rules are from Kumar et al.,
// "Swift: Delay is Simple and Effective for Congestion Control in the Datacenter", SIGCOMM 2020.
type congestion struct {
	target time.Duration // the acceptable queuing delay
	window float64

	sentAt    clock.Instant      // of the last batch with acquires
	reducedAt clock.Instant      // batches that were sent before this time do not change the window
	index     statemachine.Index // of the last applied batch with acquires
	latency   time.Duration      // of the last applied batch
	fastest   time.Duration      // the lowest latency of a batch with acquires
}

func newCongestion(attempt time.Duration) congestion {
	return congestion{target: attempt / targetDivisor, window: maxWindow, reducedAt: math.MinInt64, fastest: math.MaxInt64}
}

// applied adjusts the window after b has settled f, which was the log entry at index.
func (c *congestion) applied(b *batcher.Batcher, f *batcher.Inflight, index statemachine.Index, now clock.Instant) {
	c.latency = now.Sub(f.FirstSend) - f.Delay
	if f.Acquires == 0 {
		return
	}
	entries := float64(index - c.index) // estimates the number of busy sessions
	c.index = index
	if f.FirstSend < c.reducedAt {
		return
	}
	acquires := float64(f.Acquires)
	// The batcher measures the round trip anew after a switch of members, and with a lone batch. During
	// an overload, the result includes the queue. Without a bound, that batch would seem prompt, so the
	// window would double. The next batch would take twice as long, and be measured in the same way.
	c.fastest = min(c.fastest, c.latency)
	roundTrip := min(b.RoundTrip(), max(c.fastest, 2*c.target))
	switch delay := c.latency - roundTrip; {
	case delay > c.target:
		// A delay alone does not prove overload. If a disk suddenly takes half a second for each sync,
		// a smaller window shortens no commit. The window therefore keeps its share of minGroupWindow.
		share := max(minGroupWindow/entries, minWindow)
		factor := min(0.5, float64(c.target)/float64(delay))
		used := min(c.window, acquires+float64(b.InflightAcquires()))
		share = min(share, 2*c.window) // the estimate is rough, so a smaller window regains it in steps
		c.window = max(used*factor, share)
		c.reducedAt = now
	case delay > c.target/promptDivisor:
		c.window += windowIncrement * min(acquires/c.window, c.window)
	default:
		c.window += min(acquires, c.window)
	}
	c.window = min(c.window, maxWindow)
}

// pauseEnd returns the time before which no acquire may be sent.
func (c *congestion) pauseEnd() clock.Instant {
	if c.window >= 1 {
		return math.MinInt64
	}
	pause := time.Duration(float64(c.latency) / c.window)
	return c.sentAt.Add(min(pause, maxPauseTargets*c.target))
}

// room returns the number of acquires that a new batch may have.
func (c *congestion) room(b *batcher.Batcher, now clock.Instant) int {
	if now < c.pauseEnd() {
		return 0
	}
	return max(0, max(int(c.window), 1)-b.InflightAcquires())
}

// shed forgets the oldest unsent requests if their callers would give up before the grant. Those
// callers then reach their deadlines and call Cancel as usual. It keeps enough requests to fill room.
//
// Suppose that requests arrive faster than they are sent, and that each caller waits for 5 seconds.
// Soon the oldest request is always almost 5 seconds old. If that one were sent, its caller would give
// up during the commit. The group would be fully loaded, and no call would succeed.
func (s *Session) shed(room int, now clock.Instant) {
	if now > max(s.settledAt, s.congestion.pauseEnd()).Add(s.cfg.Attempt) {
		return // the session was idle, and its last latency says nothing about the present
	}
	grantAt := now.Add(2 * s.congestion.latency) // the next commit may take longer
	for s.batcher.PendingAcquires() > room {
		r := s.bySeq[s.batcher.OldestAcquire()]
		if r == nil || r.args.Deadline == 0 || r.args.Deadline > grantAt {
			return
		}
		s.batcher.Withdraw(r.seq)
		s.remove(r)
	}
}
