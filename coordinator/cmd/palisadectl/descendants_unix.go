//go:build unix

package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
)

// process is a row of the system's process table.
type process struct{ pid, parent, group int }

// descendants finds and signals the descendants of this process.
//
// It signals whole process groups where it can. A process may start a child and exit, the child may
// do the same, and so on, faster than a scan. A signal to a process ID from the scan then always
// comes too late. A signal to the group reaches whichever process is current.
//
// Only group IDs are kept between scans. The system does not reuse the ID of a group that has a
// member, so the owner must call forgetEmptyGroups often, and before it calls signal.
type descendants struct {
	list        func() ([]process, error)
	root        int
	callerGroup int          // never signaled as a whole
	excluded    map[int]bool // children that do not count, nor do their descendants

	// groups are the process groups that descendants have created, with parents before their
	// children. Signals go out in this order. Suppose that a script runs "timeout 1h job; publish",
	// and that timeout's group got SIGTERM first. The script could run publish and exit with 0
	// before its own signal arrived.
	groups []int
}

func newDescendants(callerGroup int) *descendants {
	return &descendants{
		list:        listProcesses,
		root:        os.Getpid(),
		callerGroup: callerGroup,
		excluded:    map[int]bool{},
	}
}

// excludeChildren excludes the present children. A script that starts a background process and
// then replaces itself with palisadectl leaves such a child.
func (d *descendants) excludeChildren() {
	if !reapChildren(func(int, syscall.WaitStatus) {}) {
		return
	}
	table, _ := d.list() // if this fails, so does scan
	for _, p := range table {
		if p.parent == d.root {
			d.excluded[p.pid] = true
		}
	}
}

// scan adds the descendants' groups to d.groups. It returns the descendants that are in other
// groups, which they share with unrelated processes. If the process table cannot be read, only the
// groups that are already known remain.
func (d *descendants) scan() (others []int) {
	table, err := d.list()
	if err != nil {
		return nil
	}
	listed := map[int]bool{}
	children := map[int][]process{}
	var queue []process
	for _, p := range table {
		listed[p.pid] = true
		children[p.parent] = append(children[p.parent], p)
		// Without a subreaper, only its group identifies a process whose parent has exited.
		if p.parent == d.root && !d.excluded[p.pid] || d.hasGroup(p.group) {
			queue = append(queue, p)
		}
	}
	found := map[int]bool{}
	var parentsFirst []process
	for len(queue) > 0 {
		p := queue[0]
		queue = queue[1:]
		if !found[p.pid] {
			found[p.pid] = true
			parentsFirst = append(parentsFirst, p)
			queue = append(queue, children[p.pid]...)
		}
	}
	for _, p := range parentsFirst {
		if d.hasGroup(p.group) {
			continue
		}
		unrelatedLeader := listed[p.group] && !found[p.group]
		// For kill(2), groups 0 and 1 would mean this group and all processes.
		shared := p.group <= 1 || p.group == d.callerGroup || unrelatedLeader
		if shared {
			others = append(others, p.pid)
		} else {
			d.addGroup(p.group)
		}
	}
	return others
}

// signal sends s once to each descendant that permits it, and reports whether it found any.
func (d *descendants) signal(s syscall.Signal) (found bool) {
	others := d.scan()
	for _, group := range d.groups {
		_ = syscall.Kill(-group, s)
	}
	for _, pid := range others {
		_ = syscall.Kill(pid, s)
	}
	return len(d.groups) > 0 || len(others) > 0
}

func (d *descendants) hasGroup(group int) bool { return slices.Contains(d.groups, group) }

func (d *descendants) addGroup(group int) { d.groups = append(d.groups, group) }

func (d *descendants) forgetEmptyGroups() { d.groups = slices.DeleteFunc(d.groups, isEmptyGroup) }

func isEmptyGroup(group int) bool { return syscall.Kill(-group, 0) == syscall.ESRCH }

const psPath = "/bin/ps"

// listWithPS reads the process table with the POSIX options of ps.
func listWithPS(ctx context.Context) ([]process, error) {
	cmd := exec.CommandContext(ctx, psPath, "-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid=")
	out, err := cmd.Output()
	if err != nil {
		return nil, err
	}
	var table []process
	for line := range strings.Lines(string(out)) {
		var p process
		if _, err := fmt.Sscan(line, &p.pid, &p.parent, &p.group); err == nil && p.pid != cmd.Process.Pid {
			table = append(table, p)
		}
	}
	return table, nil
}
