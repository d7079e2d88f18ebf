// Package admission decides which processes a node may exchange Raft messages with, and whose
// catalog and rejections it believes. It performs no I/O and reads no clock. Package gossip
// collects the facts, and carries out the decisions.
//
// Raft is safe only if nodes remember their votes and logs. A member that restarts
// with an empty store, or with an old copy, could help a minority elect a
// leader that lacks committed entries. A Raft connection is therefore accepted only if
// the catalog admits the peer's store and no later start of that store is on
// record.
//
// A start is one run of a process from a store; see datadir.Start. It consists of the incarnation,
// which is the store's count of its starts, and a random boot ID. Each node records the latest
// start of every peer. A start that does not descend from the recorded one reveals an old copy of
// the store. A start that does may be a restart, or a copy of a member that still runs, so it is
// refused while the node has a stream to the recorded one; see [View.CheckStart].
//
// # Invariants
//
//  1. A node accepts a peer only after the record of its start is durable.
//  2. A node receives Raft frames only from a peer's latest start.
//  3. Rejecting a store that is not in the catalog never stops the peer, because
//     the catalog may be outdated.
//  4. A start is not recorded while the node has a working stream to the recorded process.
//  5. A node stops for only three causes: an admitted process rejects it; it finds another process
//     with its own store; or it has just started, and meets a member with a quorum and another
//     history.
//
// # Limitations
//
// Admission cannot detect:
//
//   - a copy taken while the node was running, such as a volume snapshot, which
//     reaches a peer while that has no stream to the node, and then looks like
//     the next start (package raftnode detects most of these);
//   - an old copy, if the peer never saw a later start;
//   - two copies of a store that run on opposite sides of a partition;
//   - a virtual machine that is rolled back without restarting the process.
package admission
