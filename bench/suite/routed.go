package suite

import (
	"context"
	"fmt"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/loadgen"
)

// LocalCalls is the share of routed calls whose worker runs in the member that owns the key.
var LocalCalls = Metric{"local calls", "%", false}

// RoutedWorkers lists the numbers of workers of the routed, locked and update workloads.
var RoutedWorkers = []int{1, 16, 256}

// routedWorkloads returns the workloads that compare routed calls with a lock for each call.
//
// The empty calls share the rounds of Own. That is the best case for a lock, because its workers
// never wait for etcd's timer or for Redis's next attempt.
func routedWorkloads() []Workload {
	var list []Workload
	for _, workers := range RoutedWorkers {
		own := Own(workers).Name
		update := fmt.Sprintf("update-%d-", workers)
		routedUpdate := update + "routed"
		list = append(list,
			calls(fmt.Sprint("routed-", workers), "empty routed calls", workers, driver.RoutedCount).comparedWith(own),
			locked(workers).comparedWith(own),
			calls(routedUpdate, "routed updates with DoConcurrent", workers, driver.RoutedUpdate),
			calls(update+"lock", "updates, each under a new lease with Fence", workers, driver.LockedUpdate).comparedWith(routedUpdate),
			calls(update+"advisory", "updates, each under an advisory lock", workers, driver.AdvisoryUpdate).comparedWith(routedUpdate),
		)
	}
	return list
}

// accountPlan returns a plan in which each worker draws one account at a time.
func accountPlan(t Trial, workers int) loadgen.Plan {
	return loadgen.Plan{
		Workers:  workers,
		Keys:     loadgen.Accounts,
		SetSize:  1,
		Prefix:   t.key("account"),
		Warmup:   t.Warmup,
		Duration: t.Duration,
	}
}

// locked returns the workload that takes a lock for each empty call.
func locked(workers int) Workload {
	return Workload{
		Name:        fmt.Sprint("locked-", workers),
		Description: fmt.Sprintf("%s on %d accounts: a lock for each empty call", plural(workers, "worker"), loadgen.AccountCount),
		Systems:     []string{"palisade", "etcd", "redis"},
		Workers:     workers,
		Measure: func(ctx context.Context, t Trial) (Values, error) {
			plan := accountPlan(t, workers)
			plan.Contended = true
			return measurePairs(ctx, t.Cluster.Pools(), plan)
		},
	}
}

// calls returns a workload in which a whole call counts as a pair, and its time as an acquire.
func calls(name, description string, workers int, call driver.Call) Workload {
	return Workload{
		Name:        name,
		Description: fmt.Sprintf("%s on %d accounts: %s", plural(workers, "worker"), loadgen.AccountCount, description),
		Systems:     membersOnly,
		Workers:     workers,
		Routed:      true,
		Measure: func(ctx context.Context, t Trial) (Values, error) {
			return measureCalls(ctx, t, workers, call)
		},
	}
}

func measureCalls(ctx context.Context, t Trial, workers int, call driver.Call) (Values, error) {
	plan := accountPlan(t, workers)
	if call.IsUpdate() {
		if reason := (driver.Postgres{}).Missing(); reason != "" {
			return nil, &UnsupportedError{"PostgreSQL: " + reason}
		}
		// With new keys in each round, most calls of Fence would have to insert a row.
		plan.Prefix = "account"
	}
	caller := t.Cluster.(driver.Caller)
	if err := caller.SelectCall(ctx, call); err != nil {
		return nil, err
	}
	v, err := measurePairs(ctx, t.Cluster.Pools(), plan)
	if err != nil {
		return nil, err
	}
	local, err := caller.CheckCalls(ctx, call)
	if err != nil {
		return nil, err
	}
	for _, m := range []Metric{ReleaseP50, ReleaseP99, ReleaseP999} {
		delete(v, m.Name)
	}
	if call.IsRouted() {
		v.set(LocalCalls, 100*local)
	}
	return v, nil
}
