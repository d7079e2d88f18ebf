package deadlock

import "time"

// This file decides which parts of a request for keys in several groups may stay in place.
//
// Such a request has one part for each group. Requests that obtain their parts in ascending group
// order cannot deadlock, but need one commit per group, one after the other. A request therefore
// proceeds in multicalls. A multicall asks all remaining groups at once. Only its first part may
// queue. The others are granted if their keys are free and have no waiter, and are rejected
// otherwise.
//
// A part is early if it was granted while a part before it was not. An early part breaks the order,
// so the request must not keep it for long:
//
//   - A asks for a and b, and so does B. A gets a, and B gets b. If both kept their parts and
//     queued for the other key, they would wait forever. So when a part is queued or rejected, all
//     later parts are withdrawn. B gives up b, and A gets it. A withdrawal waits for nothing but
//     its own group, so the request can queue before that has confirmed it. If the group has no
//     quorum, nobody else could get the key either.
//   - The group of a has no quorum, and A gets b. If A kept b until it had an answer, an outage of
//     one group would lock keys of another. So early parts are also withdrawn after a time limit.
//
// The parts before the first conflict are never withdrawn, and the request then waits for the part
// that conflicted. Each multicall thus leaves it with more parts than it had, as if it had visited
// the groups in order, and requests that collide cannot keep each other from finishing.
//
// The package is deterministic and uses no goroutines, locks or clocks.

// PartState is what a process knows about one part of a multicall.
type PartState uint8

// The states of a part.
const (
	PartPending  PartState = iota // the group has not answered
	PartGranted                   // the part is a lease
	PartConflict                  // the part is queued, or was rejected
)

// EarlyLimit returns how long a multicall may keep early parts. A limit that is too short costs
// only another multicall.
func EarlyLimit(electionTimeout time.Duration) time.Duration { return electionTimeout / 2 }

// KeepParts returns the number of leading parts of a multicall that stay in place. The caller must
// withdraw the others, whether or not they have been granted. parts is in ascending group order.
//
// early reports whether a part that stays is early. The caller must call Decide again with overdue
// set once EarlyLimit has passed since that was first reported.
func KeepParts(parts []PartState, overdue bool) (keep int, early bool) {
	pending := -1 // the first part without an answer
	for i, state := range parts {
		switch {
		case state == PartConflict:
			return i + 1, early
		case state == PartPending && pending < 0:
			pending = i
		case state == PartGranted && pending >= 0 && overdue:
			return pending + 1, false
		case state == PartGranted && pending >= 0:
			early = true
		}
	}
	return len(parts), early
}
