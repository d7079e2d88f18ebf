//go:build invariants

package statemachine

// checkInvariants makes Apply run Check after every batch.
const checkInvariants = true
