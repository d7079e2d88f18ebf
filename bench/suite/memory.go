package suite

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/statemachine"
)

// The metrics of the memory workloads.
var (
	Connections  = Metric{"connections", "", true}
	MinimumHolds = Metric{"minimum holds", "", true}
	MemoryFull   = Metric{"largest RSS when the quotas are full", "MiB", false}
)

const (
	// memoryWorkers is the number of goroutines that take minimum holds.
	memoryWorkers = 256
	// churnRequests is how many requests of 1 KiB make every replica save a snapshot and truncate
	// its log.
	churnRequests = 100_000
	// sharedKey is the key of the first holds, so that a read of it has a large result.
	sharedKey = "memory/shared"
)

// memoryWorkloads returns the workloads in which clients use as much of the members' memory as the
// default limits allow.
func memoryWorkloads() []Workload {
	return []Workload{
		withFullQuotas("memory-holds", "one client fills its quota with minimum holds that have 1 KiB of metadata", 1, false),
		withFullQuotas("memory-tenants", "a dozen tenants fill their quotas with such holds", driver.Tenants, false),
		withFullQuotas("memory-all", "a dozen tenants use all bytes, connections and watches, and leave large responses unread", driver.Tenants, true),
	}
}

// memoryRun holds the state of a memory workload.
type memoryRun struct {
	trial    Trial
	cluster  driver.MultiTenant
	leader   int                        // at the start; all clients connect to it
	clients  []*coordinator.Coordinator // indexed by tenant
	requests atomic.Int64
	holds    atomic.Int64
	values   Values
}

// withFullQuotas returns a workload that measures the members' peak memory while they fill up, save
// snapshots, restart and install snapshots.
func withFullQuotas(name, description string, tenants int, allLimits bool) Workload {
	return Workload{
		Name:        name,
		Description: description,
		Systems:     []string{"clients"},
		TLS:         true,
		Exclusive:   true,
		Measure: func(ctx context.Context, t Trial) (Values, error) {
			cluster := t.Cluster.(driver.MultiTenant)
			leader, err := cluster.Leader(ctx, sharedKey)
			if err != nil {
				return nil, err
			}
			r := &memoryRun{trial: t, cluster: cluster, leader: leader, values: Values{}}
			defer r.close()
			if err := r.fill(ctx, tenants); err != nil {
				return nil, err
			}
			if allLimits {
				var running sync.WaitGroup
				defer running.Wait()
				ctx, cancel := context.WithCancel(ctx)
				defer cancel()
				connections, err := cluster.Occupy(ctx, leader, sharedKey, &running)
				if err != nil {
					return nil, err
				}
				r.values.set(Connections, float64(connections))
			}
			return r.values, r.churn(ctx)
		},
	}
}

func (r *memoryRun) close() {
	concurrently(len(r.clients), func(i int) { _ = r.clients[i].Close() })
}

// hold leaves a minimum hold on key. Its metadata is random, so that the log cannot compress it.
func (r *memoryRun) hold(ctx context.Context, tenant int, key string) error {
	var text strings.Builder
	for text.Len() < statemachine.MaxMetadataBytes {
		text.WriteString(rand.Text())
	}
	metadata := coordinator.WithMetadata(text.String()[:statemachine.MaxMetadataBytes])
	lease, err := r.clients[tenant].Acquire(ctx, key, metadata, coordinator.WithShared(), coordinator.WithMinHold(time.Hour))
	if err != nil {
		return err
	}
	r.holds.Add(1)
	return lease.ReleaseAsync()
}

// holdUntilRefused takes minimum holds until about the given number of requests have exceeded the
// quota.
func (r *memoryRun) holdUntilRefused(ctx context.Context, tenant, refusals int) error {
	errs := make([]error, memoryWorkers)
	concurrently(memoryWorkers, func(i int) {
		for left := refusals / memoryWorkers; left > 0 && errs[i] == nil; {
			key := rand.Text()
			if r.requests.Add(1) <= statemachine.MaxListedHolders {
				key = sharedKey
			}
			if err := r.hold(ctx, tenant, key); errors.Is(err, coordinator.ErrLimitExceeded) {
				left--
			} else {
				errs[i] = err
			}
		}
	})
	return cmp.Or(errs...)
}

// fill makes one tenant after another use its quota in every group.
func (r *memoryRun) fill(ctx context.Context, tenants int) error {
	const refusals = 16 * memoryWorkers // the groups do not become full together
	for tenant := range tenants {
		client, err := r.cluster.ConnectTenant(ctx, tenant, r.leader)
		if err != nil {
			return err
		}
		r.clients = append(r.clients, client)
		if err := r.holdUntilRefused(ctx, tenant, refusals); err != nil {
			return err
		}
	}
	r.values.set(MinimumHolds, float64(r.holds.Load()))
	return r.values.setPeakMemory(MemoryFull, r.trial.Cluster)
}

// churn fills the log while a follower is down. After its restart, the follower loads its own
// snapshots, and then replaces them with the leader's.
func (r *memoryRun) churn(ctx context.Context) error {
	follower := (r.leader + 1) % driver.Members
	return errors.Join(
		r.values.setPeakMemory(PeakMemory, r.trial.Cluster),
		r.cluster.Kill(follower),
		r.holdUntilRefused(ctx, 0, churnRequests),
		r.cluster.RestartMember(ctx, follower),
		r.values.setPeakMemory(PeakMemory, r.trial.Cluster),
	)
}
