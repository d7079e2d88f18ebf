package loadgen

import (
	"bytes"
	"encoding/gob"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestHistogram_EncodeAndMerge(t *testing.T) {
	var local, remote, decoded Histogram
	require.Zero(t, local.Quantile(0.5))
	for i := 1; i < 100; i++ {
		remote.Add(time.Duration(i) * time.Millisecond)
	}
	local.Add(time.Hour) // must be clamped, not dropped

	var buf bytes.Buffer
	require.NoError(t, gob.NewEncoder(&buf).Encode(&remote))
	require.NoError(t, gob.NewDecoder(&buf).Decode(&decoded))
	local.Merge(decoded)

	require.Equal(t, uint64(100), local.Count())
	require.InEpsilon(t, 50*time.Millisecond, local.Quantile(0.5), 0.01)
	require.InEpsilon(t, 99*time.Millisecond, local.Quantile(0.99), 0.01)
	require.InEpsilon(t, time.Minute, local.Quantile(1), 0.01)
}

func TestSummarize(t *testing.T) {
	for _, c := range []struct {
		name   string
		values []float64
		want   Summary
	}{
		{"empty", nil, Summary{}},
		{"single value", []float64{7}, Summary{Median: 7, Min: 7, Max: 7, Low: 7, High: 7, Rounds: 1}},
		{"even count", []float64{4, 2}, Summary{Median: 3, Min: 2, Max: 4, Low: 2, High: 4, Rounds: 2}},
		{"odd count", []float64{9, 1, 2}, Summary{Median: 2, Min: 1, Max: 9, Low: 1, High: 9, Rounds: 3}},
	} {
		t.Run(c.name, func(t *testing.T) { require.Equal(t, c.want, Summarize(c.values)) })
	}
}

// Round 2 is ten times slower for both systems, which must not affect the ratio.
func TestRatio_PerRound(t *testing.T) {
	a := map[int]float64{1: 2, 2: 20, 3: 2, 4: 1}
	b := map[int]float64{1: 4, 2: 40, 3: 40, 5: 1, 4: 0}
	require.Equal(t, Summary{Median: 0.5, Min: 0.05, Max: 0.5, Low: 0.05, High: 0.5, Rounds: 3}, Ratio(a, b))
	require.Zero(t, Ratio(a, nil))
}

// The expected ranks are those of the published tables for the sign test.
func TestSummarize_ConfidenceInterval(t *testing.T) {
	for n, want := range map[int][2]float64{1: {1, 1}, 3: {1, 3}, 8: {1, 8}, 9: {2, 8}, 12: {3, 10}, 20: {6, 15}, 100: {40, 61}, 2000: {956, 1045}} {
		var ranks []float64
		for i := range n {
			ranks = append(ranks, float64(n-i))
		}
		s := Summarize(ranks)
		require.Equal(t, want, [2]float64{s.Low, s.High}, "%d values", n)
	}
}
