// Command bench compares Palisade with etcd, ZooKeeper, Redis and PostgreSQL
// locks, and writes the results as Markdown tables, JSON and SVG charts.
//
//	go run . -peers all
//
// Use -peers to select systems and -only to select workloads. Systems that are
// not installed are skipped, with an installation hint. Only Linux is supported.
//
// The systems take short turns in random order, and ratios are computed between
// the turns of one round, which reduces the effect of changing machine load. See
// README.md for the method.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/process"
	"github.com/palisade-go/palisade/bench/suite"
)

// allDrivers returns the systems that "-peers all" selects.
func allDrivers() []driver.Driver {
	return []driver.Driver{
		driver.Palisade{}, driver.PalisadeClients{}, driver.PalisadeGroups{Groups: 1}, driver.PalisadeGroups{Groups: 8},
		driver.Etcd{}, driver.ZooKeeper{}, driver.Redis{}, driver.Postgres{},
	}
}

func main() {
	if status, isChild := process.Serve(driver.Roles()); isChild {
		os.Exit(status)
	}
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer cancel()
	err := bench(ctx, os.Args[1:])
	if err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "bench:", err)
		cancel()
		os.Exit(1)
	}
}

const (
	killAfter        = time.Second
	failoverDuration = 10 * time.Second // longer than any system's election
)

// settings holds the parsed flags.
type settings struct {
	systems    []driver.Driver
	workloads  []suite.Workload
	baselines  []suite.Baseline
	rounds     int
	longRounds int
	seed       uint64
	syncDelay  time.Duration
	trial      suite.Trial
	dir        string
	out        string
	profiles   string
	command    string // command line without local paths
}

func bench(ctx context.Context, args []string) (err error) {
	s, err := parse(args)
	if err != nil {
		return err
	}
	if err := process.DelaySyncs(s.syncDelay); err != nil {
		return fmt.Errorf("-sync-delay: %w", err)
	}
	stopProfile, err := process.Profile(s.profiles, "bench")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stopProfile()) }()
	r := newRun(s, os.Stdout)
	r.results.Command = s.command
	if err := r.runAll(ctx); err != nil {
		return err
	}
	if err := r.publish(); err != nil {
		return err
	}
	if r.results.Failed() {
		return errors.New("some workloads failed; see above")
	}
	return nil
}

