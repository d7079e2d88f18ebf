package relay

import (
	"math"
	"time"
)

const (
	// minWindow is the window of a queue while there is no limit, in bytes. It holds about 200
	// acquires.
	minWindow = 8 << 10
	// maxLimit bounds what a disk that suddenly becomes slow has to work off.
	maxLimit = 2 << 20
	// shortBacklog is the number of bytes up to which a backlog is never taken for the cause of a
	// delay.
	shortBacklog = 32 << 10

	// targetDivisor sets the delay that a backlog may add on a fast disk, as a divisor of the
	// election timeout.
	targetDivisor = 8
	// maxGrowth is the factor by which the limit can grow with each commit.
	maxGrowth = 2
	// limitLifetime is the time after which an unused limit is forgotten, in election timeouts.
	limitLifetime = 4
)

// A windowSizer decides how many bytes a member may have in progress. Its groups share one disk and
// one leader, and so one limit. It reads no clock.
//
// No fixed number would do. A megabyte is too little to keep distant members busy, and takes a
// throttled disk seconds to write. So the limit is scaled by the ratio of a target to the latency
// of each entry, as in Wei et al., "FAST TCP: Motivation, Architecture, Algorithms, Performance",
// 2006.
//
// The target cannot be fixed either. Suppose that each sync takes half a second. Every entry is
// then late, the limit falls to zero, and no commit becomes any faster. The target therefore
// includes twice the base latency, which is what an entry takes behind a short backlog.
type windowSizer struct {
	electionTimeout time.Duration

	base   time.Duration
	limit  int       // for all queues together
	usedAt time.Time // when a queue last needed half of limit

	slowest   time.Duration // the highest recent latency
	slowestAt time.Time
}

// A sample describes one proposal.
type sample struct {
	limit   int // when it was proposed
	needed  int // the lowest limit under which its queue's load would have had room; see begin
	load    int // of the whole member
	backlog int // the bytes that it waited with, including those of other groups and members
	latency time.Duration
	applied bool
}

// window returns the window of a queue: minWindow, and half of what the load of the others leaves.
//
// Twenty tenants in four groups would have 640 KiB with minWindow alone. So that part shrinks in
// proportion as the others exceed the limit.
func (w *windowSizer) window(now time.Time, others int) int {
	if now.Sub(w.usedAt) > limitLifetime*w.electionTimeout {
		w.limit = 0
	}
	const allowedExcess = shortBacklog / 2
	least := max(1, minWindow*allowedExcess/max(allowedExcess, others-w.limit))
	return least + max(0, w.limit-others)/2
}

// target returns the acceptable latency for a member that has proposed the given part of the
// backlog.
//
// Members share the log but not their limits, and never see quite the same latency. With equal
// targets, the one that sees more would keep lowering its limit, and another would take the room.
// So a smaller part raises the target, as in Kumar et al., "Swift: Delay is Simple and Effective
// for Congestion Control in the Datacenter", 2020. That ends at half an election timeout, after
// which sessions may begin to retry.
func (w *windowSizer) target(part float64) time.Duration {
	target := w.electionTimeout/targetDivisor + 2*w.base
	raised := time.Duration(float64(target) / math.Sqrt(part))
	return max(target, min(raised, w.electionTimeout/2))
}

// begin returns the sample for a new proposal. own is the load of its queue.
func (w *windowSizer) begin(now time.Time, own, others int) sample {
	needed := 2*min(own, w.window(now, others)) + others
	if needed >= w.limit/2 {
		w.usedAt = now
	}
	return sample{limit: w.limit, needed: needed}
}

// end adjusts the limit after a proposal has its outcome. It scales the values from the time of the
// proposal, so a hundred entries that were late together reduce the limit only once.
func (w *windowSizer) end(now time.Time, s sample) {
	if s.applied {
		// Under load there is no short backlog to measure. But it would take no longer than this
		// one did, and at least its proportion of that time.
		lowest := s.latency * shortBacklog / time.Duration(max(s.backlog, shortBacklog))
		w.base = min(max(w.base, lowest), s.latency)
		if s.latency >= w.slowest || now.Sub(w.slowestAt) > 2*w.slowest {
			w.slowest = s.latency
			w.slowestAt = now
		}
	}
	target := w.target(float64(s.load) / float64(s.backlog))
	switch {
	case s.latency > target:
		w.limit = min(w.limit, int(float64(s.limit)*target.Seconds()/s.latency.Seconds()))
	case s.applied && w.slowest <= target:
		// One prompt entry proves nothing. When a long write ends, the first new entry is written
		// alone, and all others wait for the next long write.
		growth := min(target.Seconds()/w.slowest.Seconds(), maxGrowth)
		if w.slowest <= 2*w.base+w.base/8 { // the entries have only waited for the sync in progress
			growth = maxGrowth
		}
		w.limit = min(max(w.limit, int(growth*float64(s.needed))), maxLimit)
	}
}
