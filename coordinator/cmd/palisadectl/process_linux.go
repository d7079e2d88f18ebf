package main

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// becomeSubreaper makes this process inherit the orphans among its descendants, in place of init.
// It reports whether it succeeded.
func becomeSubreaper() bool { return unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == nil }

// killOnParentDeath makes the kernel kill a child if this process dies.
func killOnParentDeath(attr *syscall.SysProcAttr) { attr.Pdeathsig = syscall.SIGKILL }

// executable returns a path to this program, which remains valid if the file has been replaced.
func executable() string {
	const path = "/proc/self/exe"
	if _, err := os.Stat(path); err != nil {
		return os.Args[0]
	}
	return path
}

// listProcesses reads the process table from /proc. The result is not a snapshot: it may lack
// processes that start during the call.
func listProcesses() ([]process, error) {
	if self, _ := os.Readlink("/proc/self"); self != strconv.Itoa(os.Getpid()) {
		return nil, errors.New("/proc is missing or belongs to another PID namespace")
	}
	dir, err := os.Open("/proc")
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	names, err := dir.Readdirnames(0)
	if err != nil {
		return nil, err
	}
	var table []process
	// The highest IDs are usually the newest processes, which are the most likely to exit soon.
	for _, name := range slices.Backward(names) {
		pid, err := strconv.Atoi(name)
		if err != nil {
			continue
		}
		stat, err := os.ReadFile("/proc/" + name + "/stat")
		if err != nil {
			continue // it has exited
		}
		// The line starts with "pid (name) state parent group". The name may contain any character.
		_, fields, _ := strings.CutLast(string(stat), ")")
		p := process{pid: pid}
		var state string
		if _, err := fmt.Sscan(fields, &state, &p.parent, &p.group); err == nil {
			table = append(table, p)
		}
	}
	return table, nil
}

// raiseQuit sends SIGQUIT with its default action to this process. It writes no core file, which
// would contain the private key.
func raiseQuit() {
	_ = unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0)
	const signalSetBytes = 8
	var action [8]uint64 // a struct sigaction whose handler is SIG_DFL, on any architecture
	_, _, errno := unix.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(syscall.SIGQUIT), uintptr(unsafe.Pointer(&action)), 0, signalSetBytes, 0, 0)
	if errno == 0 {
		raise(syscall.SIGQUIT)
	}
}
