package sim

import (
	"flag"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/caller/session"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

var (
	seedFlag    = flag.Int64("seed", 0, "replay one seed of TestSimulation_Random or TestSimulation_Cases")
	withoutFlag = flag.String("without", "", "plan items to omit with -seed, such as 3,7-9")
	timeFlag    = flag.Duration("time", 0, "run TestSimulation_Random for this long instead of a fixed number of seeds")
)

// shrinkTime limits the time spent shrinking a failure.
const shrinkTime = time.Minute

// TestSimulation_Random runs new seeds on all CPUs.
func TestSimulation_Random(t *testing.T) {
	if *seedFlag != 0 {
		runSeed(t, *seedFlag, randomConfig(*seedFlag), noSetup)
		return
	}
	runs := testutil.ByTier[int64](6, 60, 60) // the nightly tier also runs this test with -time
	// One large config takes longer than many small ones.
	includeLarge := *timeFlag > 0 || testutil.ByTier(false, !testutil.Race, true)
	if testutil.Race {
		runs /= 4
	}
	start := time.Now()
	t.Logf("first seed %d", start.UnixNano())
	var next, completed, commands atomic.Int64
	more := func() bool {
		if *timeFlag > 0 {
			return time.Since(start) < *timeFlag
		}
		return completed.Load() < runs
	}
	var wg sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		wg.Go(func() {
			for more() && !t.Failed() {
				seed := start.UnixNano() + next.Add(1) - 1
				if cfg := randomConfig(seed); includeLarge || !cfg.large() {
					commands.Add(int64(runSeed(t, seed, cfg, noSetup).commands))
					completed.Add(1)
				}
			}
		})
	}
	wg.Wait()
	t.Logf("%d simulations, %d commands applied across replicas", completed.Load(), commands.Load())
}

// outcomes lists the coverage counters other than those of the faults.
var outcomes = []string{
	"elections", "promotions", "repeated promotions", "grants", "grants from queue", "held", "queued", "rejected", "withdrawn", "losses",
	"requeued", "released", "canceled", "expired", "max hold", "closed", "resubmitted", "late grants", "retries",
	"round trips completed", "multi-group holds", "early parts withdrawn", "rolled back", "sessions closed", "handoffs", "cached grants",
	"sessions reopened", "sessions rejected", "stale states", "crashed holders",
	"concurrent readers", "concurrent permits", "mixed modes", "mismatch", "contended", "revoked", "revoked waiters",
	"abandoned", "minimum hold timers", "lock-delay timers", "deadlocks", "multi-group deadlocks", "dropped commands", "resumed",
}

// Random plans must be able to produce every fault and outcome. Fixed seeds keep
// this check deterministic.
func TestSimulation_Coverage(t *testing.T) {
	missing := slices.Clone(outcomes)
	for _, f := range allFaults {
		missing = append(missing, f.name)
	}
	// Late grants are rare. Starting at a seed that has one keeps the test short.
	for seed := int64(156); seed <= 256 && len(missing) > 0; seed++ {
		if cfg := randomConfig(seed); !cfg.large() {
			sim := newSimulation(seed, cfg, nil)
			require.Nil(t, sim.run())
			missing = slices.DeleteFunc(missing, func(name string) bool { return sim.count[name] > 0 })
		}
	}
	require.Empty(t, missing, "never occurred")
}

func noSetup(*simulation) {}

// runSeed runs one simulation. On failure it shrinks the plan and reports a replay
// command. With -seed and -v it logs a trace.
func runSeed(t *testing.T, seed int64, cfg config, setup func(*simulation)) *simulation {
	skipped, err := ParseRanges(*withoutFlag)
	if err != nil {
		t.Errorf("-without: %v", err)
	}
	sim := newSimulation(seed, cfg, skipped)
	setup(sim)
	if *seedFlag != 0 && testing.Verbose() {
		sim.print = func(line string) { t.Log(line) }
		t.Logf("%v\n%v", cfg, planText(sim.plan))
	}
	f := sim.run()
	sim.trace("%d commands applied, %d logged: %v", sim.commands, sim.logged, sim.count)
	if f != nil {
		t.Errorf("%v", f)
		start := time.Now()
		keepGoing := func() bool { return *withoutFlag == "" && time.Since(start) < shrinkTime }
		shrunk, rest := minimize(f, cfg, keepGoing, setup)
		t.Logf("shrunk to: %v\n%s\nreplay with: go test ./coordinator/internal/testing/sim -run '%s$' -v -seed=%d -without=%s",
			shrunk, planText(rest), t.Name(), seed, FormatRanges(shrunk.without))
	}
	return sim
}

func planText(p plan) string {
	var lines []string
	for i, item := range p {
		if i == 80 {
			lines = append(lines, "  ...")
			break
		}
		lines = append(lines, "  "+item.String())
	}
	return strings.Join(lines, "\n")
}

