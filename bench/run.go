package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/suite"
)

// run holds the state of one benchmark invocation.
type run struct {
	settings
	stdout  io.Writer
	base    string     // parent of the cluster directories
	order   *rand.Rand // decides the order of the turns
	results Results

	planned        []*measurement // of all comparisons
	progressLogged time.Time

	clusters     map[clusterKey]*openCluster
	failedToOpen map[clusterKey]bool
}

func newRun(s settings, stdout io.Writer) *run {
	return &run{
		settings:     s,
		stdout:       stdout,
		order:        rand.New(rand.NewPCG(s.seed, 0)),
		clusters:     map[clusterKey]*openCluster{},
		failedToOpen: map[clusterKey]bool{},
	}
}

func (r *run) logf(format string, args ...any) { fmt.Fprintf(r.stdout, format+"\n", args...) }

// runAll runs all comparisons. It records failed workloads and continues.
func (r *run) runAll(ctx context.Context) error {
	start := time.Now()
	if err := driver.CheckDisk(r.dir); err != nil {
		return err
	}
	// The leading dot hides the directory from the go command.
	base, err := os.MkdirTemp(r.dir, ".bench-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(base)
	// Child processes have other working directories.
	if r.base, err = filepath.Abs(base); err != nil {
		return err
	}
	r.recordEnvironment(start)
	r.logf("seed %d", r.seed)
	comparisons := r.planComparisons(r.installed())
	r.planned = slices.Concat(comparisons...)
	if err := r.measureMachine(); err != nil {
		return err
	}
	for _, c := range comparisons {
		r.compare(ctx, c)
	}
	r.closeClustersExcept(nil)
	if ctx.Err() != nil {
		return fmt.Errorf("stopped: %w", context.Cause(ctx))
	}
	r.results.Duration = time.Since(start).Round(time.Second).String()
	r.results.CheckTargets(r.trial.Leases)
	return nil
}

// installed returns the systems that can run and records the others as skipped.
func (r *run) installed() []driver.Driver {
	var installed []driver.Driver
	r.results.Systems = map[string]string{}
	for _, p := range r.systems {
		if reason := p.Missing(); reason != "" {
			r.skip(Skip{System: p.Name(), Reason: reason})
			continue
		}
		r.results.Systems[p.Name()] = p.Version()
		installed = append(installed, p)
	}
	return installed
}

// skip records a missing measurement, ignoring duplicates.
func (r *run) skip(g Skip) {
	if slices.Contains(r.results.Skips, g) {
		return
	}
	r.results.Skips = append(r.results.Skips, g)
	verb := "skipped"
	if g.Failed {
		verb = "FAILED"
	}
	r.logf("%-9s %-12s %s: %s", g.System, g.Workload, verb, g.Reason)
}

func (r *run) sample(name, system string, round int, v suite.Values) {
	r.results.Samples = append(r.results.Samples, Sample{Workload: name, System: system, Round: round, Values: v})
}

// logMedians prints the medians of one workload and system, if it has samples.
func (r *run) logMedians(name, system string) {
	medians := suite.Values{}
	for _, m := range suite.Metrics {
		if s := r.results.Summary(name, system, m.Name); s.Rounds > 0 {
			medians[m.Name] = s.Median
		}
	}
	if len(medians) > 0 {
		r.logf("%-9s %-12s %s", system, name, formatValues(medians))
	}
}

// measureMachine measures the disk and the loopback interface.
func (r *run) measureMachine() error {
	dir, err := r.newClusterDir()
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	values, err := suite.MeasureDisk(dir, r.trial)
	if err != nil {
		return fmt.Errorf("measure the disk: %w", err)
	}
	loopback, err := suite.MeasureLoopback(r.trial)
	if err != nil {
		return fmt.Errorf("measure the loopback interface: %w", err)
	}
	maps.Copy(values, loopback)
	r.sample(suite.MachineWorkload, suite.MachineSystem, 1, values)
	r.logMedians(suite.MachineWorkload, suite.MachineSystem)
	return nil
}

func (r *run) newClusterDir() (string, error) { return os.MkdirTemp(r.base, "cluster-") }

// publish prints the tables and writes all output files.
func (r *run) publish() error {
	var tables, raw, csv bytes.Buffer
	r.results.WriteTables(&tables)
	if err := errors.Join(r.results.WriteJSON(&raw), r.results.WriteCSV(&csv)); err != nil {
		return err
	}
	r.logf("\n%s", tables.String())
	if err := os.MkdirAll(r.out, 0o755); err != nil {
		return err
	}
	for name, content := range map[string][]byte{"results.json": raw.Bytes(), "results.csv": csv.Bytes(), "tables.md": tables.Bytes()} {
		if err := os.WriteFile(filepath.Join(r.out, name), content, 0o644); err != nil {
			return err
		}
	}
	for _, c := range Charts {
		svg, err := r.results.RenderChart(c)
		if err != nil {
			return err
		}
		file := filepath.Join(r.out, c.File)
		if svg == nil {
			err = os.RemoveAll(file) // do not keep a chart from an earlier run
		} else {
			err = os.WriteFile(file, svg, 0o644)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
