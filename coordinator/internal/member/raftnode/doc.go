// Package raftnode runs a node's Raft replicas on Dragonboat
// (github.com/lni/dragonboat/v4). Together with package raftlog, it hides
// Dragonboat's types, errors and quirks from the rest of the program.
//
// A [Node] runs the replicas that the catalog assigns to it. Each applies the log
// to a state machine and reports each session's events to the protocol.Sink that has
// subscribed to it. On the leader, a leader loop proposes the commands that package
// expiry schedules.
//
//	Propose -> Raft log -> stateMachine.Update -> Sink.Applied
//	              ^              |
//	              +-------- leader loop <- leader change -> Sink.Leader
//
// The Node starts an election early if package failover finds the leader dead or silent.
// It reports whether it is slow or low on disk space, and leaves the decision to step down
// to package leadership.
//
// The transport inspects, edits, drops and forges some Raft messages. All of those rules
// are in messages.go. docs/dragonboat.md explains them and the other workarounds.
//
// # Terms
//
//   - Dragonboat calls a group a shard and a learner a non-voting replica. Its NodeHost
//     runs all replicas of a node.
//   - A tick is Dragonboat's unit of time, a tenth of the election timeout.
//   - A step worker is a Dragonboat goroutine that runs Raft and writes the log for some
//     of the groups. An apply worker applies their committed entries. The work that it does
//     for one group is that group's apply loop.
//   - A side message is a message between members that Dragonboat did not create; see package
//     raftwire.
//   - The store is the pebblestore.Store, which holds the state machines. The log store is
//     the raftlog.Store.
//   - A barrier is a ReadIndex request. It completes when the local replica has applied
//     every entry that was committed before the request. It is unrelated to the barrier
//     of a session.
//
// # Invariants
//
//  1. A Sink receives batches in log order, and its calls never overlap.
//  2. No call into Dragonboat runs concurrently with NodeHost.Close.
//  3. Applying an entry fails only if the store fails. Every replica skips a
//     malformed entry in the same way.
//  4. A replica starts only if its directory has the right identity and settings,
//     and its log is consistent with the store.
//  5. The leader loop proposes only after a ReadIndex barrier in the current
//     term.
//
// # Limitations
//
// The caller locks the data directory, owns Config.Store and retries proposals.
//
// A Node fails for good if its storage returns an error, a state machine panics or
// Dragonboat reports a fatal error; see failure.go and Config.OnFailure.
package raftnode
