package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/internal/testutil"
)

// job is a command that prints its process ID and keeps running.
const job = `sh -c 'echo "job $$ ready"; exec sleep 100'`

// escapes is a script that starts escapedJobs jobs. Each is outside the script's process group or
// resists SIGTERM. They ignore SIGINT and SIGQUIT, like all background processes of a script.
const (
	escapes = `timeout 1h ` + job + ` &
		setsid ` + job + ` &
		nohup setsid ` + job + ` &
		bash -mc '"$@" & wait' bash ` + job + ` 2>/dev/null &
		(setsid ` + job + ` &)
		(trap '' TERM; setsid ` + job + ` &)
		setsid sh -c 'trap "" TERM; echo "job $$ ready"; kill -s STOP $$; exec sleep 100' &
		`
	escapedJobs = 7
)

// pids waits until the output has n lines of the form "name PID ready", and returns the IDs.
func (p *runProcess) pids(name string, n int) []int {
	p.t.Helper()
	pattern := regexp.MustCompile(name + ` (\d+) ready`)
	eventually(p.t, func() bool { return len(pattern.FindAllString(p.out.String(), -1)) == n })
	var pids []int
	for _, match := range pattern.FindAllStringSubmatch(p.out.String(), -1) {
		pid, err := strconv.Atoi(match[1])
		require.NoError(p.t, err)
		pids = append(pids, pid)
	}
	return pids
}

func exists(pid int) bool { return syscall.Kill(pid, 0) != syscall.ESRCH }

// requireGoneAtRelease acquires the test's key as the next holder, and checks that none of the
// processes exists then. A negative ID stands for a process group.
func requireGoneAtRelease(t *testing.T, member *coordinator.Coordinator, pids ...int) {
	t.Helper()
	lease, err := member.Acquire(t.Context(), t.Name())
	require.NoError(t, err)
	for _, pid := range pids {
		require.False(t, exists(pid), "process %d outlived the lock", pid)
	}
	require.NoError(t, lease.Release(t.Context()))
}

