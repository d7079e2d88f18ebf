package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/palisade-go/palisade/bench/driver"

	"github.com/palisade-go/palisade/bench/suite"
)

const openTimeout = 2 * time.Minute

// comparison is a set of measurements whose ratios are of interest. Their clusters are open
// at the same time, and each takes one turn per round.
//
// The speed of a shared host changes by a factor of two or three within a minute. Two
// systems that are measured one after the other therefore run on what amounts to different
// machines. Turns of a fraction of a second see nearly the same one, and the random order
// keeps a system from always following the same other system and its background work.
type comparison []*measurement

// measurement is one workload on one system.
type measurement struct {
	system   driver.Driver
	workload suite.Workload
	// fastest is the highest throughput of any turn so far, in pairs per second.
	fastest float64
	// stopped is set after an error. The measurement takes no further turns.
	stopped bool
	// turns counts the turns so far, and elapsed is their total time.
	turns   int
	elapsed time.Duration
}

// clusterKey identifies a cluster. Measurements with the same key share it.
type clusterKey struct {
	system string
	config driver.Config // without Dir
	owner  string        // name of the workload, if it is exclusive
}

func (m *measurement) clusterKey() clusterKey {
	key := clusterKey{system: m.system.Name(), config: m.workload.Config()}
	if m.workload.Exclusive {
		key.owner = m.workload.Name
	}
	return key
}

// minPairsPerTurn is the number of pairs that the average worker must complete in a turn.
const minPairsPerTurn = 3

// stretch lengthens the turn of a slow system. All workers start at once, so their first
// pairs also complete at about the same time. A turn that is not much longer than one pair
// would count either all of them or none.
func (m *measurement) stretch(t suite.Trial) suite.Trial {
	if m.fastest == 0 {
		return t
	}
	pairSeconds := float64(m.workload.Workers) / m.fastest
	factor := max(1, minPairsPerTurn*pairSeconds/t.Duration.Seconds())
	t.Warmup = time.Duration(factor * float64(t.Warmup))
	t.Duration = time.Duration(factor * float64(t.Duration))
	return t
}

// planComparisons returns the comparisons of the selected workloads, in run order.
func (r *run) planComparisons(systems []driver.Driver) []comparison {
	var comparisons []comparison
	byName := map[string]int{} // index in comparisons
	for _, w := range r.workloads {
		for _, m := range r.planMeasurements(w, systems) {
			i, planned := byName[w.ComparisonName()]
			if !planned || w.Exclusive {
				i = len(comparisons)
				byName[w.ComparisonName()] = i
				comparisons = append(comparisons, nil)
			}
			comparisons[i] = append(comparisons[i], m)
		}
	}
	return comparisons
}

// previousFamilies are the workloads that an earlier build runs. The others also use this build's
// clients.
var previousFamilies = []string{"own", "one", "many", "hold", "tls", "async", "holder", "leader", "frozen", "bandwidth", "delay", "idle", "busy", "routed"}

// planMeasurements returns a measurement of w for each system and baseline that runs it.
func (r *run) planMeasurements(w suite.Workload, systems []driver.Driver) []*measurement {
	var list []*measurement
	for _, system := range systems {
		name := system.Name()
		_, sharded := system.(driver.Sharded)
		_, otherGroups := system.(driver.PalisadeGroups)
		_, previous := system.(driver.PalisadePrevious)
		kind := name
		if previous {
			kind = palisade
		}
		switch {
		case otherGroups && !slices.Contains([]string{"own", "one", "many", "hold"}, w.Family()):
			// Other numbers of groups are compared only for their throughput.
		case previous && !slices.Contains(previousFamilies, w.Family()):
		case w.Systems != nil && !slices.Contains(w.Systems, kind):
		case w.TLS && !slices.Contains([]string{"palisade", "clients", "etcd"}, kind):
			r.skip(Skip{System: name, Workload: w.Name, Reason: "the driver has no TLS"})
		case w.Groups != 0 && !sharded:
			r.skip(Skip{System: name, Workload: w.Name, Reason: "not sharded"})
		default:
			list = append(list, &measurement{system: system, workload: w})
		}
	}
	for _, b := range r.baselines {
		if adapted, ok := b.Adapt(w); ok {
			list = append(list, &measurement{system: b, workload: adapted})
		}
	}
	return list
}

