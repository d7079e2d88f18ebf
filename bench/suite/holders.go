package suite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/process"
)

const (
	// renewalInterval is how often a Palisade client renews.
	renewalInterval = driver.TTL / 4
	connectTimeout  = 2 * time.Minute
	// maxStarting limits the clients that connect at once, because they share the cores of one
	// machine.
	maxStarting = 8

	// The overload workloads find the peak with peakWorkers for each client. They then start pairs
	// at a multiple of that rate, and each acquire waits for at most overloadTimeout.
	peakWorkers     = 2
	overloadTimeout = 5 * time.Second
)

// holderWorkloads returns the workloads in which many clients hold one lease each.
func holderWorkloads() []Workload {
	const (
		cost     = "cost of clients that hold one lease each"
		faults   = "leases that 4,000 clients keep through a leader's crash and a rolling update"
		overload = "500 clients hold one lease each, and request twice the peak rate"
		sets     = "500 clients hold one lease each, and request keys in two groups at four times the peak rate"
	)
	overloadSets := withHolders("overload-sets", sets, 500, overloadOf{4, acquireInTwoGroups}.measure)
	overloadSets.Systems = []string{"clients"}
	return []Workload{
		withHolders("holders-250", cost, 250, (*holders).measureCost),
		withHolders("holders-1000", cost, 1000, (*holders).measureCost),
		withHolders("holders-4000", cost, 4000, (*holders).measureCost),
		withHolders("reconnect", faults, 4000, (*holders).restartMembers),
		withHolders("overload-cpu", overload, 500, overloadOf{2, driver.Client.Acquire}.measure),
		overloadSets,
	}
}

// holders is a set of clients that hold one lease each.
type holders struct {
	trial   Trial
	cluster driver.ClientServer
	clients []driver.Client
	leases  []driver.Lease
	values  Values
}

// withHolders returns a workload that connects count holders, calls measure, and counts the
// leases that are still held.
func withHolders(name, description string, count int, measure func(*holders, context.Context) error) Workload {
	return Workload{
		Name:        name,
		Description: description,
		Systems:     []string{"clients", "etcd"},
		TLS:         true,
		Exclusive:   true,
		Measure: func(ctx context.Context, t Trial) (Values, error) {
			h := &holders{trial: t, cluster: t.Cluster.(driver.ClientServer), values: Values{}}
			// A collection in this process delays all clients at once, which separate processes
			// would not see.
			defer debug.SetGCPercent(debug.SetGCPercent(300))
			defer h.close()
			if err := h.connect(ctx, min(count, t.Holders)); err != nil {
				return nil, err
			}
			if err := measure(h, ctx); err != nil {
				return nil, err
			}
			kept := 0
			for _, lease := range h.leases {
				if lease.Err() == nil {
					kept++
				}
			}
			h.values.set(LeasesKept, float64(kept))
			return h.values, nil
		},
	}
}

// connect spreads the starts of the clients over one renewal interval, as those of independent
// processes would be. Simultaneous renewals would share disk syncs and understate the cost.
func (h *holders) connect(ctx context.Context, count int) error {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	h.clients = make([]driver.Client, count)
	h.leases = make([]driver.Lease, count)
	errs := make([]error, count)
	starting := make(chan struct{}, maxStarting)
	start := time.Now()
	interval := min(renewalInterval, h.trial.Settle) / time.Duration(count)
	concurrently(count, func(i int) {
		time.Sleep(time.Duration(i) * interval)
		starting <- struct{}{}
		defer func() { <-starting }()
		h.clients[i], errs[i] = h.cluster.NewClient(ctx)
		if errs[i] == nil {
			h.leases[i], errs[i] = h.clients[i].Acquire(ctx, fmt.Sprint("holders/", i))
		}
	})
	h.values.set(Holders, float64(count))
	h.values.setTime(Startup, time.Since(start))
	return cmp.Or(errs...)
}

// close ignores errors, which lost leases cause.
func (h *holders) close() {
	ctx, cancel := context.WithTimeout(context.Background(), driver.TTL)
	defer cancel()
	concurrently(len(h.clients), func(i int) {
		if h.leases[i] != nil {
			_ = h.leases[i].Release(ctx)
		}
		if h.clients[i] != nil {
			_ = h.clients[i].Close()
		}
	})
}

func concurrently(count int, fn func(i int)) {
	var wg sync.WaitGroup
	for i := range count {
		wg.Go(func() { fn(i) })
	}
	wg.Wait()
}

// measureCost measures the members while the clients only renew.
func (h *holders) measureCost(ctx context.Context) error {
	if err := sleep(ctx, h.trial.Settle); err != nil {
		return err
	}
	before, err := h.cluster.Counters(ctx)
	if err != nil {
		return err
	}
	cpu, err := idle(0).Measure(ctx, Trial{Cluster: h.trial.Cluster, Idle: h.trial.Idle})
	if err != nil {
		return err
	}
	after, err := h.cluster.Counters(ctx)
	if err != nil {
		return err
	}
	v := h.values
	seconds := h.trial.Idle.Seconds()
	v.set(CPU, cpu[CPU.Name])
	for i := range after {
		v.setMax(Syncs, float64(after[i].Syncs-before[i].Syncs)/seconds)
		v.setMax(Allocation, float64(after[i].Allocated-before[i].Allocated)/1e6/seconds)
	}
	return h.values.setPeakMemory(PeakMemory, h.trial.Cluster)
}

