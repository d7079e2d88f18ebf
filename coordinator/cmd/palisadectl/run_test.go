package main

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/internal/testutil"
)

// fakeTree records when it receives each signal, and exits on SIGKILL or after a minute.
type fakeTree struct {
	start time.Time
	got   map[syscall.Signal]time.Duration
}

func (g fakeTree) signal(s syscall.Signal)    { g.got[s] = time.Since(g.start) }
func (g fakeTree) setTimeLimit(time.Duration) {}
func (g fakeTree) status() commandStatus      { return commandStatus{} }
func (g fakeTree) poll() bool {
	return g.got[syscall.SIGKILL] == 0 && time.Since(g.start) < time.Minute
}

func TestSupervise_StopsTreeBeforeLeaseEnds(t *testing.T) {
	const s = time.Second
	// The lease is valid until 18 s. From the time at, it is valid until end.
	for name, c := range map[string]struct{ at, end, term, kill time.Duration }{
		"renewed":               {12 * s, time.Hour, 0, 0},
		"not renewed":           {0, 18 * s, 13 * s, 17 * s},
		"renewed after SIGTERM": {14 * s, time.Hour, 13 * s, 17 * s},
		"lost early":            {2 * s, 0, 2 * s, 2 * s},
		"revoked":               {2 * s, 0, 2 * s, 6 * s},
		"revoked after SIGTERM": {14 * s, 0, 13 * s, 17 * s},
		"lost after SIGTERM":    {14 * s, 0, 13 * s, 14 * s},
	} {
		synctest.Test(t, func(t *testing.T) {
			g := fakeTree{time.Now(), map[syscall.Signal]time.Duration{}}
			o, cause := runOptions{ttl: 20 * s, grace: 4 * s}, coordinator.ErrLeaseLost
			if strings.HasPrefix(name, "revoked") {
				cause = coordinator.ErrRevoked
			}
			result := o.supervise(g, o.timeLimit(func() time.Duration {
				if now := time.Since(g.start); now < c.at {
					return 18*s - now
				}
				return max(0, c.end-time.Since(g.start))
			}, func() error { return cause }), nil)
			require.Equal(t, c.term != 0, result.lost, name)
			require.Equal(t, c.term, g.got[syscall.SIGTERM], name)
			require.Equal(t, c.kill, g.got[syscall.SIGKILL], name)
		})
	}
}

// exitingTree is a fakeTree whose command exits before its descendants.
type exitingTree struct {
	fakeTree
	exitAt time.Duration
	exit   commandStatus
}

func (e exitingTree) status() commandStatus {
	if time.Since(e.start) < e.exitAt {
		return commandStatus{}
	}
	return e.exit
}

func TestSupervise_StopsDescendantsAfterInterrupt(t *testing.T) {
	const s = time.Second
	normal := commandStatus{Exited: true, Code: 3}
	handled := commandStatus{Exited: true, Code: 3, Interrupted: true}
	crashed := commandStatus{Exited: true, Code: 139, Signal: syscall.SIGSEGV}
	// The command exits at 20 s. If signal is set, palisadectl receives it at the time at.
	for name, c := range map[string]struct {
		exit           commandStatus
		signal         syscall.Signal
		at, term, kill time.Duration
		want           exitError
	}{
		"normal exit":       {normal, 0, 0, 0, 0, exitError{code: 3}},
		"crash":             {crashed, 0, 0, 20 * s, 24 * s, exitError{code: 139}},
		"handled SIGHUP":    {handled, syscall.SIGHUP, s, 20 * s, 24 * s, exitError{code: 3}},
		"handled SIGTERM":   {handled, syscall.SIGTERM, s, s, 24 * s, exitError{code: 3}},
		"SIGINT after exit": {normal, syscall.SIGINT, 30 * s, 30 * s, 34 * s, *interruptedBy(syscall.SIGINT)},
	} {
		synctest.Test(t, func(t *testing.T) {
			tree := exitingTree{fakeTree{time.Now(), map[syscall.Signal]time.Duration{}}, 20 * s, c.exit}
			signals := make(chan os.Signal, 1)
			if c.signal != 0 {
				time.AfterFunc(c.at, func() { signals <- c.signal })
			}
			o := runOptions{ttl: 20 * s, grace: 4 * s}
			result := o.supervise(tree, func() time.Duration { return o.ttl }, signals)
			require.Equal(t, c.term, tree.got[syscall.SIGTERM], name)
			require.Equal(t, c.kill, tree.got[syscall.SIGKILL], name)
			require.Equal(t, c.want, *result.exit(), name)
		})
	}
}

