package clustersim

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/internal/testutil"
)

// defaultSeed gives a short run on volumes, with rollouts and recoveries.
const defaultSeed = 40

var (
	firstSeed = flag.Uint64("seed", 0, "the first seed; 0 selects a random one with -time, and otherwise defaultSeed")
	seedCount = flag.Uint64("seeds", 1, "run at least this many consecutive seeds")
	reach     = flag.Uint("reach", 0, "then run up to this many seeds whose faults lead to the missed rare paths, and fail if one remains")
	stride    = flag.Uint64("stride", 1, "the difference between consecutive seeds")
	realTime  = flag.Duration("time", 0, "start consecutive seeds for this much real time")
	processes = flag.Int("processes", runtime.GOMAXPROCS(0), "how many seeds to run at once")
	keepGoing = flag.Bool("continue", false, "start further seeds after a failure")
	runs      = flag.Int("runs", 1, "run each seed this many times; an exact replay must give one hash")
	shrink    = flag.Bool("shrink", false, "after a failure, find the faults that it needs")

	schedule    = flag.Uint64("schedule", 0, "selects another order of goroutines for the same faults")
	onlyFaults  = flag.String("fault", "", "use only these of faultKinds and deploymentFaults, separated by commas, with hyphens for spaces; growth and data loss remain")
	omitFaults  = flag.String("without", "", "omit the faults with these numbers, as in 1-5,7")
	allowed     = flag.String("allow", "", "do not avoid these histories, separated by commas; see avoidedHistories")
	logBytes    = flag.Uint("log", 16<<10, "how many bytes of the logs a failure prints")
	hangTimeout = flag.Duration("hang", 5*time.Minute, "the real time without progress after which a seed counts as deadlocked or spinning")
)

func TestMain(m *testing.M) {
	hooks.PanicOnBug.Store(true)
	testutil.PrepareBubbles()
	m.Run()
}

func TestSimulation(t *testing.T) {
	first := inputFromFlags(t)
	if dir := os.Getenv(childVariable); dir != "" {
		runChild(t, first, dir)
		return
	}

	var (
		mu             sync.Mutex
		started        uint64
		simulated, cpu time.Duration
	)
	reached := newCoverage()
	extraSeeds := *reach
	deadline := time.Now().Add(*realTime)
	next := func() (input, bool) {
		mu.Lock()
		defer mu.Unlock()
		if t.Failed() && !*keepGoing {
			return input{}, false
		}
		in := first
		if started >= *seedCount && !time.Now().Before(deadline) {
			missed := reached.missed()
			if len(missed) == 0 || extraSeeds == 0 {
				return input{}, false
			}
			in.faults = faultsFor(missed[int(extraSeeds)%len(missed)])
			extraSeeds--
		}
		in.seed += started * *stride
		started++
		return in, true
	}
	var wg sync.WaitGroup
	for range *processes {
		wg.Go(func() {
			for in, ok := next(); ok; in, ok = next() {
				res := testSeed(t, in)
				for path, count := range res.Reached {
					reached.add(path, count)
				}
				mu.Lock()
				simulated += res.Simulated
				cpu += res.cpu
				mu.Unlock()
			}
		})
	}
	wg.Wait()

	if started > 1 {
		fmt.Printf("%d seeds simulated %.2f hours in %v of CPU time, %.0f times real time\n",
			started, simulated.Hours(), cpu.Round(time.Second), simulated.Seconds()/cpu.Seconds())
	}
	if testing.Verbose() {
		t.Logf("rare paths:\n%v", reached)
	}
	if *reach > 0 && !t.Failed() {
		require.Empty(t, reached.missed(), "rare paths that were not reached")
	}
}

func TestFaultsFor(t *testing.T) {
	for _, path := range newCoverage().missed() {
		_, err := newPlan(input{faults: faultsFor(path)})
		require.NoError(t, err, path)
	}
}

// inputFromFlags checks the flags, and returns the input of the first seed.
func inputFromFlags(t *testing.T) input {
	require.Empty(t, flag.Args(), "unexpected arguments; select a seed with -seed")
	require.True(t, *seedCount > 0 && *processes > 0 && *runs > 0 && *hangTimeout > 0, "-seeds, -processes, -runs and -hang must be positive")
	require.True(t, exact || !*shrink && *schedule == 0, "-shrink and -schedule need an exact replay: use %s", replayCommand)
	omitted, err := parseRanges(*omitFaults)
	require.NoError(t, err, "-without")
	in := input{seed: cmp.Or(*firstSeed, defaultSeed), schedule: *schedule, faults: *onlyFaults, without: omitted, allow: *allowed}
	if *firstSeed == 0 && *realTime > 0 {
		in.seed = 1 + rand.Uint64N(1<<40)
	}
	_, err = newPlan(in)
	require.NoError(t, err)
	return in
}

// testSeed runs one seed as the flags ask, and returns the result of its first run.
func testSeed(t *testing.T, in input) result {
	onlySeed := *seedCount == 1 && *realTime == 0 && *reach == 0
	results := make([]result, *runs)
	for i := range results {
		results[i] = runProcess(in)
		if onlySeed && results[i].failure == "" {
			fmt.Printf("seed %d: %s", in.seed, results[i].summary())
		} else {
			fmt.Printf("seed %d: %v\n", in.seed, results[i])
		}
		if exact && results[i].String() != results[0].String() {
			t.Errorf("two runs differ, so something other than the seed affects them: %s -runs %d", in.command(), *runs)
		}
	}
	failed := slices.IndexFunc(results, func(res result) bool { return res.failure != "" })
	if failed < 0 {
		return results[0]
	}

	res := results[failed]
	if *shrink {
		in, res = minimize(in, res)
	}
	advice := "replay it with"
	if !exact {
		advice = "the order of goroutines was not seeded; to find one that fails, add -schedule 1, 2 and so on to"
	}
	fmt.Print(res.output)
	t.Errorf("seed %d: %s\n%s:\n\t%s", in.seed, res.failure, advice, in.command())
	return results[0]
}

// minimize omits faults from a failed run for as long as it fails in the same way.
//
// Omitting a fault changes all later timing, even if the failure does not need that fault. A
// failure that depends on the order of goroutines may then disappear, so each attempt tries a few
// schedules.
func minimize(in input, failed result) (input, result) {
	const schedules = 3
	original := in
	p, _ := newPlan(in) // inputFromFlags has checked the names
	deltaDebug(p.faultNumbers(), func(omitted []int) bool {
		trial := in
		trial.without = slices.Sorted(slices.Values(slices.Concat(original.without, omitted)))
		for range schedules {
			res := runProcess(trial)
			if res.failureKind() == failed.failureKind() {
				fmt.Println("still fails:", trial.command())
				in, failed = trial, res
				return true
			}
			trial.schedule++
		}
		return false
	})
	return in, failed
}
