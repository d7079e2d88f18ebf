// Package history records lock operations and checks that they are linearizable.
//
// A [Recorder] notes when each call started, when it returned, and its result.
// [Check] then searches for an order of the operations that is consistent with
// those times and satisfies the guarantees. This finds violations that no single
// client can observe, such as two processes holding the same key.
//
//	recorder := history.NewRecorder()
//	client := recorder.Client(node) // one per goroutine
//	lease, err := client.Acquire(ctx, "key")
//	...
//	err = lease.Release(ctx)
//	...
//	err = history.Check(recorder.Records(), time.Minute)
//
// A [Worker] makes random calls through such a client; see workload.go.
//
// # Checked properties
//
// The labels G1, G2 and so on refer to docs/reference/guarantees.md.
//
//   - A key has one exclusive holder, or only shared holders, or semaphore holders
//     whose permits fit in the capacity of the newest (G1).
//   - A key's tokens increase with each grant, in every mode (G2).
//   - A lease holds its key at least until it last reported being held (G3).
//   - A lease that is not released holds its key for as long as [Lease.Remaining]
//     reported, even if its process is killed and restarted (G3).
//   - The keys of a multi-key request are all held when the call returns (G8).
//   - A key stays locked for a lease's minimum hold after the grant, and for its
//     lock-delay after an unclean end. A Revoke with WithEndDelay may shorten both.
//   - A detached lock lasts for the duration of each successful Detach and ExtendDetached, unless
//     it is released or ended like a minimum hold. Its handle has no success once the key has
//     another holder.
//   - A revoked lease is valid for at most one more TTL, and the rules above still
//     apply to it. Only a revoked lease reports ErrRevoked.
//   - TryAcquire returns ErrLocked only if another request may have been holding
//     or waiting for one of its keys. Single-key requests that can hold the key together
//     do not block each other.
//   - A resource rejects a write or a fenced read as stale exactly when it has accepted
//     a write with a higher token. A read returns the last accepted write.
//
// # Unknown outcomes
//
// A write with an unknown outcome may take effect once, at any time after it started. A lost lease,
// an unconfirmed release or a delay explains ErrLocked until a conflicting request is granted. A
// failed acquire explains it until a conflicting request that must be behind it in the queue is
// granted. Time alone ends none of these, because an outage can prolong them.
//
// If a process gets no further answer from a group, the history cannot show when its failed
// acquires arrived. Check assumes that they arrive within 30 minutes of its last acquire, and that
// one that takes more than two TTLs stays until it expires.
//
// # Unchecked properties
//
// Check does not verify FIFO order (G7), which overlapping calls hide. It assumes
// that a failed acquire holds nothing (G10). A violation of G10 blocks later
// calls, so tests should detect it with a timeout.
//
// # Search time
//
// Keys need no search, because tokens fix the order of their grants. The time to check
// them grows with the number of operations times the number of concurrent holders.
//
// Check searches each resource separately with Porcupine, which can take exponential
// time. If a search times out, Check returns [ErrUndecided], which tests should treat as
// a failure. A long test should periodically switch to new resources and check each
// period on its own.
//
// # Clock drift
//
// G3 assumes that no holder's clock is more than 5% slow and no leader's clock is
// more than 5% fast. Beyond that, a lease may report being held after it expired,
// and Check reports a violation. A test that freezes a clock or exceeds these
// rates should do one of the following:
//
//   - Check only the [Write] and [Read] records. Fencing does not depend on clocks.
//   - Advance the holder's clock by twice the TTL before it calls Held, Err or
//     Release.
//
// Check measures minimum holds and lock-delays in real time, so do not advance a clock
// to end them.
//
// # Multiple processes
//
// Records can be encoded as JSON. On Linux their timestamps are comparable across
// the processes of one machine. A process that may be killed should use
// [NewJournal], which writes each record immediately.
package history
