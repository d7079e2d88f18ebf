package partition_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMain(m *testing.M) { harness.Main(m) }

const (
	soon        = 2 * time.Second
	afterExpiry = coordinator.DefaultTTL + soon
	// stopTime is how long work takes to return after a cancellation.
	stopTime = 30 * time.Millisecond
)

type workFunc = func(context.Context, int, *coordinator.Lease) error

// A fixture runs a set in several clients. At every call of work, it checks that the partition has
// no other call with a valid lease, and that the lease is not released before the call returns.
type fixture struct {
	*testing.T
	cluster   *locktest.Cluster
	count     int
	processes []*process // those that should have a share, oldest first
	logs      testutil.Buffer
	// work, if set, is called in place of waiting for the context.
	work workFunc
	// load, if set, makes work serve the process's router with the state that it returns.
	load func(context.Context, *coordinator.Lease) (*state, error)

	mu      sync.Mutex
	running []map[*coordinator.Lease]*process // by partition
	starts  []int                             // calls of work, by partition
	latest  map[string]*process               // the last start, by value
}

type process struct {
	*locktest.Node
	set    *partition.Set
	router *partition.Router[*state]
	ctx    context.Context // of Run
	cancel context.CancelFunc
	result <-chan error // of Run
}

func (p *process) value() string { return fmt.Sprint("address ", p.ID()) }

// run calls test in a bubble, with a fixture of count partitions.
func run(t *testing.T, members, count int, test func(*fixture), opts ...locktest.Option) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{T: t, cluster: locktest.New(t, members, opts...), count: count, starts: make([]int, count), latest: map[string]*process{}}
		for range count {
			f.running = append(f.running, map[*coordinator.Lease]*process{})
		}
		test(f)
	})
}

// start starts a process that is not added to f.processes.
func (f *fixture) start(count int, opts ...coordinator.AcquireOption) *process {
	return f.startOn(f.client(), count, opts...)
}

func (f *fixture) client() *locktest.Node {
	return f.cluster.AddClient(func(cfg *coordinator.ClientConfig) {
		cfg.Name = "app"
		cfg.Logger = slog.New(slog.NewTextHandler(&f.logs, nil))
	})
}

// crash kills p, and starts it again at once.
func (f *fixture) crash(p *process, opts ...coordinator.AcquireOption) *process {
	p.Kill()
	p.Restart()
	return f.startOn(p.Node, f.count, opts...)
}

func (f *fixture) startOn(node *locktest.Node, count int, opts ...coordinator.AcquireOption) *process {
	ctx, cancel := context.WithCancel(f.Context())
	p := &process{Node: node, set: partition.New(node.Coordinator(), "orders", count, opts...), ctx: ctx, cancel: cancel}
	p.router = partition.NewRouter[*state](p.set)
	f.mu.Lock()
	f.latest[p.value()] = p
	f.mu.Unlock()
	var returned sync.WaitGroup
	returned.Add(1)
	f.Cleanup(returned.Wait)
	p.result = harness.Go(func() error {
		defer returned.Done()
		return p.set.Run(ctx, p.value(), func(ctx context.Context, n int, lease *coordinator.Lease) error {
			return f.call(ctx, p, n, lease)
		})
	})
	return p
}

func (f *fixture) call(ctx context.Context, p *process, n int, lease *coordinator.Lease) error {
	assert.Equal(f, fmt.Sprint("orders/partition/", n), lease.Key())
	f.mu.Lock()
	for other := range f.running[n] {
		assert.False(f, other.Held(), "partition %d has two calls with valid leases", n)
	}
	f.running[n][lease] = p
	f.starts[n]++
	f.mu.Unlock()
	defer func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.running[n], lease)
	}()

	if f.load != nil {
		return f.serve(ctx, p, lease)
	}
	if f.work != nil {
		return f.work(ctx, n, lease)
	}
	return untilCanceled(f.T, ctx, lease)
}

func untilCanceled(t *testing.T, ctx context.Context, lease *coordinator.Lease) error {
	<-ctx.Done()
	time.Sleep(stopTime)
	assert.NotErrorIs(t, lease.Err(), coordinator.ErrReleased, "%s was released before its work returned", lease.Key())
	return ctx.Err()
}

// join starts n processes.
func (f *fixture) join(n int) {
	for range n {
		f.processes = append(f.processes, f.start(f.count))
	}
}

// remove removes f.processes[i], and returns it with the partitions that it owns.
func (f *fixture) remove(i int) (*process, []int) {
	p := f.processes[i]
	f.processes = slices.Delete(f.processes, i, i+1)
	return p, f.ownedBy(p)
}

func (f *fixture) stop(p *process) {
	f.Helper()
	p.cancel()
	require.ErrorIs(f, harness.Receive(f, p.result), context.Canceled)
}

// owners returns, for each partition, the process whose work has a valid lease, or nil.
func (f *fixture) owners() []*process {
	f.mu.Lock()
	defer f.mu.Unlock()
	owners := make([]*process, f.count)
	for n, calls := range f.running {
		for lease, p := range calls {
			if lease.Held() {
				owners[n] = p
			}
		}
	}
	return owners
}

func (f *fixture) ownedBy(processes ...*process) (partitions []int) {
	for n, owner := range f.owners() {
		if slices.Contains(processes, owner) {
			partitions = append(partitions, n)
		}
	}
	return partitions
}

// started returns the partition of each call of work since the last call of started, in order.
func (f *fixture) started() (partitions []int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for n, calls := range f.starts {
		partitions = append(partitions, slices.Repeat([]int{n}, calls)...)
	}
	clear(f.starts)
	return partitions
}

// settle waits for delay, checks that f.processes own all partitions in even shares, and returns
// the result of started.
func (f *fixture) settle(delay time.Duration) (started []int) {
	f.Helper()
	time.Sleep(delay)
	shares := make([]int, len(f.processes))
	for n, owner := range f.owners() {
		i := slices.Index(f.processes, owner)
		require.NotEqual(f, -1, i, "partition %d has no owner", n)
		shares[i]++
	}
	require.LessOrEqual(f, slices.Max(shares)-slices.Min(shares), 1, "shares: %v", shares)
	return f.started()
}

func (f *fixture) revoke(key string) {
	f.Helper()
	admin := f.cluster.Node(1).Coordinator()
	info, err := admin.Inspect(f.Context(), key)
	require.NoError(f, err)
	require.NoError(f, admin.Revoke(f.Context(), key, info.Holder.Token, "test"))
}

// messages returns the number of messages that p sends in the next d.
func (f *fixture) messages(p *locktest.Node, d time.Duration) (sent uint64) {
	total := func() (n uint64) {
		for _, member := range f.cluster.Nodes() {
			n += f.cluster.Traffic(p.ID(), member.ID()).Sent
		}
		return n
	}
	before := total()
	time.Sleep(d)
	return total() - before
}
