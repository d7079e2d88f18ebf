package testutil

import (
	"flag"
	"math/rand/v2"
	"testing"
)

// The flag is not named "seed", because the simulations have their own, with other defaults.
var seed = flag.Uint64("rand.seed", rand.Uint64(), "the result of testutil.Seed")

// Seed returns the seed of a random test, and logs the flag that repeats it. A process has one
// seed, because one flag could not repeat a test whose subtests had drawn different ones.
func Seed(t testing.TB) uint64 {
	t.Helper()
	t.Logf("repeat the random choices with -rand.seed=%d", *seed)
	return *seed
}
