package suite

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/loadgen"
)

// LocalCalls is the share of routed calls whose worker runs in the member that owns the key.
var LocalCalls = Metric{"local calls", "%", false}

// RoutedWorkers lists the numbers of workers of the routed and locked workloads.
var RoutedWorkers = []int{1, 16, 256}

// RoutedFlood is the name of the workload that measures locks during a flood of empty calls.
const RoutedFlood = "routed-flood"

// largeCallWorkers is the most workers that send a megabyte each.
const largeCallWorkers = 16

// LinkDelay is the delay of each link in the remote workloads, in each direction.
const LinkDelay = 500 * time.Microsecond

// A CallLoad is a number of workers, and the accounts that they call.
type CallLoad struct {
	Workers int
	// Hot makes all workers call one account, instead of drawing from all.
	Hot bool
}

// UpdateLoads lists the loads of the update and remote workloads.
var UpdateLoads = []CallLoad{{Workers: 1}, {Workers: 16}, {Workers: 256}, {Workers: 16, Hot: true}}

// Name returns the name of the workload in a family that makes call under this load.
func (l CallLoad) Name(family string, call driver.Call) string {
	if l.Hot {
		return fmt.Sprintf("%s-hot-%s", family, call)
	}
	return fmt.Sprintf("%s-%d-%s", family, l.Workers, call)
}

func (l CallLoad) String() string {
	accounts := loadgen.AccountCount
	if l.Hot {
		accounts = 1
	}
	return plural(l.Workers, "worker") + " on " + plural(accounts, "account")
}

// routedWorkloads returns the workloads that compare routed calls with a lock for each call.
//
// The empty calls share the rounds of Own. That is the best case for a lock, because its workers
// never wait for etcd's timer or for Redis's next attempt.
func routedWorkloads() []Workload {
	var list []Workload
	for _, workers := range RoutedWorkers {
		own := Own(workers).Name
		routed := calls(fmt.Sprint("routed-", workers), "empty routed calls", CallLoad{Workers: workers}, driver.RoutedCount)
		list = append(list, routed.comparedWith(own), locked(workers).comparedWith(own))
	}
	list = append(list, callFlood(RoutedFlood, driver.RoutedCount))
	return slices.Concat(list, callVariants(), updates("update", 0), updates("remote", LinkDelay))
}

// callVariants returns the workloads that differ from those of empty routed calls in one respect,
// and share their rounds.
func callVariants() []Workload {
	var list []Workload
	for _, workers := range RoutedWorkers {
		load := CallLoad{Workers: workers}
		withTLS := calls(load.Name("calls", "tls"), "empty routed calls with mutual TLS", load, driver.RoutedCount)
		withTLS.TLS = true
		variants := []Workload{withTLS, withArgument(load, driver.KilobyteCount)}
		if workers <= largeCallWorkers {
			variants = append(variants, withArgument(load, driver.MegabyteCount))
		}
		for _, w := range variants {
			list = append(list, w.comparedWith(Own(workers).Name))
		}
	}
	return append(list, callFlood("calls-flood-1mb", driver.MegabyteCount).comparedWith(RoutedFlood))
}

func withArgument(load CallLoad, call driver.Call) Workload {
	return calls(load.Name("calls", call), fmt.Sprint("routed calls with an argument of ", call), load, call)
}

// callFlood returns a workload that measures one client's locks while the members make calls as
// fast as they can. It fails if a member loses a partition.
func callFlood(name string, call driver.Call) Workload {
	load := CallLoad{Workers: slices.Max(RoutedWorkers)}
	if call == driver.MegabyteCount {
		load.Workers = largeCallWorkers
	}
	measure := func(ctx context.Context, t Trial) (Values, error) {
		flood := t
		flood.Duration = t.Flood + 2*noisyWarmup // outlasts the client's pairs
		var flooding errgroup.Group
		var calls Values
		flooding.Go(func() (err error) {
			calls, err = measureCalls(ctx, flood, load, call)
			return err
		})
		v, err := measureNoisy(ctx, t.Cluster.(driver.Caller).Tenants(), "", t.key(name), t.Flood)
		if err := errors.Join(err, flooding.Wait()); err != nil {
			return nil, err
		}
		v.set(FloodCompleted, calls[PairsPerSecond.Name])
		return v, nil
	}
	return Workload{
		Name:        name,
		Description: fmt.Sprintf("a client runs %d pairs/s, while %v make routed calls of the kind %s", noisyPairsPerSecond, load, call),
		Systems:     membersOnly,
		Routed:      true,
		Long:        true,
		Measure:     measure,
	}
}

// updates returns a family of workloads that update rows, over links with the given delay. Those
// with the same load share their rounds.
func updates(family string, delay time.Duration) []Workload {
	kinds := []struct {
		call        driver.Call
		description string
	}{
		{driver.ColumnUpdate, "routed updates with a fence column"},
		{driver.RoutedUpdate, "routed updates with DoConcurrent"},
		{driver.LockedUpdate, "updates, each under a new lease with Fence"},
		{driver.AdvisoryUpdate, "updates, each under an advisory lock"},
	}
	var list []Workload
	for _, load := range UpdateLoads {
		for _, kind := range kinds {
			w := calls(load.Name(family, kind.call), kind.description, load, kind.call)
			w.Delay = delay
			if delay > 0 {
				w.Description += fmt.Sprintf(", with %v on every link in each direction", delay)
			}
			list = append(list, w.comparedWith(load.Name(family, driver.ColumnUpdate)))
		}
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
		Description: fmt.Sprintf("%v: a lock for each empty call", CallLoad{Workers: workers}),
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
func calls(name, description string, load CallLoad, call driver.Call) Workload {
	return Workload{
		Name:        name,
		Description: fmt.Sprintf("%v: %s", load, description),
		Systems:     membersOnly,
		Workers:     load.Workers,
		Routed:      true,
		Measure: func(ctx context.Context, t Trial) (Values, error) {
			return measureCalls(ctx, t, load, call)
		},
	}
}

func measureCalls(ctx context.Context, t Trial, load CallLoad, call driver.Call) (Values, error) {
	plan := accountPlan(t, load.Workers)
	if call.IsUpdate() {
		if reason := (driver.Postgres{}).Missing(); reason != "" {
			return nil, &UnsupportedError{"PostgreSQL: " + reason}
		}
		plan.Prefix = driver.UpdatePrefix
	}
	if load.Hot {
		plan.Keys = loadgen.One
		plan.Prefix = loadgen.AccountKey(plan.Prefix, 0)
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
