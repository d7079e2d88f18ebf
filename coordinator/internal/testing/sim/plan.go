package sim

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/caller/session"
	"github.com/palisade-go/palisade/statemachine"
)

// Durations shared by all simulations.
const (
	electionTimeout = time.Second
	ttlShort        = 4 * time.Second
	ttlLong         = 10 * time.Second
	maxHoldShort    = 4 * time.Second
	maxHoldLong     = 7 * time.Second
	// maxDuration bounds the random durations of injections and holds. It exceeds
	// every TTL and max hold.
	maxDuration = 20 * time.Second
)

// config sets the size and timing of a simulation.
type config struct {
	members, clients int
	groups           int
	maxSessions      int // of clients, per group
	callers          int // per node
	keys             int // per group
	injections       int
	faultPhase       time.Duration // time until all faults are healed
	latency          span          // one-way network delay
	think, hold      span          // time between a caller's rounds, and time it holds its keys
	waitTimeout      time.Duration // upper bound for callers that use a wait timeout
	// dumpEvery is the number of entries between checks of the entire state.
	dumpEvery int

	// The percentages of random requests that use each lock feature.
	shared, semaphores, delays, nested, cached int

	// entryKeys replaces statemachine.MaxEntryKeys if it is not zero.
	entryKeys int

	// deadlockFree makes any reported deadlock a failure.
	deadlockFree bool
	// pinned keeps processes from switching members after a failed proposal.
	pinned bool
	// faults, if set, names the faults to inject instead of a random subset.
	faults []string
	// workload, if set, replaces the random callers. Node i has one caller for each
	// request in workload[i], which it sends repeatedly to the first group. A Nested
	// request instead belongs to the caller of the request before it.
	workload [][]session.Request
}

// randomConfig returns a config of random size that uses a random subset of the lock
// features. Like faults, features can mask each other: most prevent local handoff.
func randomConfig(seed int64) config {
	cfg, r := randomSize(seed), newStream(seed, "features")
	oneOf := func(percents ...int) int { return percents[r.IntN(len(percents))] }
	cfg.shared, cfg.semaphores, cfg.delays, cfg.nested = oneOf(0, 30, 80), oneOf(0, 0, 0, 30, 100), oneOf(0, 30), oneOf(0, 40)
	cfg.cached = oneOf(0, 0, 0, 80)
	cfg.entryKeys = oneOf(0, 0, 1, 3)
	if cfg.large() {
		cfg.nested /= 20 // or all callers would be deadlocked most of the time
		cfg.entryKeys *= 50
	}
	return cfg
}

// randomSize returns one of three kinds of config: small, with few callers and
// keys; hot, with long queues for two keys; or large, with many commands per
// batch.
func randomSize(seed int64) config {
	r := newStream(seed, "config")
	if r.chance(largePercent) {
		return config{
			members: 3, clients: r.IntN(3), maxSessions: 100, groups: 1 + r.IntN(2), callers: 200 + r.IntN(400), keys: 100 + r.IntN(400),
			injections: 12 + r.IntN(12), faultPhase: 30 * time.Second,
			latency: span{10 * time.Millisecond, 80 * time.Millisecond},
			think:   span{0, 200 * time.Millisecond}, hold: span{0, 200 * time.Millisecond},
			waitTimeout: 4 * time.Second,
			dumpEvery:   512,
		}
	}
	if r.chance(hotPercent) {
		return config{
			members: 3, clients: r.IntN(3), maxSessions: 100, groups: 1, callers: 5 + r.IntN(30), keys: 2,
			injections: 20 + r.IntN(40), faultPhase: 30 * time.Second,
			latency: span{time.Millisecond, 40 * time.Millisecond},
			think:   span{0, 50 * time.Millisecond}, hold: span{0, 200 * time.Millisecond},
			waitTimeout: 15 * time.Second,
			dumpEvery:   64,
		}
	}
	cfg := config{
		members: 3, clients: r.IntN(5), maxSessions: 1 + r.IntN(6),
		groups: 1 + r.IntN(3), callers: 1 + r.IntN(5), keys: 2 + r.IntN(2),
		injections: 20 + r.IntN(50), faultPhase: time.Minute,
		latency: span{time.Millisecond, 20 * time.Millisecond},
		think:   span{0, time.Second}, hold: span{0, 8 * time.Second},
		waitTimeout: 15 * time.Second,
		dumpEvery:   4,
	}
	if r.chance(20) {
		cfg.members = 5
	}
	return cfg
}

// largePercent is the percentage of configs that are large.
const largePercent = 10

// hotPercent is the percentage of the remaining configs that are hot.
const hotPercent = 15

