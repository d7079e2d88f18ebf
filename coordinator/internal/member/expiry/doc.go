// Package expiry schedules the commands that a group's leader proposes on its
// own. They expire the requests of sessions that stopped renewing and report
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
//     renewed+2T).
//  2. Expire names the largest TTL that is due and covers all smaller ones.
//  3. Renewals and leader changes do not extend a timer. A minimum hold or lock-delay
//     of d lasts 1.05d.
//  4. The remaining requests of a closed session expire immediately.
//  5. A command that is still needed is proposed again after the retry interval,
//     or immediately if it was applied but hit the per-entry limit.
//  6. Only a promoted Proposer proposes. It demotes itself if Due is not called
//     for more than a quarter of the smallest TTL.
//  7. Reset restarts all deadlines, because a loaded state does not record when
//     its entries were applied. A minimum hold restarts from its last checkpoint.
//
// Commands are conditional on the state that the Proposer saw, so a late or
// duplicate proposal never ends a renewed lease.
//
// The package is deterministic and uses no goroutines, locks or clocks. A
// Proposer is not safe for concurrent use.
package expiry
