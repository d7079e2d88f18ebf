// Package placement moves a group's leadership to the node that sends most of its
// requests, which saves that node a network round trip per request.
//
// Every node counts requests from the log and decides only for itself. At most
// one node can have the required majority of requests.
//
// # Timing
//
// A Dragonboat leader drops proposals as soon as a transfer starts. If the target
// has committed entries left to apply, it does not campaign, and the group stalls
// for an election timeout. A node therefore requests a transfer only when the
// group is briefly idle.
//
// # Rules
//
// E is the election timeout.
//
//  1. A node starts an attempt after [Windows] consecutive windows in which the
//     group served at least [MinRequests] requests and at least [Share] of them
//     were its own.
//  2. It pauses its batches for up to E/10. It requests the transfer once none is
//     in flight and no entry has been applied for E/50. Otherwise the attempt
//     fails.
//  3. After the request it stays paused until it leads, for up to another E/10.
//  4. It waits [MinBackoff] after a success, even a late one. After each failure
//     the delay doubles, up to [MaxBackoff]. This limits both flapping and the
//     cost of failed attempts.
//  5. For [MinBackoff] after each window that meets rule 1, the group is pinned:
//     leader balancing skips it, however the node became the leader.
//
// The package is deterministic and uses no goroutines or clocks. A Candidate is
// not safe for concurrent use.
package placement

import (
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
)

// Thresholds for requesting leadership. Durations are in election timeouts.
const (
	Window      = 1       // length of a measurement window
	Windows     = 3       // consecutive windows that must qualify
	MinRequests = 20      // minimum requests in a qualifying window
	Share       = 0.75    // minimum fraction of them from this node
	MinBackoff  = 30      // initial delay between attempts
	MaxBackoff  = 30 * 64 // maximum delay between attempts
)

// Step is the action that the caller must take next.
type Step uint8

// Values of Step.
const (
	StepNone     Step = iota
	StepPause         // pause batches until Candidate.Until, except for renewals
	StepTransfer      // request a transfer to this node and stay paused
	StepResume        // send batches again
)

// phase is the progress of a transfer attempt.
type phase uint8

const (
	counting  phase = iota
	paused          // waiting for the group to become idle
	requested       // waiting for the new leader
)

// Candidate counts one group's requests and decides when this node should request
// its leadership.
type Candidate struct {
	self     statemachine.NodeID
	election time.Duration

	windowStart  clock.Instant
	local, total int // requests served in the current window
	streak       int // consecutive qualifying windows
	pinnedUntil  clock.Instant

	phase      phase
	lastActive clock.Instant // time of the last applied entry or the start of the attempt
	until      clock.Instant // deadline of the current phase
	notBefore  clock.Instant
	backoff    time.Duration // delay after the next failed attempt
}

// New returns a Candidate for node self with the given election timeout.
func New(self statemachine.NodeID, election time.Duration) *Candidate {
	return &Candidate{self: self, election: election, backoff: MinBackoff * election}
}

// Observe counts the requests in an applied entry. local is this node's session.
func (c *Candidate) Observe(local statemachine.SessionID, events []statemachine.Event, now clock.Instant) {
	c.advanceWindow(now)
	c.lastActive = now
	for _, e := range events {
		switch e.(type) {
		case statemachine.Granted, statemachine.CommandRejected:
			c.total++
			if statemachine.SessionOf(e) == local {
				c.local++
			}
		}
	}
}

// Step returns the next action. The leader is 0 if unknown, and settled is true
// if this node has no batch in flight. The eligible function reports whether this
// node is fit to lead, and is called only when needed.
func (c *Candidate) Step(now clock.Instant, leader statemachine.NodeID, settled bool, eligible func() bool) Step {
	c.advanceWindow(now)
	if leader == c.self {
		c.resetBackoff(now)
	}
	switch {
	case leader == c.self || leader == 0:
		return c.finish(now, leader)
	case c.phase == counting && (c.streak < Windows || now < c.notBefore):
		return StepNone
	case !eligible():
		return c.finish(now, leader)
	case c.phase == counting:
		c.phase, c.lastActive, c.until = paused, now, now.Add(c.election/10)
		return StepPause
	case c.phase == paused && settled && now >= c.idleAt():
		c.phase, c.until = requested, now.Add(c.election/10)
		return StepTransfer
	case now >= c.until:
		return c.fail(now)
	}
	return StepNone
}

// Until returns the end of the pause after StepPause or StepTransfer.
func (c *Candidate) Until() clock.Instant { return c.until }

// PinnedUntil returns the time until which this node counts as the group's main user.
func (c *Candidate) PinnedUntil() clock.Instant { return c.pinnedUntil }

// resetBackoff restores the minimum backoff. It is called whenever this node is
// the leader, so a transfer that completed after its deadline still counts as a
// success.
func (c *Candidate) resetBackoff(now clock.Instant) {
	c.backoff = MinBackoff * c.election
	next := now.Add(c.backoff)
	if c.phase == counting {
		next = min(next, c.notBefore)
	}
	c.notBefore = next
}

// finish ends any attempt when this node leads or is ineligible. While there is
// no leader, it waits for the attempt's deadline first.
func (c *Candidate) finish(now clock.Instant, leader statemachine.NodeID) Step {
	c.streak = 0
	switch {
	case c.phase == counting || leader == 0 && now < c.until:
		return StepNone
	case leader == c.self:
		c.phase = counting
		return StepResume
	}
	return c.fail(now)
}

// fail ends a failed attempt and doubles the backoff.
func (c *Candidate) fail(now clock.Instant) Step {
	c.phase, c.streak = counting, 0
	c.notBefore = now.Add(c.backoff)
	c.backoff = min(2*c.backoff, MaxBackoff*c.election)
	return StepResume
}

// advanceWindow starts a new window if the current one has ended. It is called
// for every entry, so an age of two windows implies an empty window in between.
func (c *Candidate) advanceWindow(now clock.Instant) {
	age := now.Sub(c.windowStart)
	if age < Window*c.election {
		return
	}
	if age < 2*Window*c.election && c.total >= MinRequests && float64(c.local) >= Share*float64(c.total) {
		c.streak++
		c.pinnedUntil = now.Add(MinBackoff * c.election)
	} else {
		c.streak = 0
	}
	c.windowStart, c.local, c.total = now, 0, 0
}

func (c *Candidate) idleAt() clock.Instant { return c.lastActive.Add(c.election / 50) }

// Next returns when to call Step again if no entry is applied earlier. It returns
// false if no timer is needed.
func (c *Candidate) Next(now clock.Instant) (clock.Instant, bool) {
	switch idle := c.idleAt(); {
	case c.phase == counting:
		return 0, false
	case c.phase == paused && idle > now:
		return min(idle, c.until), true
	}
	return c.until, true
}
