//go:build !race

package coordinator_test

const defaultHostile = 10_000
