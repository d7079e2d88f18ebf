package main

import (
	"bytes"
	"errors"
	"fmt"
	"image/color"
	"math"
	"slices"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/plotutil"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
	"gonum.org/v1/plot/vg/vgsvg"

	"github.com/palisade-go/palisade/bench/suite"
)

// Chart is a grid of panels, which show medians with whiskers for their confidence intervals.
type Chart struct {
	File   string
	Title  string
	panels []panel
}

type panel interface {
	// plot returns nil if the results have no data for the panel.
	plot(*Results) (*plot.Plot, error)
}

// bars is a panel that shows one metric of one workload, with a bar for each system.
type bars struct {
	workload string
	metric   suite.Metric
	title    string
}

var palisadeColor = color.RGBA{R: 0x2f, G: 0xbf, B: 0x8f, A: 0xff}

// Charts lists the charts of a report.
var Charts = []Chart{
	{"own.svg", "Uncontended throughput (acquire/release pairs per second)", []panel{
		bars{"own-1", suite.PairsPerSecond, "1 worker"}, bars{"own-16", suite.PairsPerSecond, "16 workers"},
		bars{"own-256", suite.PairsPerSecond, "256 workers"},
	}},
	{"latency.svg", "Uncontended acquire latency (ms)", []panel{
		bars{"own-1", suite.AcquireP50, "1 worker, p50"}, bars{"own-1", suite.AcquireP99, "1 worker, p99"},
		bars{"own-256", suite.AcquireP50, "256 workers, p50"}, bars{"own-256", suite.AcquireP99, "256 workers, p99"},
	}},
	{"one.svg", "Throughput on one contended key (pairs per second)", []panel{
		bars{"one-16", suite.PairsPerSecond, "16 workers"},
	}},
	{"many.svg", "Multi-key throughput (pairs per second)", []panel{
		bars{"many-16", suite.PairsPerSecond, "16 workers, 16 keys at once"},
	}},
	{"transfer.svg", "Throughput against skew (transfers per second)", []panel{skewLines{2}, skewLines{8}}},
	{"hot.svg", "One key, a client for each waiter", []panel{
		bars{"hot-16", suite.PairsPerSecond, "16 waiters, pairs per second"}, bars{"hot-256", suite.PairsPerSecond, "256 waiters, pairs per second"},
		bars{"hot-16", suite.LongestWait, "16 waiters, longest wait (ms)"}, bars{"hot-256", suite.LongestWait, "256 waiters, longest wait (ms)"},
	}},
	{"recovery.svg", "Time from a crash to the next grant (ms)", []panel{
		bars{"leader", suite.ToNextGrant, "leader crash"}, bars{"holder", suite.ToNextGrant, "holder crash, TTL 5 s"},
	}},
}

// RenderChart returns the chart as SVG, or nil if there is no data for it.
func (r *Results) RenderChart(c Chart) ([]byte, error) {
	const columns, panelWidth, panelHeight, titleHeight = 2, 300, 170, 24 // sizes in points
	var plots []*plot.Plot
	for _, panel := range c.panels {
		p, err := panel.plot(r)
		if err != nil {
			return nil, err
		}
		if p != nil {
			plots = append(plots, p)
		}
	}
	if len(plots) == 0 {
		return nil, nil
	}
	tiles := draw.Tiles{
		Cols: columns, Rows: (len(plots) + columns - 1) / columns,
		PadTop: titleHeight, PadLeft: 8, PadRight: 8, PadX: 16, PadY: 8,
	}
	svg := vgsvg.New(columns*panelWidth, vg.Length(titleHeight+tiles.Rows*panelHeight))
	canvas := draw.New(svg)
	frame := plot.New()
	frame.Title.Text = c.Title
	frame.HideAxes()
	frame.Draw(canvas)
	for i, p := range plots {
		p.Draw(tiles.At(canvas, i%columns, i/columns))
	}
	var buf bytes.Buffer
	_, err := svg.WriteTo(&buf)
	return buf.Bytes(), err
}

