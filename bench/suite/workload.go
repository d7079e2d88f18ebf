// Package suite defines the benchmark's workloads and the metrics they report.
package suite

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
)

// Workload is one benchmark scenario.
type Workload struct {
	// Name identifies the workload in the -only flag.
	Name string
	// Description is the heading of its result table.
	Description string
	// Systems names the systems that run the workload. Nil selects all.
	Systems []string
	// Comparison is the name of another workload whose rounds this one joins, because a
	// target compares the two. Both must have the same Long, and neither may be Exclusive.
	Comparison string
	// Workers is the number of workers, if each runs pairs back to back.
	Workers int
	// Groups is the number of Raft groups. Zero selects the system's default.
	Groups int
	// Members and ClientProcesses size the cluster; see driver.Config.
	Members, ClientProcesses int
	// TLS, ClientPerWorker, Routed, Delay and LogBandwidth set those fields of driver.Config.
	TLS             bool
	ClientPerWorker bool
	Routed          bool
	Delay           time.Duration
	LogBandwidth    int
	// Long workloads need seconds for a turn, so they run in fewer rounds.
	Long bool
	// Exclusive workloads run once, on a new cluster, while no other cluster is open.
	Exclusive bool
	// Optional workloads run only if they are selected by their full name.
	Optional bool
	// Saturated is set for the busy workloads whose goroutines keep all processors in use.
	Saturated bool
	// LargeHeap is set for the busy workload whose applications collect garbage. Their collectors
	// compete for the machine's cores, so the time of their requests varies too much for a target.
	LargeHeap bool
	// Measure runs the workload. It returns an *UnsupportedError if the cluster
	// lacks a required capability.
	Measure func(context.Context, Trial) (Values, error)
}

// Config returns the configuration of the workload's cluster, without a directory.
func (w Workload) Config() driver.Config {
	return driver.Config{
		Groups: w.Groups, Members: w.Members, ClientProcesses: w.ClientProcesses,
		TLS: w.TLS, ClientPerWorker: w.ClientPerWorker, Routed: w.Routed, Delay: w.Delay, LogBandwidth: w.LogBandwidth,
	}
}

// ComparisonName is equal for the workloads that take turns in the same rounds.
func (w Workload) ComparisonName() string { return cmp.Or(w.Comparison, w.Name) }

// comparedWith returns w with the given Comparison.
func (w Workload) comparedWith(name string) Workload {
	w.Comparison = name
	return w
}

// membersOnly is the Systems of workloads that need Palisade members.
var membersOnly = []string{"palisade"}

// membersAndClients is the Systems of workloads that need Palisade.
var membersAndClients = []string{"palisade", "clients"}

// Trial holds the cluster and parameters for one measurement.
type Trial struct {
	Cluster driver.Cluster
	// Dir is a directory on the same disk as the cluster's data.
	Dir string
	// Acquire-release pairs are counted for Duration, starting after Warmup.
	Warmup, Duration time.Duration
	// KillAfter is how long the crash workloads run before killing a process.
	// FailoverDuration is the longest duration of the leader workload.
	KillAfter, FailoverDuration time.Duration
	// Flood is the measurement time of a turn of the noisy workloads.
	Flood time.Duration
	// Settle is the delay before measuring an idle cluster or a fixed load.
	Settle time.Duration
	// Idle is the measurement time for an idle cluster or a fixed load.
	Idle time.Duration
	// Leases and Holders are the sizes of the capacity workloads.
	Leases, Holders int
	// BusyDuration and BusyProcs, if not zero, override the measurement time and the GOMAXPROCS of
	// the busy workloads. BusyTTL is the TTL of their leases.
	BusyDuration, BusyTTL time.Duration
	BusyProcs             int
	// Seed is the seed of the run. It is not zero.
	Seed uint64
	// Round is the round number. Lock keys include it so that each round uses
	// different keys.
	Round int
}

