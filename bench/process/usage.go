package process

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// ticksPerSecond is USER_HZ, which is the same on all Linux ports of Go.
const ticksPerSecond = 100

// CPUTime returns the total CPU time of the processes and their live descendants.
func CPUTime(pids []int) (time.Duration, error) {
	all, err := descendants(pids)
	if err != nil {
		return 0, err
	}
	var sum time.Duration
	for _, pid := range all {
		stat, err := statOf(pid)
		if err != nil {
			return 0, err
		}
		sum += stat.cpu
	}
	return sum, nil
}

// stat holds selected fields of /proc/PID/stat.
type stat struct {
	parent int
	cpu    time.Duration
}

func statOf(pid int) (stat, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return stat{}, err
	}
	return parseStat(text)
}

// parseStat parses the fields after the command name, which may itself contain
// spaces and parentheses.
func parseStat(text []byte) (stat, error) {
	fields := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:]))
	const parent, user, system = 1, 11, 12 // offsets from the state field
	if len(fields) <= system {
		return stat{}, fmt.Errorf("malformed process stat %q", text)
	}
	var numbers [3]int
	for i, at := range []int{parent, user, system} {
		n, err := strconv.Atoi(fields[at])
		if err != nil {
			return stat{}, fmt.Errorf("parse process stat: %w", err)
		}
		numbers[i] = n
	}
	ticks := time.Duration(numbers[1] + numbers[2])
	return stat{numbers[0], ticks * time.Second / ticksPerSecond}, nil
}

// descendants returns pids and all their descendants.
func descendants(pids []int) ([]int, error) {
	names, err := filepath.Glob("/proc/[0-9]*")
	if err != nil {
		return nil, err
	}
	children := map[int][]int{}
	for _, name := range names {
		pid, err := strconv.Atoi(filepath.Base(name))
		if err != nil {
			continue
		}
		if s, err := statOf(pid); err == nil { // the process may have exited
			children[s.parent] = append(children[s.parent], pid)
		}
	}
	all := append([]int(nil), pids...)
	for i := 0; i < len(all); i++ {
		all = append(all, children[all[i]]...)
	}
	return all, nil
}

// syncCalls are the system calls that wait for the disk.
const syncCalls = "fsync,fdatasync,sync_file_range,sync,syncfs,msync"

// StraceMissing returns an installation hint, or "" if strace is installed.
func StraceMissing() string {
	if _, err := exec.LookPath("strace"); err != nil {
		return "strace is not installed (apt-get install strace)"
	}
	return ""
}

// SyncCounter counts sync system calls with strace. Tracing slows the processes
// down, so do not measure anything else at the same time.
type SyncCounter struct {
	cmd    *exec.Cmd
	counts chan syncCount // receives one value when strace exits
}

type syncCount struct {
	syncs uint64
	err   error
}

// CountSyncs starts tracing the processes and their descendants. It returns once
// strace has attached to all of them.
func CountSyncs(pids []int) (*SyncCounter, error) {
	all, err := descendants(pids)
	if err != nil {
		return nil, err
	}
	// Use a separate pipe for the trace. On stderr, strace's own messages could
	// appear in the middle of a line.
	calls, end, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	args := []string{"-f", "-o", "/dev/fd/3", "-e", "trace=" + syncCalls, "-e", "signal=none"}
	for _, pid := range all {
		args = append(args, "-p", strconv.Itoa(pid))
	}
	cmd := exec.Command("strace", args...)
	cmd.ExtraFiles = []*os.File{end}
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	messages, err := cmd.StderrPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err = errors.Join(err, end.Close()); err != nil {
		return nil, errors.Join(fmt.Errorf("start strace: %w", err), calls.Close())
	}
	s := &SyncCounter{cmd: cmd, counts: make(chan syncCount, 1)}
	go s.count(calls)
	if err := waitAttached(messages, len(all)); err != nil {
		_ = cmd.Process.Kill() // it may have attached to some processes
		<-s.counts
		return nil, errors.Join(err, cmd.Wait())
	}
	go func() { _, _ = io.Copy(io.Discard, messages) }()
	return s, nil
}

// waitAttached waits until strace has attached to the given number of processes.
func waitAttached(messages io.Reader, processes int) error {
	var output []string
	for lines := bufio.NewScanner(messages); lines.Scan(); {
		output = append(output, lines.Text())
		if strings.Contains(lines.Text(), "attach: ") {
			break // attach failed
		}
		if strings.Contains(lines.Text(), " attached") {
			processes--
			if processes == 0 {
				return nil
			}
		}
	}
	return fmt.Errorf("strace did not attach to all processes: %s", strings.Join(output, "; "))
}

// count reads the trace until strace exits.
func (s *SyncCounter) count(calls *os.File) {
	defer calls.Close()
	syncs := uint64(0)
	lines := bufio.NewScanner(calls)
	for lines.Scan() {
		if isSync(lines.Text()) {
			syncs++
		}
	}
	s.counts <- syncCount{syncs, lines.Err()}
}

// isSync reports whether a trace line is the start of a blocking sync. It ignores
// the "resumed" line of a call that strace split in two, and sync_file_range
// calls that do not wait.
func isSync(line string) bool {
	call, arguments, _ := strings.Cut(line, "(")
	if i := strings.LastIndexByte(call, ' '); i >= 0 {
		call = call[i+1:]
	}
	if call == "sync_file_range" {
		return strings.Contains(arguments, "SYNC_FILE_RANGE_WAIT_AFTER")
	}
	return strings.Contains(","+syncCalls+",", ","+call+",")
}

// Stop detaches strace and returns the number of syncs.
func (s *SyncCounter) Stop() (uint64, error) {
	if err := s.cmd.Process.Signal(syscall.SIGINT); err != nil {
		return 0, fmt.Errorf("stop strace: %w", err)
	}
	syncCount := <-s.counts
	_ = s.cmd.Wait() // reports the signal
	return syncCount.syncs, syncCount.err
}
