package suite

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
		{"", names(filter(All(), func(w Workload) bool { return !w.Optional }))},
		{"busy-800", "busy-800"},
		{"own-16", "own-16"},
		{"one,own-1", "own-1 one-16"}, // run order
		{"idle", "idle"},              // an exact match takes precedence
		{"hold", "hold-16 hold-256"},
		{"leases,leases", "leases"},
	} {
		selected, err := Select(c.list)
		require.NoError(t, err)
		require.Equal(t, c.want, names(selected), "list %q", c.list)
	}
	family, err := Select("busy")
	require.NoError(t, err)
	require.NotContains(t, names(family), "busy-800")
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

func find(t *testing.T, name string) Workload {
	t.Helper()
	selected, err := Select(name)
	if err != nil || len(selected) != 1 {
		t.Fatalf("workload %q: %v, %v", name, selected, err)
	}
	return selected[0]
}