// TestSimulation_Cases runs small fixed workloads under selected faults, which
// concentrates many interleavings on one protocol feature at a time.
func TestSimulation_Cases(t *testing.T) {
	type callers = []session.Request
	request := func(keys ...int) session.Request {
		req := session.Request{Wait: true, TTL: ttlShort}
		for _, key := range keys {
			req.Claims = append(req.Claims, statemachine.Claim{Key: keyName(1, key), Mode: statemachine.Exclusive})
		}
		return req
	}
	a, b, ab := request(0), request(1), request(0, 1)
	try, limited := a, a
	try.Wait = false
	limited.TTL, limited.MaxHold = ttlLong, maxHoldShort
	// with returns req with the given options, and the given mode for its first key.
	with := func(req session.Request, mode statemachine.Mode, o statemachine.Options) session.Request {
		req.Claims, req.Options = slices.Clone(req.Claims), o
		req.Claims[0].Mode = mode
		return req
	}
	read := func(req session.Request) session.Request { return with(req, statemachine.Shared, req.Options) }
	permits := func(n uint32) session.Request {
		return with(a, statemachine.Semaphore, statemachine.Options{Permits: n, Capacity: 3})
	}
	nested := func(req session.Request) session.Request { req.Nested = true; return req }
	// The cache time exceeds the run, so progress depends on recalls.
	cached := func(req session.Request) session.Request { req.Cache = time.Hour; return req }
	minHold, longHold, lockDelay := a, try, a
	minHold.MinHold, longHold.MinHold, lockDelay.LockDelay = 3*time.Second, 70*time.Second, 3*time.Second

	// A lease must outlast its TTL to be lost.
	longHolds := func(sim *simulation) { sim.cfg.hold.hi = 3 * ttlShort }
	deadlockFree := func(sim *simulation) { sim.cfg.deadlockFree = true }
	oneSession := func(sim *simulation) { sim.cfg.maxSessions = 1 }
	// Switching members delivers a new state, which would hide a gap in the events.
	pinned := func(sim *simulation) { sim.cfg.pinned = true }
	// Node 1's clock runs at the slowest rate that the guarantees allow, and the
	// other clocks run at the fastest.
	extremeDrift := func(sim *simulation) {
		for i, rate := range []float64{0.95, 1.05, 1.05} {
			sim.nodes[i].clock.setRate(0, rate)
		}
	}
	longRun := func(sim *simulation) {
		extremeDrift(sim)
		sim.cfg.faultPhase = 80 * time.Second
	}
	const commonFaults = "lost proposals, lost responses, outbound partition, stalled replica"

	for _, tc := range []struct {
		name         string
		node1, node2 callers
		faults       string // in addition to commonFaults
		want         string // coverage counters that must be nonzero
		setup        func(*simulation)
	}{
		{"one key", callers{a}, callers{a}, "", "canceled, expired, requeued, late grants", noSetup},
		{"handoff", callers{a, a}, callers{a}, "", "handoffs, canceled, expired", noSetup},
		{"multi-key", callers{ab}, callers{a, b}, "", "grants from queue, canceled, late grants", noSetup},
		{"try", callers{a, try}, callers{a}, "", "rejected", noSetup},
		{"delayed batches", callers{a}, callers{a}, "delayed proposals, duplicated proposals, slow apply", "expired", noSetup},
		{"overtaken batches", callers{a, b}, nil, "reordered proposals", "resubmitted", noSetup},
		{"leader changes", callers{a}, callers{a}, "election, stalled leader", "promotions, expired", noSetup},
		{"snapshot", callers{a}, callers{a}, "snapshot install", "resubmitted, expired", noSetup},
		{"restart", callers{a}, callers{a}, "crash", "crashed holders, expired", noSetup},
		{"pause", callers{a}, callers{a}, "pause, slow driver", "losses, requeued, late grants", noSetup},
		{"max hold", callers{a}, callers{limited}, "", "max hold, expired", noSetup},
		{"clock drift", callers{a}, callers{a}, "", "losses, expired", extremeDrift},
		{"shared", callers{read(a), a}, callers{read(a), read(ab), b}, "snapshot install", "concurrent readers, mixed modes, contended", noSetup},
		{"semaphore", callers{permits(1), permits(3)}, callers{permits(1), permits(2)}, "crash", "concurrent permits", noSetup},
		{"revoke", callers{a, a, a}, callers{a}, "revoke, delayed proposals", "revoked, revoked waiters, revoked handoff recipients", extremeDrift},
		{"minimum hold", callers{minHold, a}, callers{a}, "crash, shutdown, election, snapshot install", "minimum hold timers, closed", extremeDrift},
		{"checkpoint", callers{longHold}, callers{a}, "replica reopened", "checkpoints", longRun},
		{"end delay", callers{minHold, lockDelay}, callers{lockDelay, a}, "revoke, delayed proposals", "delays ended, revoked", extremeDrift},
		{"lock-delay", callers{lockDelay, a}, callers{lockDelay}, "crash, shutdown, revoke", "abandoned, expired, closed", extremeDrift},
		{"lock-delay after loss", callers{with(limited, statemachine.Exclusive, lockDelay.Options)}, callers{lockDelay}, "inbound partition", "losses, abandoned", longHolds},
		{"deadlock", callers{a, nested(b), ab}, callers{b, nested(a)}, "slow apply", "deadlocks, reserved key deadlocks", noSetup},
		{"consistent nesting", callers{a, nested(b), b}, callers{read(a), nested(b)}, "", "contended", deadlockFree},
		{"cycle with spare permits", callers{permits(1), nested(b), permits(2)}, callers{b, nested(permits(1))}, "", "contended", deadlockFree},
		{"cache", callers{cached(a), cached(b)}, callers{cached(a)}, "revoke, snapshot install, inbound partition", "cached grants, contended, expired", extremeDrift},
		{"clients recall by try", callers{cached(a)}, callers{cached(try)}, "reroute, snapshot install, reordered proposals", "cached grants, idle recalls, recalls in use", noSetup},
		{"clients miss revocations", callers{a, a}, callers{b, b}, "revoke, reroute, snapshot install, inbound partition", "revoked", longHolds},
		{"clients", callers{a, a}, callers{a}, "reroute, snapshot install, slow apply, crash", "stale states, handoffs, requeued", noSetup},
		{"clients stay attached", callers{a, b}, callers{a}, "snapshot install", "resubmitted", pinned},
		{
			"clients reclaim each other's sessions", callers{a}, callers{a, try}, "delayed proposals, duplicated proposals, reroute, shutdown",
			"sessions reopened, sessions rejected, batches of deleted sessions", oneSession,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			cfg := config{
				members: 3, groups: 1, keys: 2, injections: 20, faultPhase: 30 * time.Second,
				latency: span{time.Millisecond, 40 * time.Millisecond},
				think:   span{0, time.Second}, hold: span{0, 2 * time.Second}, waitTimeout: 15 * time.Second,
				dumpEvery: 4,
				faults:    splitLists(commonFaults, tc.faults),
				workload:  []callers{tc.node1, tc.node2, nil},
			}
			if strings.HasPrefix(tc.name, "clients") {
				cfg.clients, cfg.maxSessions, cfg.workload = 2, 100, []callers{nil, nil, nil, tc.node1, tc.node2}
			}
			if *seedFlag != 0 {
				runSeed(t, *seedFlag, cfg, tc.setup)
				return
			}
			// Continue past minSeeds until every expected outcome has occurred.
			minSeeds := testutil.ByTier[int64](3, 16, 200)
			missing := splitLists(commonFaults, tc.faults, tc.want)
			for seed := int64(1); (seed <= minSeeds || len(missing) > 0) && !t.Failed(); seed++ {
				require.Less(t, seed, minSeeds+200, "never occurred: %q", missing)
				sim := runSeed(t, seed, cfg, tc.setup)
				missing = slices.DeleteFunc(missing, func(name string) bool { return sim.count[name] > 0 })
			}
		})
	}
}

