package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/process"

	"github.com/palisade-go/palisade/bench/suite"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMain(m *testing.M) {
	if status, isChild := process.Serve(driver.Roles()); isChild {
		os.Exit(status)
	}
	goleak.VerifyTestMain(m)
}

func TestParse_Defaults(t *testing.T) {
	s, err := parse(nil)
	require.NoError(t, err)
	require.Equal(t, []string{"palisade", "clients", "groups-1", "groups-8", "etcd", "zookeeper", "redis", "postgres", "floor", "none"}, systemNames())
	require.Len(t, s.systems, 8)
	require.Len(t, s.baselines, 2)
	require.NotEmpty(t, s.workloads)
	require.Equal(t, 20, s.rounds)
	require.Equal(t, 300*time.Millisecond, s.trial.Duration)
	require.NotZero(t, s.seed)
	require.Equal(t, 10*time.Second, s.trial.Idle)
	require.Equal(t, 1_000_000, s.trial.Leases)
	require.Equal(t, "go run .", s.command)
}

func TestParse_Selection(t *testing.T) {
	s, err := parse([]string{"-peers", "etcd,floor,groups-5", "-only", "own-1,one"})
	require.NoError(t, err)
	require.Equal(t, "etcd", s.systems[0].Name())
	require.Equal(t, "groups-5", s.systems[1].Name())
	require.Equal(t, "floor", s.baselines[0].Name())
	require.Len(t, s.systems, 2)
	require.Len(t, s.workloads, 2)
}

// The command is published with the results, so it must not contain local paths.
func TestParse_CommandOmitsPaths(t *testing.T) {
	dir := t.TempDir()
	s, err := parse([]string{"-dir", dir, "-for", "1s", "-out", dir, "-peers", "all"})
	require.NoError(t, err)
	require.Equal(t, "go run . -for 1s -peers all", s.command)
}

func TestParse_Errors(t *testing.T) {
	for want, args := range map[string][]string{
		`unknown system "consul"`:       {"-peers", "palisade,consul"},
		`unknown system "groups-0"`:     {"-peers", "groups-0"},
		`unknown workload "speed"`:      {"-only", "speed"},
		"must be positive":              {"-rounds", "0"},
		"-idle, -leases":                {"-leases", "-1"},
		"unexpected argument":           {"palisade"},
		"flag provided but not defined": {"-fast"},
	} {
		_, err := parse(args)
		require.ErrorContains(t, err, want, strings.Join(args, " "))
	}
}

// diskDir returns an empty directory on disk. It uses the package directory if
// the temporary directory is in memory.
func diskDir(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	if driver.CheckDisk(dir) == nil {
		return dir
	}
	dir, err := os.MkdirTemp(".", ".bench-test-")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	return dir
}

// TestBench_Smoke runs the whole command briefly against real Palisade processes.
func TestBench_Smoke(t *testing.T) {
	dir := diskDir(t)
	out := t.TempDir()
	err := bench(t.Context(), []string{
		"-peers", "palisade,floor", "-only", "idle,own-1,own-16,one-16,many,leases,list", "-rounds", "1",
		"-for", "100ms", "-warm", "20ms", "-settle", "100ms", "-idle", "100ms", "-leases", "300",
		"-dir", dir, "-out", out,
	})
	require.NoError(t, err)

	var results Results
	text, err := os.ReadFile(filepath.Join(out, "results.json"))
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &results))
	for _, c := range []struct {
		workload, system string
		metric           suite.Metric
	}{
		{"baseline", "machine", suite.SyncP50},
		{"baseline", "machine", suite.RoundTripP50},
		{"own-1", "floor", suite.AcquireP50},
		{"own-1", "palisade", suite.AcquireP50},
		{"own-1", "palisade", suite.ReleaseP50},
		{"own-16", "palisade", suite.PairsPerSecond},
		{"one-16", "palisade", suite.PairsPerSecond},
		{"one-16", "palisade", suite.MaxWorkerPairs},
		{"many-16", "palisade", suite.PairsPerSecond},
		{"leases", "palisade", suite.Startup},
		{"list", "palisade", suite.FirstPageRestart},
		{"list", "palisade", suite.PageClientP50},
		{"leases", "palisade", suite.LeasesKept},
	} {
		s := results.Summary(c.workload, c.system, c.metric.Name)
		require.Equal(t, 1, s.Rounds, "%s of %s, %s", c.metric.Name, c.system, c.workload)
		require.Positive(t, s.Median, "%s of %s, %s", c.metric.Name, c.system, c.workload)
	}
	require.Equal(t, 1, results.Summary("idle", "palisade", suite.CPU.Name).Rounds)
	require.False(t, results.Failed())
	require.NotEmpty(t, results.Verdicts)
	require.NotZero(t, results.Machine.Cores)
	require.NotZero(t, results.Machine.MemoryBytes)
	require.NotEmpty(t, results.Machine.Kernel)
	require.NotEmpty(t, results.Machine.FileSystem)

	tables, err := os.ReadFile(filepath.Join(out, "tables.md"))
	require.NoError(t, err)
	require.Contains(t, string(tables), "| acquire p50, ms")
	require.NotContains(t, string(tables), dir)
	require.FileExists(t, filepath.Join(out, "own.svg"))
	left, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, left)
}

