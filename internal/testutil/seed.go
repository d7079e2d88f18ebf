package testutil

import (
	"cmp"
	"flag"
	"math/rand/v2"
	"sync"
	"testing"
)

// The flag is not named "seed", because the simulations have their own, with other defaults.
var seedFlag = flag.Uint64("rand.seed", 0, "the result of testutil.Seed; 0 picks a new one for each test")

// seeds has the seed of each running testing.TB.
var seeds sync.Map

// Seed returns the seed of a random test, and logs the flag that repeats it. All calls in one test
// return the same seed.
func Seed(t testing.TB) uint64 {
	t.Helper()
	// The default is not the time, which is the same in every bubble.
	seed, known := seeds.LoadOrStore(t, cmp.Or(*seedFlag, rand.Uint64()))
	if !known {
		t.Logf("repeat the random choices with -rand.seed=%d", seed)
		t.Cleanup(func() { seeds.Delete(t) })
	}
	return seed.(uint64)
}
