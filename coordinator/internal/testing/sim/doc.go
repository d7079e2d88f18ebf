// Package sim is a deterministic simulator for the lock protocol. It runs a
// cluster on one goroutine in simulated time, with a workload and faults derived
// from a seed.
//
// The simulator runs the production statemachine, session, fanout, expiry and deadlock
// packages, and supplies their clocks, disks, network and callers. It must not reimplement
// their logic, or it would test its own copy.
//
// # Phases
//
// A seed determines a config, which sizes the cluster, and a plan, which lists
// the callers and fault injections. The simulation executes the plan while an
// oracle checks the safety guarantees after every step. It then heals all faults
// and checks liveness: every request must complete and leave no state.
// The labels G1, G2 and so on refer to docs/guarantees.md.
//
// A failing plan is shrunk by removing items. Each component has its own random
// stream, so removing one item disturbs the others as little as possible. The
// test prints a command that replays the result.
//
// # Limitations
//
// Raft is not simulated. Each group has a single log, and proposals can be
// dropped, duplicated, delayed or reordered on their way to it. ReadIndex
// succeeds only on the current leader.
//
// A process that gets no response switches to a random member, whether or not that
// member is healthy. Safety must not depend on the choices of package router.
//
// Package coordinator is modeled instead of run: the validity of a lease, the choice of
// Cancel, Release or Abandon, the way in which a multi-key acquire drives package multigroup, and
// the schedule of deadlock checks.
//
// Clocks keep running during a suspend. A holder cannot detect a stopped clock,
// so only fencing at the resource protects against one.
package sim
