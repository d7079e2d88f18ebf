package sim

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/caller/session/deadlock"
	"github.com/palisade-go/palisade/statemachine"
)

var errReadPending = errors.New("read pending")

// scheduleDeadlockCheck mirrors waitNested in package coordinator.
func (c *call) scheduleDeadlockCheck(after time.Duration) {
	c.driver.n.timer(after, func() {
		if c.phase == queued && slices.ContainsFunc(c.caller.calls, func(outer *call) bool { return outer.contended }) {
			c.detectDeadlock(statemachine.LeaseRef{Group: c.driver.g.id, Lease: c.ids[len(c.ids)-1]}, nil)
		} else if c.pending() {
			c.scheduleDeadlockCheck(deadlock.Timeout)
		}
	})
}

// detectDeadlock runs deadlock.Detect with reads that take simulated time. Detect is
// deterministic, so it is restarted after each read with the results so far.
func (c *call) detectDeadlock(self statemachine.LeaseRef, results [][]statemachine.WaitQueue) {
	n, sim, reads := c.driver.n, c.driver.n.sim, 0
	cycle, next := deadlock.Detect(self, c.driver.owner, c.req.Holding, func(id statemachine.GroupID, requests []statemachine.OwnedLease) ([]statemachine.WaitQueue, error) {
		reads++
		if reads <= len(results) {
			return results[reads-1], nil
		}
		if reads > len(results)+1 {
			return nil, errReadPending // an earlier read is in progress
		}
		n.timer(n.random.within(sim.cfg.latency)+n.faults.applyDelay(), func() {
			if g := sim.groups[id-1]; c.pending() && n.reachable() && g.leader != nil {
				c.detectDeadlock(self, append(results, g.oracle.machine.WaitQueues(requests)))
			} else {
				c.scheduleDeadlockCheck(deadlock.Timeout)
			}
		})
		return nil, errReadPending
	})
	switch {
	case reads > len(results): // the pending read restarts the detection
	case cycle != nil:
		sim.checkCycle(cycle)
		c.caller.onFailed()
	default:
		c.scheduleDeadlockCheck(next)
	}
}

// checkCycle verifies that the requests of a reported cycle waited at the same time, and
// that the cycle has only one victim. checkLiveness finds the cycles that have none.
func (sim *simulation) checkCycle(cycle []deadlock.Step) {
	sim.count["deadlocks"]++
	if sim.cfg.deadlockFree {
		sim.fail("deadlock", "the workload cannot deadlock, but has a victim: %v", cycle)
	}
	var steps []string
	from, to := time.Duration(0), sim.now
	for _, step := range cycle {
		wait := sim.groups[step.Request.Group-1].oracle.waits[step.Request.Lease]
		from, to = max(from, wait.lo), min(to, wait.hi)
		steps = append(steps, fmt.Sprint(step))
		if step.Request.Group != cycle[0].Request.Group {
			sim.count["multi-group deadlocks"]++
		}
		if !step.Held {
			sim.count["reserved key deadlocks"]++
		}
	}
	if from > to {
		sim.fail("deadlock", "the requests never waited at the same time: %v", cycle)
	}
	slices.Sort(steps)
	name := fmt.Sprint(steps)
	if sim.cycles[name] {
		sim.fail("deadlock", "second victim for %v", cycle)
	}
	sim.cycles[name] = true
}
