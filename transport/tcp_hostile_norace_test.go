//go:build !race

package transport_test

// defaultHostile takes about ten seconds on two cores.
const defaultHostile = 10_000
