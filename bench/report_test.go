package main

import (
	"bytes"
	"encoding/xml"
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/suite"
)

var update = flag.Bool("update", false, "update the golden files")

// golden compares got with a file in testdata.
func golden(t *testing.T, name, got string) {
	t.Helper()
	file := filepath.Join("testdata", name)
	if *update {
		require.NoError(t, os.MkdirAll("testdata", 0o755))
		require.NoError(t, os.WriteFile(file, []byte(got), 0o644))
	}
	want, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, string(want), got, "run go test -update to accept the change")
}

// sampleResults returns synthetic results in which round 2 is slow for all
// systems.
func sampleResults() *Results {
	r := &Results{
		Command: "go run . -rounds 3", Start: time.Date(2026, 2, 3, 4, 5, 6, 0, time.UTC), Duration: "12m3s",
		Machine: Machine{
			Processor: "A Processor", Cores: 2, MemoryBytes: 24 << 30, Kernel: "6.1.0", Go: "go1.26.1",
			FileSystem: "ext4", LoadBefore: 0.25,
		},
		Revision: "0123456789ab", Settings: map[string]string{"rounds": "3", "for": "3s", "seed": "7"},
		Systems: map[string]string{"palisade": "this checkout", "etcd": "3.6.16"},
	}
	add := func(name, system string, round int, values map[string]float64) {
		r.Samples = append(r.Samples, Sample{Workload: name, System: system, Round: round, Values: values})
	}
	for round := 1; round <= 3; round++ {
		slow := []float64{1, 10, 1.25}[round-1]
		add("baseline", "machine", round, map[string]float64{"fdatasync p50": 0.25 * slow, "round trip p50": 0.02})
		add("own-1", "palisade", round, map[string]float64{"pairs/s": 800 / slow, "acquire p50": 1.25 * slow})
		add("one-16", "palisade", round, map[string]float64{"pairs/s": 900 / slow, "max pairs/worker": 300, "min pairs/worker": 290})
		add("own-1", "etcd", round, map[string]float64{"pairs/s": 400 / slow, "acquire p50": 2.5 * slow})
		add("one-16", "etcd", round, map[string]float64{"pairs/s": []float64{100, 30, 80}[round-1]})
	}
	add("leases", "palisade", 1, map[string]float64{"startup": 12_345.6, "heap/lease and replica": 512, "renewal entries/s": 6})
	r.Skips = []Skip{
		{System: "zookeeper", Reason: "not installed (apt-get install zookeeper)"},
		{System: "etcd", Workload: "delay-leader-1", Reason: "not sharded"},
		{System: "etcd", Workload: "idle-32", Reason: "not sharded"},
		{System: "palisade", Workload: "own-256", Reason: "open: no port", Failed: true},
	}
	r.CheckTargets(1_000_000)
	return r
}

func TestWriteJSON(t *testing.T) {
	var b bytes.Buffer
	require.NoError(t, sampleResults().WriteJSON(&b))
	golden(t, "results.json", b.String())
}

func TestWriteTables(t *testing.T) {
	var b bytes.Buffer
	sampleResults().WriteTables(&b)
	golden(t, "tables.md", b.String())
}

func TestRenderChart(t *testing.T) {
	svg, err := sampleResults().RenderChart(Charts[0])
	require.NoError(t, err)
	require.NoError(t, xml.Unmarshal(svg, new(struct{})))
	for _, label := range []string{Charts[0].Title, "1 worker", "palisade", "640", "etcd", "320"} {
		require.Contains(t, string(svg), ">"+label+"<")
	}
	require.NotContains(t, string(svg), "16 workers", "panels without data must be omitted")

	svg, err = new(Results).RenderChart(Charts[0])
	require.NoError(t, err)
	require.Nil(t, svg)
}

func TestChartsAndTargets_UseKnownMetrics(t *testing.T) {
	for _, c := range Charts {
		require.True(t, strings.HasSuffix(c.File, ".svg"))
		for _, p := range c.panels {
			if p, ok := p.(bars); ok {
				checkSeries(t, p.workload, p.metric)
			}
		}
	}
	for _, target := range targets {
		checkSeries(t, target.value.workload, target.value.metric)
		if target.by != (series{}) {
			checkSeries(t, target.by.workload, target.by.metric)
		}
	}
}

func checkSeries(t *testing.T, name string, m suite.Metric) {
	t.Helper()
	selected, err := suite.Select(name)
	require.NoError(t, err)
	require.NotEmpty(t, selected)
	require.Contains(t, suite.Metrics, m)
}

func TestOutcome(t *testing.T) {
	summary := func(values ...float64) loadgen.Summary { return loadgen.Summarize(values) }
	atMost, atLeast := target{limit: 2}, target{limit: 2, atLeast: true}
	for _, c := range []struct {
		name   string
		target target
		got    loadgen.Summary
		want   string
	}{
		{"no rounds", atMost, summary(), Unknown},
		{"below upper limit", atMost, summary(1, 1.5, 2), Met},
		{"above upper limit", atMost, summary(2.1, 3), Missed},
		{"spans upper limit", atMost, summary(1, 1, 2.1), Undecided},
		{"one outlier in nine rounds", atMost, summary(1, 1, 1, 1, 1, 1, 1, 1, 3), Met},
		{"two outliers in nine rounds", atMost, summary(1, 1, 1, 1, 1, 1, 1, 3, 3), Undecided},
		{"above lower limit", atLeast, summary(2, 3), Met},
		{"below lower limit", atLeast, summary(1, 1.9), Missed},
		{"spans lower limit", atLeast, summary(1.9, 3, 3), Undecided},
	} {
		t.Run(c.name, func(t *testing.T) { require.Equal(t, c.want, outcome(c.target, c.got)) })
	}
}

func TestCheckTargets_CapacityNeedsFullLoad(t *testing.T) {
	r := sampleResults()
	verdict := func(text string) string {
		for _, v := range r.Verdicts {
			if strings.Contains(v.Target, text) {
				return v.Outcome
			}
		}
		t.Fatalf("no target %q", text)
		return ""
	}
	require.Equal(t, Met, verdict("heap bytes"))
	require.Equal(t, Missed, verdict("startup"))
	require.Equal(t, Met, verdict("p50 / etcd"))
	r.CheckTargets(999_999)
	require.Equal(t, Unknown, verdict("heap bytes"))
	require.Equal(t, Unknown, verdict("startup"))
	require.Equal(t, Met, verdict("p50 / etcd"))
}

func TestFormatNumber(t *testing.T) {
	for value, want := range map[float64]string{
		0: "0", 3: "3", 10: "10", 0.0123: "0.012", 0.5: "0.500", 1.234: "1.23", 12.34: "12.3", 123.4: "123",
		1234: "1,234", 1234567.8: "1,234,568", -1234: "-1,234", 999: "999",
	} {
		require.Equal(t, want, formatNumber(value))
	}
}

func TestResults_FailedIgnoresSkips(t *testing.T) {
	r := sampleResults()
	require.True(t, r.Failed())
	r.Skips = r.Skips[:3]
	require.False(t, r.Failed())
}

func TestFormatValues_TableOrder(t *testing.T) {
	require.Equal(t, "pairs/s 1,200, acquire p50 0.500", formatValues(map[string]float64{"acquire p50": 0.5, "pairs/s": 1200}))
}
