package suite

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/loadgen"
)

// pattern is a named way to use locks.
type pattern struct {
	name, description string
	plan              loadgen.Plan // without workers, prefix and times
}

const holdTime = 2 * time.Millisecond

var (
	ownKeys  = pattern{"own", "on uncontended keys", loadgen.Plan{Keys: loadgen.Own}}
	oneKey   = pattern{"one", "on one key", loadgen.Plan{Keys: loadgen.One}}
	manyKeys = pattern{"many", "acquiring 16 uncontended keys at once", loadgen.Plan{Keys: loadgen.Many}}
)

// pairs measures the throughput and latency of acquire/release pairs, with
// workers spread evenly over the pools.
func pairs(k pattern, workers int) Workload {
	name := fmt.Sprintf("%s-%d", k.name, workers)
	return Workload{
		Name:        name,
		Description: fmt.Sprintf("%s %s", plural(workers, "worker"), k.description),
		Workers:     workers,
		Measure: func(ctx context.Context, t Trial) (Values, error) {
			plan := k.plan
			plan.Workers = workers
			plan.Prefix = t.key(name)
			plan.Warmup, plan.Duration = t.Warmup, t.Duration
			return measurePairs(ctx, t.Cluster.Pools(), plan)
		},
	}
}

func measurePairs(ctx context.Context, pools []driver.Pool, plan loadgen.Plan) (Values, error) {
	result, err := Run(ctx, pools, plan)
	for retry := 0; err == nil && result.Pairs == 0 && retry < slowRetries; retry++ {
		plan.Duration *= slowFactor
		result, err = Run(ctx, pools, plan)
	}
	if err != nil {
		return nil, err
	}
	return valuesOf(result, plan)
}

// Own returns the workload in which each worker uses its own keys.
func Own(workers int) Workload { return pairs(ownKeys, workers) }

// likeOwn returns a workload that differs from Own in one respect, and shares its rounds.
func likeOwn(family, difference string, workers int, plan loadgen.Plan) Workload {
	description := ownKeys.description + ", " + difference
	return pairs(pattern{family, description, plan}, workers).comparedWith(Own(workers).Name)
}

func withHold(workers int) Workload {
	return likeOwn("hold", fmt.Sprint("holding each for ", holdTime), workers, loadgen.Plan{Hold: holdTime})
}

func withTLS(workers int) Workload {
	w := likeOwn("tls", "with mutual TLS", workers, loadgen.Plan{})
	w.TLS = true
	return w
}

func withAsyncRelease(workers int) Workload {
	w := likeOwn("async", "with ReleaseAsync", workers, loadgen.Plan{Async: true})
	w.Systems = membersAndClients
	return w
}

func plural(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// Run executes a plan on all pools concurrently. If there are fewer workers than
// pools, it runs them on each pool in turn, so that the result does not depend on
// which member is the leader.
func Run(ctx context.Context, pools []driver.Pool, plan loadgen.Plan) (loadgen.Result, error) {
	if plan.Workers >= len(pools) {
		return runConcurrently(ctx, pools, plan.Split(len(pools)))
	}
	plan.Warmup /= time.Duration(len(pools))
	plan.Duration /= time.Duration(len(pools))
	var sum loadgen.Result
	for _, pool := range pools {
		result, err := runConcurrently(ctx, []driver.Pool{pool}, []loadgen.Plan{plan})
		if err != nil {
			return loadgen.Result{}, err
		}
		// The same workers run on every pool, so add up their counts.
		counts := sum.WorkerPairs
		sum.Append(result)
		if counts != nil {
			for i, n := range result.WorkerPairs {
				counts[i] += n
			}
			sum.WorkerPairs = counts
		}
	}
	return sum, nil
}

// runConcurrently runs plans[i] on pools[i] and merges the results. It fails if the holds that
// they recorded overlap.
func runConcurrently(ctx context.Context, pools []driver.Pool, plans []loadgen.Plan) (loadgen.Result, error) {
	err := forEachPool(pools, func(i int, s driver.Pool) error { return s.Prepare(ctx, plans[i].Workers) })
	if err != nil {
		return loadgen.Result{}, err
	}
	results := make([]loadgen.Result, len(pools))
	err = forEachPool(pools, func(i int, s driver.Pool) (err error) {
		results[i], err = s.Run(ctx, plans[i])
		return err
	})
	if err != nil {
		return loadgen.Result{}, err
	}
	var sum loadgen.Result
	for _, result := range results {
		sum.Merge(result)
	}
	return sum, loadgen.CheckExclusion(sum.Holds)
}

// forEachPool calls do concurrently for every pool and joins the errors.
func forEachPool(pools []driver.Pool, do func(int, driver.Pool) error) error {
	errs := make(chan error, len(pools))
	for i, pool := range pools {
		go func() { errs <- do(i, pool) }()
	}
	var all []error
	for range pools {
		all = append(all, <-errs)
	}
	return errors.Join(all...)
}

// If no pair completed, the measurement is repeated up to slowRetries times, each time
// slowFactor times as long.
const (
	slowFactor  = 5
	slowRetries = 3
)

var errNoPair = errors.New("no pair completed during the measurement: increase -for")

func valuesOf(t loadgen.Result, plan loadgen.Plan) (Values, error) {
	if t.Pairs == 0 {
		return nil, errNoPair
	}
	v := Values{}
	v.set(PairsPerSecond, t.PerSecond())
	v.setTime(AcquireP50, t.Acquire.Quantile(0.5))
	v.setTime(AcquireP99, t.Acquire.Quantile(0.99))
	v.setTime(AcquireP999, t.Acquire.Quantile(0.999))
	v.setTime(ReleaseP50, t.Release.Quantile(0.5))
	v.setTime(ReleaseP99, t.Release.Quantile(0.99))
	v.setTime(ReleaseP999, t.Release.Quantile(0.999))
	if plan.Contended {
		v.setTime(LongestWait, t.Acquire.Quantile(1))
	}
	if plan.Keys == loadgen.One {
		v.set(MaxWorkerPairs, float64(slices.Max(t.WorkerPairs)))
		v.set(MinWorkerPairs, float64(slices.Min(t.WorkerPairs)))
	}
	return v, nil
}