func TestRun_ProcessTree(t *testing.T) {
	member := newTestCluster(t).first
	const grace = "--grace-period 50ms"

	for _, s := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT} {
		t.Run(unix.SignalName(s), func(t *testing.T) {
			if s != syscall.SIGTERM {
				testutil.Integration(t)
			}
			catchIfIgnored(s)
			p := startRun(t, grace, escapes+"exec "+job)
			jobs := p.pids("job", escapedJobs+1)
			require.NoError(t, p.Process.Signal(s))
			requireGoneAtRelease(t, member, jobs...)
			p.diesOf(s)
			require.NotContains(t, p.out.String(), "goroutine")
		})
	}
	t.Run("script does not continue after its child", func(t *testing.T) {
		// The script exits with 0 if any of its children gets the signal before it does.
		const children = 20
		p := startRun(t, "", fmt.Sprintf(`for i in $(seq %d); do setsid %s & done; trap 'exit 0' CHLD; echo "command $$ ready"; wait`, children, job))
		p.pids("job", children)
		p.pids("command", 1)
		require.NoError(t, p.Process.Signal(syscall.SIGTERM))
		p.diesOf(syscall.SIGTERM)
	})
	t.Run("stopped descendant handles SIGTERM", func(t *testing.T) {
		p := startRun(t, "", `setsid sh -c 'trap "echo got TERM; exit" TERM; echo "job $$ ready"; kill -s STOP $$' & wait`)
		awaitStopped(t, p.pids("job", 1)[0])
		require.NoError(t, p.Process.Signal(syscall.SIGTERM))
		p.await("got TERM")
		p.diesOf(syscall.SIGTERM)
	})
	t.Run("revoked", func(t *testing.T) {
		p := startRun(t, grace, `echo $PALISADE_TOKEN; `+escapes+"wait")
		jobs := p.pids("job", escapedJobs)
		expect(t, fmt.Sprintln("lock revoke --reason hung", t.Name(), strings.Fields(p.out.String())[0]), 0)
		requireGoneAtRelease(t, member, jobs...)
		p.exits(exitLeaseLost)
	})
	t.Run("command exits first", func(t *testing.T) {
		// Nothing remains in the command's process group.
		p := startRun(t, grace, `trap '' TERM; setsid `+job+` & echo "command $$ ready"`)
		jobs := p.pids("job", 1)
		command := p.pids("command", 1)[0]
		eventually(t, func() bool { return !exists(command) })
		startRun(t, "--wait-timeout 200ms", "true").exits(exitNotAcquired) // time for a wrong release
		require.NoError(t, p.Process.Signal(syscall.SIGTERM))
		requireGoneAtRelease(t, member, jobs...)
		p.diesOf(syscall.SIGTERM)
	})
	t.Run("command is killed", func(t *testing.T) {
		testutil.Integration(t)
		p := startRun(t, grace, escapes+`read line; kill -s KILL $$`)
		jobs := p.pids("job", escapedJobs)
		fmt.Fprintln(p.in)
		requireGoneAtRelease(t, member, jobs...)
		p.exits(137)
	})
	t.Run("descendant forks while it is killed", func(t *testing.T) {
		testutil.Integration(t)
		// Each process starts the next one and exits. The chain ends when the test closes the
		// input.
		const chain = `trap "" TERM; echo "group $$ ready"; next() { read -t 0 <&3 || next & }; next`
		p := startRun(t, grace, `exec 3<&0; setsid bash -c '`+chain+`'; exec `+job)
		group := p.pids("group", 1)[0]
		p.pids("job", 1)
		require.NoError(t, p.Process.Signal(syscall.SIGTERM))
		requireGoneAtRelease(t, member, -group)
		p.diesOf(syscall.SIGTERM)
	})
	t.Run("palisadectl is killed", func(t *testing.T) {
		p := startRun(t, "", escapes+"wait")
		p.pids("job", escapedJobs)
		require.NoError(t, p.Process.Kill())
		p.diesOf(syscall.SIGKILL)
	})
	t.Run("reaper is killed", func(t *testing.T) {
		p := startRun(t, "", escapes+`read line; kill -s KILL $PPID; wait`)
		jobs := p.pids("job", escapedJobs)
		fmt.Fprintln(p.in)
		requireGoneAtRelease(t, member, jobs...)
		p.exits(137)
		p.await(reaperName + " ended unexpectedly")
	})
	t.Run("reaper is stopped", func(t *testing.T) {
		startRun(t, "", `kill -s STOP $PPID; exit 3`).exits(3)
	})
	t.Run("inherited children and descriptors", func(t *testing.T) {
		testutil.Integration(t)
		for script, code := range map[string]int{"echo 3 >&3 && echo 4 >&4": 0, "kill -s KILL $PPID; sleep 100": 137} {
			const caller = `sleep 100 >/dev/null 2>&1 & echo "other $! ready"; exec "$@" 3>&1 4>&1`
			p := newRun(t, []string{"sh", "-c", caller, "sh"}, "", script)
			p.start()
			other := p.pids("other", 1)[0]
			p.exits(code)
			require.NotEqual(t, "Z", processState(other))
			require.NoError(t, syscall.Kill(other, syscall.SIGKILL))
		}
	})
	t.Run("descendant cannot be signaled", func(t *testing.T) {
		testutil.Integration(t)
		withoutKill := []string{"setpriv", "--bounding-set=-kill"}
		const asNobody = "setpriv --reuid=65534 "
		skipUnlessAllowed(t, append(withoutKill, strings.Fields(asNobody)...))
		p := newRun(t, withoutKill, "--grace-period 0", `exec 3<&0; setsid `+asNobody+`sh -c 'echo "job $$ ready"; read line <&3' & wait`)
		p.start()
		jobs := p.pids("job", 1)
		require.NoError(t, p.Process.Signal(syscall.SIGTERM))
		startRun(t, "--wait-timeout 300ms", "true").exits(exitNotAcquired)
		fmt.Fprintln(p.in)
		requireGoneAtRelease(t, member, jobs...)
		p.diesOf(syscall.SIGTERM)
	})
	t.Run("process 1", func(t *testing.T) {
		testutil.Integration(t)
		container := []string{"unshare", "--user", "--map-root-user", "--pid", "--kill-child", "--mount-proc"}
		skipUnlessAllowed(t, container)
		p := newRun(t, container, grace, escapes+`read line; kill -s TERM 1; wait`)
		p.start()
		p.pids("job", escapedJobs)
		fmt.Fprintln(p.in)
		p.exits(143)
		startRun(t, "--try", "true").exits(0)
	})
	t.Run("palisadectl ignores Ctrl-Z", func(t *testing.T) {
		p := newRun(t, nil, "", "exec "+job)
		p.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // SIGTSTP does not stop an orphaned group
		p.start()
		p.pids("job", 1)
		require.NoError(t, p.Process.Signal(syscall.SIGTSTP))
		require.NoError(t, p.Process.Signal(syscall.SIGTERM))
		p.diesOf(syscall.SIGTERM)
	})
	t.Run("palisadectl is stopped", func(t *testing.T) {
		testutil.Integration(t)
		p := startRun(t, "--ttl 8s", escapes+"wait")
		jobs := p.pids("job", escapedJobs)
		require.NoError(t, p.Process.Signal(syscall.SIGSTOP))
		// The reaper acts shortly before the lease ends. How shortly depends on the machine's load.
		eventually(t, func() bool { return !slices.ContainsFunc(jobs, exists) })
		requireGoneAtRelease(t, member, jobs...)
		require.NoError(t, p.Process.Signal(syscall.SIGCONT))
		p.exits(exitLeaseLost)
	})
}