// setPeakMemory sets m to the most memory that any member has used so far.
func (v Values) setPeakMemory(m Metric, c driver.Cluster) error {
	for _, pid := range c.PIDs() {
		bytes, err := process.PeakMemory(pid)
		if err != nil {
			return err
		}
		v.setMax(m, float64(bytes)/(1<<20))
	}
	return nil
}

// restartMembers kills the leader and keeps it down for Trial.Idle, and then restarts each member
// in turn. If the system has handovers, a spare replaces each member instead. At the end it waits
// as long again, so that a lease that is no longer renewed can end.
func (h *holders) restartMembers(ctx context.Context) error {
	c := h.cluster
	leader, err := c.Leader(ctx, "holders/0")
	if err != nil {
		return err
	}
	err = errors.Join(sleep(ctx, h.trial.Settle), c.Kill(leader), sleep(ctx, h.trial.Idle), c.RestartMember(ctx, leader))
	update := func(ctx context.Context, member int) error {
		return errors.Join(c.Stop(member), c.RestartMember(ctx, member))
	}
	if r, ok := c.(driver.Replacer); ok {
		update = r.Replace
	}
	for member := 0; member < driver.Members && err == nil; member++ {
		err = errors.Join(sleep(ctx, h.trial.Settle), update(ctx, member))
	}
	return errors.Join(err, sleep(ctx, h.trial.Idle))
}

// overloadOf describes the calls of an overload.
type overloadOf struct {
	factor  float64 // of the peak rate
	acquire func(driver.Client, context.Context, string) (driver.Lease, error)
}

func acquireInTwoGroups(c driver.Client, ctx context.Context, key string) (driver.Lease, error) {
	return c.(driver.SetClient).AcquireAll(ctx, []string{"{a}" + key, "{b}" + key})
}

// measure is like measureOverload, but stops the members for part of the time, as a CPU quota
// does. Otherwise the clients, which share the machine, would be overloaded before the members are.
func (o overloadOf) measure(h *holders, ctx context.Context) error {
	stop := limitCPU(h.trial.Cluster.PIDs())
	defer stop()
	return h.measureOverload(ctx, o)
}

// limitCPU suspends the processes for 25 of every 40 ms, until stop is called.
func limitCPU(pids []int) (stop func()) {
	const running, stopped = 15 * time.Millisecond, 25 * time.Millisecond
	signal := func(s syscall.Signal, pause time.Duration) {
		for _, pid := range pids {
			_ = syscall.Kill(pid, s) // the workload fails if a process has exited
		}
		time.Sleep(pause)
	}
	var done atomic.Bool
	var wg sync.WaitGroup
	wg.Go(func() {
		for !done.Load() {
			signal(syscall.SIGSTOP, stopped)
			signal(syscall.SIGCONT, running)
		}
	})
	return func() {
		done.Store(true)
		wg.Wait()
	}
}

// measureOverload compares the peak rate with that under overload. The overload lasts for
// Trial.Idle twice. Only the second period counts, because the queues are still filling in the
// first.
func (h *holders) measureOverload(ctx context.Context, o overloadOf) error {
	var started, completed atomic.Int64
	pair := func(ctx context.Context) {
		n := int(started.Add(1))
		wait, cancel := context.WithTimeout(ctx, overloadTimeout)
		defer cancel()
		lease, err := o.acquire(h.clients[n%len(h.clients)], wait, fmt.Sprint("overload/", n))
		if err == nil && lease.Release(ctx) == nil {
			completed.Add(1)
		}
	}
	// measure runs load until it has measured its rate.
	measure := func(warmup time.Duration, memory Metric, load func(context.Context)) (float64, error) {
		ctx, cancel := context.WithCancel(ctx)
		var wg sync.WaitGroup
		defer wg.Wait()
		defer cancel()
		wg.Go(func() { load(ctx) })
		err := sleep(ctx, warmup)
		before, start := completed.Load(), time.Now()
		err = errors.Join(err, sleep(ctx, h.trial.Idle), h.values.setPeakMemory(memory, h.trial.Cluster))
		return float64(completed.Load()-before) / time.Since(start).Seconds(), err
	}

	if err := sleep(ctx, h.trial.Settle); err != nil {
		return err
	}
	peak, err := measure(h.trial.Idle, MemoryBefore, func(ctx context.Context) {
		concurrently(peakWorkers*len(h.clients), func(int) {
			for ctx.Err() == nil {
				pair(ctx)
			}
		})
	})
	if err != nil {
		return err
	}
	rate, err := measure(h.trial.Idle, PeakMemory, func(ctx context.Context) {
		var wg sync.WaitGroup
		defer wg.Wait()
		start := time.Now()
		for n := 0; sleep(ctx, time.Millisecond) == nil; {
			due := int(o.factor * peak * time.Since(start).Seconds())
			for ; n < due; n++ {
				wg.Go(func() { pair(ctx) })
			}
		}
	})
	h.values.set(PeakRate, peak)
	h.values.set(PairsPerSecond, rate)
	return err
}
