// Package measure provides latency histograms and summaries over benchmark
// rounds.
package measure

import (
	"slices"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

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
	Rounds int     `json:"rounds"`
}

// Summarize returns the median and range of values, or the zero Summary if there
// are none.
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
	return Summary{Median: median, Min: sorted[0], Max: sorted[len(sorted)-1], Rounds: len(sorted)}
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
