// Package integration tests in-process clusters under crashes, partitions, clock
// faults and load. Most tests run only when PALISADE_TEST is "integration" or
// "nightly".
//
// A test runs in a testing/synctest bubble, where time.Sleep lets leases expire and load
// on the machine has no effect on timers. Virtual time stops while a goroutine waits for a
// socket or a mutex, so the tests that need that run in real time, with realTimeTTL and
// realTimeElectionTimeout.
//
// A blocked request is also granted when the holder's lease expires. A test that expects
// a release must therefore check the elapsed time or Stats.ExpiriesProposed.
package integration
