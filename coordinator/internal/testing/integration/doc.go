// Package integration tests in-process clusters under crashes, partitions, clock
// faults and load. Its tests begin with testutil.Integration, so they run only when PALISADE_TEST
// is "integration" or "nightly". The exceptions check the parts of docs/reference/guarantees.md
// that the tests of package coordinator do not: G13, and G1, G2 and G5 across a recovery or a
// rollout.
//
// A test runs in a testing/synctest bubble, where time.Sleep lets leases expire and load
// on the machine has no effect on timers. Virtual time stops while a goroutine waits for a
// socket or a mutex, so the tests that need that run in real time, with realTimeTTL and
// realTimeElectionTimeout.
//
// A blocked request is also granted when the holder's lease expires. A test that expects
// a release must therefore check the elapsed time or Stats.ExpiriesProposed.
package integration
