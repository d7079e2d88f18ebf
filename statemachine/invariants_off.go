//go:build !invariants

package statemachine

// checkInvariants is enabled by the "invariants" build tag.
const checkInvariants = false
