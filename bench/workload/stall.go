package workload

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/process"
)

// The metrics of the stall workloads. Each is the longest acquire or release of a worker on any
// member. Releases count because a delay hits whichever call is in progress.
var (
	StallQuiet   = stallMetric("quiet")
	StallList    = stallMetric("list")
	StallInspect = stallMetric("inspect")
	StallAttach  = stallMetric("attach")
	StallRelease = stallMetric("release")
)

func stallMetric(operation string) Metric { return Metric{"slowest call: " + operation, "ms", false} }

const (
	// stallPause is the delay after each pair, which leaves the CPU to the operation.
	stallPause = 2 * time.Millisecond
	// stallPairs is how many pairs a worker runs before it checks whether the operation has ended. A
	// time limit would leave out a slow pair that crosses it.
	stallPairs = 200
	// stallWarmup lets the workers start before the operation.
	stallWarmup = 100 * time.Millisecond

	// The sizes of stall-queue, for a million Trial.Leases.
	queuedRequests = 30_000
	inspectors     = 450
)

// stallWorkloads measures how long the operations of one client delay unrelated acquires. All
// keys are in one group. A workload fails if a member loses a lease that has the shortest TTL.
func stallWorkloads() []Workload {
	leases := stall("stall-leases", "a client that has many leases lists them, inspects a long queue, reconnects, and unblocks many readers",
		func(ctx context.Context, c driver.Staller, t Trial) ([]driver.Operation, func() error, error) {
			return c.ManyLeases(ctx, t.Leases, t.Waiters)
		})
	queue := stall("stall-queue", fmt.Sprintf("%d clients inspect a key on which %d requests of 128 keys wait", inspectors, queuedRequests),
		func(ctx context.Context, c driver.Staller, t Trial) ([]driver.Operation, func() error, error) {
			scale := func(n int) int { return max(1, n*t.Leases/1_000_000) }
			return c.LongQueue(ctx, scale(queuedRequests), scale(inspectors))
		})
	queue.TLS = true
	return []Workload{leases, queue}
}

func stall(name, situation string, build func(context.Context, driver.Staller, Trial) ([]driver.Operation, func() error, error)) Workload {
	return Workload{
		Name:        name,
		Description: "delay of unrelated pairs while " + situation,
		Systems:     membersOnly,
		Groups:      1,
		Exclusive:   true,
		Measure: func(ctx context.Context, t Trial) (v Values, err error) {
			c, ok := t.Cluster.(driver.Staller)
			if !ok {
				return nil, &UnsupportedError{"large states not supported"}
			}
			operations, stop, err := build(ctx, c, t)
			if err != nil {
				return nil, err
			}
			defer func() { err = errors.Join(err, stop()) }()
			if err := c.HoldOnMembers(ctx, t.key(name+"/held"), noisyTTL); err != nil {
				return nil, err
			}
			quiet := driver.Operation{Name: "quiet", Run: func(ctx context.Context) error { return sleep(ctx, t.Idle/5) }}
			v = Values{}
			for _, op := range append([]driver.Operation{quiet}, operations...) {
				if err := waitIdle(ctx, t.Settle); err != nil {
					return nil, err
				}
				slowest, err := slowestCall(ctx, c.Pools(), t.key(name), op)
				if err != nil {
					return nil, fmt.Errorf("%s: %w", op.Name, err)
				}
				v.setTime(stallMetric(op.Name), slowest)
			}
			return v, c.CheckHeld(ctx)
		},
	}
}

// waitIdle waits until the members and this process use little CPU time, but no longer than limit.
// Building the state leaves garbage and compactions, which must not count against an operation.
func waitIdle(ctx context.Context, limit time.Duration) error {
	const interval, maxUse = time.Second, 100 * time.Millisecond
	pids := []int{os.Getpid()} // the members are its descendants
	for start := time.Now(); time.Since(start) < limit; {
		before, err := process.CPUTime(pids)
		if err != nil {
			return err
		}
		if err := sleep(ctx, interval); err != nil {
			return err
		}
		after, err := process.CPUTime(pids)
		if err != nil || after-before <= maxUse {
			return err
		}
	}
	return nil
}

// slowestCall runs op while one worker in each pool runs pairs on its own key.
func slowestCall(ctx context.Context, pools []driver.Pool, key string, op driver.Operation) (longest time.Duration, err error) {
	type poolResult struct {
		longest time.Duration
		err     error
	}
	opDone, finish := context.WithCancel(ctx)
	defer finish()
	results := make(chan poolResult, len(pools))
	for i, pool := range pools {
		go func() {
			var r poolResult
			plan := loadgen.Plan{Workers: 1, First: i, Keys: loadgen.Own, Prefix: key, Iterations: stallPairs, Duration: time.Hour, Pause: stallPause}
			for r.err == nil && opDone.Err() == nil {
				var turn loadgen.Result
				turn, r.err = pool.Run(ctx, plan)
				r.longest = max(r.longest, turn.Acquire.Quantile(1), turn.Release.Quantile(1))
			}
			results <- r
		}()
	}
	if err = sleep(ctx, stallWarmup); err == nil {
		err = op.Run(ctx)
	}
	finish()
	for range pools {
		r := <-results
		longest = max(longest, r.longest)
		err = errors.Join(err, r.err)
	}
	return longest, err
}