func (spec bars) plot(r *Results) (*plot.Plot, error) {
	p := plot.New()
	p.Title.Text = spec.title
	var names []string
	for _, system := range slices.Backward(r.systems(spec.workload)) { // the y axis points up
		s := r.Summary(spec.workload, system, spec.metric.Name)
		if s.Rounds == 0 {
			continue
		}
		y := float64(len(names))
		names = append(names, system)
		bar, barErr := plotter.NewBarChart(plotter.Values{s.Median}, 12)
		whiskers, whiskersErr := plotter.NewXErrorBars(struct {
			plotter.XYs
			plotter.XErrors
		}{plotter.XYs{{X: s.Median, Y: y}}, plotter.XErrors{{Low: s.Median - s.Low, High: s.High - s.Median}}})
		label, labelErr := plotter.NewLabels(plotter.XYLabels{
			XYs: plotter.XYs{{X: s.High, Y: y}}, Labels: []string{formatNumber(s.Median)},
		})
		if err := errors.Join(barErr, whiskersErr, labelErr); err != nil {
			return nil, err
		}
		bar.Horizontal, bar.XMin, bar.LineStyle.Width = true, y, 0
		bar.Color = color.Gray{Y: 0xaa}
		if system == palisade || system == clients {
			bar.Color = palisadeColor
		}
		label.Offset = vg.Point{X: 4, Y: -3}
		p.Add(bar, whiskers, label)
	}
	if len(names) == 0 {
		return nil, nil
	}
	p.NominalY(names...)
	p.Y.Min, p.Y.Max = -0.5, float64(len(names))-0.5
	return p, nil
}

// skewLines is a panel that shows the throughput of the transfer workloads with one number of
// accounts, with a line for each system.
type skewLines struct{ size int }

func (spec skewLines) plot(r *Results) (*plot.Plot, error) {
	systems := r.systems(suite.TransferName(spec.size, 0))
	if len(systems) == 0 {
		return nil, nil
	}
	p := plot.New()
	p.Title.Text = fmt.Sprint(spec.size, " accounts")
	for i, system := range systems {
		var data struct {
			plotter.XYs
			plotter.YErrors
		}
		for _, skew := range suite.TransferSkews {
			s := r.Summary(suite.TransferName(spec.size, skew), system, suite.PairsPerSecond.Name)
			if s.Rounds > 0 {
				data.XYs = append(data.XYs, plotter.XY{X: skew, Y: s.Median})
				data.YErrors = append(data.YErrors, struct{ Low, High float64 }{s.Median - s.Low, s.High - s.Median})
			}
		}
		line, points, lineErr := plotter.NewLinePoints(data)
		whiskers, whiskersErr := plotter.NewYErrorBars(data)
		if err := errors.Join(lineErr, whiskersErr); err != nil {
			return nil, err
		}
		label := system
		line.Color = plotutil.Color(i + 1) // the peers' colors follow the palette's green
		if system == clients {
			label = "palisade clients"
			line.Color = palisadeColor
		}
		whiskers.Color = line.Color
		points.Color = line.Color
		points.Shape = plotutil.Shape(i)
		p.Add(line, points, whiskers)
		p.Legend.Add(label, line, points)
	}
	var ticks plot.ConstantTicks
	for _, skew := range suite.TransferSkews {
		ticks = append(ticks, plot.Tick{Value: skew, Label: fmt.Sprint(skew)})
	}
	p.X.Tick.Marker = ticks
	p.X.Label.Text = "Zipf exponent"
	p.X.Max *= 1.5 // room for the legend
	p.Legend.Top = true
	p.Y.Scale = plot.LogScale{}
	p.Y.Tick.Marker = plot.LogTicks{Prec: -1}
	// Only powers of ten get a label.
	p.Y.Min = math.Pow(10, math.Floor(math.Log10(p.Y.Min)))
	p.Y.Max = math.Pow(10, math.Floor(math.Log10(p.Y.Max))+1)
	return p, nil
}
