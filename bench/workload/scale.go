package workload

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/process"
)

// The load of the scale workloads is low enough for 12 members to share two cores.
const (
	scaleGroups  = 12
	scaleClients = 24
	scaleLeases  = 48_000 // unless Trial.Leases is lower
	scaleRate    = 120    // pairs per second
)

// Scale returns the workloads that put the same load on clusters of increasing size.
func Scale() (list []Workload) {
	for _, members := range []int{3, 6, 12} {
		list = append(list, Workload{
			Name: fmt.Sprint("scale-", members),
			Description: fmt.Sprintf("the busiest member for each metric, with %d groups of %d replicas; %d clients hold leases and run %d pairs/s in total",
				scaleGroups, driver.Replicas, scaleClients, scaleRate),
			Groups: scaleGroups, Members: members, Clients: scaleClients, Exclusive: true,
			Measure: measureScale,
		})
	}
	return list
}

func measureScale(ctx context.Context, t Trial) (Values, error) {
	c, ok := t.Cluster.(driver.Connector)
	if !ok {
		return nil, errNoConnector
	}
	perClient := min(scaleLeases, t.Leases) / scaleClients
	for i := range scaleClients {
		if err := c.Fill(ctx, i, driver.Load{Prefix: fmt.Sprint("held/", i), Count: perClient, TTL: driver.TTL}); err != nil {
			return nil, err
		}
	}
	// With one worker per client, each log entry is one acquire, release or renewal.
	plan := loadgen.Plan{
		Workers: scaleClients, Keys: loadgen.Unique, Prefix: t.key("scale"), Interval: scaleClients * time.Second / scaleRate,
		Duration: t.Settle, // lets the leaders spread out and the clients follow them
	}
	if _, err := Run(ctx, t.Cluster.Pools(), plan); err != nil {
		return nil, err
	}
	plan.Duration = t.Idle
	// Stats collects garbage, so it runs outside the interval for CPU time.
	before, err1 := c.Stats(ctx)
	start, err2 := cpuTimes(t.Cluster)
	result, err3 := Run(ctx, t.Cluster.Pools(), plan)
	end, err4 := cpuTimes(t.Cluster)
	after, err5 := c.Stats(ctx)
	if err := errors.Join(err1, err2, err3, err4, err5); err != nil {
		return nil, err
	}

	v, seconds := Values{}, plan.Duration.Seconds()
	v.set(PairsPerSecond, result.PerSecond())
	v.setTime(AcquireP50, result.Acquire.Quantile(0.5))
	for i, s := range after {
		for m, value := range map[Metric]float64{
			CommandsApplied: float64(s.Applied-before[i].Applied) / seconds,
			LeasesStored:    float64(s.Leases),
			CPU:             100 * (end[i] - start[i]).Seconds() / seconds,
			LogBytes:        float64(s.LogBytes-before[i].LogBytes) / seconds,
			Heap:            float64(s.Heap) / (1 << 20),
			Connections:     float64(s.Clients),
			Replicas:        float64(len(s.Groups)),
			Leaders:         float64(s.Leaders),
		} {
			v.set(m, max(v[m.Name], value))
		}
	}
	return v, nil
}

func cpuTimes(c driver.Cluster) (times []time.Duration, _ error) {
	for _, pid := range c.PIDs() {
		used, err := process.CPUTime([]int{pid})
		if err != nil {
			return nil, err
		}
		times = append(times, used)
	}
	return times, nil
}
