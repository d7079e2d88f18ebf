package main

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/suite"
)

// This file checks benchmark results against the project's performance
// targets and formats them as JSON, Markdown and SVG.

// Sample holds the values of one workload for one system in one round.
type Sample struct {
	Workload string             `json:"workload"`
	System   string             `json:"peer"`
	Round    int                `json:"round"`
	Values   map[string]float64 `json:"values"`
}

// Skip records a measurement that was skipped or failed.
type Skip struct {
	System string `json:"peer"`
	// Workload is empty if the whole system was skipped.
	Workload string `json:"workload,omitempty"`
	Reason   string `json:"why"`
	// Failed distinguishes an error from an unsupported workload or missing system.
	Failed bool `json:"failed,omitempty"`
}

// Machine describes the benchmark host.
type Machine struct {
	Processor   string `json:"processor"`
	Cores       int    `json:"cores"`
	MemoryBytes uint64 `json:"memoryBytes"`
	Kernel      string `json:"kernel"`
	Go          string `json:"go"`
	// FileSystem is the file system type of the data directories.
	FileSystem string `json:"fileSystem"`
	// LoadBefore is the one-minute load average at the start of the run.
	LoadBefore float64 `json:"loadBefore"`
}

// Results is the complete output of a run.
type Results struct {
	Command  string            `json:"command"`
	Start    time.Time         `json:"began"`
	Duration string            `json:"took"`
	Machine  Machine           `json:"machine"`
	Revision string            `json:"revision"`
	Settings map[string]string `json:"settings"`
	Systems  map[string]string `json:"peers"` // versions by name
	Samples  []Sample          `json:"samples"`
	Skips    []Skip            `json:"gaps"`
	Verdicts []Verdict         `json:"verdicts"`
}

// Rounds returns a metric's values by round.
func (r *Results) Rounds(workload, system, metric string) map[int]float64 {
	values := map[int]float64{}
	for _, s := range r.Samples {
		if s.Workload != workload || s.System != system {
			continue
		}
		if value, measured := s.Values[metric]; measured {
			values[s.Round] = value
		}
	}
	return values
}

// Summary summarizes a metric over all rounds.
func (r *Results) Summary(workload, system, metric string) loadgen.Summary {
	var values []float64
	for _, value := range r.Rounds(workload, system, metric) {
		values = append(values, value)
	}
	return loadgen.Summarize(values)
}

// Failed reports whether any measurement failed.
func (r *Results) Failed() bool {
	for _, g := range r.Skips {
		if g.Failed {
			return true
		}
	}
	return false
}

// WriteJSON writes the results, including every sample.
func (r *Results) WriteJSON(w io.Writer) error {
	encoder := json.NewEncoder(w)
	encoder.SetIndent("", "  ")
	return encoder.Encode(r)
}

// series identifies one metric of one workload and system.
type series struct {
	workload, system string
	metric           suite.Metric
}

// target is a performance goal: a limit on a metric or on the ratio of two
// metrics.
type target struct {
	text  string
	value series
	by    series // denominator; zero for an absolute limit
	limit float64
	// byMin divides by the lowest value of any round, instead of round by round.
	byMin bool
	// atLeast makes limit a lower bound instead of an upper bound.
	atLeast bool
	// leases is the smallest -leases value for which the target applies.
	leases int
}

// The systems whose workers run on Palisade members and on Palisade clients.
const palisade, clients = "palisade", "clients"

func serial(system string, m suite.Metric) series { return series{"own-1", system, m} }
func rate(name, system string) series             { return series{name, system, suite.PairsPerSecond} }
func latency(name string) series                  { return series{name, palisade, suite.AcquireP50} }
func failover(name, system string) series         { return series{name, system, suite.ToNextGrant} }
func commits(name string) series                  { return series{name, clients, suite.CommitsPerSecond} }

// fullLoad is the number of leases that the capacity targets require.
const fullLoad = 1_000_000

