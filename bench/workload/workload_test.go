package workload

import (
	"context"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/loadgen"
)

func TestSelect(t *testing.T) {
	for _, c := range []struct{ list, want string }{
		{"", names(All())},
		{"own-16", "own-16"},
		{"one,own-1", "own-1 one-16 one-256"}, // run order
		{"idle", "idle"},                      // an exact match takes precedence
		{"rw", "rw-16 rw-256"},
		{"leases,leases", "leases"},
	} {
		selected, err := Select(c.list)
		require.NoError(t, err)
		require.Equal(t, c.want, names(selected), "list %q", c.list)
	}
	for _, list := range []string{"none", "own-1,", "own-", "OWN-1", "own-2"} {
		_, err := Select(list)
		require.ErrorContains(t, err, "unknown workload", "list %q", list)
	}
}

func TestNames_Unique(t *testing.T) {
	seen := map[string]bool{}
	for _, w := range All() {
		require.False(t, seen[w.Name], "duplicate workload %s", w.Name)
		seen[w.Name] = true
		require.NotEmpty(t, w.Description)
		require.NotNil(t, w.Measure)
		require.Equal(t, strings.ToLower(w.Name), w.Name)
	}
	metrics := map[string]bool{}
	for _, m := range Metrics {
		require.False(t, metrics[m.Name], "duplicate metric %s", m.Name)
		metrics[m.Name] = true
	}
}

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakePool records each plan and passes it to run.
type fakePool struct {
	run func(loadgen.Plan) (loadgen.Result, error)

	mu    sync.Mutex
	ready []int
	plans []loadgen.Plan
}

func (s *fakePool) Prepare(_ context.Context, workers int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ready = append(s.ready, workers)
	return nil
}

func (s *fakePool) Run(_ context.Context, p loadgen.Plan) (loadgen.Result, error) {
	s.mu.Lock()
	s.plans = append(s.plans, p)
	s.mu.Unlock()
	return s.run(p)
}

type fakeCluster struct{ pools [driver.Members]*fakePool }

func newFakeCluster(run func(pool int, p loadgen.Plan) (loadgen.Result, error)) *fakeCluster {
	c := &fakeCluster{}
	for i := range c.pools {
		c.pools[i] = &fakePool{run: func(p loadgen.Plan) (loadgen.Result, error) { return run(i, p) }}
	}
	return c
}

func (c *fakeCluster) Pools() []driver.Pool {
	var pools []driver.Pool
	for _, s := range c.pools {
		pools = append(pools, s)
	}
	return pools
}

func (c *fakeCluster) PIDs() []int  { return []int{os.Getpid()} }
func (c *fakeCluster) Close() error { return nil }

// fakeLeaderKiller is a cluster whose leader is member 1.
type fakeLeaderKiller struct {
	*fakeCluster
	killed, restarted []int
	dead              chan struct{} // closed by Kill
}

func (f *fakeLeaderKiller) Leader(context.Context, string) (int, error) { return 1, nil }

func (f *fakeLeaderKiller) Kill(member int) error {
	f.killed = append(f.killed, member)
	close(f.dead)
	return nil
}

func (f *fakeLeaderKiller) RestartMember(_ context.Context, member int) error {
	f.restarted = append(f.restarted, member)
	return nil
}

type fakeHolderStarter struct {
	*fakeCluster
	holder *fakeHolder
	key    string
	ttl    time.Duration
}

func (h *fakeHolderStarter) Hold(_ context.Context, key string, ttl time.Duration) (driver.Holder, error) {
	h.key, h.ttl = key, ttl
	return h.holder, nil
}

type fakeHolder struct {
	pool     driver.Pool
	dead     chan struct{}
	restored bool
}

func (h *fakeHolder) Pool() driver.Pool { return h.pool }

func (h *fakeHolder) Kill() error {
	close(h.dead)
	return nil
}

func (h *fakeHolder) Restore(context.Context) error {
	h.restored = true
	return nil
}

// fakeLoader reports synthetic memory use. A lease takes 100 bytes per replica
// and 40 more on its holder. A waiter takes 70 bytes per replica, and 30 bytes of
// heap and 5 of stack on its own node.
type fakeLoader struct {
	*fakeCluster
	mu              sync.Mutex
	leases, waiters [driver.Members]int
	batches         uint64 // incremented by each Stats call
	lagging         bool   // the last member lacks one lease and one waiter
	found           int    // leases recovered by Restart
	canceled        [driver.Members]bool
	startupTimes    [driver.Members]time.Duration
	queues          int
}

func (l *fakeLoader) Fill(_ context.Context, member int, load driver.Load) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.leases[member] += load.Count
	return nil
}

func (l *fakeLoader) Queue(_ context.Context, member int, load driver.Load) error {
	l.waiters[member] += load.Count
	l.queues = load.Queues
	return nil
}

func (l *fakeLoader) CancelWaiters(_ context.Context, member int) error {
	l.canceled[member] = true
	return nil
}

func (l *fakeLoader) Stats(context.Context) ([]driver.Stats, error) {
	l.batches++
	all, waiters := 0, 0
	for i := range l.leases {
		all += l.leases[i]
		waiters += l.waiters[i]
	}
	var stats []driver.Stats
	for i := range l.leases {
		stats = append(stats, driver.Stats{
			Heap:   uint64(1_000_000 + 100*all + 40*l.leases[i] + 70*waiters + 30*l.waiters[i]),
			Stacks: uint64(5 * l.waiters[i]), Leases: all, Waiters: waiters, Batches: l.batches,
		})
	}
	if l.lagging {
		stats[2].Leases--
		stats[2].Waiters--
	}
	return stats, nil
}

func (l *fakeLoader) Restart(context.Context) ([]driver.Startup, error) {
	var started []driver.Startup
	for _, elapsed := range l.startupTimes {
		started = append(started, driver.Startup{Duration: elapsed, Opened: elapsed / 2, Leases: l.found})
	}
	return started, nil
}

func find(t *testing.T, name string) Workload {
	t.Helper()
	selected, err := Select(name)
	if err != nil || len(selected) != 1 {
		t.Fatalf("workload %q: %v, %v", name, selected, err)
	}
	return selected[0]
}
