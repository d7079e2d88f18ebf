// Package session implements the lock protocol for one process, member or client,
// and one Raft group. Package statemachine is the replicated side.
//
// A [Session] sends commands through package batcher, tracks lease validity with
// package keepalive, and matches the group's events to local requests. It uses no
// clock, goroutines or channels. Its driver passes in each input with the current
// time, calls [Session.Flush], and executes the result of [Session.Effects].
//
// The group knows a request by its sequence number within the session, or seq. A request
// may have a max hold, which is the time after which its lease ends even if it is renewed.
// A batch is overtaken if the group applies a later one first, and ignores it from then on.
//
// # Opening
//
// A Session asks the group to open a session when it first has something to send. If the group
// later deletes that session, the Session discards its batches, opens another and resubmits the
// requests whose callers are still waiting. If no batch of the deleted session was applied, it
// waits for up to Config.Attempt before it opens the next. If the group has no room for a session,
// all requests are rejected.
//
// # Request lifecycle
//
//	requested ---> queued ---> held
//	    |            |           |
//	    +------------+-----------+---> releasing ---> finished
//	     canceled, released or lost
//
// A request for a free key goes directly from requested to held. A rejected
// request is removed immediately. A revoked lease stays between held and releasing
// until its holder has stopped.
//
// The outcome of a request comes from the log, either as an event
// ([Session.Applied]) or as a state copy ([Session.Installed]). The result of a
// proposal only affects retry timing. Any lease or waiter that the group has for
// this session but that matches no local request is an orphan, and is released.
//
// Events may come from any replica, or from several at once. Each replica must
// send a state copy followed by all later events of the session, without gaps.
// Events and state copies older than the last one processed are ignored, so a
// lagging replica does no harm.
//
// # Retries
//
// An unconfirmed batch is resent unchanged. A large one is resent only after a change of leader or
// member; after a timeout, a small batch behind it finds out whether it was lost.
//
// In the following cases, a request whose caller is still waiting is resubmitted under a new seq:
//
//   - Its batch was overtaken by a later one and can no longer be applied.
//   - It was granted or queued, but its validity had ended by the time the event
//     arrived. The session first releases it and waits for confirmation.
//   - It was queued and was not renewed in time. It loses its queue position.
//   - Its session was deleted.
//   - It was a non-waiting request, rejected only because of leases that this
//     session had released before the call.
//
// A revoked request is never resubmitted. The session resubmits a request only once
// it has seen the request end, and both events and state copies report a revocation no
// later than that; see [statemachine.Session.Revoked].
//
// # Delays
//
// A minimum hold or lock-delay must not apply to a lease that the application never
// received. Suppose AcquireAll has key a and waits for b when its process pauses. The
// session loses a and abandons it, or the group expires it. Either way a becomes a
// delay, which can last for hours and blocks even the next attempt of the same call.
//
// Only the driver knows whether the application received a lease. If it did not, the
// driver calls [Session.Cancel], or [Session.CancelDelay] if the request has finished
// already. The session then sends Cancel until it sees that command applied, even if
// the request has ended meanwhile. It does the same before it resubmits a request that
// may have been granted without its knowledge.
//
// # Overload
//
// A session does not judge the load, because it cannot tell a queue from a slow disk or a stalled
// link. It sends what it has until a member drops one of its acquires for lack of room, or a few
// hundred are in flight. From then on it is limited: it asks for credit, and sends only as many
// acquires as that covers. The limit ends once no acquire waits and the member has not been busy
// for a few seconds, or has given credit at once. Renewals and releases never need credit.
//
// # Stalled sessions
//
// A session is stalled if it has batches in flight but has seen none applied for its shortest TTL
// or max hold. It then creates new batches only for Release, Cancel and CloseSession. Suppose that
// a process's replica still forwards proposals, but has stopped applying entries. The process sees
// no renewal confirmed, and considers its leases lost. The group still applies its batches,
// however, so each new one would keep those keys locked. The one empty batch that follows a large
// one is also allowed.
//
// # Local handoff
//
// When a lease is released and the next waiter has it as its Predecessor (see
// [statemachine.Queued]), the waiter is granted the key before the release commits,
// unless it has a max hold or was revoked. This is safe because no request can come
// between the two, the waiter's token was fixed when it was queued, and any command
// that ends a waiter would equally end it as a lease. The new lease keeps the
// validity it had as a waiter.
//
// The end of such a lease is confirmed only after the end of its predecessor,
// regardless of the order in which their batches are applied.
package session
