package clustersim

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// This file runs one seed in a child process. An earlier seed in the same process would have filled
// caches and advanced global generators, so the seed alone could not repeat the run. The parent
// also survives a panic or a hang of the child, and can print the command that replays it.

const (
	replayCommand = "go run ./internal/replay"
	// childVariable is set in the environment of a child, to the directory that it may use.
	childVariable = "PALISADE_SIMULATION_DIR"
	resultFile    = "result.json"

	// A child prints progressMarker after each progressInterval of virtual time. It is one byte, so
	// that a pipe cannot split it.
	progressMarker   = "\x1e"
	progressInterval = time.Minute
	// maxProgressTime is the virtual time after which a child prints no more markers. Long seeds
	// take one hour.
	maxProgressTime = 2 * time.Hour
	// childTimeout plus -hang is the real time after which a child fails even if it makes progress.
	// It ends a child whose parent was killed.
	childTimeout = time.Hour
)

// input is everything that determines a run. Each field has a flag.
type input struct {
	seed, schedule uint64
	faults, allow  string
	without        []int
}

func (in input) flags() []string {
	flags := []string{"-seed", fmt.Sprint(in.seed)}
	if in.schedule != 0 {
		flags = append(flags, "-schedule", fmt.Sprint(in.schedule))
	}
	if in.faults != "" {
		flags = append(flags, "-fault", in.faults)
	}
	if in.allow != "" {
		flags = append(flags, "-allow", in.allow)
	}
	if len(in.without) > 0 {
		flags = append(flags, "-without", formatRanges(in.without))
	}
	return flags
}

func (in input) command() string { return replayCommand + " " + strings.Join(in.flags(), " ") }

// runtimeSeed seeds everything that the plan does not decide.
func (in input) runtimeSeed() uint64 { return newRand(in.seed, in.schedule).Uint64() }

// result describes a finished run. The child reports the exported fields, unless it panics or
// hangs.
type result struct {
	Simulated      time.Duration
	SlowestHealing time.Duration     // see run.checkHeals
	Reached        map[string]uint64 // see coverage
	Hash           string            // of the goroutine switches, the logs and the history; only in an exact replay

	cpu     time.Duration
	output  string
	failure string // the first line of the first error; empty if the run passed
}

func (res result) String() string {
	var hash string
	if res.Hash != "" {
		hash = ", hash " + res.Hash
	}
	if res.failure != "" {
		return fmt.Sprint("FAILED", hash, ": ", res.failureKind())
	}
	return fmt.Sprintf("ok %.3f hours, %d recoveries, healed within %v%s", res.Simulated.Hours(), res.Reached[automaticRecoveries], res.SlowestHealing.Round(time.Second), hash)
}

// checksOfEveryRun are those of checkHistory, testcluster.Monitor, checkProgress and checkSettled.
var checksOfEveryRun = []string{"mutual exclusion", "rising tokens", "fencing", "Raft safety", "progress after faults", "equal replicas"}

// summary describes a run that has passed in a few lines, for a reader who does not know the
// simulation.
func (res result) summary() string {
	var faults []string
	checks := slices.Clone(checksOfEveryRun)
	for _, path := range slices.Sorted(maps.Keys(res.Reached)) {
		count := res.Reached[path]
		if count == 0 || path == operationsChecked {
			continue
		}
		if kind, ok := strings.CutPrefix(path, faultPrefix); ok {
			faults = append(faults, fmt.Sprintf("%s (%d)", kind, count))
		}
		if subject, ok := strings.CutSuffix(path, " checked"); ok {
			checks = append(checks, fmt.Sprintf("%s (%d)", subject, count))
		}
	}
	if len(faults) == 0 {
		faults = []string{"none"}
	}

	var b strings.Builder
	fmt.Fprintf(&b, "ok, %v of virtual time in %v of CPU time\n", res.Simulated.Round(time.Second), res.cpu.Round(time.Second))
	writeList(&b, "faults injected", faults...)
	writeList(&b, operationsChecked, fmt.Sprint(res.Reached[operationsChecked]))
	writeList(&b, "checks passed", checks...)
	if res.Hash != "" {
		writeList(&b, "hash of the run", res.Hash)
	}
	return b.String()
}

