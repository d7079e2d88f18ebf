package suite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/process"
)

// The metrics of the busy workloads.
var (
	Elections   = Metric{"elections", "", false}
	Utilization = Metric{"utilization", "% of GOMAXPROCS", false}
	RequestP99  = Metric{"request p99", "ms", false}
)

const (
	busyProcs          = 2
	busyPairsPerSecond = 20
	busyRequestTime    = 5 * time.Millisecond
	// Applications without other requests serve empty ones, which only wait for the scheduler.
	emptyRequestsPerSecond = 100

	// A turn lasts busyTurn by default. With manyGoroutines or more it lasts one TTL, so that a
	// lease survives only if it is renewed under the load.
	busyTurn       = 4 * time.Second
	manyGoroutines = 100

	largeHeapBytes    = 256 << 20
	largeRequestBytes = 2 << 20
)

// busy describes the applications of a busy workload.
type busy struct {
	procs        int     // 0 selects busyProcs
	utilization  float64 // fraction of the processors' time that the requests need
	goroutines   int
	intermittent bool // the goroutines come and go
	independent  bool // at different times in each application
	spin         bool
	holdOnly     bool
	largeHeap    bool
	quota        bool
}

// BusyWorkloads returns the workloads in which the processes that lock also have other work.
func BusyWorkloads() []Workload {
	list := []Workload{
		busy{}.workload("busy-idle", "are idle"),
		busy{utilization: 0.5}.workload("busy-50pct", "are 50% busy with requests"),
		busy{utilization: 0.7}.workload("busy-70pct", "are 70% busy with requests"),
	}
	for _, count := range []int{8, 32, 100, 150, 200, 300, 400, 600, 800} {
		w := busy{goroutines: count}.workload(fmt.Sprint("busy-", count), fmt.Sprintf("compute in %d goroutines", count))
		list = append(list, w)
	}
	return append(list,
		busy{goroutines: 100, holdOnly: true}.workload("busy-100-hold", "compute in 100 goroutines, without taking other keys"),
		busy{goroutines: 100, intermittent: true}.workload("busy-100-together", "start and stop 100 goroutines together"),
		busy{goroutines: 100, intermittent: true, independent: true}.workload("busy-100-independent", "start and stop 100 goroutines independently"),
		busy{utilization: 0.15, largeHeap: true}.workload("busy-gc", "collect garbage in a large heap"),
		busy{utilization: 0.15, quota: true}.workload("busy-quota", "are stopped for part of the time, as by a CPU quota"),
		busy{procs: 1, utilization: 0.3}.workload("busy-30pct", "use 30% of one processor"),
		busy{procs: 1, utilization: 0.3, spin: true}.workload("busy-30pct-spin", "use 30% of one processor, with real CPU work"),
		busy{goroutines: 100, spin: true}.workload("busy-100-spin", "compute in 100 goroutines, with real CPU work"),
	)
}

// busyRouted is like busy-70pct, with an empty routed call in place of each pair.
func busyRouted() Workload {
	w := busy{utilization: 0.7}.workload("busy-70pct-routed", "route calls while they are 70% busy with requests")
	w.Systems = membersOnly
	w.Routed = true
	return w
}

func (b busy) workload(name, activity string) Workload {
	return Workload{
		Name:        name,
		Description: "three applications hold one lease each, and " + activity,
		Systems:     []string{"palisade", "clients", "etcd"},
		Exclusive:   true,
		Optional:    b.goroutines > manyGoroutines || b.holdOnly || b.intermittent,
		Saturated:   b.goroutines > 0,
		LargeHeap:   b.largeHeap,
		Measure:     b.measure,
	}
}

// config returns the configuration of one application.
func (b busy) config(t Trial, index int) driver.ApplicationConfig {
	cfg := driver.ApplicationConfig{Procs: cmp.Or(t.BusyProcs, b.procs, busyProcs), TTL: t.BusyTTL}
	turn := busyTurn
	if b.goroutines >= manyGoroutines {
		turn = cfg.TTL
	}
	cfg.Plan = loadgen.ApplicationPlan{
		Index:             index,
		Duration:          cmp.Or(t.BusyDuration, turn),
		RequestsPerSecond: emptyRequestsPerSecond,
		Goroutines:        b.goroutines,
		Spin:              b.spin,
	}
	if !b.holdOnly {
		cfg.Plan.PairsPerSecond = busyPairsPerSecond
	}
	if b.utilization > 0 {
		cfg.Plan.RequestTime = busyRequestTime
		cfg.Plan.RequestsPerSecond = b.utilization * float64(cfg.Procs) / busyRequestTime.Seconds()
	}
	if b.intermittent {
		cfg.Plan.PeriodSeed = t.Seed
	}
	if b.independent {
		cfg.Plan.PeriodSeed += uint64(index)
	}
	if b.largeHeap {
		cfg.HeapBytes = largeHeapBytes
		cfg.Plan.RequestBytes = largeRequestBytes
	}
	return cfg
}

func (b busy) measure(ctx context.Context, t Trial) (Values, error) {
	host := t.Cluster.(driver.ApplicationHost)
	applications, err := host.Applications(ctx)
	if err != nil {
		return nil, err
	}
	errs := make([]error, len(applications))
	concurrently(len(applications), func(i int) {
		errs[i] = applications[i].Call(ctx, "PrepareApplication", b.config(t, i), &process.Empty{})
	})
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	termsBefore, err := host.Terms(ctx)
	if err != nil {
		return nil, err
	}
	if b.quota {
		stop := limitCPU(process.PIDs(applications))
		defer stop()
	}
	concurrently(len(applications), func(i int) {
		errs[i] = applications[i].Call(ctx, "RunApplication", process.Empty{}, &process.Empty{})
	})
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	replies := make([]driver.ApplicationReply, len(applications))
	concurrently(len(applications), func(i int) {
		errs[i] = applications[i].Call(ctx, "StopApplication", process.Empty{}, &replies[i])
	})
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	termsAfter, err := host.Terms(ctx)
	if err != nil {
		return nil, err
	}
	v := busyValues(replies)
	for group, term := range termsAfter {
		v.setMax(Elections, float64(term-termsBefore[group]))
	}
	return v, nil
}

func busyValues(replies []driver.ApplicationReply) Values {
	var acquire, request loadgen.Histogram
	var failures, lost int
	var utilization float64
	for _, r := range replies {
		acquire.Merge(r.Result.Acquire)
		request.Merge(r.Result.Request)
		failures += r.Result.Failures
		utilization += r.Utilization / float64(len(replies))
		if r.LeaseLost {
			lost++
		}
	}
	v := Values{}
	v.set(LeasesLost, float64(lost))
	v.set(Utilization, 100*utilization)
	v.setTime(RequestP99, request.Quantile(0.99))
	if acquire.Count() > 0 {
		v.setTime(AcquireP50, acquire.Quantile(0.5))
		v.setTime(AcquireP99, acquire.Quantile(0.99))
		v.set(FailedPairs, float64(failures))
	}
	return v
}
