package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/palisade-go/palisade/bench/baseline"
	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/process"
	"github.com/palisade-go/palisade/bench/report"
	"github.com/palisade-go/palisade/bench/workload"
)

const openTimeout = 2 * time.Minute

// run holds the state of one benchmark invocation.
type run struct {
	settings
	stdout  io.Writer
	base    string // parent of the cluster directories
	results report.Results
}

func newRun(s settings, stdout io.Writer) *run { return &run{settings: s, stdout: stdout} }

func (r *run) logf(format string, args ...any) { fmt.Fprintf(r.stdout, format+"\n", args...) }

// runRounds runs all rounds. It records failed workloads and continues.
func (r *run) runRounds(ctx context.Context) error {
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
	installed := r.installed()
	for round := 1; round <= r.rounds; round++ {
		trial := r.trial
		trial.Round, trial.Dir = round, base
		if err := r.runBaseline(ctx, trial); err != nil {
			return err
		}
		for _, p := range installed {
			for _, c := range r.planClusters(p, round) {
				r.runCluster(ctx, p, c, trial)
				if ctx.Err() != nil {
					return fmt.Errorf("stopped: %w", context.Cause(ctx))
				}
			}
		}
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
			r.skip(report.Skip{System: p.Name(), Reason: reason})
			continue
		}
		r.results.Systems[p.Name()] = p.Version()
		installed = append(installed, p)
	}
	if _, err := driver.BytesWritten(r.base); err != nil {
		r.skip(report.Skip{System: "all", Workload: "disk, " + workload.BytesPerPair.Name, Reason: err.Error()})
	}
	if reason := process.StraceMissing(); reason != "" {
		r.skip(report.Skip{System: "all", Workload: "disk, " + workload.SyncsPerPair.Name, Reason: reason})
	}
	return installed
}

// skip records a missing measurement, ignoring duplicates.
func (r *run) skip(g report.Skip) {
	for _, known := range r.results.Skips {
		if known == g {
			return
		}
	}
	r.results.Skips = append(r.results.Skips, g)
	verb := "skipped"
	if g.Failed {
		verb = "FAILED"
	}
	r.logf("%-9s %-12s %s: %s", g.System, g.Workload, verb, g.Reason)
}

func (r *run) sample(name, system string, round int, v workload.Values) {
	r.results.Samples = append(r.results.Samples, report.Sample{Workload: name, System: system, Round: round, Values: v})
	r.logf("%-9s %-12s round %d: %s", system, name, round, report.Line(v))
}

// runBaseline measures the disk, the loopback interface and bare Dragonboat.
func (r *run) runBaseline(ctx context.Context, t workload.Trial) error {
	dir, err := r.newClusterDir()
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	values, err := baseline.Disk(dir, t)
	if err != nil {
		return fmt.Errorf("measure the disk: %w", err)
	}
	loopback, err := baseline.Loopback(t)
	if err != nil {
		return fmt.Errorf("measure the loopback interface: %w", err)
	}
	maps.Copy(values, loopback)
	r.sample(baseline.Name, baseline.Machine, t.Round, values)
	proposals, err := baseline.Proposals(ctx, dir, t)
	if err != nil {
		return fmt.Errorf("measure Dragonboat: %w", err)
	}
	for _, name := range slices.Sorted(maps.Keys(proposals)) {
		r.sample(name, "engine", t.Round, proposals[name])
	}
	return nil
}

func (r *run) newClusterDir() (string, error) { return os.MkdirTemp(r.base, "cluster-") }

// clusterPlan lists the workloads that share a cluster.
type clusterPlan struct {
	groups    int
	workloads []workload.Workload
}

// planClusters returns the clusters that a system needs in a round: one for each
// group count, and one for each exclusive workload.
func (r *run) planClusters(p driver.Driver, round int) []clusterPlan {
	var plans []clusterPlan
	byGroups := map[int]int{} // group count to index in plans
	grouped, hasGroups := p.(driver.Sharded)
	for _, w := range r.workloads {
		groups := w.Groups
		switch {
		case p.Name() == "previous" && !slices.Contains([]string{"own", "one", "many"}, w.Family()):
			continue // an earlier build may misread the plans of other workloads
		case w.TLS && p.Name() != "palisade" && p.Name() != "etcd":
			r.skip(report.Skip{System: p.Name(), Workload: w.Name, Reason: "the driver has no TLS"})
			continue
		case groups != 0 && !hasGroups:
			r.skip(report.Skip{System: p.Name(), Workload: w.Name, Reason: "not sharded"})
			continue
		case w.Exclusive:
			if round == 1 {
				plans = append(plans, clusterPlan{groups, []workload.Workload{w}})
			}
			continue
		case groups != 0 && groups == grouped.DefaultGroups():
			groups = 0
		}
		i, planned := byGroups[groups]
		if !planned {
			i = len(plans)
			byGroups[groups] = i
			plans = append(plans, clusterPlan{groups: groups})
		}
		plans[i].workloads = append(plans[i].workloads, w)
	}
	return plans
}

// runCluster runs the workloads of a plan. After a failure, it opens a new
// cluster for the remaining workloads.
func (r *run) runCluster(ctx context.Context, p driver.Driver, plan clusterPlan, t workload.Trial) {
	for len(plan.workloads) > 0 && ctx.Err() == nil {
		done := 0
		err := r.withCluster(ctx, p, plan, func(c driver.Cluster) error {
			t.Cluster = c
			for _, w := range plan.workloads {
				done++
				v, err := w.Measure(ctx, t)
				var unsupported *workload.UnsupportedError
				switch {
				case errors.As(err, &unsupported):
					r.skip(report.Skip{System: p.Name(), Workload: w.Name, Reason: unsupported.Reason})
				case err != nil:
					return err
				default:
					r.sample(w.Name, p.Name(), t.Round, v)
				}
			}
			return nil
		})
		if err != nil {
			name := ""
			if done > 0 {
				name = plan.workloads[done-1].Name
			}
			r.skip(report.Skip{System: p.Name(), Workload: name, Reason: err.Error(), Failed: true})
		}
		if done == 0 {
			return // Open failed
		}
		plan.workloads = plan.workloads[done:]
	}
}

// withCluster opens a cluster, calls do and closes the cluster.
func (r *run) withCluster(ctx context.Context, p driver.Driver, plan clusterPlan, do func(driver.Cluster) error) error {
	dir, err := r.newClusterDir()
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	openCtx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	w := plan.workloads[0]
	c, err := p.Open(openCtx, driver.Config{Dir: dir, Groups: plan.groups, Members: w.Members, Clients: w.Clients, Proxied: w.Proxied, TLS: w.TLS})
	if err != nil {
		return fmt.Errorf("open: %w", err)
	}
	return errors.Join(do(c), c.Close())
}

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
	for _, c := range report.Charts {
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
