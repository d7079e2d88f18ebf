// Package admission decides which peers a node may exchange Raft messages with.
// Package transport performs the handshake itself.
//
// Raft is safe only if nodes remember their votes and logs. A member that
// restarts with an empty data directory, or with an old copy, could help a
// minority elect a leader that lacks committed entries. Each node therefore
// records every peer's directory ID and latest incarnation in identity.Peers, and
// rejects a different directory or an older incarnation.
//
// A peer that never saw the lost directory cannot detect the loss. A node with a
// new directory therefore neither sends nor receives Raft messages until every
// peer has accepted it:
//
//	new ---- accepted by every peer ----> admitted
//	 |                                       |
//	 +--------- permanently rejected --------+----> stopped
//
// # Invariants
//
//  1. A node accepts a peer only after the peer's record is durable.
//  2. Every peer has a record of an admitted directory, so every peer rejects a
//     member that has lost it.
//  3. An admitted node receives frames only from a peer's latest incarnation.
//
// # Limitations
//
// Admission cannot detect:
//
//   - a copy taken while the node was running, such as a volume snapshot, which
//     looks like the next incarnation;
//   - an old copy, if the peer never saw a later incarnation (nodes probe all
//     peers at startup and periodically to make this unlikely);
//   - two copies of a directory that run on opposite sides of a partition;
//   - a virtual machine that is rolled back without restarting the process.
package admission
