package sim

import (
	"hash/fnv"
	"slices"

	"github.com/palisade-go/palisade/coordinator/internal/session"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// oracle checks the safety guarantees of one group as entries commit. It derives
// holders, queues and tokens from commands and events, independently of the state
// machine's data structures.
type oracle struct {
	g       *group
	machine *statemachine.Machine
	digest  *digest
	digests []uint64                      // record digest at each index
	dumps   map[statemachine.Index]uint64 // hash of Dump at sampled indexes

	owners   map[statemachine.SessionID]statemachine.Owner // includes deleted sessions
	batches  map[statemachine.Owner]statemachine.Applied
	requests map[statemachine.LeaseID]*requestState // live requests
	ended    map[statemachine.LeaseID]struct{}
	queues   map[string][]statemachine.LeaseID // waiters in log order, by key
	holders  map[string]statemachine.LeaseID
	tokens   map[string]token.Token
}

// requestState is the oracle's view of a request.
type requestState struct {
	claims []statemachine.Claim
	queued bool
	held   bool
}

func newOracle(g *group) *oracle {
	m := statemachine.New(g.bootstrap)
	o := &oracle{
		g: g, machine: m, digest: digestOf(m),
		dumps:    map[statemachine.Index]uint64{0: hashState(m)},
		owners:   map[statemachine.SessionID]statemachine.Owner{},
		batches:  map[statemachine.Owner]statemachine.Applied{},
		requests: map[statemachine.LeaseID]*requestState{},
		ended:    map[statemachine.LeaseID]struct{}{},
		queues:   map[string][]statemachine.LeaseID{},
		holders:  map[string]statemachine.LeaseID{},
		tokens:   map[string]token.Token{},
	}
	m.TakeChanges()
	o.digests = append(o.digests, o.digest.sum)
	return o
}

func (o *oracle) fail(kind, format string, args ...any) {
	o.g.sim.fail(kind, "group %d, index %d: "+format, append([]any{o.g.id, o.g.lastIndex()}, args...)...)
}

// committed applies and checks a new log entry.
func (o *oracle) committed(b statemachine.Batch) {
	index := o.g.lastIndex()
	events := o.machine.Apply(index, b)
	if b.Session == 0 || len(events) > 0 {
		o.g.sim.logged += len(b.Commands)
	}
	if _, exists := o.machine.Session(b.Session); b.Session != 0 && !exists && len(events) == 0 {
		o.g.sim.count["batches of deleted sessions"]++
	}
	o.recordClaims(b)
	for _, e := range events {
		o.event(e)
	}
	for _, changed := range o.machine.TakeChanges() {
		o.digest.update(changed)
	}
	o.digests = append(o.digests, o.digest.sum)
	if o.sampled(index) {
		o.dumps[index] = hashState(o.machine)
		o.checkInvariants(o.machine)
	}
}

// checkFinished verifies that a finished call has no request in the group (G10).
// Any later event for the request fails in lookup.
func (o *oracle) checkFinished(c *call) {
	if c.phase == releasing {
		o.checkReleased(c)
	}
	for _, id := range c.ids {
		if req, has := o.requests[id]; has && (req.queued || req.held) {
			o.fail("G10", "call %d of node %d finished, but the group still has %v", c.ref, c.driver.n.id, id)
		}
		o.forget(id)
	}
}

// checkReleased verifies that, when c's release is confirmed, no earlier lease
// still holds one of its keys. After a local handoff, the group lists the
// previous holder until that holder's release commits.
func (o *oracle) checkReleased(c *call) {
	for _, claim := range c.req.Claims {
		if holder, isHeld := o.holders[claim.Key]; isHeld && o.tokens[claim.Key] < c.granted.Token {
			o.fail("G10", "call %d of node %d released %q, but earlier lease %v still holds it", c.ref, c.driver.n.id, claim.Key, holder)
		}
	}
}

// checkLost verifies that a lease reported as ended by the group has ended.
func (o *oracle) checkLost(c *call, reason session.LossReason) {
	if reason == session.LostRenewalTimeout || reason == session.LostMaxHold {
		return
	}
	if req := o.requests[c.granted.Lease]; req != nil && (req.held || req.queued) {
		o.fail("loss", "call %d of node %d lost its lease (reason %d), but the group still has %v", c.ref, c.driver.n.id, reason, c.granted.Lease)
	}
}

// recordClaims stores the keys of each Acquire in b.
func (o *oracle) recordClaims(b statemachine.Batch) {
	for _, c := range b.Commands {
		if a, ok := c.(statemachine.Acquire); ok {
			id := statemachine.LeaseID{Session: b.Session, Seq: a.Seq}
			if o.requests[id] == nil {
				o.requests[id] = &requestState{claims: a.Claims}
			}
		}
	}
}

// event checks one state machine event.
func (o *oracle) event(e statemachine.Event) {
	switch e := e.(type) {
	case statemachine.SessionOpened:
		if _, used := o.owners[e.Session]; used {
			o.fail("G9", "session ID %d was reused", e.Session)
		}
		if o.batches[e.Owner].Session != 0 {
			o.g.sim.count["sessions reopened"]++
		}
		o.owners[e.Session] = e.Owner
	case statemachine.SessionRejected:
		o.g.sim.count["sessions rejected"]++
	case statemachine.Applied:
		o.applied(e)
	case statemachine.Queued:
		o.queued(e)
	case statemachine.Granted:
		o.granted(e)
	case statemachine.CommandRejected:
		o.forget(statemachine.LeaseID{Session: e.Session, Seq: e.Seq})
	case statemachine.Ended:
		o.onEnded(e)
	}
}

// applied verifies that batches are applied in order and at most once (G9).
func (o *oracle) applied(e statemachine.Applied) {
	last := o.batches[o.owners[e.Session]]
	if e.Session < last.Session || e.Session == last.Session && e.Number <= last.Number {
		o.fail("G9", "%+v was applied after %+v", e, last)
	}
	o.batches[o.owners[e.Session]] = e
}

// lookup returns a request's state and verifies that it has not ended (G9).
func (o *oracle) lookup(id statemachine.LeaseID, what string) *requestState {
	if _, ended := o.ended[id]; ended || o.requests[id] == nil {
		o.fail("G9", "%v was %s but is not live (already ended: %v)", id, what, ended)
		return &requestState{}
	}
	return o.requests[id]
}

// queued verifies that a request is queued at most once, before its grant.
func (o *oracle) queued(e statemachine.Queued) {
	s := o.lookup(e.Lease, "queued")
	if s.queued || s.held {
		o.fail("G9", "%v was queued in state %+v", e.Lease, *s)
	}
	s.queued = true
	for _, c := range s.claims {
		o.queues[c.Key] = append(o.queues[c.Key], e.Lease)
	}
}

// canHandOff reports whether key can pass from first to last by local handoffs
// alone, that is, whether they and all waiters between them share a session.
func (o *oracle) canHandOff(first, last statemachine.LeaseID, key string) bool {
	same := func(id statemachine.LeaseID) bool { return id.Session == last.Session }
	if first == last {
		return true
	}
	queue := o.queues[key]
	i, j := slices.Index(queue, first), slices.Index(queue, last)
	return same(first) && j >= 0 && !slices.ContainsFunc(queue[i+1:j], func(id statemachine.LeaseID) bool { return !same(id) })
}

// checkHandoff verifies that a local handoff overtakes no request of another
// session (G7).
func (o *oracle) checkHandoff(c *call) {
	o.g.sim.count["handoffs"]++
	for _, claim := range c.req.Claims {
		holder, isHeld := o.holders[claim.Key]
		if queue := o.queues[claim.Key]; !isHeld && len(queue) > 0 {
			holder = queue[0]
		}
		if !o.canHandOff(holder, c.granted.Lease, claim.Key) {
			o.fail("G7", "call %d of node %d received %s by handoff out of order; first in the queue is %v", c.ref, c.driver.n.id, claim.Key, holder)
		}
	}
}

// granted verifies mutual exclusion (G1), increasing tokens (G2), that no earlier
// holder still considers its lease valid (G3), and FIFO order (G7).
func (o *oracle) granted(e statemachine.Granted) {
	o.g.sim.count["grants"]++
	s := o.lookup(e.Lease, "granted")
	if s.held {
		o.fail("G9", "%v is granted twice", e.Lease)
	}
	for _, c := range s.claims {
		if other, isHeld := o.holders[c.Key]; isHeld {
			o.fail("G1", "%v was granted %s, which %v holds", e.Lease, c.Key, other)
		}
		if e.Token <= o.tokens[c.Key] {
			o.fail("G2", "token %d for key %s, after %d", e.Token, c.Key, o.tokens[c.Key])
		}
		if queue := o.queues[c.Key]; len(queue) > 0 && queue[0] != e.Lease {
			o.fail("G7", "%v was granted %s ahead of %v", e.Lease, c.Key, queue[0])
		}
		if other := o.g.sim.holders.validHolder(c.Key); other != nil && !o.canHandOff(e.Lease, other.granted.Lease, c.Key) {
			o.fail("G3", "%v was granted %s while the lease of call %d of node %d is valid", e.Lease, c.Key, other.ref, other.driver.n.id)
		}
		o.holders[c.Key], o.tokens[c.Key] = e.Lease, e.Token
	}
	if s.queued {
		o.g.sim.count["grants from queue"]++
	}
	o.dequeue(e.Lease, s)
	s.held = true
}

// onEnded verifies that no lease ends while its holder considers it valid (G3).
func (o *oracle) onEnded(e statemachine.Ended) {
	s := o.lookup(e.Lease, "ended")
	if s.queued != e.Waiting || s.held == e.Waiting {
		o.fail("end", "event %+v does not match state %+v", e, *s)
	}
	o.g.sim.count[e.Reason.String()]++
	for _, c := range s.claims {
		if s.held && o.holders[c.Key] == e.Lease {
			delete(o.holders, c.Key)
		}
		if holder := o.g.sim.holders.validHolder(c.Key); holder != nil && holder.granted.Lease == e.Lease {
			o.fail("G3", "%v ended (%v) while its holder considers it valid", e.Lease, e.Reason)
		}
	}
	o.dequeue(e.Lease, s)
	o.forget(e.Lease)
}

// dequeue removes a waiter from all of its queues.
func (o *oracle) dequeue(id statemachine.LeaseID, s *requestState) {
	if !s.queued {
		return
	}
	s.queued = false
	for _, c := range s.claims {
		queue := o.queues[c.Key]
		if i := slices.Index(queue, id); i >= 0 {
			queue = slices.Delete(queue, i, i+1)
		}
		if o.queues[c.Key] = queue; len(queue) == 0 {
			delete(o.queues, c.Key)
		}
	}
}

// forget marks a request as ended.
func (o *oracle) forget(id statemachine.LeaseID) {
	delete(o.requests, id)
	o.ended[id] = struct{}{}
}

// hashState returns a hash of the machine's Dump.
func hashState(m *statemachine.Machine) uint64 {
	h := fnv.New64a()
	_ = m.Dump(h) // a hash never fails
	return h.Sum64()
}

// sampled reports whether the entire state is checked at index.
func (o *oracle) sampled(index statemachine.Index) bool {
	return int(index)%o.g.sim.cfg.dumpEvery == 0
}

// checkReplica compares a replica with the oracle's machine. It compares record
// digests at every index, and the entire state at sampled indexes.
func (o *oracle) checkReplica(r *replica) {
	index := r.machine.Meta().Applied
	if r.digest.sum != o.digests[index] {
		o.fail("determinism", "records of node %d differ at index %d", r.n.id, index)
	}
	if !o.sampled(index) {
		return
	}
	o.checkInvariants(r.machine)
	if hashState(r.machine) != o.dumps[index] {
		o.fail("determinism", "node %d differs at index %d", r.n.id, index)
	}
}

func (o *oracle) checkInvariants(m *statemachine.Machine) {
	if err := m.Check(); err != nil {
		o.fail("invariant", "%v", err)
	}
}

// holderChecker verifies mutual exclusion (G1) from the callers' point of view:
// at most one caller at a time considers its lease on a key valid.
type holderChecker struct {
	sim   *simulation
	byKey map[string][]*call
	// contested lists the keys with several holders, of which at most one may have a
	// valid lease. A renewal could make a second lease valid again, so these keys
	// are checked after every step.
	contested []string
	// tokens holds the highest token delivered for each key.
	tokens map[string]token.Token
}

func newHolderChecker() *holderChecker {
	return &holderChecker{byKey: map[string][]*call{}, tokens: map[string]token.Token{}}
}

// add registers a holder and verifies that its token is the highest so far (G2).
func (hc *holderChecker) add(c *call) {
	for _, claim := range c.req.Claims {
		if c.granted.Token <= hc.tokens[claim.Key] {
			hc.sim.fail("G2", "call %d of node %d received token %d for %s after %d",
				c.ref, c.driver.n.id, c.granted.Token, claim.Key, hc.tokens[claim.Key])
		}
		hc.tokens[claim.Key] = c.granted.Token
		hc.byKey[claim.Key] = append(hc.byKey[claim.Key], c)
		if len(hc.byKey[claim.Key]) == 2 {
			hc.contested = append(hc.contested, claim.Key)
		}
	}
}

func (hc *holderChecker) remove(c *call) {
	for _, claim := range c.req.Claims {
		rest := slices.DeleteFunc(hc.byKey[claim.Key], func(ca *call) bool { return ca == c })
		if hc.byKey[claim.Key] = rest; len(rest) == 0 {
			delete(hc.byKey, claim.Key)
		}
		if len(rest) == 1 {
			hc.contested = slices.DeleteFunc(hc.contested, func(key string) bool { return key == claim.Key })
		}
	}
}

// validHolder returns a call with a valid lease on key, or nil.
func (hc *holderChecker) validHolder(key string) *call {
	for _, c := range hc.byKey[key] {
		if c.valid() {
			return c
		}
	}
	return nil
}

// check fails the simulation if a key has two valid leases.
func (hc *holderChecker) check() {
	for _, key := range hc.contested {
		var first *call
		for _, c := range hc.byKey[key] {
			switch {
			case !c.valid():
			case first == nil:
				first = c
			default:
				hc.sim.fail("G1", "call %d of node %d and call %d of node %d both hold %s",
					first.ref, first.driver.n.id, c.ref, c.driver.n.id, key)
			}
		}
	}
}
