// Package raftnode runs a node's Raft replicas on Dragonboat
// (github.com/lni/dragonboat/v4). Together with package raftlog, it hides
// Dragonboat's types, errors and quirks from the rest of the program.
//
// A [Node] runs the replicas that the catalog assigns to it. Package locktable applies their
// entries, and package raftdir prepares and verifies their directory.
//
// The Node starts an election early if leadership.Failover finds the leader dead or silent.
// It reports whether it is slow or low on disk space, and leaves the decision to step down
// to package leadership.
//
// The transport inspects, edits, drops and forges some Raft messages. All of those rules
// are in messages.go. docs/internals/dragonboat.md explains them and the other workarounds.
//
// # Terms
//
//   - Dragonboat calls a group a shard and a learner a non-voting replica. Its NodeHost
//     runs all replicas of a node.
//   - A tick is Dragonboat's unit of time, a tenth of the effective election timeout.
//   - A step worker is a Dragonboat goroutine that runs Raft and calls logWriter for some
//     of the groups. An apply worker applies their committed entries. The work that it does
//     for one group is that group's apply loop.
//   - A replica's durable index is that of the last entry that it has synced; see logWriter.
//   - A side message is a message between members that Dragonboat did not create; see frames.go.
//   - A barrier is a ReadIndex request. It completes when the local replica has applied
//     every entry that was committed before the request.
//
// # Invariants
//
//  1. No call into Dragonboat runs concurrently with NodeHost.Close.
//  2. A replica starts only if its directory has the right identity and settings, and its latest
//     snapshot is intact.
//
// # Limitations
//
// The caller locks the data directory and retries proposals.
//
// A Node fails for good if its storage returns an error, a state machine panics or
// Dragonboat reports a fatal error; see failure.go and Config.OnFailure.
package raftnode
