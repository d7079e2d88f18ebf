//go:build !replay

package clustersim

import "testing"

// The ordinary runtime cannot replay a run exactly; see replay_test.go.
const exact = false

func seedCrypto(*testing.T, uint64) {}

func goroutineSwitches() (count, hash uint64) { return 0, 0 }
