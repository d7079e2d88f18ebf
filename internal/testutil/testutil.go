// Package testutil provides the test tiers and helpers shared by this
// repository's tests.
//
// The environment variable PALISADE_TEST selects the tier: unset for the default
// tier, "integration" or "nightly". Each tier includes the previous one.
package testutil

import (
	"fmt"
	"os"
	"testing"
)

// ByTier returns the value for the current tier. Tests use it to size random
// runs and fault sweeps. It panics if PALISADE_TEST is invalid, so that a typo
// cannot silently skip tests.
func ByTier[T any](standard, integration, nightly T) T {
	switch tier := os.Getenv("PALISADE_TEST"); tier {
	case "":
		return standard
	case "integration":
		return integration
	case "nightly":
		return nightly
	default:
		panic(fmt.Sprintf(`PALISADE_TEST=%q: want "integration" or "nightly"`, tier))
	}
}

// Integration skips the test in the default tier.
func Integration(t testing.TB) {
	t.Helper()
	if ByTier(true, false, false) {
		t.Skip("set PALISADE_TEST=integration to run")
	}
}

// Nightly skips the test outside the nightly tier.
func Nightly(t testing.TB) {
	t.Helper()
	if ByTier(true, true, false) {
		t.Skip("set PALISADE_TEST=nightly to run")
	}
}
