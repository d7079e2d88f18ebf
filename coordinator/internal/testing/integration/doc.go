// Package integration tests in-process clusters under crashes, partitions, clock
// faults and load. The tests run when PALISADE_TEST is "integration" or
// "nightly".
package integration