func (t Trial) key(name string) string { return fmt.Sprintf("%s/%d", name, t.Round) }

// UnsupportedError reports that a system cannot run a workload.
type UnsupportedError struct{ Reason string }

func (e *UnsupportedError) Error() string { return e.Reason }

// All returns the workloads in run order.
func All() []Workload {
	return slices.Concat([]Workload{
		pairs(ownKeys, 1), pairs(ownKeys, 16), pairs(ownKeys, 256),
		pairs(oneKey, 16), pairs(manyKeys, 16),
		withHold(16), withHold(256), withTLS(16), withTLS(256),
		withAsyncRelease(1), withAsyncRelease(16),
		holderCrash(), leaderCrash(), leaderFreeze(),
		bandwidth(1, false), bandwidth(3, false), bandwidth(3, true),
		delayed(onLeaderOnly, 1), delayed(onLeaderOnly, delayGroups),
		delayed(onFollowerOnly, 1), delayed(onFollowerOnly, delayGroups),
		delayed(onEveryMember, 1), delayed(onEveryMember, delayGroups),
		idle(0), idle(32),
		leases(), listPages(), spares(),
	}, ContentionWorkloads(), routedWorkloads(), fencedWorkloads(), holderWorkloads(), memoryWorkloads(),
		noisyWorkloads(), BusyWorkloads(), []Workload{busyRouted()})
}

// Select returns the workloads in a comma-separated list, or all workloads if the
// list is empty. A name without an exact match selects a family: "own" selects
// own-1, own-16, and so on. Optional workloads need an exact match.
func Select(list string) ([]Workload, error) {
	all := All()
	standard := filter(all, func(w Workload) bool { return !w.Optional })
	if list == "" {
		return standard, nil
	}
	wanted := map[string]bool{}
	for name := range strings.SplitSeq(list, ",") {
		found := filter(all, func(w Workload) bool { return w.Name == name })
		if len(found) == 0 {
			found = filter(standard, func(w Workload) bool { return w.Family() == name })
		}
		if len(found) == 0 {
			return nil, fmt.Errorf("unknown workload %q (available: %s)", name, names(all))
		}
		for _, w := range found {
			wanted[w.Name] = true
		}
	}
	return filter(all, func(w Workload) bool { return wanted[w.Name] }), nil
}

// Family returns the name up to the first hyphen.
func (w Workload) Family() string {
	family, _, _ := strings.Cut(w.Name, "-")
	return family
}

func filter(list []Workload, keep func(Workload) bool) []Workload {
	return slices.DeleteFunc(slices.Clone(list), func(w Workload) bool { return !keep(w) })
}

func names(list []Workload) string {
	var all []string
	for _, w := range list {
		all = append(all, w.Name)
	}
	return strings.Join(all, " ")
}

// Metric describes a measured quantity.
type Metric struct {
	Name           string
	Unit           string
	HigherIsBetter bool
}