// limitedTree is a fakeTree that records when its time limit would pass.
type limitedTree struct {
	fakeTree
	deadline time.Duration
}

func (l *limitedTree) setTimeLimit(limit time.Duration) { l.deadline = time.Since(l.start) + limit }

func TestSupervise_TimeLimitFollowsLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tree := &limitedTree{fakeTree: fakeTree{start: time.Now()}}
		o := runOptions{ttl: 20 * time.Second, grace: 4 * time.Second}
		const period = 5 * time.Second // between two renewals
		o.supervise(tree, func() time.Duration { return o.ttl - time.Since(tree.start)%period }, nil)
		const lastRenewal = time.Minute - period
		require.Equal(t, lastRenewal+o.ttl-o.killMargin(), tree.deadline)
	})
}

func TestTimeLimit_RevokedDuringPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		left := 18 * time.Second
		o := runOptions{ttl: 20 * time.Second, grace: 4 * time.Second}
		limit := o.timeLimit(func() time.Duration { return left }, func() error { return coordinator.ErrRevoked })
		time.Sleep(17 * time.Second)
		left = 0
		require.Equal(t, time.Second, limit())
	})
}

// runProcess is "palisadectl run" in a child process. The key is the test's name.
type runProcess struct {
	*exec.Cmd
	t   *testing.T
	in  io.Writer
	out testutil.Buffer
}

// newProcess prepares palisadectl with args. If wrapper is not nil, it is a command that starts it.
func newProcess(t *testing.T, wrapper, args []string) *runProcess {
	self, err := os.Executable()
	require.NoError(t, err)
	argv := slices.Concat(wrapper, []string{self}, args)
	p := &runProcess{Cmd: exec.CommandContext(t.Context(), argv[0], argv[1:]...), t: t}
	p.Env = append(os.Environ(), mainEnv+"=1", "GORACE=atexit_sleep_ms=0")
	p.Stdout, p.Stderr = &p.out, &p.out
	return p
}

func newRun(t *testing.T, wrapper []string, flags, script string) *runProcess {
	return newProcess(t, wrapper, append(strings.Fields("run --ttl 5m "+flags), t.Name(), "--", "sh", "-c", script))
}

func startRun(t *testing.T, flags, script string) *runProcess {
	p := newRun(t, nil, flags, script)
	p.start()
	return p
}

func (p *runProcess) start() {
	var err error
	p.in, err = p.StdinPipe()
	require.NoError(p.t, err)
	require.NoError(p.t, p.Start())
}

func (p *runProcess) await(text string) {
	p.t.Helper()
	eventually(p.t, func() bool { return strings.Contains(p.out.String(), text) })
}

// exits waits for palisadectl and for every process that inherited its output.
func (p *runProcess) exits(code int) {
	p.t.Helper()
	eventually(p.t, func() bool { _ = p.Wait(); return true })
	require.Equal(p.t, code, p.ProcessState.ExitCode(), p.out.String())
}

// diesOf is like exits for a process that a signal ends.
func (p *runProcess) diesOf(s syscall.Signal) {
	p.t.Helper()
	p.exits(-1)
	require.Equal(p.t, s, p.ProcessState.Sys().(syscall.WaitStatus).Signal())
}

// catchIfIgnored keeps child processes from inheriting s as an ignored signal, as they would if the
// tests ran under nohup or in the background of a script.
func catchIfIgnored(s syscall.Signal) {
	if signal.Ignored(s) {
		signal.Notify(make(chan os.Signal, 1), s)
	}
}

