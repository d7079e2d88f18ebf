package sim

import (
	"hash/fnv"
	"math"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/caller/session"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// oracle checks the safety guarantees of one group as entries commit. It derives
// holders, queues and tokens from commands and events, independently of the state
// machine's data structures.
type oracle struct {
	g       *group
	machine *statemachine.Machine
	digests []uint32                      // digestOf at each index
	dumps   map[statemachine.Index]uint64 // hash of Dump at sampled indexes

	owners   map[statemachine.SessionID]statemachine.Owner // includes deleted sessions
	batches  map[statemachine.Owner]statemachine.Applied
	requests map[statemachine.LeaseID]*requestState // live requests
	ended    map[statemachine.LeaseID]struct{}
	queues   map[string][]statemachine.LeaseID // waiters in log order, by key
	holders  map[string][]*requestState        // in token order
	calls    map[statemachine.LeaseID]*call
	waits    map[statemachine.LeaseID]span // time spent queued; includes ended requests
	tokens   map[string]token.Token

	delayEnded map[token.Token]bool // an administrator has ended the request's delays

	lastCleanEnd statemachine.LeaseID
}

// requestState is the oracle's view of a request.
type requestState struct {
	id                      statemachine.LeaseID
	claims                  []statemachine.Claim
	options                 statemachine.Options
	token                   token.Token
	queued, held, revoked   bool
	grantedAt, endedAt      time.Duration
	contendedAt, recalledAt statemachine.Index
	idleAtRecall            bool // and not granted since
}

func (s *requestState) String() string { return s.id.String() }

func (s *requestState) access(key string) statemachine.Access {
	i := slices.IndexFunc(s.claims, func(c statemachine.Claim) bool { return c.Key == key })
	return statemachine.Access{Mode: s.claims[i].Mode, Permits: s.options.Permits, Capacity: s.options.Capacity}
}

func newOracle(g *group) *oracle {
	m := statemachine.New(g.bootstrap)
	o := &oracle{
		g: g, machine: m,
		dumps:    map[statemachine.Index]uint64{0: hashState(m)},
		owners:   map[statemachine.SessionID]statemachine.Owner{},
		batches:  map[statemachine.Owner]statemachine.Applied{},
		requests: map[statemachine.LeaseID]*requestState{},
		ended:    map[statemachine.LeaseID]struct{}{},
		queues:   map[string][]statemachine.LeaseID{},
		holders:  map[string][]*requestState{},
		calls:    map[statemachine.LeaseID]*call{},
		waits:    map[statemachine.LeaseID]span{},
		tokens:   map[string]token.Token{},

		delayEnded: map[token.Token]bool{},
	}
	o.digests = append(o.digests, digestOf(o.machine))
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
	if b.Session != 0 && len(events) > 0 {
		dropped := events[0].(statemachine.Applied).Dropped
		b.Commands = b.Commands[:len(b.Commands)-dropped]
		o.g.sim.count["dropped commands"] += dropped
	}
	o.recordClaims(b)
	for _, c := range b.Commands {
		switch c := c.(type) {
		case statemachine.Revoke:
			o.checkRevoke(c, events)
		case statemachine.ConfirmUse:
			o.g.sim.count["recalls in use"]++
			if s := o.requests[statemachine.LeaseID{Session: b.Session, Seq: c.Seq}]; s != nil && s.idleAtRecall {
				o.fail("recall", "%v is idle, but was reported as in use", s)
			}
		}
	}
	for _, e := range events {
		o.event(e)
	}
	o.digests = append(o.digests, digestOf(o.machine))
	if o.sampled(index) {
		o.dumps[index] = hashState(o.machine)
		o.checkInvariants(o.machine)
		o.checkContended()
	}
}

// checkContended verifies that every holder of a key with waiters has been notified, unless
// the key is deferred.
func (o *oracle) checkContended() {
	deferred := slices.Collect(o.machine.DeferredKeys(""))
	for _, key := range o.g.keys {
		if slices.Contains(deferred, key) {
			continue
		}
		for _, s := range o.holders[key] {
			if len(o.queues[key]) > 0 && s.contendedAt == 0 {
				o.fail("contended", "%v has waiters for %s, but no Contended event", s, key)
			}
		}
	}
}

// contended verifies that a lease is notified at most once, and only if it has a waiter.
func (o *oracle) contended(e statemachine.Contended) {
	s := o.lookup(e.Lease, "contended")
	if !s.held || s.contendedAt != 0 || !slices.ContainsFunc(s.claims, func(c statemachine.Claim) bool { return len(o.queues[c.Key]) > 0 }) {
		o.fail("contended", "unexpected event in state %+v", *s)
	}
	s.contendedAt = o.g.lastIndex()
}

// recallPending reports whether a session has yet to answer a recall.
func (o *oracle) recallPending() bool {
	return slices.ContainsFunc(o.g.keys, func(key string) bool {
		k, _ := o.machine.KeySummary(key, 0)
		return len(k.Holders) > 0 && k.Holders[0].Cache == statemachine.CacheRecalled
	})
}

// queue returns the holders of key, followed by its waiters.
func (o *oracle) queue(key string) []*requestState {
	all := slices.Clone(o.holders[key])
	for _, id := range o.queues[key] {
		all = append(all, o.requests[id])
	}
	return all
}

// checkRevoke verifies that c, the only command of its entry, marks exactly the request
// that it names.
func (o *oracle) checkRevoke(c statemachine.Revoke, events []statemachine.Event) {
	var got, want statemachine.LeaseID
	for _, e := range events {
		if e, ok := e.(statemachine.Revoked); ok {
			got = e.Lease
		}
		if _, ok := e.(statemachine.TimerStopped); ok {
			o.g.sim.count["delays ended"]++
		}
	}
	if c.EndDelay {
		o.delayEnded[c.Token] = true
	}
	for _, s := range o.queue(c.Key) {
		if c.Token-s.token >= token.Token(max(1, s.options.Tokens)) || s.revoked {
			continue
		}
		want, s.revoked, o.calls[s.id].marked = s.id, true, true
		o.g.sim.count["revoke"]++
		if s.queued && o.calls[s.id].valid() {
			o.g.sim.count["revoked handoff recipients"]++
		} else if s.queued {
			o.g.sim.count["revoked waiters"]++
		}
	}
	if got != want {
		o.fail("revoke", "%+v marked %v, want %v", c, got, want)
	}
}

// checkFinished verifies that a finished call has no request in the group (G10).
// Any later event for the request fails in lookup.
func (o *oracle) checkFinished(c *call) {
	if c.req.Cache > 0 && c.clean && !c.granted.Handoff {
		return // the lease may be cached
	}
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
// still holds one of its exclusive keys. After a local handoff, the group lists the
// previous holder until that holder's release commits.
func (o *oracle) checkReleased(c *call) {
	for _, claim := range c.req.Claims {
		if holder := o.holders[claim.Key]; len(holder) > 0 && claim.Mode == statemachine.Exclusive && o.tokens[claim.Key] < c.granted.Token {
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
				o.requests[id] = &requestState{id: id, claims: a.Claims, options: a.Options}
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
	case statemachine.Contended:
		o.contended(e)
	case statemachine.Recalled:
		s, c := o.lookup(e.Lease, "recalled"), o.calls[e.Lease]
		s.recalledAt = o.g.lastIndex()
		if c != nil && c.canceled {
			s.idleAtRecall = true
			o.g.sim.count["idle recalls"]++
		}
	case statemachine.Resumed:
		o.g.sim.count["resumed"]++
	case statemachine.TimerStarted:
		o.timerStarted(e)
	case statemachine.CommandRejected:
		o.g.sim.count[e.Reason.String()]++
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
	s.queued, s.token = true, e.Token
	o.waits[e.Lease] = span{o.g.sim.now, math.MaxInt64}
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
		if holder := o.queue(claim.Key)[0].id; !o.canHandOff(holder, c.granted.Lease, claim.Key) {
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
		holders := append(o.holders[c.Key], s)
		if !compatible(c.Key, holders) {
			o.fail("G1", "%v was granted %s, which %v holds", e.Lease, c.Key, o.holders[c.Key])
		}
		if len(holders) > 1 && c.Mode == statemachine.Shared {
			o.g.sim.count["concurrent readers"]++
		} else if len(holders) > 1 {
			o.g.sim.count["concurrent permits"]++
		}
		if c.Mode != s.claims[0].Mode {
			o.g.sim.count["mixed modes"]++
		}
		if e.Token <= o.tokens[c.Key] {
			o.fail("G2", "token %d for key %s, after %d", e.Token, c.Key, o.tokens[c.Key])
		}
		if queue := o.queues[c.Key]; len(queue) > 0 && queue[0] != e.Lease {
			o.fail("G7", "%v was granted %s ahead of %v", e.Lease, c.Key, queue[0])
		}
		for _, other := range o.g.sim.holders.valid(c.Key) {
			if !other.state.held && !o.canHandOff(e.Lease, other.granted.Lease, c.Key) {
				o.fail("G3", "%v was granted %s while the lease of %v is valid", e.Lease, c.Key, other)
			}
		}
		o.holders[c.Key], o.tokens[c.Key] = holders, e.Token
	}
	if s.queued {
		o.g.sim.count["grants from queue"]++
	}
	o.dequeue(e.Lease, s)
	s.held, s.token, s.grantedAt = true, e.Token, o.g.sim.now
}

// onEnded verifies that no lease ends while its holder considers it valid (G3).
func (o *oracle) onEnded(e statemachine.Ended) {
	s := o.lookup(e.Lease, "ended")
	if s.queued != e.Waiting || s.held == e.Waiting {
		o.fail("end", "event %+v does not match state %+v", e, *s)
	}
	o.g.sim.count[e.Reason.String()]++
	for _, c := range s.claims {
		o.holders[c.Key] = slices.DeleteFunc(o.holders[c.Key], func(h *requestState) bool { return h == s })
		if len(o.holders[c.Key]) == 0 {
			delete(o.holders, c.Key)
		}
	}
	if c := o.calls[e.Lease]; c != nil {
		if c.state == s && c.valid() {
			o.fail("G3", "%v ended (%v) while its holder considers it valid", e.Lease, e.Reason)
		}
		bySession := e.Reason == statemachine.EndReleased || e.Reason == statemachine.EndAbandoned || e.Reason == statemachine.EndClosed
		if bySession && c.canceled && !c.lost && (c.clean || !c.delivered) {
			o.lastCleanEnd = e.Lease
		}
	}
	s.held, s.endedAt = false, o.g.sim.now
	o.dequeue(e.Lease, s)
	o.forget(e.Lease)
}

// timerStarted verifies that no lock-delay follows a clean release or a cancellation, even
// if the session was closed before that could commit.
func (o *oracle) timerStarted(e statemachine.TimerStarted) {
	o.g.sim.count[e.Kind.String()+" timers"]++
	if e.Kind == statemachine.TimerLockDelay && e.Lease == o.lastCleanEnd {
		o.fail("delay", "%v ended cleanly, but has a lock-delay", e.Lease)
	}
	if isDelay := e.Kind == statemachine.TimerMinHold || e.Kind == statemachine.TimerLockDelay; isDelay && o.delayEnded[e.Token] {
		o.fail("delay", "%v has a %v, although an administrator has ended its delays", e.Lease, e.Kind)
	}
	if e.Kind == statemachine.TimerMinHold && o.requests[e.Lease] == nil {
		o.g.sim.count["checkpoints"]++
	}
}

// dequeue removes a waiter from all of its queues.
func (o *oracle) dequeue(id statemachine.LeaseID, s *requestState) {
	if !s.queued {
		return
	}
	s.queued = false
	o.waits[id] = span{o.waits[id].lo, o.g.sim.now}
	for _, c := range s.claims {
		queue := o.queues[c.Key]
		if i := slices.Index(queue, id); i >= 0 {
			queue = slices.Delete(queue, i, i+1)
		}
		o.queues[c.Key] = queue
		if len(queue) == 0 {
			delete(o.queues, c.Key)
		}
	}
}

// forget marks a request as ended.
func (o *oracle) forget(id statemachine.LeaseID) {
	delete(o.requests, id)
	delete(o.calls, id)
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

// checkReplica compares a replica with the oracle's machine. It compares snapshot
// digests at every index, and the entire state at sampled indexes.
func (o *oracle) checkReplica(r *replica) {
	index := r.machine.Meta().Applied
	if digestOf(r.machine) != o.digests[index] {
		o.fail("determinism", "snapshot of node %d differs at index %d", r.n.id, index)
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
