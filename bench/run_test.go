package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/suite"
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
	selected, err := suite.Select(only)
	require.NoError(t, err)
	var stdout bytes.Buffer
	r := newRun(settings{
		systems: systems, workloads: selected, rounds: 1, longRounds: 1, dir: t.TempDir(), out: t.TempDir(),
		trial: suite.Trial{Duration: 20 * time.Millisecond, Idle: time.Millisecond, Leases: 3},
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
	require.ErrorContains(t, r.runAll(t.Context()), "-dir")
	require.Empty(t, p.opened)
	require.Empty(t, r.results.Samples)
}

func TestRun_SkipsMissingSystem(t *testing.T) {
	installed := &fakeDriver{name: "installed"}
	missing := &fakeDriver{name: "gone", missing: "not installed (apt-get install gone)"}
	r, stdout := newTestRun(t, "own-1", installed, missing)
	require.Equal(t, []driver.Driver{installed}, r.installed())
	require.Contains(t, r.results.Skips, Skip{System: "gone", Reason: "not installed (apt-get install gone)"})
	require.Contains(t, stdout.String(), "apt-get install gone")
	require.Equal(t, map[string]string{"installed": "1.0"}, r.results.Systems)
	require.False(t, r.results.Failed())
	require.NoError(t, r.publish())
	tables, err := os.ReadFile(r.out + "/tables.md")
	require.NoError(t, err)
	require.Contains(t, string(tables), "gone: not installed (apt-get install gone)")
}

// runComparisons runs the selected workloads on the selected systems.
func runComparisons(t *testing.T, r *run) {
	for _, c := range r.planComparisons(r.systems) {
		r.compare(t.Context(), c)
	}
	r.closeClustersExcept(nil)
}

func TestRun_PlanComparisons(t *testing.T) {
	r, _ := newTestRun(t, "own-1,one,hold-16,async-1,leader,idle-32,leases",
		driver.Palisade{}, driver.PalisadeGroups{Groups: 1}, &fakeDriver{name: "plain"})
	r.baselines = suite.Baselines()
	var got []string
	for _, c := range r.planComparisons(r.systems) {
		var names []string
		for _, m := range c {
			names = append(names, m.workload.Name+":"+m.system.Name())
		}
		got = append(got, strings.Join(names, " "))
	}
	require.Equal(t, []string{
		"own-1:palisade own-1:groups-1 own-1:plain own-1:floor async-1:palisade",
		"one-16:palisade one-16:groups-1 one-16:plain",
		"hold-16:palisade hold-16:groups-1 hold-16:plain",
		"leader:palisade leader:plain",
		"idle-32:palisade",
		"leases:palisade",
		"leases:plain",
	}, got)
	require.Equal(t, []Skip{{System: "plain", Workload: "idle-32", Reason: "not sharded"}}, r.results.Skips)
}

// constant returns a workload that calls observe in each turn.
func constant(name string, observe func(suite.Trial)) suite.Workload {
	return suite.Workload{Name: name, Measure: func(_ context.Context, t suite.Trial) (suite.Values, error) {
		observe(t)
		return suite.Values{suite.PairsPerSecond.Name: 100}, nil
	}}
}

func TestRun_TurnsInRandomOrder(t *testing.T) {
	const rounds = 40
	orders := func(seed uint64) []string {
		r, _ := newTestRun(t, "", &fakeDriver{name: "a"}, &fakeDriver{name: "b"}, &fakeDriver{name: "c"})
		r.seed, r.rounds = seed, rounds
		byRound := make([]string, 1+rounds)
		r.workloads = []suite.Workload{constant("w", func(t suite.Trial) {
			byRound[t.Round] += t.Cluster.(*fakeCluster).system.name
		})}
		base := r.base
		r = newRun(r.settings, io.Discard)
		r.base = base
		runComparisons(t, r)
		require.Len(t, r.results.Samples, 3*rounds, "round 0 must not be recorded")
		return byRound
	}
	first := orders(1)
	require.Equal(t, first, orders(1))
	require.NotEqual(t, first, orders(2))
	slices.Sort(first)
	require.Equal(t, []string{"abc", "acb", "bac", "bca", "cab", "cba"}, slices.Compact(first))
}

func TestRun_OpenClusters(t *testing.T) {
	a, b := &fakeDriver{name: "a"}, &fakeDriver{name: "b"}
	r, _ := newTestRun(t, "", a, b)
	r.longRounds = 2
	var open []int // in each recorded turn
	count := func(t suite.Trial) {
		if t.Round > 0 {
			open = append(open, a.open+b.open)
		}
	}
	r.workloads = []suite.Workload{constant("short", count), constant("long", count), constant("exclusive", count)}
	r.workloads[1].Long = true
	r.workloads[2].Exclusive = true
	runComparisons(t, r)
	require.Equal(t, []int{2, 2, 2, 2, 2, 2, 1, 1}, open)
	require.Len(t, a.opened, 2, "one shared cluster and one exclusive")
}

func TestRun_StretchesSlowTurns(t *testing.T) {
	for workers, want := range map[int]time.Duration{1: 300 * time.Millisecond, 50: 1500 * time.Millisecond} {
		r, _ := newTestRun(t, "", &fakeDriver{name: "fake"})
		r.trial.Warmup, r.trial.Duration = 100*time.Millisecond, 300*time.Millisecond
		var last suite.Trial
		r.workloads = []suite.Workload{constant("w", func(t suite.Trial) { last = t })}
		r.workloads[0].Workers = workers
		runComparisons(t, r)
		require.InEpsilon(t, want, last.Duration, 0.001)
		require.InEpsilon(t, want/3, last.Warmup, 0.001)
	}
}

func TestRun_ClosesCluster(t *testing.T) {
	p := &fakeDriver{name: "fake"}
	r, _ := newTestRun(t, "own-1,one-16,leases", p)
	runComparisons(t, r)
	require.False(t, r.results.Failed(), "%v", r.results.Skips)
	require.Len(t, r.results.Samples, 2)
	require.Positive(t, r.results.Summary("own-1", "fake", suite.PairsPerSecond.Name).Median)
	require.Equal(t, []Skip{{System: "fake", Workload: "leases", Reason: "capacity statistics not supported"}}, r.results.Skips)
	require.Zero(t, p.open)
	left, err := os.ReadDir(r.base)
	require.NoError(t, err)
	require.Empty(t, left)
}

func TestRun_ReopensAfterFailure(t *testing.T) {
	p := &fakeDriver{name: "fake"}
	r, stdout := newTestRun(t, "", p)
	broken := suite.Workload{Name: "broken", Measure: func(context.Context, suite.Trial) (suite.Values, error) {
		return nil, errors.New("injected error")
	}}
	r.workloads = []suite.Workload{broken, constant("w", func(suite.Trial) {})}
	runComparisons(t, r)
	require.Equal(t, []Skip{{System: "fake", Workload: "broken", Reason: "injected error", Failed: true}}, r.results.Skips)
	require.Contains(t, stdout.String(), "FAILED: injected error")
	require.True(t, r.results.Failed())
	require.Len(t, r.results.Samples, 1)
	require.Equal(t, []int{0, 0}, p.opened)
	require.Zero(t, p.open)
}

func TestRun_OpenErrorNotRetried(t *testing.T) {
	p := &fakeDriver{name: "fake", broken: errors.New("no port")}
	r, _ := newTestRun(t, "own-1,own-16", p)
	runComparisons(t, r)
	require.Len(t, p.opened, 1)
	require.Equal(t, []Skip{{System: "fake", Reason: "open: no port", Failed: true}}, r.results.Skips)
}

func TestRun_TransferFailsWithoutExclusion(t *testing.T) {
	r, stdout := newTestRun(t, "transfer-8-zipf0.99", &fakeDriver{name: "redis"})
	runComparisons(t, r)
	require.True(t, r.results.Failed())
	require.Regexp(t, `FAILED: workers \d+ and \d+ held \S+ at the same time`, stdout.String())
}

func TestRun_Progress(t *testing.T) {
	r, _ := newTestRun(t, "")
	r.rounds = 9
	r.trial.Duration = time.Second
	r.planned = []*measurement{
		{turns: 4, elapsed: 8 * time.Second}, // 6 more turns of 2 s
		{turns: 1, stopped: true},
		{}, // 10 turns of 1 s
	}
	require.Equal(t, "5 of 21 turns done, about 22s left", r.progress())
}
