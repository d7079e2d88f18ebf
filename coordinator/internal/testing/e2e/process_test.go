//go:build unix

package e2e

import (
	"context"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net/rpc"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/palisade-go/palisade/internal/testutil"
)

// childEnv makes the test binary run as a node instead of running tests.
const childEnv = "PALISADE_E2E_CHILD"

const (
	// waitTimeout bounds every wait. It is generous, for busy machines.
	waitTimeout = 2 * time.Minute
	// longTTL is longer than any test that uses it.
	longTTL = time.Hour
)

var seedFlag = flag.Uint64("seed", 0, "random seed; 0 picks one")

func TestMain(m *testing.M) {
	if os.Getenv(childEnv) == "" {
		if flag.Parse(); *tortureTime == 0 && *soakTime == 0 {
			testutil.UseMemoryTempDir()
		}
		goleak.VerifyTestMain(m)
	} else if err := runNode(); err != nil {
		fmt.Fprintln(os.Stderr, "node process:", err)
		os.Exit(1)
	}
}

// integration marks t as a parallel test of the integration tier.
func integration(t *testing.T) {
	t.Helper()
	testutil.Integration(t)
	t.Parallel()
}

func newRand(t *testing.T) *rand.Rand {
	t.Helper()
	seed := *seedFlag
	if seed == 0 {
		seed = rand.Uint64()
	}
	t.Logf("replay with -run '^%s$' -seed %d", t.Name(), seed)
	return rand.New(rand.NewPCG(seed, 0))
}

func waitContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), waitTimeout)
}

func testContext(t *testing.T) context.Context {
	ctx, cancel := waitContext()
	t.Cleanup(cancel)
	return ctx
}

// process is the parent's handle to a child process that runs runNode.
type process struct {
	t         *testing.T
	cmd       *exec.Cmd
	client    *rpc.Client
	logPath   string
	logOffset int64         // where this process's output starts
	done      chan struct{} // closed once the child has exited and its register calls have finished
}

// startProcess starts a child by calling start, and kills it when the test
// ends. The child appends its output to logPath.
func startProcess(t *testing.T, logPath string, register *Register, start func(*exec.Cmd) error) *process {
	t.Helper()
	log, err := os.OpenFile(logPath, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	require.NoError(t, err)
	defer log.Close()
	offset, err := log.Seek(0, io.SeekEnd)
	require.NoError(t, err)
	control, childControl, err := testutil.SocketPair()
	require.NoError(t, err)
	defer childControl.Close()
	registerConn, childRegister, err := testutil.SocketPair()
	require.NoError(t, err)
	defer childRegister.Close()
	server := rpc.NewServer()
	require.NoError(t, server.Register(register))

	cmd := exec.Command(os.Args[0])
	// By default the race detector delays every exit by a second.
	cmd.Env = append(os.Environ(), childEnv+"=1", "GORACE=atexit_sleep_ms=0")
	cmd.Stdout, cmd.Stderr = log, log
	cmd.ExtraFiles = []*os.File{childControl, childRegister}
	// A separate process group shields the child from Ctrl-C. It also makes the
	// kernel send SIGHUP and SIGCONT to a stopped child if the parent dies.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	require.NoError(t, start(cmd))

	p := &process{t: t, cmd: cmd, client: rpc.NewClient(control), logPath: logPath, logOffset: offset, done: make(chan struct{})}
	go func() {
		defer close(p.done)
		server.ServeConn(registerConn)
	}()
	t.Cleanup(p.cleanup)
	return p
}

// startStandalone starts a child that is not part of a cluster.
func startStandalone(t *testing.T, start func(*exec.Cmd) error) *process {
	t.Helper()
	return startProcess(t, filepath.Join(t.TempDir(), "child.log"), &Register{}, start)
}

// send starts a call to a method of Node. Both args and reply may be nil.
func (p *process) send(method string, args, reply any) *rpc.Call {
	if args == nil {
		args = Empty{}
	}
	return p.client.Go("Node."+method, args, reply, nil)
}

func awaitCall(call *rpc.Call, timeout time.Duration) error {
	select {
	case <-call.Done:
		return call.Error
	case <-time.After(timeout):
		return fmt.Errorf("%s: no reply within %v", call.ServiceMethod, timeout)
	}
}

// try calls a method of Node. It waits longer than the child does, so that a
// timeout in the child is reported with the child's own error.
func (p *process) try(method string, args, reply any) error {
	return awaitCall(p.send(method, args, reply), waitTimeout+10*time.Second)
}

// call is like try but fails the test on error.
func (p *process) call(method string, args, reply any) {
	p.t.Helper()
	require.NoError(p.t, p.try(method, args, reply), "%s; see %s", method, p.logPath)
}

func (p *process) signal(sig syscall.Signal) {
	p.t.Helper()
	require.NoError(p.t, p.cmd.Process.Signal(sig))
}

// pause sends SIGSTOP and waits until the process has stopped.
func (p *process) pause() {
	p.t.Helper()
	p.signal(syscall.SIGSTOP)
	var status syscall.WaitStatus
	testutil.Poll(p.t, "the process to stop", func() bool {
		pid, err := syscall.Wait4(p.cmd.Process.Pid, &status, syscall.WNOHANG|syscall.WUNTRACED, nil)
		require.NoError(p.t, err)
		return pid != 0
	})
	require.True(p.t, status.Stopped(), "unexpected exit; see %s", p.logPath)
}

// kill sends SIGKILL. It fails the test if the process had already exited.
func (p *process) kill() {
	p.t.Helper()
	p.signal(syscall.SIGKILL)
	require.True(p.t, wasKilled(p.wait()), "unexpected exit:\n%s", p.output())
}

func wasKilled(state *os.ProcessState) bool {
	return state.Sys().(syscall.WaitStatus).Signal() == syscall.SIGKILL
}

func (p *process) exitsWithin(d time.Duration) bool {
	select {
	case <-p.done:
		return true
	case <-time.After(d):
		return false
	}
}

// wait waits for the process to exit and checks its output for data races.
func (p *process) wait() *os.ProcessState {
	p.t.Helper()
	require.True(p.t, p.exitsWithin(waitTimeout), "process did not exit; see %s", p.logPath)
	_ = p.cmd.Wait() // callers check ProcessState
	_ = p.client.Close()
	if out := p.output(); strings.Contains(out, "WARNING: DATA RACE") {
		p.t.Errorf("data race in child process:\n%s", out)
	}
	return p.cmd.ProcessState
}

// output returns what the process has written to stdout and stderr.
func (p *process) output() string {
	log, err := os.ReadFile(p.logPath)
	require.NoError(p.t, err)
	return string(log[p.logOffset:])
}

// cleanup kills the process if it is still running. If the test failed, it
// first makes the process log its state and goroutines.
func (p *process) cleanup() {
	if p.cmd.ProcessState != nil {
		return
	}
	if p.t.Failed() {
		const grace = 10 * time.Second
		out := p.output()
		p.t.Logf("end of %s:\n%s", p.logPath, out[max(0, len(out)-4096):])
		_ = p.cmd.Process.Signal(syscall.SIGCONT)
		_ = awaitCall(p.send("LogState", nil, nil), grace)
		_ = p.cmd.Process.Signal(syscall.SIGQUIT)
		p.exitsWithin(grace)
	}
	_ = p.cmd.Process.Kill()
	p.wait()
}
