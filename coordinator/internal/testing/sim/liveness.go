package sim

import (
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/caller/session"
	"github.com/palisade-go/palisade/coordinator/internal/caller/session/deadlock"
	"github.com/palisade-go/palisade/statemachine"
)

// checkLiveness runs a healed simulation and verifies that every waiter
// completes, every lease is released and no state remains.
func (sim *simulation) checkLiveness() {
	if sim.failure != nil {
		return
	}
	bound := sim.waitBound()
	for _, n := range sim.nodes {
		for _, c := range n.callers {
			c.releaseSoon()
		}
	}
	if !sim.until(bound, func() bool { return sim.waiting() == 0 }) {
		sim.fail("progress", "%d callers still waiting %v after the last fault: %v", sim.waiting(), bound, sim)
		return
	}
	for _, g := range sim.groups {
		if !sim.until(bound, func() bool { return !g.oracle.recallPending() }) {
			g.oracle.fail("progress", "a recall is unanswered after %v", bound)
			return
		}
		for _, n := range sim.nodes {
			n.driver(g).input((*session.Session).DisableCache)
		}
	}
	if !sim.until(bound, sim.idle) {
		sim.fail("leak", "not idle %v after the last grant: %v", bound, sim)
		return
	}
	sim.checkNoLeaks()
}

// stable reports whether the effects of all faults have passed. From then on, no
// waiter may lose its position, and a lease may be lost only by reaching its max
// hold.
func (sim *simulation) stable() bool { return sim.healed && sim.now > sim.healedAt+2*maxDuration }

// waitBound returns the longest time that a waiter may need after healing.
//
// A dead holder's lease expires within two TTLs plus an election (G6), and a
// leader that restarted or installed a snapshot can add two more. A stalled
// session can add one TTL, and its delayed proposals another. After that, each
// request ahead in the queue takes its hold time plus at most two seconds for the
// release and the next grant. In the worst case, every outstanding request is
// ahead. Minimum holds, lock-delays and deadlock checks add to that.
func (sim *simulation) waitBound() time.Duration {
	bound := 4*ttlLong + 2*ttlLong + 2*electionTimeout
	var delays time.Duration
	for _, n := range sim.nodes {
		for _, c := range n.callers {
			if !c.busy() {
				continue
			}
			for _, r := range c.requests {
				bound += sim.cfg.hold.hi + 2*time.Second
				delays += max(r.req.MinHold, r.req.LockDelay)
				if r.req.Nested {
					bound += 2 * deadlock.Timeout
				}
			}
		}
	}
	for _, g := range sim.groups { // delays can outlast their callers
		for _, t := range g.oracle.machine.Timers() {
			if t.Kind == statemachine.TimerMinHold || t.Kind == statemachine.TimerLockDelay {
				delays += t.Duration
			}
		}
	}
	return bound + delays*105/95 // the leader adds 5%, and its clock may be 5% slow
}

// waiting returns the number of callers waiting for a grant.
func (sim *simulation) waiting() int {
	waiting := 0
	for _, n := range sim.nodes {
		for _, c := range n.callers {
			if c.busy() && c.granted < len(c.requests) && !c.releasing {
				waiting++
			}
		}
	}
	return waiting
}

// idle reports whether no requests remain and all replicas are caught up.
func (sim *simulation) idle() bool {
	for _, n := range sim.nodes {
		for _, c := range n.callers {
			if c.busy() {
				return false
			}
		}
		if slices.ContainsFunc(n.replicas, (*replica).behind) {
			return false
		}
		for _, d := range n.drivers {
			if len(d.mailbox) > 0 || d.session.Len() > 0 || d.hasTimer() {
				return false
			}
		}
	}
	for _, g := range sim.groups {
		if g.oracle.machine.Stats().Keys > 0 {
			return false
		}
	}
	return len(sim.holders.byKey) == 0
}

// checkNoLeaks verifies that an idle simulation has no leftover state.
func (sim *simulation) checkNoLeaks() {
	for _, g := range sim.groups {
		o := g.oracle
		if len(o.queues) > 0 || len(o.holders) > 0 {
			o.fail("leak", "leftover waiters %v and holders %v", o.queues, o.holders)
		}
		for _, n := range sim.members() {
			r := n.replica(g)
			o.checkInvariants(r.machine)
			if hashState(r.machine) != hashState(o.machine) {
				o.fail("determinism", "final state of node %d differs", n.id)
			}
		}
		for _, n := range sim.nodes {
			// A closing node abandons its calls and round trips when it stops.
			if d := n.driver(g); !n.closing && len(d.roundTrips)+len(d.calls) > 0 {
				o.fail("leak", "node %d has %d round trips and %d calls pending", n.id, len(d.roundTrips), len(d.calls))
			}
		}
	}
}
