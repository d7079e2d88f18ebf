package history

import (
	"math"
	"slices"
	"sort"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/callerside/keepalive"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// This file checks that each ErrLocked had a cause. A history does not show when a group removes a
// failed request, a lost lease or a delay, and an outage can postpone that for any time. But it has
// later grants, which the group could not have made before.

// No guarantee limits the time that a command takes to reach its group. These assumptions apply
// only if no later answer to its process shows that it has arrived.
const (
	// usualTransitTTLs is the time after which a request counts as late; see mayBeLate.
	usualTransitTTLs = 2
	// maxTransit is the time after which a command no longer arrives.
	maxTransit = Instant(30 * time.Minute)
)

// claim is one key of a request.
type claim struct {
	*Record
	key   string
	mode  coordinator.Access
	token token.Token // zero if the request failed
}

func (r *Record) claim(i int) claim {
	c := claim{Record: r, key: r.Keys[i], mode: r.access(i)}
	if r.Outcome == OK {
		c.token = r.Tokens[i]
	}
	return c
}

// conflicts reports whether c and other cannot hold their key together.
func (c claim) conflicts(other claim) bool {
	return !keyState{holders: []holder{{Access: c.mode}}}.allows(other.mode)
}

// grantsAfter returns the grants of key that have a greater token than t, in token order.
func (x leaseIndex) grantsAfter(key string, t token.Token) []claim {
	grants := x.grants[key]
	return grants[sort.Search(len(grants), func(i int) bool { return grants[i].token > t }):]
}

// replacedAt returns a time by which the granted claim c and its delays had ended, because a
// conflicting request had been granted (G1), or Never.
func (x leaseIndex) replacedAt(c claim) Instant {
	for _, next := range x.grantsAfter(c.key, c.token) {
		if c.conflicts(next) {
			return next.Return
		}
	}
	return Never
}

// heldUntil returns the latest time at which the granted claim c may have blocked its key.
func (x leaseIndex) heldUntil(c claim) Instant {
	if recorded := x.ends[grant{c.key, c.token}]; recorded != nil {
		end := *recorded
		end.Unclean = end.Unclean || len(x.revokesOf(*c.Record)) > 0 // a Revoke can race with the release
		if confirmed := x.withDelays(end, *c.Record, c.Call).Return; confirmed != Never {
			return confirmed
		}
	}
	return x.replacedAt(c)
}

// session stands for a process's session with one group. The history does not have the number of
// groups, but the keys of one hash slot are in the same group for any number.
type session struct {
	process string
	slot    statemachine.GroupID
}

func (c claim) session() session {
	return session{c.process(), protocol.GroupOf(c.key, protocol.Slots)}
}

// answers lists the requests whose results came from a log entry. Each list is sorted by Call.
type answers struct {
	bySession map[session][]claim
	grants    map[string][]claim // by key
}

func calledAfter(claims []claim, t Instant) []claim {
	return claims[sort.Search(len(claims), func(i int) bool { return claims[i].Call > t }):]
}

// arrivedBy returns a time after which the failed claim c cannot have reached its group, or Never.
//
// If the outcome is unknown, the failure itself is no such time: a process that is cut off keeps
// resending the batch. But a command never takes effect after a later one of the same process (G9).
func (a answers) arrivedBy(c claim) Instant {
	if c.Outcome == Failed {
		return c.Return
	}
	if later := calledAfter(a.bySession[c.session()], c.returned()); len(later) > 0 {
		return later[0].Return
	}
	return Never
}

// removedBy returns a time by which the failed claim c had left its key's queue, or Never, provided
// that it joined the queue no later than arrival. A request that is made after that is behind c
// (G7), and so is any later one of c's own process (G9). If they conflict, its grant shows that c
// is gone.
func (a answers) removedBy(c claim, arrival Instant) Instant {
	for _, later := range calledAfter(a.grants[c.key], min(arrival, c.returned())) {
		behind := later.Call > arrival || later.process() == c.process()
		if behind && c.conflicts(later) {
			return later.Return
		}
	}
	return Never
}

// span is the period from a claim's Call in which it may have held its key or waited for it.
type span struct {
	claim
	until Instant
	// lateUntil is the time until which it may have blocked the key if it arrived late; see
	// mayBeLate.
	lateUntil Instant
}

// spans returns the spans of each key, sorted by Call, and the answers from which it derived them.
func (x leaseIndex) spans() (map[string][]span, answers) {
	var claims []claim
	a := answers{map[session][]claim{}, map[string][]claim{}}
	lastSeen := map[string]Instant{} // by process
	for n := range x.records {
		r := &x.records[n]
		if !r.isRequest() {
			continue
		}
		seen := r.returned()
		if seen == Never {
			seen = r.Call
		}
		lastSeen[r.process()] = max(lastSeen[r.process()], seen)

		// A single-key Try that returned ErrLocked never held anything. A multi-key Try
		// may have held keys in other groups before it reached the locked one.
		rejected := r.Outcome == Locked && len(r.Keys) == 1
		for i := range r.Keys {
			c := r.claim(i)
			granted := r.Outcome == OK
			if granted {
				a.grants[c.key] = append(a.grants[c.key], c)
			}
			if granted || rejected {
				a.bySession[c.session()] = append(a.bySession[c.session()], c)
			}
			if !rejected {
				claims = append(claims, c)
			}
		}
	}

	spans := map[string][]span{}
	for _, c := range claims {
		s := span{claim: c}
		switch arrival := a.arrivedBy(c); {
		case c.Outcome == OK:
			s.until = x.heldUntil(c)
		case arrival != Never:
			s.until = a.removedBy(c, arrival)
		default:
			s.until = a.removedBy(c, lastSeen[c.process()]+usualTransitTTLs*Instant(c.TTL))
			s.lateUntil = a.removedBy(c, lastSeen[c.process()]+maxTransit)
		}
		spans[c.key] = append(spans[c.key], s)
	}
	return spans, a
}

// mayBeLate reports whether the failed claim c, whose process got no further answer from the group,
// may have blocked try in this way:
//
//  1. The process sends c to a member that is paused, and crashes.
//  2. Other processes lock the key many times.
//  3. The member resumes and proposes c.
//
// Nobody withdraws c then, so it blocks the key until it expires (G10). The try must therefore
// lie in a period of about one TTL that has no conflicting grant.
func (a answers) mayBeLate(c, try claim) bool {
	arrival := c.Call // the earliest
	for _, earlier := range calledAfter(a.grants[c.key], c.Call) {
		if earlier.Return < try.Call && c.conflicts(earlier) {
			arrival = earlier.Call
		}
	}
	return a.removedBy(c, try.Return) >= arrival+Instant(keepalive.Validity(c.TTL))
}

// checkLocked finds TryAcquire calls that returned ErrLocked although no other
// request could have blocked any of their keys. The records must be sorted by Call.
func (x leaseIndex) checkLocked() (errs []error) {
	future, a := x.spans()
	current := map[string][]span{}
	for n := range x.records {
		try := &x.records[n]
		if try.Outcome != Locked {
			continue
		}
		past := func(s span) bool { return max(s.until, s.lateUntil) < try.Call }
		blocked := false
		for i, key := range try.Keys {
			for len(future[key]) > 0 && future[key][0].Call <= try.Return {
				current[key] = append(current[key], future[key][0])
				future[key] = future[key][1:]
			}
			current[key] = slices.DeleteFunc(current[key], past)
			blocked = blocked || a.mayBlock(current[key], try.claim(i))
		}
		if !blocked {
			errs = append(errs, x.violation("ErrLocked without a conflicting request:", *try))
		}
	}
	return errs
}

// mayBlock reports whether the spans of a key explain why try found it locked. They do unless all
// that overlap the try could have held the key together with it.
//
// Each request for a semaphore names its own capacity, so a try that fits can still be blocked:
//
//  1. A holds 1 permit. B asks for 4 permits of 4, and waits.
//  2. The try asks for 3 permits of 8. That fits beside A and B, but it must not overtake B (G7).
func (a answers) mayBlock(spans []span, try claim) bool {
	var others keyState
	permits := 0
	waiterCapacity := math.MaxInt // the lowest among the requests that may still be queued
	for _, s := range spans {
		if s.Record == try.Record || s.Call > try.Return {
			continue
		}
		if s.until < try.Call && (s.lateUntil < try.Call || !a.mayBeLate(s.claim, try)) {
			continue
		}
		// A request blocks even compatible ones while it waits for another key.
		if s.conflicts(try) || len(s.Keys) > 1 {
			return true
		}
		others.holders = append(others.holders, holder{Access: s.mode})
		permits += s.mode.Permits
		granted := s.Outcome == OK && s.Return < try.Call
		if s.Kind == Acquire && !granted {
			waiterCapacity = min(waiterCapacity, s.mode.Capacity)
		}
	}
	return !others.allows(try.mode) || permits > waiterCapacity
}
