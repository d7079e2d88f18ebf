package clustersim

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/internal/testutil"
)

var (
	firstSeed = flag.Uint64("seed", 0, "the first seed; 0 selects a random one with -time, and otherwise 1")
	realTime  = flag.Duration("time", 0, "run consecutive seeds for this much real time; 0 runs one seed")
	onlyFault = flag.String("fault", "", "inject only this kind of fault; write hyphens for the spaces in its name")
	logBytes  = flag.Int("log", 16<<10, "how many bytes of the logs a failure prints")
)

const (
	// longRun is the simulated time after which every rare path must have been reached.
	// The rarest occur about once in two hours, so a shorter run could miss one by chance.
	longRun = 40 * time.Hour
	// runTimeout is the real time after which a run is taken to be deadlocked or spinning.
	// Virtual time stops in both cases, so no check inside the bubble can fail.
	runTimeout = 5 * time.Minute
)

func TestMain(m *testing.M) {
	// Few goroutines can run at any instant of virtual time, so waking more threads costs more
	// than it gains. Run several processes to use more CPUs.
	runtime.GOMAXPROCS(1)
	hooks.PanicOnBug.Store(true)
	testutil.PrepareBubbles()
	m.Run()
}

func TestSimulation(t *testing.T) {
	seed := max(*firstSeed, 1)
	if *firstSeed == 0 && *realTime > 0 {
		seed = 1 + rand.Uint64N(1<<40)
	}
	reached := newCoverage()
	start := time.Now()
	cpuBefore := testutil.CPUTime()
	var simulated time.Duration
	runs := 0
	for ; runs == 0 || time.Since(start) < *realTime && !t.Failed(); runs++ {
		simulated += runSeed(t, seed+uint64(runs), reached)
	}
	cpu := testutil.CPUTime() - cpuBefore
	fmt.Printf("%d seeds simulated %.2f hours in %v of CPU time, %.0f times real time\n",
		runs, simulated.Hours(), cpu.Round(time.Second), simulated.Seconds()/cpu.Seconds())
	t.Logf("rare paths:\n%v", reached)
	if simulated < longRun {
		t.Logf("a run of less than %v does not have to reach every rare path", longRun)
		return
	}
	require.Empty(t, reached.missed(), "rare paths that were not reached")
}

// runSeed simulates one seed in a subtest and returns the simulated time.
func runSeed(t *testing.T, seed uint64, reached *coverage) (simulated time.Duration) {
	fmt.Println("seed", seed) // not t.Log, whose output a panic on another goroutine would lose
	timeout := time.AfterFunc(runTimeout, func() {
		debug.SetTraceback("all")
		panic(fmt.Sprintf("seed %d did not finish in %v of real time", seed, runTimeout))
	})
	defer timeout.Stop()
	t.Run(fmt.Sprint(seed), func(t *testing.T) {
		simulated = simulate(t, seed, reached)
	})
	return simulated
}
