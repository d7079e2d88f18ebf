// Package testcluster runs members and clients in the current process, and injects faults below
// them. Package locktest, the directed tests and the cluster simulation start their nodes with it.
//
// A [Node] is a clock and a disk with their [Faults]. A [Process] is one start of a node. A
// [Network] connects the processes, and shows their Raft messages to a [Monitor].
//
// In a synctest bubble, no decision of this package may depend on real time or on a process ID,
// because the simulation replays a run from its seed.
package testcluster
