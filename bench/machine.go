package main

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// recordEnvironment adds the machine, revision and settings to the results.
func (r *run) recordEnvironment(start time.Time) {
	r.results.Start = start.UTC().Truncate(time.Second)
	r.results.Machine = Machine{
		Processor:   field("/proc/cpuinfo", "model name"),
		Cores:       runtime.NumCPU(),
		MemoryBytes: totalMemory(),
		Kernel:      firstWord("/proc/sys/kernel/osrelease"),
		Go:          runtime.Version(),
		FileSystem:  fileSystem(r.base),
		LoadBefore:  loadAverage(),
	}
	r.results.Revision = revision()
	r.results.Settings = map[string]string{
		"rounds": strconv.Itoa(r.rounds), "for": r.trial.Duration.String(), "warm": r.trial.Warmup.String(),
		"settle": r.trial.Settle.String(), "idle": r.trial.Idle.String(), "leases": strconv.Itoa(r.trial.Leases),
		"holders":     strconv.Itoa(r.trial.Holders),
		"long-rounds": strconv.Itoa(r.longRounds), "seed": strconv.FormatUint(r.seed, 10),
	}
}

// field returns the value of a "name: value" line in file, or "".
func field(file, name string) string {
	f, err := os.Open(file)
	if err != nil {
		return ""
	}
	defer f.Close()
	for lines := bufio.NewScanner(f); lines.Scan(); {
		key, value, found := strings.Cut(lines.Text(), ":")
		if found && strings.TrimSpace(key) == name {
			return strings.TrimSpace(value)
		}
	}
	return ""
}

func firstWord(file string) string {
	text, err := os.ReadFile(file)
	if err != nil {
		return ""
	}
	word, _, _ := strings.Cut(strings.TrimSpace(string(text)), " ")
	return word
}

func totalMemory() uint64 {
	kilobytes, _, _ := strings.Cut(field("/proc/meminfo", "MemTotal"), " ")
	n, _ := strconv.ParseUint(kilobytes, 10, 64) // 0 if unknown
	return n << 10
}

func loadAverage() float64 {
	n, _ := strconv.ParseFloat(firstWord("/proc/loadavg"), 64) // 0 if unknown
	return n
}

// fileSystem returns the file system type of dir, or "".
func fileSystem(dir string) string {
	var wanted unix.Stat_t
	if err := unix.Stat(dir, &wanted); err != nil {
		return ""
	}
	device := fmt.Sprintf("%d:%d", unix.Major(wanted.Dev), unix.Minor(wanted.Dev))
	text, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return ""
	}
	for line := range strings.Lines(string(text)) {
		mount, source, found := strings.Cut(line, " - ")
		fields := strings.Fields(mount)
		if found && len(fields) > 2 && fields[2] == device {
			kind, _, _ := strings.Cut(source, " ")
			return kind
		}
	}
	return ""
}

// revision returns the current Git commit, with a "+" suffix if the working tree
// is modified. It returns "" on error.
func revision() string {
	commit, err := exec.Command("git", "rev-parse", "--short=12", "HEAD").Output()
	if err != nil {
		return ""
	}
	name := strings.TrimSpace(string(commit))
	changed, err := exec.Command("git", "status", "--porcelain").Output()
	if err == nil && len(changed) > 0 {
		name += "+"
	}
	return name
}
