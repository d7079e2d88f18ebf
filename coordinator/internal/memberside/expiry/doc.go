// Package expiry schedules the commands that a group's leader proposes on its
// own. They expire the requests of sessions that stopped renewing and end
// the timers that have elapsed; see [statemachine.Timer].
//
// Every replica has a [Proposer], which records when the replica applied each
// session's last batch and the start of each timer. The caller promotes the
// Proposer once the replica leads and has applied all entries of earlier leaders.
// [Proposer.Due] then returns the commands to propose.
//
// # Rules
//
//  1. A session's requests with TTL T expire at min(max(renewed+T, promoted+T/2),
//     renewed+2T). Here renewed is when this replica applied the session's last batch,
//     and promoted is when it last became the leader. The function deadline explains
//     each term.
//  2. A session's requests can have different TTLs. An Expire command names the largest
//     that is due, and also ends the requests with a smaller one.
//  3. Renewals and leader changes do not extend a timer. A minimum hold, lock-delay or detached
//     lock of d lasts 1.05d, in case the leader's clock runs fast.
//  4. The remaining requests of a closed session expire immediately.
//  5. A command that is still needed is proposed again after the retry interval,
//     or immediately if it reached the limits of one entry and left some requests.
//  6. Only a promoted Proposer proposes. It demotes itself if Due is not called
//     for more than a quarter of the smallest TTL, which shows that the process was paused.
//  7. Reset restarts all deadlines, because a loaded state does not record when
//     its entries were applied. A minimum hold restarts from its last checkpoint, which
//     is the remaining time that the leader commits once a minute.
//  8. While the state machine has deferred keys, the leader proposes [statemachine.Resume]
//     commands, one batch at a time. The keys take turns at its start.
//  9. Each tenant has about one full entry of Expire commands in flight, and one of timers.
//     The rest wait until those have been applied. They delay no other tenant.
//
// A proposal can commit late or twice, and the session may renew in between. An Expire
// therefore names the last batch that the Proposer saw, and the state machine ignores it
// if the session has a later one.
//
// The package is deterministic and uses no goroutines, locks or clocks. A
// Proposer is not safe for concurrent use.
package expiry
