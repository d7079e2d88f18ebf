package process

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/palisade-go/palisade/bench/loadgen"
)

const callTimeout = time.Minute

func TestMain(m *testing.M) {
	roles := map[string]func() Service{"test": func() Service { return newTestService() }}
	if status, isChild := Serve(roles); isChild {
		os.Exit(status)
	}
	goleak.VerifyTestMain(m)
}

// testService runs in the child process.
type testService struct {
	PoolService
	closed string // file that Close creates
}

func newTestService() *testService {
	return &testService{PoolService: PoolService{Workers: loadgen.NewPool(func(context.Context) (loadgen.Locker, error) { return nopLocker{}, nil })}}
}

// Work consumes d of CPU time.
func (s *testService) Work(d time.Duration, _ *Empty) error {
	used := func() time.Duration {
		var u syscall.Rusage
		if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
			panic(err)
		}
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	for start := used(); used()-start < d; {
	}
	return nil
}

func (s *testService) PID(_ Empty, pid *int) error {
	*pid = os.Getpid()
	fmt.Println("PID called")
	return nil
}

// CreateOnClose sets the file that Close creates.
func (s *testService) CreateOnClose(file string, _ *Empty) error {
	s.closed = file
	return nil
}

func (s *testService) Hang(Empty, *Empty) error { select {} }

func (s *testService) Close() error {
	if s.closed == "" {
		return nil
	}
	return os.WriteFile(s.closed, nil, 0o644)
}

type nopLocker struct{}

func (nopLocker) Acquire(context.Context, []string) error { return nil }
func (nopLocker) Release(context.Context) error           { return nil }
func (nopLocker) Close() error                            { return nil }

func start(t *testing.T) *Process {
	t.Helper()
	p, err := StartRole(t.TempDir(), "test", "test")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, p.Kill()) })
	return p
}

func testContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), callTimeout)
	t.Cleanup(cancel)
	return ctx
}

func TestProcess_Call(t *testing.T) {
	p := start(t)
	var pid int
	require.NoError(t, p.Call(testContext(t), "PID", Empty{}, &pid))
	require.Equal(t, p.PID(), pid)
	require.NotEqual(t, os.Getpid(), pid)
	output, err := os.ReadFile(p.Log())
	require.NoError(t, err)
	require.Contains(t, string(output), "PID called")
	require.ErrorContains(t, p.OutputError(), "PID called")
	require.Error(t, p.Call(testContext(t), "Nonsense", Empty{}, &pid))
}

func TestPool_RunsInChild(t *testing.T) {
	pool := start(t).Pool()
	require.NoError(t, pool.Prepare(testContext(t), 2))
	result, err := pool.Run(testContext(t), loadgen.Plan{Workers: 2, Prefix: "k", Duration: time.Hour, Iterations: 10, RecordGrants: true})
	require.NoError(t, err)
	require.Equal(t, uint64(20), result.Pairs)
	require.Len(t, result.Grants, 20)
	require.Equal(t, uint64(20), result.Acquire.Count())
}

func TestProcess_StopClosesService(t *testing.T) {
	p := start(t)
	file := filepath.Join(t.TempDir(), "closed")
	require.NoError(t, p.Call(testContext(t), "CreateOnClose", file, &Empty{}))
	require.NoError(t, p.Stop(syscall.SIGTERM))
	require.FileExists(t, file, "Close was not called")
	<-p.Exited()
}

func TestProcess_Kill(t *testing.T) {
	p := start(t)
	file := filepath.Join(t.TempDir(), "closed")
	require.NoError(t, p.Call(testContext(t), "CreateOnClose", file, &Empty{}))
	require.NoError(t, p.Kill())
	<-p.Exited()
	require.NoFileExists(t, file, "Close was called")
	require.Error(t, p.Call(testContext(t), "PID", Empty{}, new(int)))
	require.NoError(t, p.Kill(), "Kill must be idempotent")
}

func TestProcess_CallCanceled(t *testing.T) {
	p := start(t)
	ctx, cancel := context.WithCancelCause(t.Context())
	cause := errors.New("canceled by test")
	cancel(cause)
	require.ErrorIs(t, p.Call(ctx, "Hang", Empty{}, &Empty{}), cause)
}

func TestServe_UnknownRole(t *testing.T) {
	p, err := StartRole(t.TempDir(), "child", "invalid")
	require.NoError(t, err)
	<-p.Exited()
	require.ErrorContains(t, p.OutputError(), `unknown role "invalid"`)
	require.NoError(t, p.Stop(syscall.SIGTERM))
}

func TestProcess_StopExternalProgram(t *testing.T) {
	p, err := Start(t.TempDir(), "sleep", exec.Command("sleep", "3600"))
	require.NoError(t, err)
	require.NoError(t, p.Stop(syscall.SIGTERM))
	<-p.Exited()
	require.ErrorContains(t, p.OutputError(), "no output")
	_, err = Start(t.TempDir(), "none", exec.Command("no-such-program"))
	require.Error(t, err)
}

func TestCPUTime(t *testing.T) {
	p := start(t)
	for name, pids := range map[string][]int{"direct": {p.PID()}, "descendant": {os.Getpid()}} {
		t.Run(name, func(t *testing.T) {
			before, err := CPUTime(pids)
			require.NoError(t, err)
			require.NoError(t, p.Call(testContext(t), "Work", 50*time.Millisecond, &Empty{}))
			after, err := CPUTime(pids)
			require.NoError(t, err)
			require.GreaterOrEqual(t, after-before, 30*time.Millisecond, "allowing for 10 ms tick granularity")
		})
	}
	_, err := CPUTime([]int{1 << 30})
	require.Error(t, err)
}

func TestReservePorts(t *testing.T) {
	a, err := ReservePorts(3)
	require.NoError(t, err)
	t.Cleanup(a.Free)
	b, err := ReservePorts(3)
	require.NoError(t, err)
	t.Cleanup(b.Free)
	seen := map[int]bool{}
	for i := range 3 {
		require.Equal(t, a.Port(0)+i, a.Port(i))
		require.Equal(t, fmt.Sprintf("127.0.0.1:%d", a.Port(i)), a.Address(i))
		seen[a.Port(i)], seen[b.Port(i)] = true, true
	}
	require.Len(t, seen, 6)
}