// writeList writes a label, and the items in a column beside it.
func writeList(b *strings.Builder, label string, items ...string) {
	const labelWidth, lineWidth = 22, 100
	line := fmt.Sprintf("%-*s%s", labelWidth, "  "+label+":", items[0])
	for _, item := range items[1:] {
		line += ","
		if len(line)+len(" "+item+",") > lineWidth {
			fmt.Fprintln(b, line)
			line = strings.Repeat(" ", labelWidth) + item
		} else {
			line += " " + item
		}
	}
	fmt.Fprintln(b, line)
}

var (
	// firstError matches a panic, or a message of the testing package with its indented
	// continuation.
	firstError = regexp.MustCompile(`(?m)^(?:((?:panic|fatal error): .*)|    \S+\.go:\d+: (.*(?:\n        .*)*))`)
	// These match two fields of a message from package require.
	requireMessage = regexp.MustCompile(`Messages:\s+(.*)`)
	requireError   = regexp.MustCompile(`Error:\s+(?:Received unexpected error:\s+)?(.*)`)
	// details matches the parts of an error that differ between runs that fail for the same reason.
	details = regexp.MustCompile(`"[^"]*"|\S*\d\S*`)
)

// describeFailure returns one line about the first error in a test's output, or "" if it has none.
func describeFailure(output string) string {
	match := firstError.FindStringSubmatch(output)
	if match == nil {
		return ""
	}
	text := match[1] + match[2]
	var values []string
	for _, field := range []*regexp.Regexp{requireMessage, requireError} {
		if value := field.FindStringSubmatch(text); value != nil {
			values = append(values, value[1])
		}
	}
	if values != nil {
		return strings.Join(values, ": ")
	}
	line, _, _ := strings.Cut(strings.TrimSpace(text), "\n")
	return line
}

// failureKind returns the first words of the failure, without keys, nodes and numbers.
func (res result) failureKind() string {
	const maxWords = 10
	words := strings.Fields(details.ReplaceAllString(res.failure, "_"))
	return strings.Join(words[:min(len(words), maxWords)], " ")
}

// runProcess runs a child and waits for its result.
func runProcess(in input) (res result) {
	binary, err := os.Executable()
	if err != nil {
		return result{failure: err.Error()}
	}
	dir, err := os.MkdirTemp("", "clustersim")
	if err != nil {
		return result{failure: err.Error()}
	}
	defer os.RemoveAll(dir)

	// Virtual time stops if a run deadlocks or spins, so no check inside the bubble can fail. The
	// limit starts again at each progressMarker. One stalled rollout with TLS can need minutes of
	// CPU time, so on a busy machine a limit for the whole seed, or for a round, would fail a run
	// whose virtual time advances.
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	hang := time.AfterFunc(*hangTimeout, cancel)
	defer hang.Stop()
	args := append(in.flags(), "-test.run=^TestSimulation$", fmt.Sprint("-log=", *logBytes))
	args = append(args, fmt.Sprint("-test.timeout=", childTimeout+*hangTimeout))
	cmd := exec.CommandContext(ctx, binary, args...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGQUIT) } // prints all stacks
	cmd.WaitDelay = 10 * time.Second
	// Few goroutines can run at any instant of virtual time, so a second thread costs more than it
	// gains.
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1")
	if exact {
		// Paths occur in messages, whose sizes affect their timing. This one is the same in every
		// run.
		cmd.Dir = dir
		cmd.Env = append(cmd.Env, childVariable+"=/proc/self/cwd")
		cmd.Env = append(cmd.Env, fmt.Sprint("GOREPLAY=", in.runtimeSeed()), "GOGC=off", "GOMEMLIMIT=off", "GODEBUG=", "TZ=UTC")
	} else {
		cmd.Env = append(cmd.Env, childVariable+"="+dir)
	}
	output := &childOutput{onProgress: func() { hang.Reset(*hangTimeout) }}
	cmd.Stdout = output
	cmd.Stderr = output
	runErr := cmd.Run()
	res.output = output.text.String()
	if state := cmd.ProcessState; state != nil {
		res.cpu = state.UserTime() + state.SystemTime()
	}
	encoded, err := os.ReadFile(filepath.Join(dir, resultFile))
	if err == nil {
		err = json.Unmarshal(encoded, &res)
	}

	switch {
	case runErr == nil && err == nil:
	case ctx.Err() != nil:
		res.failure = fmt.Sprintf("test timed out after %v of real time without progress", *hangTimeout)
	case describeFailure(res.output) != "":
		res.failure = describeFailure(res.output)
	default:
		res.failure = errors.Join(runErr, err).Error()
	}
	return res
}