// splitLists returns the elements of comma-separated lists.
func splitLists(lists ...string) []string {
	var names []string
	for _, list := range lists {
		if list != "" {
			names = append(names, strings.Split(list, ", ")...)
		}
	}
	return names
}

// historySeeds returns a few fixed seeds. Those with many callers run only
// in the nightly tier.
func historySeeds() []int64 {
	var seeds []int64
	for seed := int64(1); seed <= testutil.ByTier[int64](3, 10, 10); seed++ {
		if randomConfig(seed).callers <= 5 || testutil.ByTier(false, false, true) {
			seeds = append(seeds, seed)
		}
	}
	return seeds
}

// Replay and shrinking require the history to depend only on the seed.
func TestSimulation_Deterministic(t *testing.T) {
	seen := map[string]int64{}
	for _, seed := range historySeeds() {
		first, second := newSimulation(seed, randomConfig(seed), nil), newSimulation(seed, randomConfig(seed), nil)
		require.Nil(t, first.run(), "seed %d", seed)
		require.Nil(t, second.run(), "seed %d", seed)
		history := string(first.history.Sum(nil))
		require.Equal(t, history, string(second.history.Sum(nil)), "seed %d", seed)
		require.Zero(t, seen[history], "seeds %d and %d have the same history", seed, seen[history])
		seen[history] = seed
	}
}

// G4: removing the wall clock jumps from a plan does not change its history.
func TestSimulation_IgnoresWallClock(t *testing.T) {
	jumped := 0
	for _, seed := range historySeeds() {
		cfg := randomConfig(seed)
		var jumps []int
		for _, p := range randomPlan(seed, cfg) {
			if p.injection != nil && p.injection.fault.name == "wall clock jump" {
				jumps = append(jumps, p.number)
			}
		}
		with, control := newSimulation(seed, cfg, nil), newSimulation(seed, cfg, jumps)
		require.Nil(t, with.run(), "seed %d", seed)
		require.Nil(t, control.run(), "seed %d", seed)
		require.Equal(t, with.history.Sum(nil), control.history.Sum(nil), "seed %d", seed)
		require.Zero(t, control.count["wall clock jump"], "seed %d", seed)
		jumped += with.count["wall clock jump"]
	}
	require.NotZero(t, jumped)
}
