//go:build replay

package clustersim

import (
	"runtime"
	"testing"
	"testing/cryptotest"
)

// exact reports whether the binary has the runtime of internal/replay.
const exact = true

// seedCrypto makes crypto/rand a function of seed.
func seedCrypto(t *testing.T, seed uint64) { cryptotest.SetGlobalRandom(t, seed) }

// goroutineSwitches returns the number of goroutine switches in the bubble, and a hash of them.
func goroutineSwitches() (count, hash uint64) { return runtime.ReplaySchedule() }
