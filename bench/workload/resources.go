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

func sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// idle measures CPU use without requests. If groups is 0, it uses the system's
// default.
func idle(groups int) Workload {
	w := Workload{
		Name:        "idle",
		Description: "total CPU use of an idle cluster",
		Groups:      groups,
		Exclusive:   true,
		Measure: func(ctx context.Context, t Trial) (Values, error) {
			if err := sleep(ctx, t.Settle); err != nil {
				return nil, err
			}
			before, err := process.CPUTime(t.Cluster.PIDs())
			if err != nil {
				return nil, err
			}
			start := time.Now()
			if err := sleep(ctx, t.Idle); err != nil {
				return nil, err
			}
			after, err := process.CPUTime(t.Cluster.PIDs())
			if err != nil {
				return nil, err
			}
			v := Values{}
			v.set(CPU, 100*(after-before).Seconds()/time.Since(start).Seconds())
			return v, nil
		},
	}
	if groups > 0 {
		w.Name += fmt.Sprintf("-%d", groups)
		w.Description += fmt.Sprintf(", with %s", plural(groups, "group"))
	}
	return w
}

// disk measures cluster-wide bytes written and syncs per pair with one worker. It
// counts syncs in a separate pass, because tracing slows the members down.
func disk() Workload {
	const name = "disk"
	const turns = 10 // length of each pass, in short turns
	return Workload{
		Name:        name,
		Description: "cluster-wide disk I/O per pair, 1 worker",
		Exclusive:   true, // the device counts the writes of all clusters
		Measure: func(ctx context.Context, t Trial) (Values, error) {
			plan := loadgen.Plan{Workers: 1, Prefix: t.key(name), Duration: turns * t.Duration}
			for _, pool := range t.Cluster.Pools() {
				if err := pool.Prepare(ctx, plan.Workers); err != nil {
					return nil, err
				}
			}
			v := Values{}
			before, statErr := driver.BytesWritten(t.Dir)
			result, err := Run(ctx, t.Cluster.Pools(), plan)
			if err != nil {
				return nil, err
			}
			if result.Pairs == 0 {
				return nil, errNoPair
			}
			if statErr == nil { // the caller reports missing device statistics
				after, err := driver.BytesWritten(t.Dir)
				if err != nil {
					return nil, err
				}
				v.set(BytesPerPair, float64(after-before)/float64(result.Pairs))
			}
			if process.StraceMissing() != "" {
				return v, nil // the caller reports that strace is missing
			}
			syncs, err := process.CountSyncs(t.Cluster.PIDs())
			if err != nil {
				return nil, err
			}
			result, err = Run(ctx, t.Cluster.Pools(), plan)
			counted, stopErr := syncs.Stop()
			if err != nil {
				return nil, err
			}
			if stopErr != nil {
				return nil, stopErr
			}
			if result.Pairs == 0 {
				return nil, errNoPair
			}
			v.set(SyncsPerPair, float64(counted)/float64(result.Pairs))
			return v, nil
		},
	}
}

// fewLeases is the number of leases per member in the renewing workload.
const fewLeases = 1000

// leases measures memory use, renewal traffic and restart time with many leases.
func leases() Workload {
	const name = "leases"
	return Workload{
		Name:        name,
		Description: "many leases held by three members",
		Exclusive:   true,
		Measure: func(ctx context.Context, t Trial) (Values, error) {
			c, ok := t.Cluster.(driver.Loader)
			if !ok {
				return nil, &UnsupportedError{"capacity statistics not supported"}
			}
			f := leaseRun{cluster: c, perMember: max(t.Leases/driver.Members, 1), values: Values{}}
			if err := f.measureMemory(ctx); err != nil {
				return nil, err
			}
			if err := f.renewals(ctx, t.Idle); err != nil {
				return nil, err
			}
			if err := f.restart(ctx); err != nil {
				return nil, err
			}
			used, err := process.CPUTime(t.Cluster.PIDs())
			if err != nil {
				return nil, err
			}
			f.values.setTime(StartupCPU, used)
			return f.values, nil
		},
	}
}

// leaseRun holds the state of the leases and renewing workloads.
type leaseRun struct {
	cluster   driver.Loader
	perMember int
	values    Values
}

// measureMemory acquires the leases and records heap growth. It fills member 0
// first, to separate the cost on a replica from the extra cost on the holder.
func (r *leaseRun) measureMemory(ctx context.Context) error {
	empty, err := r.cluster.Stats(ctx)
	if err != nil {
		return err
	}
	start := loadgen.Now()
	if err := r.fill(ctx, 0); err != nil {
		return err
	}
	elapsed := loadgen.Now().Sub(start)
	first, err := r.cluster.Stats(ctx)
	if err != nil {
		return err
	}
	start = loadgen.Now()
	errs := make(chan error, driver.Members)
	for i := 1; i < driver.Members; i++ {
		go func() { errs <- r.fill(ctx, i) }()
	}
	for i := 1; i < driver.Members; i++ {
		err = errors.Join(err, <-errs)
	}
	if err != nil {
		return err
	}
	elapsed += loadgen.Now().Sub(start)
	full, err := r.cluster.Stats(ctx)
	if err != nil {
		return err
	}
	all := r.perMember * driver.Members
	for i, w := range full {
		if w.Leases != all {
			return fmt.Errorf("member %d has %d leases, want %d", i+1, w.Leases, all)
		}
	}
	replica := (heapGrowth(empty[1], first[1]) + heapGrowth(empty[2], first[2])) / 2
	r.values.set(HeapReplica, replica/float64(r.perMember))
	r.values.set(HeapHolder, (heapGrowth(empty[0], first[0])-replica)/float64(r.perMember))
	total := 0.0
	for i := range full {
		total += heapGrowth(empty[i], full[i])
	}
	r.values.set(HeapPerLease, total/float64(all*driver.Members))
	r.values.set(FillPerSecond, float64(all)/elapsed.Seconds())
	return nil
}

