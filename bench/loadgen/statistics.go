package loadgen

import (
	"math"
	"slices"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// This file provides latency histograms and summaries over benchmark
// rounds.

// The range and precision are limited because every worker has two histograms,
// which add to the heap of the process under test.
const (
	resolution        = 128 * time.Nanosecond
	maxLatency        = time.Minute
	significantDigits = 2
)

// Histogram records latencies to within 1% or 128 ns, whichever is larger. It wraps
// an HDR histogram to add a usable zero value and gob encoding for net/rpc. It is
// not safe for concurrent use.
type Histogram struct{ hdr *hdrhistogram.Histogram }

func (h *Histogram) get() *hdrhistogram.Histogram {
	if h.hdr == nil {
		h.hdr = hdrhistogram.New(int64(resolution), int64(maxLatency), significantDigits)
	}
	return h.hdr
}

// Add records d. Latencies above one minute are recorded as one minute.
func (h *Histogram) Add(d time.Duration) {
	_ = h.get().RecordValue(int64(min(max(d, 0), maxLatency))) // fails only if out of range
}

// Merge adds the samples of other.
func (h *Histogram) Merge(other Histogram) { h.get().Merge(other.get()) }

// Count returns the number of samples.
func (h *Histogram) Count() uint64 { return uint64(h.get().TotalCount()) }

// Quantile returns the q-quantile for q in [0, 1], or 0 if there are no samples.
func (h *Histogram) Quantile(q float64) time.Duration {
	return time.Duration(h.get().ValueAtPercentile(100 * q))
}

// GobEncode implements gob.GobEncoder.
func (h *Histogram) GobEncode() ([]byte, error) {
	return h.get().Encode(hdrhistogram.V2CompressedEncodingCookieBase)
}

// GobDecode implements gob.GobDecoder.
func (h *Histogram) GobDecode(data []byte) (err error) {
	h.hdr, err = hdrhistogram.Decode(data)
	return err
}

// Summary describes one metric over several rounds.
type Summary struct {
	Median float64 `json:"median"`
	Min    float64 `json:"min"`
	Max    float64 `json:"max"`
	// Low and High bound a 95% confidence interval of the median, which assumes only that the
	// rounds are independent. With fewer than nine rounds they equal Min and Max, and with
	// fewer than six the confidence is lower: 75% with three.
	Low    float64 `json:"low"`
	High   float64 `json:"high"`
	Rounds int     `json:"rounds"`
}

// Summarize returns the summary of values, or the zero Summary if there are none.
func Summarize(values []float64) Summary {
	if len(values) == 0 {
		return Summary{}
	}
	sorted := slices.Sorted(slices.Values(values))
	middle := len(sorted) / 2
	median := sorted[middle]
	if len(sorted)%2 == 0 {
		median = (sorted[middle-1] + sorted[middle]) / 2
	}
	last := len(sorted) - 1
	outside := outsideInterval(len(sorted))
	return Summary{Median: median, Min: sorted[0], Max: sorted[last], Low: sorted[outside], High: sorted[last-outside], Rounds: len(sorted)}
}

// tailProbability is the chance that the true median is beyond one end of its interval.
const tailProbability = 0.025

// outsideInterval returns how many of n values lie outside the confidence interval of the
// median, on each side.
//
// Each value is below the true median with probability 1/2. An interval that omits the k
// lowest values is too high if at most k values are below the true median, and that count
// has a binomial distribution.
func outsideInterval(n int) int {
	logChance := -float64(n) * math.Ln2 // of exactly k values below; 2^-n itself could underflow
	atMost := 0.0
	for k := 0; ; k++ {
		atMost += math.Exp(logChance)
		if atMost > tailProbability {
			return max(k-1, 0)
		}
		logChance += math.Log(float64(n-k) / float64(k+1))
	}
}

// Ratio summarizes a/b per round, so that a slowdown of a whole round cancels
// out. It skips rounds that are missing from either map or in which b is zero.
func Ratio(a, b map[int]float64) Summary {
	var ratios []float64
	for round, value := range a {
		if base := b[round]; base != 0 {
			ratios = append(ratios, value/base)
		}
	}
	return Summarize(ratios)
}