func TestBench_Clients(t *testing.T) {
	out := t.TempDir()
	require.NoError(t, bench(t.Context(), []string{
		"-peers", "clients", "-only", "own-16,transfer-2-uniform,holders-250,spares", "-rounds", "1", "-long-rounds", "1",
		"-for", "100ms", "-warm", "20ms", "-settle", "100ms", "-idle", "100ms", "-holders", "10",
		"-dir", diskDir(t), "-out", out, "-cpuprofile", out,
	}))
	csv, err := os.ReadFile(filepath.Join(out, "results.csv"))
	require.NoError(t, err)
	for _, row := range []string{`own-16,pairs/s`, `transfer-2-uniform,longest wait \(ms\)`, `holders-250,leases kept`, `spares,memory / that with clients`} {
		require.Regexp(t, row+`,clients,[0.]*[1-9]`, string(csv))
	}
	profiles, err := filepath.Glob(filepath.Join(out, "palisade-*.pprof"))
	require.NoError(t, err)
	require.Len(t, profiles, 4*driver.Members, "four clusters")
	require.FileExists(t, filepath.Join(out, "transfer.svg"))
}

// TestBench_Busy checks that the load occupies the processors of each system's applications.
func TestBench_Busy(t *testing.T) {
	testutil.Integration(t)
	out := t.TempDir()
	require.NoError(t, bench(t.Context(), []string{
		"-peers", "palisade,clients,etcd,none", "-only", "busy-8", "-busy-for", "1s", "-dir", diskDir(t), "-out", out,
	}))
	var results Results
	text, err := os.ReadFile(filepath.Join(out, "results.json"))
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &results))
	summary := func(system string, m suite.Metric) loadgen.Summary { return results.Summary("busy-8", system, m.Name) }
	for _, system := range []string{"palisade", "clients", "etcd", "none"} {
		require.Greater(t, summary(system, suite.Utilization).Median, 60.0, system)
		require.Greater(t, summary(system, suite.RequestP99).Median, 10.0, "%s: one time slice", system)
		if system != "none" {
			require.Positive(t, summary(system, suite.AcquireP50).Median, system)
			require.Zero(t, summary(system, suite.FailedPairs).Median, system)
			require.Zero(t, summary(system, suite.LeasesLost).Median, system)
			require.Equal(t, 1, summary(system, suite.Elections).Rounds, system)
		}
	}
}

// postgresDir is like diskDir, for a run that starts PostgreSQL. It skips the test without that.
func postgresDir(t *testing.T) string {
	t.Helper()
	if reason := (driver.Postgres{}).Missing(); reason != "" {
		t.Skip("PostgreSQL: ", reason)
	}
	// The server may run as another user, who cannot enter the parent of t.TempDir.
	dir := diskDir(t)
	if filepath.IsAbs(dir) {
		require.NoError(t, os.Chmod(filepath.Dir(dir), 0o711))
	}
	require.NoError(t, os.Chmod(dir, 0o711))
	return dir
}

