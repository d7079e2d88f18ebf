package dashboard

import (
	"fmt"
	"math"
	"math/bits"
	"slices"
	"strings"
	"time"
)

const (
	// trendPoints is the number of intervals in a chart.
	trendPoints = 60
	// Histogram bucket i counts waits of up to waitUnit<<i. The last bucket (about
	// 37 hours) also counts longer waits.
	waitBuckets = 32
	waitUnit    = time.Millisecond / 16
)

// timeRange is a period that the charts can show.
type timeRange struct {
	Name   string
	step   int64    // seconds per interval
	unit   string   // describes step
	xTicks []string // left to right
}

var ranges = []timeRange{
	{"1m", 1, "per second", []string{"60 s ago", "30 s ago", "now"}},
	{"10m", 10, "per 10 s", []string{"10 min ago", "5 min ago", "now"}},
	{"1h", 60, "per minute", []string{"60 min ago", "30 min ago", "now"}},
}

// interval holds the counters for one step of a timeRange.
type interval struct {
	index                                   int64 // steps since the Unix epoch
	acquired, failed, losses, leaderChanges int
	waits                                   [waitBuckets]int
}

func (s *interval) addAcquire(wait time.Duration, acquired bool) {
	s.waits[min(bits.Len64(uint64(max(0, wait-1)/waitUnit)), waitBuckets-1)]++
	if acquired {
		s.acquired++
	} else {
		s.failed++
	}
}

// quantile returns the upper bound of the bucket containing quantile q, or 0 if
// there are no samples.
func (s *interval) quantile(q float64) time.Duration {
	sum := 0
	for i, n := range s.waits {
		sum += n
		if n > 0 && float64(sum) >= q*float64(s.acquired+s.failed) {
			return waitUnit << i
		}
	}
	return 0
}

// trends holds a ring buffer of intervals for each element of ranges.
type trends [][trendPoints]interval

func newTrends() trends { return make(trends, len(ranges)) }

// update calls fn on the interval that contains at, in every range.
func (t trends) update(at time.Time, fn func(*interval)) {
	for i, r := range ranges {
		index := at.Unix() / r.step
		s := &t[i][uint64(index)%trendPoints]
		if s.index != index {
			*s = interval{index: index}
		}
		fn(s)
	}
}

// trendView is the local activity over one timeRange.
type trendView struct {
	Range  string       `json:"range"`
	Points []trendPoint `json:"points"` // oldest first; the last is incomplete
	span   timeRange
}

// trendPoint summarizes the interval that starts at At.
type trendPoint struct {
	At            time.Time `json:"at"`
	Acquired      int       `json:"acquired"`
	Failed        int       `json:"failed"`
	Losses        int       `json:"losses"`
	LeaderChanges int       `json:"leader_changes"`
	WaitP50       float64   `json:"wait_p50_seconds"` // rounded up to a bucket boundary
	WaitP99       float64   `json:"wait_p99_seconds"`
}

// view returns the named range. By default it returns the longest range that
// uptime fills at least halfway, so that a new process does not have empty charts.
func (t trends) view(now time.Time, name string, uptime time.Duration) trendView {
	selected := 0
	for i, r := range ranges {
		if r.Name == name {
			selected = i
			break
		}
		if uptime >= time.Duration(r.step)*time.Second*trendPoints/2 {
			selected = i
		}
	}
	r := ranges[selected]
	v := trendView{Range: r.Name, span: r}
	for i := range int64(trendPoints) {
		index := now.Unix()/r.step - trendPoints + 1 + i
		s := t[selected][uint64(index)%trendPoints]
		if s.index != index {
			s = interval{}
		}
		v.Points = append(v.Points, trendPoint{
			At: time.Unix(index*r.step, 0).UTC(), Acquired: s.acquired, Failed: s.failed, Losses: s.losses, LeaderChanges: s.leaderChanges,
			WaitP50: seconds(s.quantile(0.5)), WaitP99: seconds(s.quantile(0.99)),
		})
	}
	return v
}

// chart is a stacked bar chart. Its SVG is trendPoints wide and 100 high.
type chart struct {
	Title, Unit    string
	XTicks, YTicks []string // left to right, top to bottom
	Series         []series // back to front
}

type series struct{ Name, Color, Path string }

func charts(t trendView) []chart {
	var all, acquired, p99, p50, disruptions, losses []float64
	for _, p := range t.Points {
		all, acquired = append(all, float64(p.Acquired+p.Failed)), append(acquired, float64(p.Acquired))
		p99, p50 = append(p99, p.WaitP99), append(p50, p.WaitP50)
		disruptions, losses = append(disruptions, float64(p.Losses+p.LeaderChanges)), append(losses, float64(p.Losses))
	}
	count, latency, events := linearAxis(all), logAxis(slices.Concat(p50, p99)), linearAxis(disruptions)
	x := t.span.xTicks
	return []chart{
		{"Acquires", t.span.unit, x, count.ticks, []series{{"failed", "gray", count.bars(all)}, {"acquired", "blue", count.bars(acquired)}}},
		{"Acquire latency", "log scale", x, latency.ticks, []series{{"p99", "pale", latency.bars(p99)}, {"p50", "blue", latency.bars(p50)}}},
		{"Lost leases and leader changes", t.span.unit, x, events.ticks, []series{
			{"leader changes", "gray", events.bars(disruptions)}, {"lost leases", "amber", events.bars(losses)},
		}},
	}
}

// axis is a vertical axis with three evenly spaced ticks.
type axis struct {
	ticks  []string
	height func(float64) float64 // as a fraction of the axis
}

// linearAxis returns an axis from zero whose ticks are round integers.
func linearAxis(values []float64) axis {
	half := max(1, slices.Max(values)/2)
	magnitude := math.Pow(10, math.Floor(math.Log10(half)))
	half = math.Ceil(half/magnitude) * magnitude
	return axis{[]string{fmt.Sprintf("%.0f", 2*half), fmt.Sprintf("%.0f", half), "0"}, func(v float64) float64 { return v / (2 * half) }}
}

// logAxis returns an axis for seconds that spans four powers of ten, or six if
// small values need them.
func logAxis(values []float64) axis {
	top := math.Ceil(math.Log10(max(0.1, slices.Max(values))))
	half := 2.0
	if slices.ContainsFunc(values, func(v float64) bool { return v > 0 && math.Log10(v) < top-4 }) {
		half = 3
	}
	tick := func(exponent float64) string {
		if exponent < 0 {
			return fmt.Sprintf("%.4g ms", math.Pow(10, exponent+3))
		}
		return fmt.Sprintf("%.0f s", math.Pow(10, exponent))
	}
	ticks := []string{tick(top), tick(top - half), tick(top - 2*half)}
	return axis{ticks, func(v float64) float64 { return 1 + (math.Log10(v)-top)/(2*half) }}
}

// bars returns an SVG path with a vertical line for each positive value.
func (a axis) bars(values []float64) string {
	var path strings.Builder
	for i, v := range values {
		if v > 0 {
			fmt.Fprintf(&path, "M%d.5 100v-%.1f", i, max(1, 100*a.height(v)))
		}
	}
	return path.String()
}
