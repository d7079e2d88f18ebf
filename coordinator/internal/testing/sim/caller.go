package sim

import (
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/caller/session"
	"github.com/palisade-go/palisade/coordinator/internal/caller/session/multigroup"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
)

// caller simulates an application goroutine. In each round it acquires keys from
// one or more groups, by the rules of package multigroup, holds them and releases them. It
// releases early if a request fails or a lease is lost. While it holds keys, it may
// make nested acquires in any order.
type caller struct {
	n      *node
	number int
	random stream

	round     int // invalidates timers from earlier rounds
	requests  []groupRequest
	calls     []*call       // one per group requested so far
	withdrawn []*call       // the calls that no longer belong to a request
	granted   int           // number of leading calls granted
	overdue   bool          // the latest calls may not keep early parts any longer
	holdTime  time.Duration // measured from the last grant
	releasing bool
	closed    bool // the node has stopped
}

// groupRequest is the part of a round that goes to one group.
type groupRequest struct {
	driver *driver
	req    session.Request
	depth  int // number of enclosing acquires
}

func newCaller(n *node, number int) *caller {
	return &caller{n: n, number: number, random: newStream(n.sim.seed, "caller", number, n.incarnation)}
}

// think starts another round after a random delay.
func (c *caller) think() {
	c.n.timer(c.random.within(c.n.sim.cfg.think), func() {
		switch {
		case c.n.sim.healed || c.closed:
		case c.random.chance(7):
			c.roundTrip()
		default:
			c.begin()
		}
	})
}

