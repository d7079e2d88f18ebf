package main

import (
	"bytes"
	"errors"
	"image/color"
	"slices"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
	"gonum.org/v1/plot/vg/vgsvg"

	"github.com/palisade-go/palisade/bench/suite"
)

// Chart is a grid of bar charts. Each panel shows one metric of one workload, with
// a bar for each system's median and whiskers for its confidence interval.
type Chart struct {
	File   string
	Title  string
	panels []panel
}

type panel struct {
	workload string
	metric   suite.Metric
	title    string
}

// Charts lists the charts of a report.
var Charts = []Chart{
	{"own.svg", "Uncontended throughput (acquire/release pairs per second)", []panel{
		{"own-1", suite.PairsPerSecond, "1 worker"}, {"own-16", suite.PairsPerSecond, "16 workers"},
		{"own-256", suite.PairsPerSecond, "256 workers"},
	}},
	{"latency.svg", "Uncontended acquire latency (ms)", []panel{
		{"own-1", suite.AcquireP50, "1 worker, p50"}, {"own-1", suite.AcquireP99, "1 worker, p99"},
		{"own-256", suite.AcquireP50, "256 workers, p50"}, {"own-256", suite.AcquireP99, "256 workers, p99"},
	}},
	{"one.svg", "Throughput on one contended key (pairs per second)", []panel{
		{"one-16", suite.PairsPerSecond, "16 workers"},
	}},
	{"many.svg", "Multi-key throughput (pairs per second)", []panel{
		{"many-16", suite.PairsPerSecond, "16 workers, 16 keys at once"},
	}},
	{"recovery.svg", "Time from a crash to the next grant (ms)", []panel{
		{"leader", suite.ToNextGrant, "leader crash"}, {"holder", suite.ToNextGrant, "holder crash, TTL 5 s"},
	}},
}

// RenderChart returns the chart as SVG, or nil if there is no data for it.
func (r *Results) RenderChart(c Chart) ([]byte, error) {
	const columns, panelWidth, panelHeight, titleHeight = 2, 300, 170, 24 // sizes in points
	var plots []*plot.Plot
	for _, panel := range c.panels {
		p, err := r.plotPanel(panel)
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

// plotPanel returns the plot of a panel, or nil if there is no data for it.
func (r *Results) plotPanel(spec panel) (*plot.Plot, error) {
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
			bar.Color = color.RGBA{R: 0x2f, G: 0xbf, B: 0x8f, A: 0xff}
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