// The metrics of all workloads.
var (
	PairsPerSecond = Metric{"pairs/s", "1/s", true}
	AcquireP50     = Metric{"acquire p50", "ms", false}
	AcquireP99     = Metric{"acquire p99", "ms", false}
	AcquireP999    = Metric{"acquire p99.9", "ms", false}
	LongestWait    = Metric{"longest wait", "ms", false}
	ReleaseP50     = Metric{"release p50", "ms", false}
	ReleaseP99     = Metric{"release p99", "ms", false}
	ReleaseP999    = Metric{"release p99.9", "ms", false}
	MaxWorkerPairs = Metric{"max pairs/worker", "", false}
	MinWorkerPairs = Metric{"min pairs/worker", "", true}

	ToNextGrant      = Metric{"to next grant", "ms", false}
	ToNextGrantByTTL = Metric{"to next grant / TTL", "", false}
	LongestPause     = Metric{"longest pause", "ms", false}
	FailedPairs      = Metric{"failed pairs", "", false}

	LogUse = Metric{"busiest log", "% of its bandwidth", false}
	CPU    = Metric{"CPU", "% of a core", false}

	HeapPerLease  = Metric{"heap/lease and replica", "B", false}
	HeapReplica   = Metric{"heap/lease in replica state", "B", false}
	HeapHolder    = Metric{"extra heap/lease on holder", "B", false}
	Renewals      = Metric{"renewal entries/s", "1/s", false}
	FillPerSecond = Metric{"leases acquired/s", "1/s", true}
	Startup       = Metric{"startup", "ms", false}
	Rebuild       = Metric{"rebuild of an empty member", "ms", false}
	LeasesKept    = Metric{"leases kept", "", true}

	Holders         = Metric{"holders", "", true}
	Heap            = Metric{"heap", "MiB", false}
	HeapLargest     = Metric{"largest member heap", "MiB", false}
	HeapPerClient   = Metric{"heap/client", "B", false}
	StacksPerClient = Metric{"stack/client", "B", false}
	CPUByClients    = Metric{"CPU / that with clients", "", false}
	Memory          = Metric{"heap and stacks", "MiB", false}
	MemoryByClients = Metric{"memory / that with clients", "", false}
	GrowthByClients = Metric{"memory per spare / per client", "", false}

	Syncs        = Metric{"syncs/s of the busiest member", "1/s", false}
	Allocation   = Metric{"allocation of the busiest member", "MB/s", false}
	PeakRate     = Metric{"pairs/s at the peak", "1/s", true}
	MemoryBefore = Metric{"largest RSS before the overload", "MiB", false}
	PeakMemory   = Metric{"largest RSS", "MiB", false}

	SyncP50      = Metric{"fdatasync p50", "ms", false}
	SyncP99      = Metric{"fdatasync p99", "ms", false}
	RoundTripP50 = Metric{"round trip p50", "ms", false}
	RoundTripP99 = Metric{"round trip p99", "ms", false}

	RemoteRoundTripP50 = Metric{"remote round trip p50", "ms", false}
)

// Metrics lists all metrics in table order.
var Metrics = []Metric{
	PairsPerSecond, AcquireP50, AcquireP99, AcquireP999, LongestWait, ReleaseP50, ReleaseP99, ReleaseP999, MaxWorkerPairs, MinWorkerPairs,
	LocalCalls,
	ToNextGrant, ToNextGrantByTTL, LongestPause, FailedPairs, LogUse, CPU,
	HeapPerLease, HeapReplica, HeapHolder, Renewals, FillPerSecond, Startup, Rebuild, LeasesKept,
	Holders, Heap, HeapLargest, HeapPerClient, StacksPerClient, Memory, CPUByClients, MemoryByClients, GrowthByClients,
	Syncs, Allocation, PeakRate, MinimumHolds, Connections, MemoryFull, MemoryBefore, PeakMemory,
	FirstPage, FirstPageClient, FirstPageRestart, PageP50, PageP99, PageMax, PageClientP50, PageClientP99, PageClientMax,
	CommitsPerSecond, WriteP50, WriteP99, FailedTransactions,
	LeasesLost, NewClient, PairP50, PairP99, FloodCompleted, FloodFailed,
	Elections, Utilization, RequestP99,
	SyncP50, SyncP99, RoundTripP50, RoundTripP99, RemoteRoundTripP50,
}

// Values maps metric names to measurements.
type Values map[string]float64

func (v Values) set(m Metric, value float64) { v[m.Name] = value }

func (v Values) setMax(m Metric, value float64) { v.set(m, max(v[m.Name], value)) }

// setRatio sets m to a/b. It leaves m unset if b is 0, as the CPU time of a very short run can be.
func (v Values) setRatio(m Metric, a, b float64) {
	if b != 0 {
		v.set(m, a/b)
	}
}

func (v Values) setTime(m Metric, d time.Duration) { v.set(m, Milliseconds(d)) }

// Milliseconds converts d to the unit of all time metrics.
func Milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }
