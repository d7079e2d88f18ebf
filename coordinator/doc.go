// Package coordinator provides distributed locks that are replicated with Raft
// among the processes of an application. There is no separate server.
//
// A few processes are members: they store the locks on disk and vote in Raft. Package
// [github.com/palisade-go/palisade/coordinator/member] starts one. Any other process can
// call [Connect] to become a client, which needs no disk and links no storage engine. Both
// have a [Coordinator], which the whole process should share.
//
// # Where to start
//
// Most programs need only these names:
//
//   - member.ConfigFromEnv and member.Run start and stop the process's [Coordinator].
//   - observe.Install serves its probes, metrics and dashboard.
//   - [Coordinator.Do] waits for a key, and calls a function with the [Lease].
//   - [Coordinator.TryDo] does so only if the key is free.
//   - sqlfence.Fence makes a database reject the transaction of a former holder.
//
// # Leases
//
// A lock is held as a [Lease], which the Coordinator renews in the background.
// If no renewal commits for the lease's time to live (TTL), the cluster expires
// the lease and grants the key to the next waiter. To allow for clock drift, the
// holder considers the lease valid for only 0.9 × TTL after it sent the last
// successful renewal.
//
// # Fencing tokens
//
// A process can pause after checking its lease and resume after the lease has
// expired. To make that harmless, each lease carries a fencing token that is
// greater than all earlier tokens for the key. Send the token with every write,
// and have the resource reject tokens lower than the highest it has seen.
// Package [github.com/palisade-go/palisade/token] and its subpackages implement
// this check for SQL databases, HTTP services and object stores.
//
// # Lock modes
//
// A lock is exclusive by default. [WithShared] requests a read lock, and
// [WithPermits] requests permits of a weighted semaphore. All modes grant requests
// in FIFO order. Only the token of an exclusive lease can fence writes. Package
// [github.com/palisade-go/palisade/coordinator/election] provides leader election.
//
// # Delays
//
// Two options keep a key locked after its lease has ended. [WithMinHold] sets a
// minimum time from the grant, so that a short scheduled job runs only once.
// [WithLockDelay] sets a wait after an unclean end, for resources that cannot
// check fencing tokens.
//
// # Nested locks
//
// To acquire a key while holding another, pass a context that derives from the
// held lease, such as the one that [Coordinator.Do] provides. If such calls form
// a cycle, even across processes, one of them fails with [ErrWouldDeadlock]. A context
// from [context.WithoutCancel] does not count.
//
// # Observing and revoking locks
//
// [Coordinator.Inspect] reads a key, [Coordinator.Watch] follows its holders, and
// [Coordinator.List] finds keys by prefix. [Lease.Contended] notifies a holder of
// waiters. [Coordinator.Revoke] ends the lease of any process.
//
// # Keys and groups
//
// A key is any string of 1 to 512 bytes. Keys are sharded by hash over
// member.Config.Groups Raft groups, four by default. Each has its own log and token
// counter, so the tokens of different keys are not comparable. If a key contains a hash tag
// in braces, only the tag is hashed, so "{42}/cart" and "{42}/orders" belong to the same
// group. [Coordinator.AcquireAll] locks keys in any number of groups.
//
// # Membership
//
// Package [github.com/palisade-go/palisade/coordinator/admin] changes the members while the
// cluster serves locks, reports what clients use, and recovers a cluster that has permanently lost
// a quorum. With member.Config.Replicas, each group is stored on only some members, so more members
// add capacity.
//
// # Arguments
//
// Palisade copies every string and slice that it uses after a call returns, with one exception in
// [Coordinator.Logger]. A caller may therefore reuse their memory, as the web framework Fiber does.
//
// # Errors
//
// Operations return an [*Error] that wraps the cause and reports whether the
// operation took effect. Test for causes such as [ErrLocked] with [errors.Is].
package coordinator
