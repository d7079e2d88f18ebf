package workload

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/loadgen"
)

// keyPattern is a named key access pattern.
type keyPattern struct {
	name, description string
	keys              loadgen.Keys
}

var (
	ownKeys  = keyPattern{"own", "on uncontended keys", loadgen.Own}
	oneKey   = keyPattern{"one", "on one key", loadgen.One}
	manyKeys = keyPattern{"many", "acquiring 16 uncontended keys at once", loadgen.Many}
	rwKey    = keyPattern{"rw", "on one read-write lock, 90% reads", loadgen.ReadWrite}
)

// pairs measures the throughput and latency of acquire/release pairs, with
// workers spread evenly over the pools.
func pairs(k keyPattern, workers int) Workload {
	name := fmt.Sprintf("%s-%d", k.name, workers)
	return Workload{
		Name:        name,
		Description: fmt.Sprintf("%s %s", plural(workers, "worker"), k.description),
		Workers:     workers,
		Measure: func(ctx context.Context, t Trial) (Values, error) {
			plan := loadgen.Plan{Workers: workers, Keys: k.keys, Prefix: t.key(name), Warmup: t.Warmup, Duration: t.Duration}
			return measurePairs(ctx, t.Cluster.Pools(), plan)
		},
	}
}

func measurePairs(ctx context.Context, pools []driver.Pool, plan loadgen.Plan) (Values, error) {
	result, err := Run(ctx, pools, plan)
	if errors.Is(err, errors.ErrUnsupported) {
		return nil, &UnsupportedError{"the driver does not have this kind of lock"}
	}
	for retry := 0; err == nil && result.Pairs == 0 && retry < slowRetries; retry++ {
		plan.Duration *= slowFactor
		result, err = Run(ctx, pools, plan)
	}
	if err != nil {
		return nil, err
	}
	return valuesOf(result, plan.Keys)
}

// Own returns the workload in which each worker uses its own keys.
func Own(workers int) Workload { return pairs(ownKeys, workers) }

// onLeader is like own-1, but uses only the leader's pool. This is the best case for
// a member, and therefore the strictest comparison for a client.
func onLeader() Workload {
	const name = "on-leader"
	return Workload{
		Name:        name,
		Description: "1 worker that runs on or connects to the leader",
		Measure: func(ctx context.Context, t Trial) (Values, error) {
			cluster, ok := t.Cluster.(driver.LeaderKiller)
			if !ok {
				return nil, &UnsupportedError{"not replicated"}
			}
			plan := loadgen.Plan{Workers: 1, Keys: loadgen.Own, Prefix: t.key(name), Warmup: t.Warmup, Duration: t.Duration}
			leader, err := cluster.Leader(ctx, plan.Prefix) // groups with the same replicas have the same leader
			if err != nil {
				return nil, err
			}
			return measurePairs(ctx, t.Cluster.Pools()[leader:leader+1], plan)
		},
	}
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

// runConcurrently runs plans[i] on pools[i] and merges the results.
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
	return sum, nil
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

func valuesOf(t loadgen.Result, keys loadgen.Keys) (Values, error) {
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
	if keys == loadgen.One {
		v.set(MaxWorkerPairs, float64(slices.Max(t.WorkerPairs)))
		v.set(MinWorkerPairs, float64(slices.Min(t.WorkerPairs)))
	}
	return v, nil
}
