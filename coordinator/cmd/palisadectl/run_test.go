package main

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/internal/testutil"
)

// fakeGroup records when it receives each signal, and exits on SIGKILL or after a minute.
type fakeGroup struct {
	start time.Time
	got   map[syscall.Signal]time.Duration
}

func (g fakeGroup) signal(s syscall.Signal) { g.got[s] = time.Since(g.start) }
func (g fakeGroup) poll() bool {
	return g.got[syscall.SIGKILL] == 0 && time.Since(g.start) < time.Minute
}

func TestSupervise_StopsGroupBeforeLeaseEnds(t *testing.T) {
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
			g := fakeGroup{time.Now(), map[syscall.Signal]time.Duration{}}
			o, cause := runOptions{ttl: 20 * s, grace: 4 * s}, coordinator.ErrLeaseLost
			if strings.HasPrefix(name, "revoked") {
				cause = coordinator.ErrRevoked
			}
			lost := o.supervise(g, o.timeLimit(func() time.Duration {
				if now := time.Since(g.start); now < c.at {
					return 18*s - now
				}
				return max(0, c.end-time.Since(g.start))
			}, func() error { return cause }), nil)
			require.Equal(t, c.term != 0, lost, name)
			require.Equal(t, c.term, g.got[syscall.SIGTERM], name)
			require.Equal(t, c.kill, g.got[syscall.SIGKILL], name)
		})
	}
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

func startRun(t *testing.T, flags, script string) *runProcess {
	self, err := os.Executable()
	require.NoError(t, err)
	args := append(strings.Fields("run --ttl 5m "+flags), t.Name(), "--", "sh", "-c", script)
	p := &runProcess{Cmd: exec.CommandContext(t.Context(), self, args...), t: t}
	p.Env = append(os.Environ(), mainEnv+"=1", "GORACE=atexit_sleep_ms=0")
	p.Stdout, p.Stderr = &p.out, &p.out
	p.in, err = p.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, p.Start())
	return p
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
		interrupted.exits(143)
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
		// palisadectl resumes the shell only after it has set up the watchdog.
		startRun(t, "", `kill -s TSTP $$; sleep 100 & kill -s KILL $PPID; wait`).exits(-1)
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
	newTestCluster(t)
	expect(t, "policy set worker --lock jobs/ --max-ttl 14s", 0)
	t.Setenv("PALISADE_CERT", "certs/client-worker.pem")
	t.Setenv("PALISADE_KEY", "certs/client-worker.key")
	expect(t, "run jobs/1 -- true", 0)
	expect(t, "run --ttl 15s jobs/1 -- true", exitRunFailure, "a TTL of at most 14s")
	expect(t, "run other -- true", exitRunFailure, "does not allow locking")
}
