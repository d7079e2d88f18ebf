package suite

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/process"
)

// shardedCluster is what the workloads in this file need.
type shardedCluster interface {
	driver.LeaderKiller
	driver.Tagger
	driver.Counter
}

var errNoMembers = &UnsupportedError{"measured only for Palisade members"}

// The bandwidth is so low that nine members on two cores wait for their logs and not for the CPU.
const (
	bandwidthMembers = 9
	bandwidthWorkers = 256
	logBandwidth     = 96 << 10 // bytes per second and member
)

// bandwidth measures how throughput grows with the groups if the logs are the bottleneck.
//
// With one group, three of the nine members store every request. With three groups, each member
// stores a third of them, so the throughput could triple. But each process also splits its
// requests over three batches, and every log entry has a fixed size on top of its commands.
// If tagged is set, the keys of each process have a common hash tag, which keeps its batches whole.
func bandwidth(groups int, tagged bool) Workload {
	w := Workload{
		Name: fmt.Sprint("bandwidth-", groups),
		Description: fmt.Sprintf("%d workers on %d members whose logs are limited to %d KiB/s, %s",
			bandwidthWorkers, bandwidthMembers, logBandwidth>>10, plural(groups, "group")),
		Systems:      membersOnly,
		Comparison:   "bandwidth-1",
		Workers:      bandwidthWorkers,
		Groups:       groups,
		Members:      bandwidthMembers,
		LogBandwidth: logBandwidth,
		Measure:      func(ctx context.Context, t Trial) (Values, error) { return measureBandwidth(ctx, t, tagged) },
	}
	if tagged {
		w.Name += "-tags"
		w.Description += ", one hash tag per process"
	}
	return w
}

func measureBandwidth(ctx context.Context, t Trial, tagged bool) (Values, error) {
	c, ok := t.Cluster.(shardedCluster)
	if !ok {
		return nil, errNoMembers
	}
	tags, err := c.Tags(ctx)
	if err != nil {
		return nil, err
	}
	pools := t.Cluster.Pools()
	plans := loadgen.Plan{Workers: bandwidthWorkers, Warmup: t.Warmup, Duration: t.Duration}.Split(len(pools))
	for i := range plans {
		prefix := strings.Repeat("k", len(tags[0])) // keys of equal length need equal space in the log
		if tagged {
			prefix = tags[i%len(tags)]
		}
		plans[i].Prefix = t.key(prefix)
	}

	before, err1 := c.Counters(ctx)
	cpuBefore, err2 := process.CPUTime(t.Cluster.PIDs())
	start := time.Now()
	result, err3 := runConcurrently(ctx, pools, plans)
	elapsed := time.Since(start)
	cpuAfter, err4 := process.CPUTime(t.Cluster.PIDs())
	after, err5 := c.Counters(ctx)
	if err := errors.Join(err1, err2, err3, err4, err5); err != nil {
		return nil, err
	}

	// The CPU use and the use of the busiest log show which of the two is the bottleneck.
	var busiest time.Duration
	for i := range after {
		busiest = max(busiest, after[i].LogBusy-before[i].LogBusy)
	}
	if busiest == 0 {
		return nil, errors.New("the bandwidth limit saw no write to the log")
	}
	v := Values{}
	v.set(PairsPerSecond, result.PerSecond())
	v.set(LogUse, 100*busiest.Seconds()/elapsed.Seconds())
	v.set(CPU, 100*(cpuAfter-cpuBefore).Seconds()/elapsed.Seconds())
	return v, nil
}

const (
	delayGroups = 8
	memberDelay = 15 * time.Millisecond // in each direction
	// delayPairs is the length of an uncontended turn. The median ignores the first pair, which
	// may have to open sessions.
	delayPairs = 5
	// contendedTurns is the length of a contended turn, in short turns.
	contendedTurns = 8
)

// delayWorkers selects where the workers of a delay workload run.
type delayWorkers string

const (
	onLeaderOnly   delayWorkers = "leader"
	onFollowerOnly delayWorkers = "follower"
	onEveryMember  delayWorkers = "contended"
)

// delayed measures one acquire of a key in each of the first groups, between distant members.
// With one group that is Acquire, and otherwise AcquireAll.
func delayed(where delayWorkers, groups int) Workload {
	workers := fmt.Sprint("1 worker on a ", where, " acquires")
	if where == onEveryMember {
		workers = "1 worker on each member contends for"
	}
	name := fmt.Sprintf("delay-%s-%d", where, groups)
	return Workload{
		Name:        name,
		Description: fmt.Sprintf("%s one key in %d of %d groups, with %v between members", workers, groups, delayGroups, memberDelay),
		Systems:     membersOnly,
		Comparison:  fmt.Sprintf("delay-%s-1", where),
		Groups:      delayGroups,
		Delay:       memberDelay,
		Long:        where == onEveryMember,
		Measure: func(ctx context.Context, t Trial) (Values, error) {
			c, ok := t.Cluster.(shardedCluster)
			if !ok {
				return nil, errNoMembers
			}
			tags, err := c.Tags(ctx)
			if err != nil {
				return nil, err
			}
			plan := loadgen.Plan{Keys: loadgen.Listed}
			for _, tag := range tags[:groups] {
				plan.List = append(plan.List, tag+t.key(name))
			}
			pools := t.Cluster.Pools()
			if where == onEveryMember {
				plan.Workers = len(pools)
				plan.Warmup, plan.Duration = contendedTurns*t.Warmup, contendedTurns*t.Duration
				return measurePairs(ctx, pools, plan)
			}
			member, err := c.Leader(ctx, plan.List[0])
			if err != nil {
				return nil, err
			}
			if where == onFollowerOnly {
				member = (member + 1) % len(pools)
			}
			plan.Workers, plan.Iterations, plan.Duration = 1, delayPairs, time.Minute
			result, err := Run(ctx, pools[member:member+1], plan)
			if err != nil {
				return nil, err
			}
			v := Values{}
			v.setTime(AcquireP50, result.Acquire.Quantile(0.5))
			v.setTime(ReleaseP50, result.Release.Quantile(0.5))
			return v, nil
		},
	}
}