// printProgress tells the parent that virtual time advances, until ctx is done. It runs in the
// bubble.
//
// If a check waits for something that never happens, heartbeats still advance the time. The markers
// therefore end at maxProgressTime, and the parent then treats the run like one whose time has
// stopped.
func printProgress(ctx context.Context) {
	for range maxProgressTime / progressInterval {
		if !wait.Sleep(ctx, progressInterval) {
			return
		}
		fmt.Print(progressMarker)
	}
}

// childOutput collects what a child prints, and calls onProgress in place of storing a
// progressMarker.
type childOutput struct {
	text       strings.Builder
	onProgress func()
}

func (o *childOutput) Write(data []byte) (int, error) {
	text := strings.ReplaceAll(string(data), progressMarker, "")
	if len(text) < len(data) {
		o.onProgress()
	}
	o.text.WriteString(text)
	return len(data), nil
}

// runChild is the test in a child process.
func runChild(t *testing.T, in input, dir string) {
	var res result
	defer func() {
		encoded, err := json.Marshal(res)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(dir, resultFile), encoded, 0o600))
	}()
	simulate(t, in, dir, &res)
}

func TestResult_Summary(t *testing.T) {
	reached := newCoverage() // has the faults and checks that did not occur
	reached.add(faultPrefix+"kill", 2)
	reached.add(faultPrefix+"slow disk", 1)
	reached.add("policies checked", 3)
	reached.add(operationsChecked, 400)
	res := result{Simulated: time.Hour, Reached: reached.counts, Hash: "abc", cpu: time.Minute}
	require.Equal(t, `ok, 1h0m0s of virtual time in 1m0s of CPU time
  faults injected:    kill (2), slow disk (1)
  operations checked: 400
  checks passed:      mutual exclusion, rising tokens, fencing, Raft safety, progress after faults,
                      equal replicas, policies (3)
  hash of the run:    abc
`, res.summary())
}

func TestDescribeFailure(t *testing.T) {
	const (
		header = "--- FAIL: TestSimulation (1.00s)\n"
		trace  = "    checks_test.go:30: \n        \tError Trace:\tchecks_test.go:30\n"
		cause  = "        \tError:      \tReceived unexpected error:\n        \t            \tkey \"a b\" has 2 holders\n"
		later  = "    run_test.go:9: \n        \tMessages:   \ta later error\n"
	)
	for output, want := range map[string]string{
		"PASS\n":                       "",
		header + trace + cause + later: "key _ has _ holders",
		header + trace + cause + "        \tMessages:   \tstart member3\n": "start _ key _ has _ holders",
		header + "    run_test.go:7: term 4 has two leaders\n" + later:     "term _ has two leaders",
		"panic: index out of range [5]\n\ngoroutine 1":                     "panic: index out of range _",
	} {
		require.Equal(t, want, result{failure: describeFailure(output)}.failureKind(), output)
	}
}