// targets are the goals that a report checks. Some figures in docs do not meet their targets.
var targets = slices.Concat([]target{
	{text: "own-1: throughput / previous build", value: rate("own-1", palisade), by: rate("own-1", "previous"), limit: 0.9, atLeast: true},
	{text: "own-16: throughput / previous build", value: rate("own-16", palisade), by: rate("own-16", "previous"), limit: 0.9, atLeast: true},
	{text: "own-256: throughput / previous build", value: rate("own-256", palisade), by: rate("own-256", "previous"), limit: 0.9, atLeast: true},
	{text: "leader: failover / previous build", value: failover("leader", palisade), by: failover("leader", "previous"), limit: 1.1},
	{text: "frozen: failover / previous build", value: failover("frozen", palisade), by: failover("frozen", "previous"), limit: 1.1},

	// docs/reference/benchmarks.md
	{text: "own-1: acquire p50 / etcd", value: serial(palisade, suite.AcquireP50), by: serial("etcd", suite.AcquireP50), limit: 0.75},
	{text: "own-256: throughput / Redis", value: rate("own-256", palisade), by: rate("own-256", "redis"), limit: 1, atLeast: true},
	{text: "own-256: client throughput / etcd", value: rate("own-256", clients), by: rate("own-256", "etcd"), limit: 4, atLeast: true},
	{text: "one-16: throughput / etcd", value: rate("one-16", palisade), by: rate("one-16", "etcd"), limit: 5, atLeast: true},
	{text: "leader: member failover / etcd's best round", value: failover("leader", palisade), by: failover("leader", "etcd"), byMin: true, limit: 0.1},
	{text: "leader: client failover / etcd's best round", value: failover("leader", clients), by: failover("leader", "etcd"), byMin: true, limit: 0.1},
	{text: "frozen: member failover / etcd's best round", value: failover("frozen", palisade), by: failover("frozen", "etcd"), byMin: true, limit: 0.3},
	{text: "frozen: client failover / etcd's best round", value: failover("frozen", clients), by: failover("frozen", "etcd"), byMin: true, limit: 0.3},
	{text: "bandwidth: throughput, 3 groups with hash tags / 1 group", value: rate("bandwidth-3-tags", palisade), by: rate("bandwidth-1", palisade), limit: 2, atLeast: true},
	{text: "delay-leader: acquire p50, 8 groups / 1 key", value: latency("delay-leader-8"), by: latency("delay-leader-1"), limit: 1.2},
	{text: "delay-follower: acquire p50, 8 groups / 1 key", value: latency("delay-follower-8"), by: latency("delay-follower-1"), limit: 1.2},
	{text: "heap bytes per lease and replica, 1,000,000 leases", value: series{"leases", palisade, suite.HeapPerLease}, limit: 600, leases: fullLoad},
	{text: "startup with 1,000,000 leases, ms", value: series{"leases", palisade, suite.Startup}, limit: 10_000, leases: fullLoad},
	{text: "list: first page of 1,000,000 keys, ms", value: series{"list", palisade, suite.FirstPage}, limit: 10, leases: fullLoad},
	{text: "list: first page on a client, ms", value: series{"list", palisade, suite.FirstPageClient}, limit: 10, leases: fullLoad},
	{text: "list: first page after a restart, ms", value: series{"list", palisade, suite.FirstPageRestart}, limit: 10, leases: fullLoad},
	{text: "list: later pages on a client p99, ms", value: series{"list", palisade, suite.PageClientP99}, limit: 10, leases: fullLoad},
	{text: "idle-32: % of a core", value: series{"idle-32", palisade, suite.CPU}, limit: 6},
	{text: "holders-1000: syncs/s", value: series{"holders-1000", clients, suite.Syncs}, limit: 40},
	{text: "holders-1000: % of a core", value: series{"holders-1000", clients, suite.CPU}, limit: 35},
	allLeasesKept("holders-4000"),
	allLeasesKept("reconnect"),
	allLeasesKept("overload-cpu"),
	{text: "overload-cpu: throughput / peak", value: rate("overload-cpu", clients), by: series{"overload-cpu", clients, suite.PeakRate}, limit: 0.8, atLeast: true},
	allLeasesKept("overload-sets"),
	{text: "overload-sets: throughput / peak", value: rate("overload-sets", clients), by: series{"overload-sets", clients, suite.PeakRate}, limit: 0.8, atLeast: true},
	{text: "acquire p50: noisy-lists / noisy-acquires", value: series{"noisy-lists", clients, suite.AcquireP50}, by: series{"noisy-acquires", clients, suite.AcquireP50}, limit: 1},
	{text: "memory-holds: MiB resident", value: series{"memory-holds", clients, suite.PeakMemory}, limit: 1024},
	{text: "memory-tenants: MiB resident", value: series{"memory-tenants", clients, suite.PeakMemory}, limit: 1024},
	{text: "memory-all: MiB resident", value: series{"memory-all", clients, suite.PeakMemory}, limit: 1024},

	// The advice of "Choosing Groups and Replicas" in docs/operations/operations.md
	{text: "own-16: throughput, default / 1 group", value: rate("own-16", palisade), by: rate("own-16", "groups-1"), limit: 0.85, atLeast: true},
	{text: "many-16: throughput, default / 1 group", value: rate("many-16", palisade), by: rate("many-16", "groups-1"), limit: 0.65, atLeast: true},
	{text: "hold-16: throughput, default / 1 group", value: rate("hold-16", palisade), by: rate("hold-16", "groups-1"), limit: 0.9, atLeast: true},
	{text: "hold-256: throughput, default / 1 group", value: rate("hold-256", palisade), by: rate("hold-256", "groups-1"), limit: 0.9, atLeast: true},

	// Fenced writes
	{text: "fenced-1: commits, Fence with a held lease / no fence", value: commits("fenced-1-held"), by: commits("fenced-1-none"), limit: 0.7, atLeast: true},
	{text: "fenced-committed: commits, DoConcurrent / no fence", value: commits("fenced-committed-concurrent"), by: commits("fenced-committed-none"), limit: 0.85, atLeast: true},
	{text: "fenced-repeatable: commits, DoConcurrent / no fence", value: commits("fenced-repeatable-concurrent"), by: commits("fenced-repeatable-none"), limit: 0.85, atLeast: true},

	// ReleaseAsync
	{text: "throughput: async-1 / own-1", value: rate("async-1", palisade), by: rate("own-1", palisade), limit: 1.5, atLeast: true},
}, contentionTargets(), routedTargets(), updateTargets(), noisyTargets(), busyTargets())