// skipUnlessAllowed skips the test if wrapper is not installed or lacks privileges.
func skipUnlessAllowed(t *testing.T, wrapper []string) {
	if out, err := exec.Command(wrapper[0], append(wrapper[1:], "true")...).CombinedOutput(); err != nil {
		t.Skipf("%v: %v: %s", wrapper, err, out)
	}
}

// processState returns a process's state letter, or "" if it does not exist.
func processState(pid int) string {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	_, rest, _ := strings.Cut(string(stat), ") ")
	state, _, _ := strings.Cut(rest, " ")
	return state
}

func awaitStopped(t *testing.T, pid int) {
	eventually(t, func() bool { return processState(pid) == "T" })
}

// startInTerminal starts p in a new session with a pseudoterminal.
func (p *runProcess) startInTerminal() {
	t := p.t
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if errors.Is(err, os.ErrNotExist) { // as in a sandbox with a minimal /dev
		t.Skip("no pseudoterminals:", err)
	}
	require.NoError(t, err)
	t.Cleanup(func() { master.Close() })
	require.NoError(t, unix.IoctlSetPointerInt(int(master.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetUint32(int(master.Fd()), unix.TIOCGPTN)
	require.NoError(t, err)
	terminal, err := os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	require.NoError(t, err)
	defer terminal.Close()

	p.in = master
	p.Stdin = terminal
	p.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	require.NoError(t, p.Start())
}

func TestCtrlC_StopsCallingScript(t *testing.T) {
	catchIfIgnored(syscall.SIGINT)
	member := newTestCluster(t).first
	const (
		ctrlC = "\x03"
		// The script reads from the terminal afterward, so palisadectl must have restored it.
		caller = `"$@"; echo "status $?"; read line && echo "continued with $line"`
	)
	bash := []string{"bash", "-c", caller, "bash"}

	// A command that reads from the terminal becomes its foreground process group. Only that group
	// then receives Ctrl-C.
	for name, c := range map[string]struct{ script, input string }{
		"script has the terminal":  {},
		"command has the terminal": {script: "read line; ", input: "\n"},
		"command handles SIGINT":   {script: "trap 'exit 1' INT; "},
	} {
		t.Run(name, func(t *testing.T) {
			p := newRun(t, bash, "--grace-period 50ms", c.script+"setsid "+job+" & "+job+" & wait")
			p.startInTerminal()
			io.WriteString(p.in, c.input)
			jobs := p.pids("job", 2)
			io.WriteString(p.in, ctrlC)
			requireGoneAtRelease(t, member, jobs...)
			fmt.Fprintln(p.in, "input")
			p.diesOf(syscall.SIGINT)
			require.NotContains(t, p.out.String(), "status")
		})
	}
	t.Run("interactive command uses Ctrl-C itself", func(t *testing.T) {
		testutil.Integration(t)
		p := newRun(t, bash, "", "read line; trap 'exit 1' INT; "+job)
		p.startInTerminal()
		fmt.Fprintln(p.in)
		p.pids("job", 1)
		io.WriteString(p.in, ctrlC)
		p.await("status 1")
		fmt.Fprintln(p.in, "input")
		p.exits(0)
		p.await("continued with input")
	})
	t.Run("command had the terminal and left a descendant", func(t *testing.T) {
		testutil.Integration(t)
		p := newRun(t, bash, "--grace-period 50ms", `read line; setsid `+job+` & echo "command $$ ready"`)
		p.startInTerminal()
		fmt.Fprintln(p.in)
		jobs := p.pids("job", 1)
		command := p.pids("command", 1)[0]
		eventually(t, func() bool {
			foreground, _ := unix.IoctlGetUint32(int(p.in.(*os.File).Fd()), unix.TIOCGPGRP)
			return int(foreground) != command
		})
		io.WriteString(p.in, ctrlC)
		requireGoneAtRelease(t, member, jobs...)
		p.diesOf(syscall.SIGINT)
	})

	lease, err := member.Acquire(t.Context(), "held")
	require.NoError(t, err)
	for line, text := range map[string]string{"run held -- true": "waiting", "lock watch held": lease.Token().String()} {
		t.Run(line, func(t *testing.T) {
			p := newProcess(t, bash, strings.Fields(line))
			p.startInTerminal()
			p.await(text)
			fmt.Fprint(p.in, ctrlC, "input\n")
			p.diesOf(syscall.SIGINT)
			require.NotContains(t, p.out.String(), "status")
		})
	}
}