func TestRun(t *testing.T) {
	member := newTestCluster(t).first

	t.Run("environment, input and contention", func(t *testing.T) {
		holder := startRun(t, "", `echo "got $PALISADE_LOCK_KEY $PALISADE_TOKEN"; read code; exit $code`)
		holder.await("got")
		state, err := member.Inspect(t.Context(), t.Name())
		require.NoError(t, err)
		holder.await(fmt.Sprintln(t.Name(), state.Holder.Token))

		startRun(t, "--try", "true").exits(exitNotAcquired)
		next := startRun(t, "", "kill -s KILL $$")
		eventually(t, func() bool { info, _ := member.Inspect(t.Context(), t.Name()); return len(info.Waiters) == 1 })
		startRun(t, "--wait-timeout 10ms", "true").exits(exitNotAcquired)
		interrupted := startRun(t, "", "true")
		interrupted.await("waiting")
		require.NoError(t, interrupted.Process.Signal(syscall.SIGTERM))
		interrupted.diesOf(syscall.SIGTERM)
		fmt.Fprintln(holder.in, 42)
		holder.exits(42)
		next.exits(137)
	})
	t.Run("signals", func(t *testing.T) {
		p := startRun(t, "", `trap 'exit 7' TERM; kill -s TSTP $$ $PPID; sh -c 'echo ready; exec sleep 100'`)
		p.await("ready")
		require.NoError(t, p.Process.Signal(syscall.SIGTERM))
		p.exits(7)
	})
	t.Run("background process keeps the lock", func(t *testing.T) {
		p := startRun(t, "", `exec 3<&0; (while kill -0 $$; do sleep 0.01; done; echo orphan; read line <&3) &`)
		p.await("orphan")
		startRun(t, "--try", "true").exits(exitNotAcquired)
		fmt.Fprintln(p.in)
		p.exits(0)
		startRun(t, "--try", "true").exits(0)
	})
	t.Run("palisadectl is killed", func(t *testing.T) {
		p := startRun(t, "", `sleep 100 & echo ready; wait`)
		p.await("ready")
		require.NoError(t, p.Process.Kill())
		p.diesOf(syscall.SIGKILL)
	})
	t.Run("command cannot be executed", func(t *testing.T) {
		require.NoError(t, os.WriteFile("script", []byte("#!/missing\n"), 0o755))
		p := newProcess(t, nil, []string{"run", t.Name(), "--", "./script"})
		p.start()
		p.exits(exitNotFound)
		p.await("./script: no such file")
		startRun(t, "--try", "true").exits(0)
	})
	t.Run("modes and minimum hold", func(t *testing.T) {
		startRun(t, "--capacity 3 --permits 2 --min-hold 1h", "true").exits(0)
		expect(t, "lock inspect "+t.Name(), 0, `min-hold .* semaphore \(2 of 3 permits\)`)
		expect(t, "run --shared "+t.Name()+" -- true", exitRunFailure, "requested as shared")
	})
	t.Run("lock-delay", func(t *testing.T) {
		startRun(t, "--lock-delay 1m", "exit 1").exits(1)
		startRun(t, "--lock-delay 1m --try", "kill -s KILL $$").exits(137)
		startRun(t, "--try", "true").exits(exitNotAcquired)
		eventually(t, func() bool {
			_, out := invoke(t, "lock inspect "+t.Name())
			return strings.Contains(out, "\nlock-delay ")
		})
	})
	t.Run("revoked", func(t *testing.T) {
		p := startRun(t, "", `trap 'echo got TERM; read line; exit' TERM; sh -c 'echo $PALISADE_TOKEN ready; exec sleep 100'`)
		p.await("ready")
		expect(t, fmt.Sprintln("lock revoke --reason hung", t.Name(), strings.Fields(p.out.String())[0]), 0)
		p.await("got TERM")
		startRun(t, "--try", "true").exits(exitNotAcquired)
		fmt.Fprintln(p.in)
		p.exits(exitLeaseLost)
		require.Regexp(t, "revoked by .*alice.*: hung", p.out.String())
	})
	t.Run("lease is lost", func(t *testing.T) {
		testutil.Integration(t)
		p := startRun(t, "--ttl 8s", `trap '' TERM; sleep 100 & trap 'echo got TERM' TERM; echo ready; wait`)
		p.await("ready")
		require.NoError(t, member.Close())
		p.exits(exitLeaseLost)
		p.await("got TERM")
	})
}

func TestRun_DefaultTTLFollowsPolicy(t *testing.T) {
	newTestClusterWithPolicies(t, string(harness.NewPolicyFile(t, `"worker": {"lock": ["jobs/"], "max_ttl": "14s"}`)))
	t.Setenv("PALISADE_CERT", "certs/client-worker.pem")
	t.Setenv("PALISADE_KEY", "certs/client-worker.key")
	expect(t, "run jobs/1 -- true", 0)
	expect(t, "run --ttl 15s jobs/1 -- true", exitRunFailure, "a TTL of at most 14s")
	expect(t, "run other -- true", exitRunFailure, "does not allow locking")
}