// busyTargets returns the targets of the busy workloads. The optional ones test only the leases.
func busyTargets() []target {
	var list []target
	for _, w := range suite.BusyWorkloads() {
		list = append(list, target{text: w.Name + ": leases lost", value: series{w.Name, palisade, suite.LeasesLost}, limit: 0})
		toEtcd := func(m suite.Metric, limit float64) target {
			text := fmt.Sprintf("%s: %s / etcd", w.Name, m.Name)
			return target{text: text, value: series{w.Name, palisade, m}, by: series{w.Name, "etcd", m}, limit: limit}
		}
		switch {
		case w.Optional:
		case w.Saturated:
			list = append(list, toEtcd(suite.AcquireP50, 1.5))
		case w.LargeHeap:
			list = append(list, toEtcd(suite.AcquireP50, 1.4))
		default:
			list = append(list, toEtcd(suite.AcquireP50, 1.4), toEtcd(suite.RequestP99, 1.15))
		}
	}
	return list
}

// contentionTargets returns the targets of the transfer and hot workloads.
func contentionTargets() []target {
	var list []target
	for _, w := range suite.ContentionWorkloads() {
		speedup := 1.0
		if strings.HasPrefix(w.Name, "transfer-8-") {
			speedup = 2
		}
		p99 := func(system string) series { return series{w.Name, system, suite.AcquireP99} }
		list = append(list,
			target{text: w.Name + ": throughput / etcd", value: rate(w.Name, clients), by: rate(w.Name, "etcd"), limit: speedup, atLeast: true},
			target{text: w.Name + ": acquire p99 / etcd", value: p99(clients), by: p99("etcd"), limit: 1},
		)
	}
	return list
}

// routedTargets returns the targets of empty routed calls, against a lock for each call, and
// against the previous build.
func routedTargets() []target {
	var list []target
	for _, workers := range suite.RoutedWorkers {
		routed := fmt.Sprint("routed-", workers)
		locked := fmt.Sprint("locked-", workers)
		value := rate(routed, palisade)
		list = append(list,
			target{text: routed + ": throughput / etcd", value: value, by: rate(locked, "etcd"), limit: 8, atLeast: true},
			target{text: routed + ": throughput / Redis", value: value, by: rate(locked, "redis"), limit: 1.5, atLeast: true},
			target{text: routed + ": throughput / previous build", value: value, by: rate(routed, "previous"), limit: 0.97, atLeast: true},
		)
	}
	return list
}