func (c *caller) begin() {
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

// acquire starts a round with the given requests.
func (c *caller) acquire(all []groupRequest, holdTime time.Duration) {
	c.requests, c.holdTime, c.calls, c.granted, c.releasing = all, holdTime, nil, 0, false
	c.withdrawn = nil
	c.acquireNext()
}

// after schedules a callback that runs only if the round has not ended.
func (c *caller) after(d time.Duration, do func()) {
	round := c.round
	c.n.timer(d, func() {
		if c.round == round && !c.closed {
			do()
		}
	})
}

// nextRequests chooses the requests for a round.
func (c *caller) nextRequests() (all []groupRequest) {
	cfg := &c.n.sim.cfg
	if cfg.workload != nil {
		// The plan numbers the callers from 1, in node order.
		for depth, req := range splitCallers(slices.Concat(cfg.workload...))[c.number-1] {
			all = append(all, groupRequest{c.n.drivers[0], req, depth})
		}
		return all
	}
	for depth := 0; depth == 0 || depth < 3 && c.random.chance(cfg.nested); depth++ {
		all = append(all, c.randomAcquire(depth)...)
	}
	return all
}

// randomAcquire chooses the requests for one acquire: usually one key, and sometimes
// two keys in one group or one key in each of several groups.
func (c *caller) randomAcquire(depth int) []groupRequest {
	r, cfg := c.random, &c.n.sim.cfg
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
	req.Nested = depth > 0 && req.Wait
	if r.chance(cfg.delays) {
		req.MinHold = r.within(cfg.hold)
	}
	if r.chance(cfg.delays) {
		req.LockDelay = r.within(cfg.hold)
	}
	semaphore := r.chance(cfg.semaphores)
	if semaphore {
		req.Permits, req.Capacity = 1+r.Uint32N(3), 4
		if r.chance(5) {
			req.Capacity++
		}
	}
	if len(c.n.drivers) == 1 || r.chance(70) {
		driver := c.n.drivers[r.IntN(len(c.n.drivers))]
		req.Claims = driver.g.claims(r, 1+r.IntN(10)/7, semaphore)
		if cfg.cached > 0 && r.chance(cfg.cached) {
			req = session.Request{Claims: req.Claims[:1], Wait: req.Wait, TTL: ttlShort, Cache: r.between(1, 2*ttlShort), Options: statemachine.Options{Nested: req.Nested}}
			req.Claims[0].Mode = statemachine.Exclusive
		}
		return []groupRequest{{driver, req, depth}}
	}
	var all []groupRequest
	for _, driver := range c.n.drivers { // in group order
		if len(all) == 0 || r.chance(60) {
			req.Claims = driver.g.claims(r, 1, semaphore)
			all = append(all, groupRequest{driver, req, depth})
		}
	}
	return all
}

// claims returns n random keys of the group. n must be 1 or 2.
func (g *group) claims(r stream, n int, semaphore bool) []statemachine.Claim {
	first := r.IntN(len(g.keys))
	indexes := []int{first}
	if n > 1 {
		indexes = append(indexes, (first+1+r.IntN(len(g.keys)-1))%len(g.keys))
	}
	slices.Sort(indexes)
	var claims []statemachine.Claim
	for _, p := range indexes {
		mode := statemachine.Exclusive
		if semaphore {
			mode = statemachine.Semaphore
		} else if r.chance(g.sim.cfg.shared) {
			mode = statemachine.Shared
		}
		claims = append(claims, statemachine.Claim{Key: g.keys[p], Mode: mode})
	}
	return claims
}

// acquireNext submits all remaining requests of the current acquire. Only the first may queue.
func (c *caller) acquireNext() {
	if c.releasing {
		return
	}
	depth := c.requests[len(c.calls)].depth
	first := c.submitNext()
	for _, next := range c.requests[len(c.calls):] {
		if next.depth == depth {
			next.req.Wait = false
			next.req.Nested = false
			c.calls = append(c.calls, newCall(c, next.driver, next.req))
		}
	}
	c.overdue = false
	if last := c.calls[len(c.calls)-1]; last != first {
		// The coordinator counts from the first early grant. The rules must hold for any limit.
		c.after(c.random.between(0, time.Second), func() {
			if slices.Contains(c.calls[c.granted:], last) {
				c.overdue = true
				c.onAnswer()
			}
		})
	}
}

// submitNext submits the first remaining request.
func (c *caller) submitNext() *call {
	next := c.requests[len(c.calls)]
	if next.req.Wait {
		for _, ca := range c.calls {
			next.req.Holding = append(next.req.Holding, statemachine.LeaseRef{Group: ca.driver.g.id, Lease: ca.granted.Lease})
		}
	}
	ca := newCall(c, next.driver, next.req)
	c.calls = append(c.calls, ca)
	return ca
}

// onAnswer withdraws the calls that the caller must not keep, and continues with the first call
// that has not been granted.
func (c *caller) onAnswer() {
	if c.releasing || c.granted == len(c.calls) {
		return
	}
	var states []multigroup.State
	for _, ca := range c.calls[c.granted:] {
		switch {
		case ca.state != nil:
			states = append(states, multigroup.Granted)
		case ca.phase == requested:
			states = append(states, multigroup.Pending)
		default:
			states = append(states, multigroup.Conflict)
		}
	}
	keep, _ := multigroup.Decide(states, c.overdue)
	c.withdrawFrom(c.granted + keep)
	for c.granted < len(c.calls) && c.calls[c.granted].state != nil {
		c.granted++
	}
	switch {
	case c.granted == len(c.calls):
		c.onGranted()
	case c.calls[c.granted].phase != rejected:
	case c.requests[c.granted].req.Wait && !c.calls[c.granted].req.Wait:
		c.withdrawFrom(c.granted)
		c.submitNext()
	default:
		c.onFailed()
	}
}

// withdrawFrom cancels the calls from index i on, so that their requests are submitted again.
func (c *caller) withdrawFrom(i int) {
	for _, ca := range c.calls[i:] {
		if ca.phase == held {
			c.n.sim.count["early parts withdrawn"]++
		}
		ca.release()
		c.withdrawn = append(c.withdrawn, ca)
	}
	c.calls = c.calls[:i]
}

// onGranted requests the remaining groups' keys, or else delivers the lease to the application.
func (c *caller) onGranted() {
	sim, more := c.n.sim, c.granted < len(c.requests)
	if more && c.requests[c.granted].depth == c.requests[c.granted-1].depth {
		c.acquireNext()
		return
	}
	parts := filter(c.calls, func(ca *call) bool { return !ca.delivered })
	if slices.ContainsFunc(parts, func(ca *call) bool { return ca.lost || !ca.valid() }) {
		c.after(0, c.onFailed)
		return
	}
	for _, ca := range parts {
		ca.delivered = true
	}
	if len(parts) > 1 {
		sim.count["multi-group holds"]++
	}
	if more {
		c.after(c.random.within(sim.cfg.hold)/2, c.acquireNext)
	} else {
		c.after(c.holdTime, c.releaseAll)
	}
}

// onFailed rolls back the round after a request has failed.
func (c *caller) onFailed() {
	if len(c.calls) > 1 {
		c.n.sim.count["rolled back"]++
	}
	c.releaseAll()
}

// onLost releases the remaining leases after a delay that models the
// application's cleanup.
func (c *caller) onLost() { c.after(c.random.between(0, 300*time.Millisecond), c.releaseAll) }

// releaseAll releases or cancels every call of the round.
func (c *caller) releaseAll() {
	c.releasing = true
	for _, ca := range c.calls {
		ca.release()
	}
}

// onDone starts the next round once all calls are done.
func (c *caller) onDone(ca *call) {
	switch {
	case c.releasing, slices.Contains(c.withdrawn, ca):
	case ca.phase == rejected:
		c.onAnswer()
	default:
		c.onFailed() // ended by the group
	}
	if !c.busy() {
		c.round++
		c.think()
	}
}

// busy reports whether any call is not yet done.
func (c *caller) busy() bool {
	return slices.ContainsFunc(slices.Concat(c.calls, c.withdrawn), func(ca *call) bool { return !ca.done() })
}

// close stops the caller when its node shuts down.
func (c *caller) close() {
	c.closed = true
	for _, ca := range slices.Concat(c.calls, c.withdrawn) {
		ca.close()
	}
}

// releaseSoon cuts an unusually long hold short, so that the liveness check can
// assume that every remaining hold time is bounded by config.hold.
func (c *caller) releaseSoon() {
	if c.granted == len(c.requests) && c.busy() && !c.releasing {
		c.after(c.random.within(c.n.sim.cfg.hold), c.releaseAll)
	}
}

// roundTrip is a pending Session.RoundTrip call.
type roundTrip struct {
	caller *caller
	after  statemachine.BatchNumber // last batch sent before the call
}

// roundTrip starts a round trip on a random group, and sometimes cancels it.
func (c *caller) roundTrip() {
	c.round++
	d := c.n.drivers[c.random.IntN(len(c.n.drivers))]
	c.n.refs++
	ref := c.n.refs
	b := &roundTrip{caller: c}
	d.input(func(s *session.Session, now clock.Instant) {
		b.after = d.batches.highest
		d.roundTrips[ref] = b
		s.RoundTrip(ref, now)
	})
	if c.random.chance(20) {
		c.after(c.random.between(0, time.Second), func() {
			d.input(func(s *session.Session, _ clock.Instant) {
				if d.roundTrips[ref] == b {
					delete(d.roundTrips, ref)
					s.CancelRoundTrip(ref)
					c.think()
				}
			})
		})
	}
}

// onRoundTripDone checks that a batch sent after the round trip has been applied.
func (d *driver) onRoundTripDone(ref session.Ref) {
	b := d.roundTrips[ref]
	last := d.g.oracle.batches[d.owner]
	if b == nil || last.Session < d.batches.session || last.Session == d.batches.session && last.Number <= b.after {
		d.n.sim.fail("round trip", "node %d, group %d: round trip %d reached early, last batch is %+v", d.n.id, d.g.id, ref, last)
		return
	}
	delete(d.roundTrips, ref)
	d.n.sim.count["round trips completed"]++
	b.caller.round++
	b.caller.think()
}