func (cfg config) large() bool { return cfg.callers >= 100 }

func (cfg config) nodes() int { return cfg.members + cfg.clients }

func (cfg config) String() string {
	return fmt.Sprintf("%d members, %d clients, %d groups, %d callers per node, %d keys per group, %d injections; "+
		"%d%% shared, %d%% semaphores, %d%% delays, %d%% nested, %d%% cached; %d keys per entry",
		cfg.members, cfg.clients, cfg.groups, cfg.callers, cfg.keys, cfg.injections, cfg.shared, cfg.semaphores, cfg.delays, cfg.nested, cfg.cached,
		cmp.Or(cfg.entryKeys, statemachine.MaxEntryKeys))
}

// splitCallers groups the requests of a workload by caller.
func splitCallers(requests []session.Request) (callers [][]session.Request) {
	for _, req := range requests {
		if !req.Nested {
			callers = append(callers, nil)
		}
		callers[len(callers)-1] = append(callers[len(callers)-1], req)
	}
	return callers
}

// planItem is a caller or a fault injection. Shrinking removes items by number.
type planItem struct {
	number    int
	node      int        // index in simulation.nodes
	injection *injection // nil for a caller
}

// injection is one occurrence of a fault.
type injection struct {
	number   int
	fault    fault
	at       time.Duration
	duration time.Duration
	node     int
	group    int
}

// plan lists the items of a simulation in number order.
type plan []planItem

// randomPlan returns the callers followed by the injections in time order.
//
// Each plan uses only a subset of the faults (swarm testing), because faults can
// mask each other. Frequent elections, for example, keep postponing expiries.
func randomPlan(seed int64, cfg config) plan {
	r := newStream(seed, "plan")
	var p plan
	for node := range cfg.nodes() {
		callers := cfg.callers
		if cfg.workload != nil {
			callers = len(splitCallers(cfg.workload[node]))
		}
		for range callers {
			p = append(p, planItem{number: len(p) + 1, node: node})
		}
	}
	faults, total := chooseFaults(r, cfg.faults)
	injections := make([]*injection, cfg.injections)
	for i := range injections {
		inj := &injection{
			fault: weightedFault(faults, r.IntN(total)), at: r.between(0, cfg.faultPhase),
			duration: r.between(0, 2*time.Second), // usually well below a TTL
			node:     r.IntN(cfg.nodes()), group: r.IntN(cfg.groups),
		}
		if r.chance(25) {
			inj.duration = r.between(0, maxDuration)
		}
		injections[i] = inj
	}
	// Unless the config selects the faults, most clocks drift from the start.
	for node := range cfg.nodes() {
		if cfg.faults == nil && r.chance(75) {
			injections = append(injections, &injection{fault: faultNamed("clock drift"), node: node})
		}
	}
	slices.SortStableFunc(injections, func(a, b *injection) int { return cmp.Compare(a.at, b.at) })
	for _, inj := range injections {
		inj.number = len(p) + 1
		p = append(p, planItem{number: inj.number, node: inj.node, injection: inj})
	}
	return p
}

func faultNamed(name string) fault {
	return allFaults[slices.IndexFunc(allFaults, func(f fault) bool { return f.name == name })]
}

// chooseFaults returns the named faults and their total weight. Without names, it
// picks each fault with probability 1/2.
func chooseFaults(r stream, names []string) (faults []fault, total int) {
	for _, name := range names {
		f := faultNamed(name)
		faults, total = append(faults, f), total+f.weight
	}
	for len(faults) == 0 {
		for _, f := range allFaults {
			if r.chance(50) {
				faults, total = append(faults, f), total+f.weight
			}
		}
	}
	return faults, total
}

// weightedFault returns the fault at an offset into the cumulative weights.
func weightedFault(faults []fault, offset int) fault {
	for _, f := range faults {
		if offset < f.weight {
			return f
		}
		offset -= f.weight
	}
	panic("offset exceeds total weight")
}

// without returns a copy of p that omits the given items.
func (p plan) without(numbers []int) plan {
	return slices.DeleteFunc(slices.Clone(p), func(item planItem) bool { return slices.Contains(numbers, item.number) })
}

func (p plan) numbers() []int {
	var all []int
	for _, item := range p {
		all = append(all, item.number)
	}
	return all
}

func (p planItem) String() string {
	if p.injection == nil {
		return fmt.Sprintf("%d: caller on node %d", p.number, p.node+1)
	}
	inj := p.injection
	return fmt.Sprintf("%d: %s at %v for %v, node %d, group %d", p.number, inj.fault.name, inj.at, inj.duration, inj.node+1, inj.group+1)
}
