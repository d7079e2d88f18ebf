package process

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/procfs"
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

// PeakMemory returns the largest resident set size that a process has had, in bytes.
func PeakMemory(pid int) (uint64, error) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return 0, err
	}
	status, err := p.NewStatus()
	return status.VmHWM, err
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
	_, afterName, _ := strings.CutLast(string(text), ")")
	fields := strings.Fields(afterName)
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
