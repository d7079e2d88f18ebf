// Package statemachine implements the replicated lock table of one Raft group. A
// [Machine] is deterministic: replicas that apply the same log agree on the
// holder and the wait queue of every key.
//
// Each log entry is a [Batch] of commands from a session or from a member.
// [Machine.Apply] applies a batch and returns events that describe the result.
// [Machine.Snapshot] encodes the state, and [Load] restores a machine from it.
//
// The package has no clock, I/O, goroutines or randomness. The leader measures
// TTLs and proposes an [Expire] command when one elapses. Routing keys to groups
// is up to the caller.
//
// The Go API of this package has no compatibility promise and can change in any release.
// It is exported for tools and for study; applications should use package coordinator.
// The encodings of batches and snapshots change only with the machine [Version].
//
// # Sessions
//
// Every process, member or client, sends its commands in a [Session]. Each new
// batch renews the session. A batch whose number is not higher than the last one
// is ignored, so retries take effect at most once.
//
// Only [OpenSession] creates a session, and always under a new ID. A delayed
// batch of a deleted session is therefore ignored, rather than applied a second
// time.
//
// Clones of a process, such as two copies of a virtual machine, use the same session
// and batch numbers. Random nonces tell their batches apart; see Batch.Nonces.
//
// A session is deleted only when it has no requests: after [CloseSession], or to
// make room for a new session. Restarting a process ends nothing. Work that the
// old process started may still be running, so its requests expire by TTL.
//
// # Requests
//
// A request claims one or more keys and is identified by a [LeaseID]. It is a
// [Waiter] while queued and a [Lease] once granted.
//
//	           +--> rejected
//	           |
//	Acquire ---+--> queued ---> ended by Cancel, Expire or CloseSession
//	           |      |
//	           |      v
//	           +--> held -----> ended by Release, Cancel, Expire,
//	                            CloseSession or a Timer
//
// A request is granted when it is the first waiter for all of its keys and is
// compatible with their holders; see [Mode]. A waiter therefore reserves its keys,
// even those that have no holder. A command that ends a request also grants the
// waiters it unblocks, in arrival order.
//
// A request joins all of its queues in one command. Any two requests thus have
// the same order in every queue they share, and waiters cannot form a cycle.
//
// # Work per entry
//
// Applying an entry blocks the whole group, so [MaxEntryKeys] limits its work, whatever the
// state. What does not fit continues in a later entry: a session resends its dropped commands,
// and the leader repeats [Expire] or proposes [Resume]. A waiter whose grant is deferred stays
// first in its queues, so the order of grants on each key does not change.
//
// # Delays
//
// A lease that ends before its minimum hold has elapsed, or that ends uncleanly and
// has a lock-delay, becomes a delay. A delay keeps the lease's claims and token but
// belongs to no session. It ends when its last [Timer] elapses, or when its former
// session sends [Cancel] because the application never received the lease. An
// administrator can also end it, with Revoke.EndDelay.
//
// A detached lock is a delay with a secret, with which any process can extend or release it; see
// [Detach].
//
// # Quotas
//
// The processes that share a certificate name and role are one tenant, and so is each member;
// see [Process.Tenant]. A tenant may use half of what the others have left of each
// [Resource]. A request beyond that is rejected with a [QuotaExceeded]. Nothing that was accepted
// is ever ended to enforce a quota.
//
// Clients and admins share one limit, but a sixteenth of it remains for admins even if clients use
// all of it. Members share a limit of their own. Each session carries the limits that apply to it,
// because replicas would diverge if each took them from its configuration.
//
// A session without requests is idle. If a role has too many sessions, a new one replaces the least
// recently used idle session of the tenant that has the most.
//
// # Tickets and fencing tokens
//
// Each accepted request receives a ticket, its arrival number in the group. The
// ticket is also its fencing token. A key is granted in ticket
// order, so its tokens increase.
//
// Because a waiter's token is known in advance, a process can hand a key to its
// own next waiter before the release commits; see [Queued].
//
// Tickets are not consecutive. Members skip ahead to the clock with Batch.RaiseCounter, so that a
// group that has lost its state does not repeat tokens.
//
// # Catalog
//
// A machine also stores one opaque, versioned record, which the coordinator uses for
// the cluster's membership. [SetCatalog] writes it and [Machine.Catalog] reads it. The
// first write of each version wins. The record has no effect on sessions or requests.
//
// # Invariants
//
// The following hold between batches. [Machine.Check] verifies 1 to 10, and the
// "invariants" build tag runs it after every batch. Tests verify 11 and 12.
//
//  1. The holders of a key are compatible, and a lease holds all of its keys.
//  2. Each queue is in ticket order, with the holders first.
//  3. No grantable request remains queued, and every lease on a key with waiters is
//     contended, unless that work is left to Machine.DeferredKeys.
//  4. A request is in the queue of each of its keys.
//  5. Free keys, ended requests, closed sessions without requests and tenants
//     without sessions or delays occupy no state.
//  6. Every lease and waiter belongs to a session, and an owner has at most one.
//     No two sessions were last used at the same index.
//  7. A lease's token is its ticket.
//  8. Every cached count is accurate.
//  9. Tickets are unique and do not exceed the last one issued. Requests with the
//     same session and TTL are linked in ticket order.
//  10. Every request is within the limits of an Acquire command.
//  11. Equal logs produce equal events, dumps and snapshots.
//  12. Loading the snapshot of any index and applying the rest of the log gives
//     the same state as applying the whole log.
package statemachine
