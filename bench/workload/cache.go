package workload

import (
	"context"
	"fmt"
	"time"

	"github.com/palisade-go/palisade/bench/loadgen"
)

// cached is like own-1, with lock caching.
func cached() Workload {
	const name = "cached-1"
	return Workload{
		Name:        name,
		Description: "1 worker that re-acquires cached keys, without a commit",
		Systems:     membersAndClients,
		Measure: func(ctx context.Context, t Trial) (Values, error) {
			return measurePairs(ctx, t.Cluster.Pools(), loadgen.Plan{Workers: 1, Prefix: t.key(name), Warmup: t.Warmup, Duration: t.Duration, Cache: true})
		},
	}
}

// recall lets each pool in turn acquire keys that the next pool has cached.
func recall() Workload {
	const name = "cached-recall"
	return Workload{
		Name:        name,
		Description: "first acquire of a key that another process has cached",
		Systems:     membersAndClients,
		Measure: func(ctx context.Context, t Trial) (Values, error) {
			var sum loadgen.Result
			pools := t.Cluster.Pools()
			for i, pool := range pools {
				plan := loadgen.Plan{Workers: 1, Keys: loadgen.Unique, Prefix: t.key(fmt.Sprint(name, i)), Iterations: 30, Duration: time.Minute, Cache: true}
				if _, err := measurePairs(ctx, pools[(i+1)%len(pools):][:1], plan); err != nil {
					return nil, err
				}
				plan.Cache = false
				result, err := pool.Run(ctx, plan)
				if err != nil {
					return nil, err
				}
				sum.Append(result)
			}
			v, err := valuesOf(sum, loadgen.Unique)
			delete(v, PairsPerSecond.Name) // the plan ends early
			return v, err
		},
	}
}