// updateTargets returns the targets of routed updates with a fence column, against an advisory
// lock. With a delay, they apply only where round trips limit the rate, and not the processors.
func updateTargets() []target {
	toAdvisory := func(family string, load suite.CallLoad, limit float64) target {
		column := load.Name(family, driver.ColumnUpdate)
		advisory := load.Name(family, driver.AdvisoryUpdate)
		text := column + ": throughput / advisory lock"
		return target{text: text, value: rate(column, palisade), by: rate(advisory, palisade), limit: limit, atLeast: true}
	}
	var loopback, remote []target
	for _, load := range suite.UpdateLoads {
		limit := 1.0
		if load.Workers == slices.Max(suite.RoutedWorkers) {
			limit = 2
		}
		loopback = append(loopback, toAdvisory("update", load, limit))
		if load.Workers == 1 || load.Hot {
			remote = append(remote, toAdvisory("remote", load, 2))
		}
	}
	return slices.Concat(loopback, remote)
}

// allLeasesKept returns the target that every holder of a workload keeps its lease.
func allLeasesKept(name string) target {
	return target{
		text:    name + ": leases kept / holders",
		value:   series{name, clients, suite.LeasesKept},
		by:      series{name, clients, suite.Holders},
		limit:   1,
		atLeast: true,
	}
}

// noisyTargets returns the targets of each flood.
func noisyTargets() []target {
	var list []target
	for _, w := range suite.All() {
		if w.Family() != "noisy" || w.Name == suite.NoisyQuiet {
			continue
		}
		flooded := func(system string, m suite.Metric) series { return series{w.Name, system, m} }
		list = append(list,
			target{text: w.Name + ": leases lost", value: flooded(clients, suite.LeasesLost), limit: 0},
			target{text: w.Name + ": failed pairs", value: flooded(clients, suite.FailedPairs), limit: 0},
		)
	}
	return list
}

// The outcomes of a Verdict.
const (
	Met       = "met"
	Missed    = "missed"
	Undecided = "undecided" // the confidence interval contains the limit
	Unknown   = "not measured"
)

// Verdict is the result of checking one target.
type Verdict struct {
	Target  string          `json:"target"`
	Limit   float64         `json:"limit"`
	AtLeast bool            `json:"atLeast,omitempty"`
	Got     loadgen.Summary `json:"got"`
	Outcome string          `json:"outcome"`
}

// CheckTargets sets r.Verdicts. leases is the value of the -leases flag.
func (r *Results) CheckTargets(leases int) {
	r.Verdicts = nil
	for _, t := range targets {
		v := Verdict{Target: t.text, Limit: t.limit, AtLeast: t.atLeast, Outcome: Unknown}
		if leases >= t.leases {
			v.Got = r.evaluate(t)
			v.Outcome = outcome(t, v.Got)
		}
		r.Verdicts = append(r.Verdicts, v)
	}
}

func (r *Results) evaluate(t target) loadgen.Summary {
	value := r.Rounds(t.value.workload, t.value.system, t.value.metric.Name)
	if t.by == (series{}) {
		return r.Summary(t.value.workload, t.value.system, t.value.metric.Name)
	}
	by := r.Rounds(t.by.workload, t.by.system, t.by.metric.Name)
	if t.byMin && len(by) > 0 {
		for round := range value {
			by[round] = r.Summary(t.by.workload, t.by.system, t.by.metric.Name).Min
		}
	}
	return loadgen.Ratio(value, by)
}

// outcome returns Met or Missed only if the whole confidence interval agrees.
func outcome(t target, got loadgen.Summary) string {
	if got.Rounds == 0 {
		return Unknown
	}
	meets := func(value float64) bool { return value <= t.limit && !t.atLeast || value >= t.limit && t.atLeast }
	switch lowOK, highOK := meets(got.Low), meets(got.High); {
	case lowOK && highOK:
		return Met
	case !lowOK && !highOK:
		return Missed
	default:
		return Undecided
	}
}

func (v Verdict) formatLimit() string {
	if v.AtLeast {
		return fmt.Sprintf("at least %s", formatNumber(v.Limit))
	}
	return fmt.Sprintf("at most %s", formatNumber(v.Limit))
}
