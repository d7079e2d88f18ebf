package main

import (
	"cmp"
	"encoding/csv"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/suite"
)

// formatNumber formats f with thousands separators and up to three decimals,
// using fewer decimals for larger values.
func formatNumber(f float64) string {
	magnitude := math.Abs(f)
	switch {
	case magnitude >= 100 || f == math.Trunc(f) && magnitude >= 10:
		return thousands(strconv.FormatFloat(f, 'f', 0, 64))
	case magnitude >= 10:
		return strconv.FormatFloat(f, 'f', 1, 64)
	case f == math.Trunc(f):
		return strconv.FormatFloat(f, 'f', 0, 64)
	case magnitude >= 1:
		return strconv.FormatFloat(f, 'f', 2, 64)
	default:
		return strconv.FormatFloat(f, 'f', 3, 64)
	}
}

func thousands(digits string) string {
	sign := ""
	if strings.HasPrefix(digits, "-") {
		sign, digits = "-", digits[1:]
	}
	for i := len(digits) - 3; i > 0; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return sign + digits
}

// formatSummary formats the median, followed by its confidence interval if the rounds differ.
func formatSummary(s loadgen.Summary) string {
	switch {
	case s.Rounds == 0:
		return "-"
	case s.Rounds == 1 || s.Low == s.High:
		return formatNumber(s.Median)
	default:
		return fmt.Sprintf("%s (%s–%s)", formatNumber(s.Median), formatNumber(s.Low), formatNumber(s.High))
	}
}

// table is a Markdown table with aligned columns. The first row is the header.
type table struct{ rows [][]string }

func (t *table) row(cells ...string) { t.rows = append(t.rows, cells) }

func (t *table) write(w io.Writer) {
	widths := make([]int, len(t.rows[0]))
	for _, row := range t.rows {
		for i, cell := range row {
			widths[i] = max(widths[i], len([]rune(cell)))
		}
	}
	for n, row := range t.rows {
		t.line(w, row, widths)
		if n == 0 {
			rule := make([]string, len(widths))
			for i := range rule {
				rule[i] = strings.Repeat("-", max(widths[i], 3))
				if i > 0 {
					rule[i] = rule[i][1:] + ":"
				}
			}
			t.line(w, rule, widths)
		}
	}
}

func (t *table) line(w io.Writer, row []string, widths []int) {
	var b strings.Builder
	for i, cell := range row {
		padding := strings.Repeat(" ", max(widths[i]-len([]rune(cell)), 0))
		if i == 0 {
			b.WriteString("| " + cell + padding)
		} else {
			b.WriteString(" | " + padding + cell)
		}
	}
	fmt.Fprintln(w, b.String()+" |")
}

// systems returns the systems that have samples for a workload: Palisade first, and then
// the others by name.
func (r *Results) systems(name string) []string {
	var list []string
	for _, s := range r.Samples {
		if s.Workload == name && !slices.Contains(list, s.System) {
			list = append(list, s.System)
		}
	}
	rank := map[string]int{palisade: -2, clients: -1}
	slices.SortFunc(list, func(a, b string) int { return cmp.Or(cmp.Compare(rank[a], rank[b]), cmp.Compare(a, b)) })
	return list
}

// WriteTables writes a Markdown report: the environment, the targets, one table
// per workload, and the skipped measurements.
func (r *Results) WriteTables(w io.Writer) {
	r.writeEnvironment(w)
	r.writeVerdicts(w)
	r.writeBaseline(w)
	for _, l := range suite.All() {
		if systems := r.systems(l.Name); len(systems) > 0 {
			fmt.Fprintf(w, "\n**%s**: %s\n\n", l.Name, l.Description)
			r.writeWorkload(w, l.Name, systems)
		}
	}
	if len(r.Skips) > 0 {
		fmt.Fprintf(w, "\nNot measured:\n\n")
		for _, line := range r.skips() {
			fmt.Fprintln(w, "- "+line)
		}
	}
}

// WriteCSV writes one row for each workload, metric and system.
func (r *Results) WriteCSV(w io.Writer) error {
	rows := [][]string{{"workload", "metric", "system", "median", "low", "high", "min", "max", "rounds"}}
	number := func(f float64) string { return strings.ReplaceAll(formatNumber(f), ",", "") }
	for _, l := range append([]suite.Workload{{Name: suite.MachineWorkload}}, suite.All()...) {
		for _, m := range suite.Metrics {
			label := m.Name
			if m.Unit != "" && m.Unit != "1/s" {
				label += " (" + m.Unit + ")"
			}
			for _, system := range r.systems(l.Name) {
				if s := r.Summary(l.Name, system, m.Name); s.Rounds > 0 {
					rows = append(rows, []string{l.Name, label, system, number(s.Median), number(s.Low), number(s.High), number(s.Min), number(s.Max), strconv.Itoa(s.Rounds)})
				}
			}
		}
	}
	return csv.NewWriter(w).WriteAll(rows)
}