func parse(args []string) (settings, error) {
	var s settings
	var systems, only, previous string
	flags := flag.NewFlagSet("bench", flag.ContinueOnError)
	flags.StringVar(&systems, "peers", "all", "comma-separated systems and baselines to compare: "+strings.Join(systemNames(), ", ")+
		"; groups-N is Palisade with any number of groups")
	flags.StringVar(&only, "only", "", "comma-separated workloads or families, such as own-256 or own (default all)")
	flags.StringVar(&previous, "previous", "", "an earlier build of this program, to compare with on these workloads: "+strings.Join(previousFamilies, ", "))
	flags.IntVar(&s.rounds, "rounds", 20, "number of rounds of the workloads that take short turns")
	flags.IntVar(&s.longRounds, "long-rounds", 3, "number of rounds of the failure, flood and contention workloads")
	flags.Uint64Var(&s.seed, "seed", 0, "seed for the order of the turns and the periods of intermittent loads (default random)")
	flags.DurationVar(&s.trial.Duration, "for", 300*time.Millisecond, "measurement time of a short turn")
	flags.DurationVar(&s.trial.Warmup, "warm", 100*time.Millisecond, "warm-up time of a short turn")
	flags.DurationVar(&s.trial.Settle, "settle", 25*time.Second, "delay before measuring an idle cluster or a fixed load")
	flags.DurationVar(&s.trial.Idle, "idle", 10*time.Second, "measurement time of an idle cluster or a fixed load")
	flags.DurationVar(&s.trial.Flood, "flood", 6*time.Second, "measurement time of a turn of the noisy workloads")
	flags.DurationVar(&s.trial.BusyDuration, "busy-for", 0, "measurement time of a busy workload (default 4s, or one TTL with 100 goroutines or more)")
	flags.DurationVar(&s.trial.BusyTTL, "busy-ttl", driver.TTL, "TTL of the leases in the busy workloads")
	flags.IntVar(&s.trial.BusyProcs, "busy-procs", 0, "GOMAXPROCS of the applications in the busy workloads (default 2, or 1 in busy-30pct and its control)")
	flags.DurationVar(&s.syncDelay, "sync-delay", 0, "time to add to every fsync and fdatasync of every system, as on a network disk; 1ns is the control, which intercepts the calls without delaying them")
	flags.IntVar(&s.trial.Leases, "leases", 1_000_000, "number of leases in the leases and list workloads")
	flags.IntVar(&s.trial.Holders, "holders", 4000, "upper limit on the number of clients of any workload that holds one lease on each")
	flags.StringVar(&s.profiles, "cpuprofile", "", "directory for a CPU profile of each Go process")
	flags.StringVar(&s.dir, "dir", ".", "parent directory for cluster data; must be on disk")
	flags.StringVar(&s.out, "out", "results", "output directory for results.json, results.csv, tables.md and charts")
	s.trial.KillAfter, s.trial.FailoverDuration = killAfter, failoverDuration
	if err := flags.Parse(args); err != nil {
		return s, err
	}
	if flags.NArg() > 0 {
		return s, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	if min(s.rounds, s.longRounds) < 1 || s.trial.Duration <= 0 || s.trial.Warmup < 0 || s.trial.Settle < 0 || min(s.trial.Idle, s.trial.Flood) <= 0 || min(s.trial.Leases, s.trial.Holders) < 1 {
		return s, errors.New("-rounds, -long-rounds, -for, -flood, -idle, -leases and -holders must be positive; -warm and -settle must not be negative")
	}
	if s.trial.BusyTTL <= 0 || s.trial.BusyDuration < 0 || s.trial.BusyProcs < 0 {
		return s, errors.New("-busy-ttl must be positive; -busy-for and -busy-procs must not be negative")
	}
	s.command = command(flags)
	if s.seed == 0 {
		s.seed = rand.Uint64()
	}
	s.trial.Seed = s.seed
	var err error
	if s.workloads, err = suite.Select(only); err != nil {
		return s, err
	}
	err = s.selectSystems(systems)
	if err == nil && previous != "" {
		previous, err = filepath.Abs(previous)
		s.systems = append(s.systems, driver.PalisadePrevious{Program: previous, Clients: systems == "clients"})
	}
	return s, err
}

// command returns the command line without the flags that hold paths.
func command(flags *flag.FlagSet) string {
	words := []string{"go", "run", "."}
	flags.Visit(func(f *flag.Flag) {
		if f.Name != "dir" && f.Name != "out" && f.Name != "previous" && f.Name != "cpuprofile" {
			words = append(words, "-"+f.Name, f.Value.String())
		}
	})
	return strings.Join(words, " ")
}

func systemNames() []string {
	var names []string
	for _, p := range allDrivers() {
		names = append(names, p.Name())
	}
	for _, b := range suite.Baselines() {
		names = append(names, b.Name())
	}
	return names
}

// selectSystems sets the systems and baselines from the -peers flag.
func (s *settings) selectSystems(list string) error {
	systems, baselines := allDrivers(), suite.Baselines()
	if list == "all" {
		s.systems, s.baselines = systems, baselines
		return nil
	}
	for name := range strings.SplitSeq(list, ",") {
		i := slices.Index(systemNames(), name)
		count, isGroups := strings.CutPrefix(name, "groups-")
		groups, _ := strconv.Atoi(count) // 0 if invalid
		switch {
		case isGroups && groups > 0:
			s.systems = append(s.systems, driver.PalisadeGroups{Groups: groups})
		case i < 0:
			return fmt.Errorf("unknown system %q (available: %s)", name, strings.Join(systemNames(), " "))
		case i < len(systems):
			s.systems = append(s.systems, systems[i])
		default:
			s.baselines = append(s.baselines, baselines[i-len(systems)])
		}
	}
	return nil
}
