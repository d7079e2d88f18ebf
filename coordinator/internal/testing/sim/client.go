package sim

import (
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/session"
	"github.com/palisade-go/palisade/statemachine"
)

// client simulates an application goroutine. In each round it acquires keys from
// one or more groups in increasing group order, holds them and releases them. It
// releases early if a request fails or a lease is lost.
type client struct {
	n      *node
	number int
	random stream

	round     int // invalidates timers from earlier rounds
	requests  []groupRequest
	calls     []*call       // one per group requested so far
	granted   int           // number of calls granted
	holdTime  time.Duration // measured from the last grant
	releasing bool
	closed    bool // the node has stopped
}

// groupRequest is the part of a round that goes to one group.
type groupRequest struct {
	replica *replica
	req     session.Request
}

func newClient(n *node, number int) *client {
	return &client{n: n, number: number, random: newStream(n.sim.seed, "client", number, n.incarnation)}
}

// think starts another round after a random delay.
func (c *client) think() {
	c.n.timer(c.random.within(c.n.sim.cfg.think), func() {
		switch {
		case c.n.sim.healed || c.closed:
		case c.random.chance(7):
			c.barrier()
		default:
			c.begin()
		}
	})
}

func (c *client) begin() {
	c.round++
	holdTime := c.random.within(c.n.sim.cfg.hold)
	if c.random.chance(5) {
		holdTime = c.random.between(0, maxDuration)
	}
	c.acquire(c.nextRequests(), holdTime)
	if c.random.chance(60) {
		c.after(c.random.between(0, c.n.sim.cfg.waitTimeout), func() {
			if c.granted < len(c.requests) {
				c.releaseAll()
			}
		})
	}
}

// acquire submits the requests one at a time, each after the previous grant.
func (c *client) acquire(all []groupRequest, holdTime time.Duration) {
	c.requests, c.holdTime, c.calls, c.granted, c.releasing = all, holdTime, nil, 0, false
	c.acquireNext()
}

// after schedules a callback that runs only if the round has not ended.
func (c *client) after(d time.Duration, do func()) {
	round := c.round
	c.n.timer(d, func() {
		if c.round == round && !c.closed {
			do()
		}
	})
}

// nextRequests chooses the requests for a round: usually one key, and sometimes
// two keys in one group or one key in each of several groups.
func (c *client) nextRequests() []groupRequest {
	if workload := c.n.sim.cfg.workload; workload != nil {
		// The plan numbers the clients from 1, in node order.
		return []groupRequest{{c.n.replicas[0], slices.Concat(workload...)[c.number-1]}}
	}
	r := c.random
	req := session.Request{Wait: r.chance(80), TTL: ttlShort}
	if r.chance(50) {
		req.TTL = ttlLong
	}
	if r.chance(30) {
		req.MaxHold = maxHoldShort
		if r.chance(50) {
			req.MaxHold = maxHoldLong
		}
	}
	if r.chance(20) {
		req.MaxWaiters = 2
	}
	if len(c.n.replicas) == 1 || r.chance(70) {
		replica := c.n.replicas[r.IntN(len(c.n.replicas))]
		req.Claims = replica.g.claims(r, 1+r.IntN(10)/7)
		return []groupRequest{{replica, req}}
	}
	var all []groupRequest
	for _, replica := range c.n.replicas { // in group order
		if len(all) == 0 || r.chance(60) {
			req.Claims = replica.g.claims(r, 1)
			all = append(all, groupRequest{replica, req})
		}
	}
	return all
}

// claims returns n random keys of the group. n must be 1 or 2.
func (g *group) claims(r stream, n int) []statemachine.Claim {
	first := r.IntN(len(g.keys))
	indexes := []int{first}
	if n > 1 {
		indexes = append(indexes, (first+1+r.IntN(len(g.keys)-1))%len(g.keys))
	}
	slices.Sort(indexes)
	var claims []statemachine.Claim
	for _, p := range indexes {
		claims = append(claims, statemachine.Claim{Key: g.keys[p], Mode: statemachine.Exclusive})
	}
	return claims
}

func (c *client) acquireNext() {
	next := c.requests[len(c.calls)]
	c.calls = append(c.calls, newCall(c, next.replica.driver, next.req))
}

// onGranted requests the next group's keys or starts the hold time.
func (c *client) onGranted() {
	c.granted++
	switch {
	case c.releasing:
	case c.granted < len(c.requests):
		c.acquireNext()
	default:
		sim := c.n.sim
		if len(c.requests) > 1 {
			sim.count["multi-group holds"]++
		}
		c.after(c.holdTime, c.releaseAll)
	}
}

// onFailed rolls back the round after a request has failed.
func (c *client) onFailed() {
	if len(c.calls) > 1 {
		c.n.sim.count["rolled back"]++
	}
	c.releaseAll()
}

// onLost releases the remaining leases after a delay that models the
// application's cleanup.
func (c *client) onLost() { c.after(c.random.between(0, 300*time.Millisecond), c.releaseAll) }

// releaseAll releases or cancels every call of the round.
func (c *client) releaseAll() {
	c.releasing = true
	for _, ca := range c.calls {
		ca.release()
	}
}

// onDone starts the next round once all calls are done.
func (c *client) onDone() {
	if !c.releasing {
		c.onFailed() // rejected, or ended by the group
	}
	if !c.busy() {
		c.round++
		c.think()
	}
}

// busy reports whether any call is not yet done.
func (c *client) busy() bool {
	return slices.ContainsFunc(c.calls, func(ca *call) bool { return !ca.done() })
}

// close stops the client when its node shuts down.
func (c *client) close() {
	c.closed = true
	for _, ca := range c.calls {
		ca.close()
	}
}

// releaseSoon cuts an unusually long hold short, so that the liveness check can
// assume that every remaining hold time is bounded by config.hold.
func (c *client) releaseSoon() {
	if c.granted == len(c.requests) && c.busy() && !c.releasing {
		c.after(c.random.within(c.n.sim.cfg.hold), c.releaseAll)
	}
}

// barrier is a pending Session.Barrier call.
type barrier struct {
	client *client
	after  statemachine.BatchNumber // last batch sent before the call
}

// barrier starts a barrier on a random group, and sometimes cancels it.
func (c *client) barrier() {
	c.round++
	d := c.n.replicas[c.random.IntN(len(c.n.replicas))].driver
	c.n.refs++
	ref := c.n.refs
	b := &barrier{client: c}
	d.input(func(s *session.Session, now clock.Instant) {
		b.after = d.batches.highest
		d.barriers[ref] = b
		s.Barrier(ref, now)
	})
	if c.random.chance(20) {
		c.after(c.random.between(0, time.Second), func() {
			d.input(func(s *session.Session, _ clock.Instant) {
				if d.barriers[ref] == b {
					delete(d.barriers, ref)
					s.CancelBarrier(ref)
					c.think()
				}
			})
		})
	}
}

// onBarrierReached checks that a batch sent after the barrier has been applied.
func (d *driver) onBarrierReached(ref session.Ref) {
	b := d.barriers[ref]
	last := d.r.g.oracle.batches[d.n.id]
	if b == nil || last.Incarnation != d.n.incarnation || last.Number <= b.after {
		d.n.sim.fail("barrier", "node %d, group %d: barrier %d reached early, last batch is %+v", d.n.id, d.r.g.id, ref, last)
		return
	}
	delete(d.barriers, ref)
	d.n.sim.count["barriers reached"]++
	b.client.round++
	b.client.think()
}
