package suite

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/loadgen"
)

// The metrics of the noisy workloads.
var (
	LeasesLost     = Metric{"leases lost", "", false}
	NewClient      = Metric{"new client's first lock", "ms", false}
	PairP50        = Metric{"pair p50 without backlog", "ms", false}
	PairP99        = Metric{"pair p99 without backlog", "ms", false}
	FloodCompleted = Metric{"flood: operations/s", "1/s", true}
	FloodFailed    = Metric{"flood: errors/s", "1/s", false}
)

// NoisyQuiet is the name of the noisy workload that has no flood.
const NoisyQuiet = "noisy-quiet"

const (
	noisyPairsPerSecond = 50

	// noisyTTL is the shortest TTL that Palisade's defaults allow. A turn lasts longer, so the
	// lease survives only if it is renewed during the flood.
	noisyTTL = 4 * time.Second

	// noisyWarmup lets the flood open its connections, and the cluster finish the previous turn.
	noisyWarmup = time.Second
)

// noisyWorkloads returns the quiet case and one workload for each flood.
func noisyWorkloads() []Workload {
	list := []Workload{noisy(NoisyQuiet, "alone", "")}
	for _, kind := range []driver.Flood{
		driver.FloodAcquires, driver.FloodReads, driver.FloodWatches, driver.FloodConnections, driver.FloodLists, driver.FloodAttaches,
		driver.FloodBatches,
	} {
		w := noisy("noisy-"+string(kind), "while another service floods the cluster with "+string(kind), kind)
		if kind == driver.FloodLists || kind == driver.FloodAttaches || kind == driver.FloodBatches {
			w.Systems = []string{"clients"}
		}
		list = append(list, w)
	}
	return list
}

// noisy measures a light load next to a flood, or without one if kind is empty.
func noisy(name, situation string, kind driver.Flood) Workload {
	return Workload{
		Name:        name,
		Description: fmt.Sprintf("one service runs %d pairs/s with mutual TLS, %s", noisyPairsPerSecond, situation),
		Systems:     []string{"clients", "etcd"},
		Comparison:  NoisyQuiet,
		TLS:         true,
		Long:        true,
		Measure: func(ctx context.Context, t Trial) (Values, error) {
			c, ok := t.Cluster.(driver.Sharer)
			if !ok {
				return nil, &UnsupportedError{"floods not supported"}
			}
			return measureNoisy(ctx, c, kind, t.key(name), t.Flood)
		},
	}
}

func measureNoisy(ctx context.Context, c driver.Sharer, kind driver.Flood, key string, duration time.Duration) (v Values, err error) {
	holder, err := c.Dial(ctx, noisyTTL)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, holder.Close()) }()
	if err := holder.Acquire(ctx, []string{key + "/held"}); err != nil {
		return nil, err
	}
	pool := loadgen.NewPool(func(ctx context.Context) (loadgen.Locker, error) { return c.Dial(ctx, driver.TTL) })
	defer func() { err = errors.Join(err, pool.Close()) }()
	plan := loadgen.Plan{Workers: 1, Keys: loadgen.Own, Prefix: key, Duration: noisyWarmup / 5}
	if _, err := pool.Run(ctx, plan); err != nil { // connects, and opens the sessions
		return nil, err
	}

	var flooder driver.Flooder
	if kind != "" {
		if flooder, err = c.StartFlood(ctx, kind); err != nil {
			return nil, err
		}
	}
	plan.Interval = time.Second / noisyPairsPerSecond
	plan.Warmup = noisyWarmup
	plan.Duration = duration
	plan.IgnoreErrors = true
	result, err := pool.Run(ctx, plan)
	v = noisyValues(result)
	elapsed, lockErr := timeFirstLock(ctx, c, key+"/new")
	err = errors.Join(err, lockErr)
	v.setTime(NewClient, elapsed)
	if holder.Release(ctx) != nil {
		v.set(LeasesLost, 1)
	}
	if flooder != nil {
		flood, stopErr := flooder.Stop(ctx)
		err = errors.Join(err, stopErr)
		v.set(FloodCompleted, float64(flood.Completed)/flood.Duration.Seconds())
		v.set(FloodFailed, float64(flood.Failed)/flood.Duration.Seconds())
	}
	return v, err
}

func noisyValues(r loadgen.Result) Values {
	v := Values{}
	v.set(PairsPerSecond, r.PerSecond())
	v.set(FailedPairs, float64(r.Failures))
	v.set(LeasesLost, 0)
	v.setTime(LongestPause, r.LongestPause)
	if r.Pairs == 0 {
		// Every pair took longer than the turn, which is a lower bound.
		v.setTime(AcquireP50, r.Duration)
		v.setTime(AcquireP99, r.Duration)
		return v
	}
	v.setTime(AcquireP50, r.Acquire.Quantile(0.5))
	v.setTime(AcquireP99, r.Acquire.Quantile(0.99))
	v.setTime(PairP50, r.Pair.Quantile(0.5))
	v.setTime(PairP99, r.Pair.Quantile(0.99))
	return v
}

// timeFirstLock returns how long a new client takes to connect and get a lock. It fails after a
// minute.
func timeFirstLock(ctx context.Context, c driver.Sharer, key string) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	start := time.Now()
	client, err := c.Dial(ctx, driver.TTL)
	if err != nil {
		return 0, err
	}
	err = client.Acquire(ctx, []string{key})
	elapsed := time.Since(start)
	return elapsed, errors.Join(err, client.Close())
}
