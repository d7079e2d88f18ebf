package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/report"
	"github.com/palisade-go/palisade/bench/workload"
)

// fakeDriver opens clusters whose locks are no-ops.
type fakeDriver struct {
	name, missing string
	broken        error // returned by Open
	opened        []int // group count of each Open call
	open          int   // number of open clusters
}

func (p *fakeDriver) Name() string    { return p.name }
func (p *fakeDriver) Version() string { return "1.0" }
func (p *fakeDriver) Missing() string { return p.missing }

func (p *fakeDriver) Open(_ context.Context, s driver.Config) (driver.Cluster, error) {
	p.opened = append(p.opened, s.Groups)
	if p.broken != nil {
		return nil, p.broken
	}
	if entries, err := os.ReadDir(s.Dir); err != nil || len(entries) > 0 {
		return nil, fmt.Errorf("directory not empty: %v, %w", entries, err)
	}
	p.open++
	c := &fakeCluster{system: p}
	for i := range c.pools {
		c.pools[i] = loadgen.NewPool(func(context.Context) (loadgen.Locker, error) { return nopLocker{}, nil })
	}
	return c, nil
}

type shardedDriver struct{ fakeDriver }

func (*shardedDriver) DefaultGroups() int { return 8 }

type fakeCluster struct {
	system *fakeDriver
	pools  [driver.Members]*loadgen.Pool
}

func (c *fakeCluster) Pools() []driver.Pool { return driver.LocalPools(c.pools[:]) }
func (c *fakeCluster) PIDs() []int          { return nil }

func (c *fakeCluster) Close() error {
	c.system.open--
	return loadgen.CloseAll(c.pools[:])
}

type nopLocker struct{}

func (nopLocker) Acquire(context.Context, []string) error { return nil }
func (nopLocker) Release(context.Context) error           { return nil }
func (nopLocker) Close() error                            { return nil }

func newTestRun(t *testing.T, only string, systems ...driver.Driver) (*run, *bytes.Buffer) {
	t.Helper()
	selected, err := workload.Select(only)
	require.NoError(t, err)
	var stdout bytes.Buffer
	r := newRun(settings{
		systems: systems, workloads: selected, rounds: 1, dir: t.TempDir(), out: t.TempDir(),
		trial: workload.Trial{Duration: 20 * time.Millisecond, Idle: time.Millisecond, Leases: 3, Waiters: 3},
	}, &stdout)
	r.base = t.TempDir()
	return r, &stdout
}

func TestRun_RejectsTmpfs(t *testing.T) {
	const shared = "/dev/shm"
	if driver.CheckDisk(shared) == nil {
		t.Skipf("%s is not an in-memory file system", shared)
	}
	p := &fakeDriver{name: "fake"}
	r, _ := newTestRun(t, "own-1", p)
	r.dir = shared
	require.ErrorContains(t, r.runRounds(t.Context()), "-dir")
	require.Empty(t, p.opened)
	require.Empty(t, r.results.Samples)
}

func TestRun_SkipsMissingSystem(t *testing.T) {
	installed := &fakeDriver{name: "installed"}
	missing := &fakeDriver{name: "gone", missing: "not installed (apt-get install gone)"}
	r, stdout := newTestRun(t, "own-1", installed, missing)
	require.Equal(t, []driver.Driver{installed}, r.installed())
	require.Contains(t, r.results.Skips, report.Skip{System: "gone", Reason: "not installed (apt-get install gone)"})
	require.Contains(t, stdout.String(), "apt-get install gone")
	require.Equal(t, map[string]string{"installed": "1.0"}, r.results.Systems)
	require.False(t, r.results.Failed())
	require.NoError(t, r.publish())
	tables, err := os.ReadFile(r.out + "/tables.md")
	require.NoError(t, err)
	require.Contains(t, string(tables), "gone: not installed (apt-get install gone)")
}

// formatPlans returns the group count and workload names of each plan.
func formatPlans(list []clusterPlan) []string {
	var all []string
	for _, c := range list {
		text := fmt.Sprint(c.groups)
		for _, w := range c.workloads {
			text += " " + w.Name
		}
		all = append(all, text)
	}
	return all
}

func TestRun_PlanClusters(t *testing.T) {
	const only = "idle,idle-64,own-1,groups,leases,waiters"
	p := &shardedDriver{fakeDriver{name: "grouped"}}
	r, _ := newTestRun(t, only, p)
	require.Equal(t, []string{"0 idle own-1 groups-8", "64 idle-64 groups-64", "1 groups-1", "0 leases", "0 waiters"}, formatPlans(r.planClusters(p, 1)))
	require.Equal(t, []string{"0 idle own-1 groups-8", "64 idle-64 groups-64", "1 groups-1"}, formatPlans(r.planClusters(p, 2)))
	require.Empty(t, r.results.Skips)

	plain := &fakeDriver{name: "plain"}
	require.Equal(t, []string{"0 idle own-1", "0 leases", "0 waiters"}, formatPlans(r.planClusters(plain, 1)))
	require.Len(t, r.results.Skips, 4)
	r.planClusters(plain, 2)
	require.Len(t, r.results.Skips, 4, "skips must be deduplicated")
	require.False(t, r.results.Failed())
}

func TestRun_ClosesCluster(t *testing.T) {
	p := &fakeDriver{name: "fake"}
	r, _ := newTestRun(t, "own-1,one-16,leases", p)
	for _, c := range r.planClusters(p, 1) {
		r.runCluster(t.Context(), p, c, r.trial)
	}
	require.False(t, r.results.Failed(), "%v", r.results.Skips)
	require.Len(t, r.results.Samples, 2)
	require.Positive(t, r.results.Summary("own-1", "fake", workload.PairsPerSecond.Name).Median)
	require.Equal(t, []report.Skip{{System: "fake", Workload: "leases", Reason: "capacity statistics not supported"}}, r.results.Skips)
	require.Zero(t, p.open)
	left, err := os.ReadDir(r.base)
	require.NoError(t, err)
	require.Empty(t, left)
}

func TestRun_ReopensAfterFailure(t *testing.T) {
	p := &fakeDriver{name: "fake"}
	r, stdout := newTestRun(t, "own-1", p)
	own := r.workloads[0]
	broken := own
	broken.Name = "broken"
	broken.Measure = func(context.Context, workload.Trial) (workload.Values, error) {
		return nil, errors.New("injected error")
	}
	r.runCluster(t.Context(), p, clusterPlan{workloads: []workload.Workload{broken, own}}, r.trial)
	require.Equal(t, []report.Skip{{System: "fake", Workload: "broken", Reason: "injected error", Failed: true}}, r.results.Skips)
	require.Contains(t, stdout.String(), "FAILED: injected error")
	require.True(t, r.results.Failed())
	require.Len(t, r.results.Samples, 1)
	require.Equal(t, []int{0, 0}, p.opened)
	require.Zero(t, p.open)
}

func TestRun_OpenErrorNotRetried(t *testing.T) {
	p := &fakeDriver{name: "fake", broken: errors.New("no port")}
	r, _ := newTestRun(t, "own-1,own-16", p)
	for _, c := range r.planClusters(p, 1) {
		r.runCluster(t.Context(), p, c, r.trial)
	}
	require.Len(t, p.opened, 1)
	require.Equal(t, []report.Skip{{System: "fake", Reason: "open: no port", Failed: true}}, r.results.Skips)
}
