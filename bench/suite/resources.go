package suite

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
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

const (
	// leaseHolders is the number of client processes that hold the leases of the capacity
	// workloads. One process may have only 65,536 requests in each group.
	leaseHolders = 6
	// leaseTTL lets them keep their leases while all members restart.
	leaseTTL = time.Minute
)

// leases measures memory use, restart time and renewal traffic with many leases. It fails if one is
// lost.
func leases() Workload {
	return Workload{
		Name:            "leases",
		Description:     "many leases held by six client processes",
		ClientProcesses: leaseHolders,
		Exclusive:       true,
		Measure: func(ctx context.Context, t Trial) (Values, error) {
			c, ok := t.Cluster.(driver.Loader)
			if !ok {
				return nil, &UnsupportedError{"capacity statistics not supported"}
			}
			r := &leaseRun{cluster: c, values: Values{}}
			return r.values, r.measure(ctx, t)
		},
	}
}

// leaseRun holds the state of a capacity workload.
type leaseRun struct {
	cluster driver.Loader
	held    int
	values  Values
}

func (r *leaseRun) measure(ctx context.Context, t Trial) error {
	if err := r.measureMemory(ctx, t.Leases); err != nil {
		return err
	}
	start := time.Now()
	if err := r.cluster.Restart(ctx); err != nil {
		return err
	}
	r.values.setTime(Startup, time.Since(start))
	start = time.Now()
	if err := r.cluster.Rebuild(ctx, driver.Members-1, r.held); err != nil {
		return err
	}
	r.values.setTime(Rebuild, time.Since(start))
	// By default this takes a TTL, so it also shows that the holders can still renew.
	if err := r.measureRenewals(ctx, t.Idle); err != nil {
		return err
	}
	r.values.set(LeasesKept, float64(r.held))
	return nil
}

// fill makes the holders acquire at least n leases in all.
func (r *leaseRun) fill(ctx context.Context, n int) error {
	each := (n + leaseHolders - 1) / leaseHolders
	r.held = each * leaseHolders
	errs := make([]error, leaseHolders)
	var wg sync.WaitGroup
	for i := range errs {
		wg.Go(func() {
			errs[i] = r.cluster.Fill(ctx, i, driver.Load{Prefix: leasePrefix(i), Count: each, TTL: leaseTTL})
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

// leasePrefix returns the prefix of the keys that a holder acquires.
func leasePrefix(holder int) string { return fmt.Sprintf("leases/%d", holder) }

// totals returns the total heap of the members, and the total heap and batches of the holders. It
// fails if any of them lacks a lease.
func (r *leaseRun) totals(ctx context.Context) (members, holders driver.Stats, _ error) {
	ofHolders, err1 := r.cluster.ClientStats(ctx)
	ofMembers, err2 := r.cluster.Stats(ctx)
	for _, s := range ofHolders {
		holders.Heap += s.Heap
		holders.Batches += s.Batches
	}
	err := errors.Join(err1, err2)
	for i, s := range ofMembers {
		members.Heap += s.Heap
		if s.Leases != r.held {
			err = errors.Join(err, fmt.Errorf("member %d has %d leases, want %d", i+1, s.Leases, r.held))
		}
	}
	return members, holders, err
}

// measureMemory acquires n leases and records the growth of the heaps.
func (r *leaseRun) measureMemory(ctx context.Context, n int) error {
	emptyMembers, emptyHolders, err := r.totals(ctx)
	if err != nil {
		return err
	}
	start := time.Now()
	if err := r.fill(ctx, n); err != nil {
		return err
	}
	r.values.set(FillPerSecond, float64(r.held)/time.Since(start).Seconds())
	members, holders, err := r.totals(ctx)
	if err != nil {
		return err
	}
	onReplica := heapGrowth(emptyMembers, members) / float64(r.held*driver.Members)
	onHolder := heapGrowth(emptyHolders, holders) / float64(r.held)
	r.values.set(HeapReplica, onReplica)
	r.values.set(HeapHolder, onHolder)
	r.values.set(HeapPerLease, onReplica+onHolder/driver.Members)
	return nil
}

func heapGrowth(before, after driver.Stats) float64 {
	return float64(after.Heap) - float64(before.Heap)
}

// renewalsFactor extends the measurement time for renewals. A process renews only
// once per quarter TTL, so a short interval would have too few samples.
const renewalsFactor = 6

// measureRenewals measures the holders' rate of proposals while they make no requests.
func (r *leaseRun) measureRenewals(ctx context.Context, idle time.Duration) error {
	_, before, err1 := r.totals(ctx)
	start := time.Now()
	err2 := sleep(ctx, renewalsFactor*idle)
	_, after, err3 := r.totals(ctx)
	r.values.set(Renewals, float64(after.Batches-before.Batches)/time.Since(start).Seconds())
	return errors.Join(err1, err2, err3)
}