// skips returns one line for each system and skip reason.
func (r *Results) skips() []string {
	type cause struct {
		system, reason string
		failed         bool
	}
	var order []cause
	workloads := map[cause][]string{}
	for _, g := range r.Skips {
		c := cause{g.System, g.Reason, g.Failed}
		if !slices.Contains(order, c) {
			order = append(order, c)
		}
		if g.Workload != "" {
			workloads[c] = append(workloads[c], g.Workload)
		}
	}
	var lines []string
	for _, c := range order {
		line := c.system
		if names := workloads[c]; len(names) > 0 {
			line += " (" + strings.Join(names, ", ") + ")"
		}
		if c.failed {
			line += " FAILED"
		}
		lines = append(lines, line+": "+c.reason)
	}
	return lines
}

func (r *Results) writeVerdicts(w io.Writer) {
	var t table
	t.row("target", "limit", "result", "verdict")
	for _, v := range r.Verdicts {
		if v.Outcome != Unknown {
			t.row(v.Target, v.formatLimit(), formatSummary(v.Got), v.Outcome)
		}
	}
	t.write(w)
	measured := len(t.rows) - 1
	fmt.Fprintf(w, "\n%d of %d targets were measured. Results are medians, with confidence intervals in parentheses.\n", measured, len(r.Verdicts))
}

// writeWorkload writes one row per measured metric, and compares Palisade with each other system.
// Ratios are computed within each round.
func (r *Results) writeWorkload(w io.Writer, name string, systems []string) {
	var others []string
	ours := systems[0]
	if ours == palisade || ours == clients {
		others = systems[1:]
	}
	var t table
	header := append([]string{""}, systems...)
	for _, other := range others {
		header = append(header, ours+" / "+other)
	}
	t.row(header...)
	for _, m := range suite.Metrics {
		rounds := func(system string) map[int]float64 { return r.Rounds(name, system, m.Name) }
		if !slices.ContainsFunc(systems, func(system string) bool { return len(rounds(system)) > 0 }) {
			continue
		}
		line := []string{m.Name}
		if m.Unit != "" && !strings.Contains(m.Name, "/s") {
			line[0] += ", " + m.Unit
		}
		for _, system := range systems {
			line = append(line, formatSummary(r.Summary(name, system, m.Name)))
		}
		for _, other := range others {
			line = append(line, formatSummary(loadgen.Ratio(rounds(ours), rounds(other))))
		}
		t.row(line...)
	}
	t.write(w)
}

// formatValues formats values on one line, in table order.
func formatValues(values map[string]float64) string {
	var parts []string
	for _, m := range suite.Metrics {
		if value, measured := values[m.Name]; measured {
			parts = append(parts, fmt.Sprintf("%s %s", m.Name, formatNumber(value)))
		}
	}
	return strings.Join(parts, ", ")
}

func (r *Results) writeBaseline(w io.Writer) {
	systems := r.systems(suite.MachineWorkload)
	if len(systems) == 0 {
		return
	}
	fmt.Fprintf(w, "\n**%s**: disk and loopback latency\n\n", suite.MachineWorkload)
	r.writeWorkload(w, suite.MachineWorkload, systems)
}

func (r *Results) writeEnvironment(w io.Writer) {
	m := r.Machine
	fmt.Fprintf(w, "Measured on %s with `%s` (%s).\n\n", r.Start.Format(time.DateOnly), r.Command, r.Duration)
	fmt.Fprintf(w, "Machine: %s, %d cores, %s GiB, Linux %s, %s, %s.", cmp.Or(m.Processor, "unknown CPU"),
		m.Cores, formatNumber(float64(m.MemoryBytes>>20)/1024), cmp.Or(m.Kernel, "?"), cmp.Or(m.FileSystem, "unknown file system"), m.Go)
	fmt.Fprintf(w, " Initial load average %s.", formatNumber(m.LoadBefore))
	if r.Revision != "" {
		fmt.Fprintf(w, " Revision %s.", r.Revision)
	}
	fmt.Fprintf(w, " Seed %s.", r.Settings["seed"])
	var versions []string
	for _, system := range slices.Sorted(maps.Keys(r.Systems)) {
		versions = append(versions, system+": "+r.Systems[system])
	}
	fmt.Fprintf(w, "\n\nVersions: %s.\n\n", strings.Join(versions, ", "))
}
