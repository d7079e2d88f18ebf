// Package session implements the client side of the lock protocol for one node
// and one Raft group. Package statemachine is the replicated side.
//
// A [Session] sends commands through package batcher, tracks lease validity with
// package keepalive, and matches the group's events to local requests. It uses no
// clock, goroutines or channels. Its driver passes in each input with the current
// time, calls [Session.Flush], and executes the result of [Session.Effects].
//
// # Request lifecycle
//
//	requested ---> queued ---> held
//	    |            |           |
//	    +------------+-----------+---> releasing ---> finished
//	     canceled, released or lost
//
// A request for a free key goes directly from requested to held. A rejected
// request is removed immediately.
//
// The outcome of a request comes from the log, either as an event
// ([Session.Applied]) or as a snapshot ([Session.Installed]). The result of a
// proposal only affects retry timing. Events and snapshots older than the last
// one processed are ignored. Any lease or waiter that the group has for this
// incarnation but that matches no local request is released.
//
// # Retries
//
// An unconfirmed batch is resent unchanged. In three cases, a request whose
// caller is still waiting is instead resubmitted under a new sequence number
// (seq):
//
//   - Its batch was overtaken by a later one and can no longer be applied.
//   - It was granted or queued, but its validity had ended by the time the event
//     arrived. The session first releases it and waits for confirmation.
//   - It was a non-waiting request, rejected only because of leases that this
//     node had released before the call.
//
// # Stalled sessions
//
// A session is stalled if it has batches in flight but has seen none applied for
// its shortest TTL or max hold. It then creates new batches only for Release,
// Cancel and CloseSession. Otherwise a node with a stalled replica would keep
// renewing leases that it cannot use.
//
// # Local handoff
//
// When a lease is released and the next waiter belongs to the same session and
// has no max hold, the waiter is granted the key before the release commits. This
// is safe because no request can come between the two, the waiter's token was
// fixed when it was queued, and any command that ends a waiter would equally end
// it as a lease. The new lease keeps the validity it had as a waiter.
//
// The end of such a lease is confirmed only after the end of its predecessor,
// regardless of the order in which their batches are applied.
package session