func (r *leaseRun) fill(ctx context.Context, i int) error {
	return r.cluster.Fill(ctx, i, driver.Load{Prefix: leasePrefix(i), Count: r.perMember, TTL: driver.TTL})
}

// leasePrefix returns the prefix of the keys that fill acquires on a member.
func leasePrefix(member int) string { return fmt.Sprintf("leases/%d", member) }

func heapGrowth(before, after driver.Stats) float64 {
	return float64(after.Heap) - float64(before.Heap)
}

func (r *leaseRun) renewals(ctx context.Context, idle time.Duration) error {
	rate, err := entriesPerSecond(ctx, r.cluster, idle)
	r.values.set(Renewals, rate)
	return err
}

// restart kills all members and records the slowest startup.
func (r *leaseRun) restart(ctx context.Context) error {
	started, err := r.cluster.Restart(ctx)
	if err != nil {
		return err
	}
	slowest, opened, found := time.Duration(0), time.Duration(0), 0
	for _, s := range started {
		opened = max(opened, s.Opened)
		slowest = max(slowest, s.Duration)
		found = max(found, s.Leases)
	}
	if found == 0 {
		return errors.New("no leases recovered after restart")
	}
	r.values.setTime(Startup, slowest)
	r.values.setTime(StartupOpen, opened)
	r.values.set(LeasesRecovered, float64(found))
	return nil
}

// renewalsFactor extends the measurement time for renewals. A member renews only
// once per quarter TTL, so a short interval would have too few samples.
const renewalsFactor = 6

// entriesPerSecond measures the cluster's proposal rate without client requests.
func entriesPerSecond(ctx context.Context, c driver.Loader, idle time.Duration) (float64, error) {
	before, err := c.Stats(ctx)
	if err != nil {
		return 0, err
	}
	start := loadgen.Now()
	if err := sleep(ctx, renewalsFactor*idle); err != nil {
		return 0, err
	}
	after, err := c.Stats(ctx)
	if err != nil {
		return 0, err
	}
	entries := uint64(0)
	for i := range after {
		entries += after[i].Batches - before[i].Batches
	}
	return float64(entries) / loadgen.Now().Sub(start).Seconds(), nil
}

// renewing measures renewal traffic with few leases, for comparison with the
// leases workload.
func renewing() Workload {
	const name = "renewing"
	return Workload{
		Name:        name,
		Description: "1,000 leases held by each of three members",
		Exclusive:   true,
		Measure: func(ctx context.Context, t Trial) (Values, error) {
			c, ok := t.Cluster.(driver.Loader)
			if !ok {
				return nil, &UnsupportedError{"capacity statistics not supported"}
			}
			f := leaseRun{cluster: c, perMember: fewLeases}
			for i := range driver.Members {
				if err := f.fill(ctx, i); err != nil {
					return nil, err
				}
			}
			rate, err := entriesPerSecond(ctx, c, t.Idle)
			if err != nil {
				return nil, err
			}
			return Values{Renewals.Name: rate}, nil
		},
	}
}

// waiterKeys is the number of keys that the waiters are spread over.
const waiterKeys = 100

// waiters measures the memory use of queued requests.
func waiters() Workload {
	const name = "waiters"
	return Workload{
		Name:        name,
		Description: fmt.Sprintf("many requests from three members queued on %d keys", waiterKeys),
		Exclusive:   true,
		Measure: func(ctx context.Context, t Trial) (Values, error) {
			c, ok := t.Cluster.(driver.Loader)
			if !ok {
				return nil, &UnsupportedError{"capacity statistics not supported"}
			}
			return measureWaiters(ctx, c, max(t.Waiters/driver.Members, 1))
		},
	}
}

func measureWaiters(ctx context.Context, c driver.Loader, perMember int) (v Values, err error) {
	load := driver.Load{Prefix: "waiters", Count: waiterKeys, TTL: driver.TTL}
	if err := c.Fill(ctx, 0, load); err != nil {
		return nil, err
	}
	empty, err := c.Stats(ctx)
	if err != nil {
		return nil, err
	}
	load.Count, load.Queues = perMember, waiterKeys
	stats := make([][]driver.Stats, driver.Members) // stats[i] is taken after member i queues its requests
	defer func() {
		for i := range stats {
			err = errors.Join(err, c.CancelWaiters(ctx, i))
		}
	}()
	for i := range stats {
		if err := c.Queue(ctx, i, load); err != nil {
			return nil, err
		}
		if stats[i], err = c.Stats(ctx); err != nil {
			return nil, err
		}
	}
	first, full := stats[0], stats[driver.Members-1]
	all := perMember * driver.Members
	total := 0.0
	for i, w := range full {
		if w.Waiters != all {
			return nil, fmt.Errorf("member %d has %d waiters, want %d", i+1, w.Waiters, all)
		}
		total += heapGrowth(empty[i], w)
	}
	replica := (heapGrowth(empty[1], first[1]) + heapGrowth(empty[2], first[2])) / 2
	v = Values{}
	v.set(HeapPerWaiter, total/float64(all*driver.Members))
	v.set(HeapWaiterNode, (heapGrowth(empty[0], first[0])-replica)/float64(perMember))
	v.set(StacksWaiterNode, (float64(first[0].Stacks)-float64(empty[0].Stacks))/float64(perMember))
	return v, nil
}