// compare runs all rounds of a comparison. It leaves the clusters open, in case the next
// comparison uses them too.
func (r *run) compare(ctx context.Context, c comparison) {
	if ctx.Err() != nil {
		return
	}
	r.closeClustersExcept(c)
	first, last := r.roundRange(c[0].workload)
	for _, m := range c {
		m.stopped = r.cluster(ctx, m) == nil
	}
	for round := first; round <= last; round++ {
		for _, i := range r.order.Perm(len(c)) {
			if !c[i].stopped && ctx.Err() == nil {
				r.takeTurn(ctx, c[i], round)
			}
		}
	}
	for _, m := range c {
		r.logMedians(m.workload.Name, m.system.Name())
	}
}

// roundRange returns the numbers of a workload's first and last rounds.
func (r *run) roundRange(w suite.Workload) (first, last int) {
	switch {
	case w.Exclusive:
		return 1, 1
	case w.Long:
		return 1, r.longRounds
	default:
		// Round 0 is not recorded. It opens the connections, lets clients find the leader
		// and shows which systems need longer turns.
		return 0, r.rounds
	}
}

// takeTurn runs a measurement once and records the outcome.
func (r *run) takeTurn(ctx context.Context, m *measurement, round int) {
	cluster := r.cluster(ctx, m)
	if cluster == nil {
		m.stopped = true
		return
	}
	t := m.stretch(r.trial)
	t.Cluster, t.Round, t.Dir = cluster, round, r.base
	r.logProgress(m)
	start := time.Now()
	values, err := m.workload.Measure(ctx, t)
	m.turns++
	m.elapsed += time.Since(start)
	var unsupported *suite.UnsupportedError
	switch {
	case errors.As(err, &unsupported):
		m.stopped = true
		r.skip(Skip{System: m.system.Name(), Workload: m.workload.Name, Reason: unsupported.Reason})
	case err != nil:
		m.stopped = true
		r.skip(Skip{System: m.system.Name(), Workload: m.workload.Name, Reason: err.Error(), Failed: true})
		r.closeCluster(m.clusterKey()) // it may be broken, so other measurements get a new one
	default:
		m.fastest = max(m.fastest, values[suite.PairsPerSecond.Name])
		if round > 0 {
			r.sample(m.workload.Name, m.system.Name(), round, values)
		}
	}
}

// openCluster is a running cluster and its data directory.
type openCluster struct {
	driver.Cluster
	dir string
}

// cluster returns the cluster of a measurement, and opens it if necessary. If that fails,
// it records the error and returns nil, now and in later calls.
func (r *run) cluster(ctx context.Context, m *measurement) driver.Cluster {
	key := m.clusterKey()
	if r.clusters[key] == nil && !r.failedToOpen[key] {
		if err := r.openCluster(ctx, m.system, key); err != nil {
			r.failedToOpen[key] = true
			r.skip(Skip{System: key.system, Reason: fmt.Sprint("open: ", err), Failed: true})
		}
	}
	if r.failedToOpen[key] {
		return nil
	}
	return r.clusters[key].Cluster
}

func (r *run) openCluster(ctx context.Context, system driver.Driver, key clusterKey) (err error) {
	config := key.config
	if config.Dir, err = r.newClusterDir(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	cluster, err := system.Open(ctx, config)
	if err != nil {
		return errors.Join(err, os.RemoveAll(config.Dir))
	}
	r.clusters[key] = &openCluster{cluster, config.Dir}
	return nil
}

func (r *run) closeCluster(key clusterKey) {
	c := r.clusters[key]
	delete(r.clusters, key)
	if err := errors.Join(c.Close(), os.RemoveAll(c.dir)); err != nil {
		r.skip(Skip{System: key.system, Reason: fmt.Sprint("close: ", err), Failed: true})
	}
}

// closeClustersExcept closes the clusters that c does not use.
func (r *run) closeClustersExcept(c comparison) {
	for key := range r.clusters {
		if !slices.ContainsFunc(c, func(m *measurement) bool { return m.clusterKey() == key }) {
			r.closeCluster(key)
		}
	}
}