// TestBench_Routed checks that calls take effect on real members, and that a single worker's calls
// are both local and forwarded.
func TestBench_Routed(t *testing.T) {
	testutil.Integration(t)
	out := t.TempDir()
	names := []string{
		"routed-1", "routed-256", "locked-16", "update-16-routed", "update-16-lock", "update-16-advisory",
		"update-hot-column", "remote-1-column", "calls-16-tls", "calls-16-1mb", "routed-flood",
	}
	require.NoError(t, bench(t.Context(), []string{
		"-peers", "palisade", "-only", strings.Join(names, ",") + ",busy-70pct-routed", "-rounds", "1", "-busy-for", "1s",
		"-long-rounds", "1", "-dir", postgresDir(t), "-out", out,
	}))
	csv, err := os.ReadFile(filepath.Join(out, "results.csv"))
	require.NoError(t, err)
	for _, name := range names {
		require.Regexp(t, name+`,pairs/s,palisade,[1-9]`, string(csv))
	}
	require.Regexp(t, `routed-1,local calls \(%\),palisade,[1-9]\d?[.,]`, string(csv), "neither none nor all")
	require.Regexp(t, `remote-1-column,acquire p50 \(ms\),palisade,[1-9]`, string(csv), "a round trip takes a millisecond")
	require.Contains(t, string(csv), "busy-70pct-routed,failed pairs,palisade,0,")
}

// TestBench_Fenced checks that each kind of protection runs on a real server.
func TestBench_Fenced(t *testing.T) {
	testutil.Integration(t)
	dir := postgresDir(t)
	out := t.TempDir()
	names := []string{"fenced-1-advisory", "fenced-1-lock-fence", "fenced-repeatable-held", "fenced-repeatable-concurrent"}
	require.NoError(t, bench(t.Context(), []string{
		"-peers", "clients", "-only", strings.Join(names, ","), "-rounds", "1", "-for", "1s", "-dir", dir, "-out", out,
	}))
	csv, err := os.ReadFile(filepath.Join(out, "results.csv"))
	require.NoError(t, err)
	for _, name := range names {
		require.Regexp(t, name+`,commits/s,clients,[1-9]`, string(csv))
	}
	require.Regexp(t, `fenced-repeatable-held,failed transactions,clients,[1-9]`, string(csv))
}

// TestBench_Sharding checks that the limits and counters reach real members. It asserts only
// what a loaded machine cannot change.
func TestBench_Sharding(t *testing.T) {
	testutil.Integration(t)
	out := t.TempDir()
	require.NoError(t, bench(t.Context(), []string{
		"-peers", "palisade", "-only", "async-1,bandwidth-3-tags,delay-leader-8", "-rounds", "1", "-dir", diskDir(t), "-out", out,
	}))
	var results Results
	text, err := os.ReadFile(filepath.Join(out, "results.json"))
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &results))
	median := func(name string, m suite.Metric) float64 { return results.Summary(name, "palisade", m.Name).Median }
	require.Positive(t, median("async-1", suite.PairsPerSecond))
	require.Positive(t, median("bandwidth-3-tags", suite.LogUse))
	require.GreaterOrEqual(t, median("delay-leader-8", suite.AcquireP50), 30.0, "one round trip")
}

// TestBench_Noisy checks that each flood reaches real members. The shortest TTL depends on real
// time, so it does not assert that the lease survives.
func TestBench_Noisy(t *testing.T) {
	testutil.Integration(t)
	out := t.TempDir()
	require.NoError(t, bench(t.Context(), []string{
		"-peers", "clients", "-only", "noisy", "-rounds", "1", "-long-rounds", "1", "-flood", "1s", "-dir", diskDir(t), "-out", out,
	}))
	csv, err := os.ReadFile(filepath.Join(out, "results.csv"))
	require.NoError(t, err)
	require.Regexp(t, `noisy-quiet,pairs/s,clients,[1-9]`, string(csv))
	for _, kind := range []string{"acquires", "reads", "watches", "connections", "lists", "attaches", "batches"} {
		require.Regexp(t, "noisy-"+kind+`,flood: operations/s,clients,[0.]*[1-9]`, string(csv))
	}
}
