//go:build unix

package main

import (
	"encoding/gob"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// commandSignals are handled in addition to interruptSignals while a command runs.
var commandSignals = []os.Signal{syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGWINCH, syscall.SIGCHLD}

// stopSignals are the job control signals that stop a process by default.
var stopSignals = []os.Signal{syscall.SIGTSTP, syscall.SIGTTIN, syscall.SIGTTOU}

// processTree is a command and all its descendants. They run under a reaper; see runReaper. It
// reaps all children of this process and changes signal dispositions, so a process can have only
// one.
type processTree struct {
	reaper       int // process ID
	reaperExited bool

	requestPipe *os.File
	requests    *gob.Encoder
	killing     bool // SIGKILL was requested; the reaper repeats it, and reads no more requests

	latest       atomic.Pointer[reaperReport]
	reportsEnded chan struct{}

	// orphans finds the processes that the reaper leaves behind if it is killed.
	orphans *descendants
	command int // process ID, or 0 until the reaper has reported it
	last    commandStatus
}

// startProcessTree starts argv with additional environment variables. It does not wait for the
// command to start, so status may report that it could not be executed. For limit, see
// setTimeLimit.
func startProcessTree(argv, env []string, limit time.Duration) (*processTree, error) {
	// These signals would stop the renewals. They are caught and dropped, because the
	// command would inherit ignored signals.
	notify(make(chan os.Signal, 1), stopSignals...)

	t := &processTree{orphans: newDescendants(syscall.Getpgrp()), reportsEnded: make(chan struct{})}
	t.latest.Store(&reaperReport{})
	t.orphans.excludeChildren()
	becomeSubreaper()
	if err := t.startReaper(env); err != nil {
		return nil, fmt.Errorf("start %s: %w", reaperName, err)
	}
	signal.Ignore(syscall.SIGTTOU) // allows using the terminal from the background
	t.send(reaperConfig{Argv: argv, CallerGroup: syscall.Getpgrp(), TimeLimit: limit})
	return t, nil
}

func (t *processTree) startReaper(env []string) error {
	requestReader, requestWriter, err := os.Pipe()
	if err != nil {
		return err
	}
	defer requestReader.Close()
	reportReader, reportWriter, err := os.Pipe()
	if err != nil {
		requestWriter.Close()
		return err
	}
	defer reportWriter.Close()
	t.reaper, err = execReaper(env, requestReader, reportWriter)
	if err != nil {
		requestWriter.Close()
		reportReader.Close()
		return err
	}
	t.requestPipe = requestWriter
	t.requests = gob.NewEncoder(requestWriter)
	go t.readReports(reportReader)
	return nil
}

// execReaper starts this program as a reaper that inherits pipes, and returns its process ID.
func execReaper(env []string, pipes ...*os.File) (int, error) {
	cmd := exec.Command(executable(), reaperArg)
	cmd.Args[0] = reaperName
	// The pipes keep their numbers. Cmd.ExtraFiles would replace descriptors 3 and 4, which the
	// caller may have opened for the command.
	for _, pipe := range pipes {
		if _, err := unix.FcntlInt(pipe.Fd(), unix.F_SETFD, 0); err != nil {
			return 0, err
		}
		cmd.Args = append(cmd.Args, strconv.Itoa(int(pipe.Fd())))
	}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.Env = append(os.Environ(), env...)
	// In its own group, the reaper survives a SIGKILL to the group of this process.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		return 0, err
	}
	return cmd.Process.Pid, nil
}

func (t *processTree) readReports(pipe *os.File) {
	defer close(t.reportsEnded)
	defer pipe.Close()
	decoder := gob.NewDecoder(pipe)
	for {
		var report reaperReport
		if decoder.Decode(&report) != nil {
			return
		}
		t.latest.Store(&report)
	}
}

// send writes to the reaper. That fails only if the reaper has exited, which poll handles.
func (t *processTree) send(request any) { _ = t.requests.Encode(request) }

// poll reports whether any process of the tree may still exist.
func (t *processTree) poll() bool {
	// As process 1 of a container, this process must also reap the orphans of others.
	reapChildren(func(pid int, status syscall.WaitStatus) {
		ended := status.Exited() || status.Signaled()
		switch {
		case pid != t.reaper || t.reaperExited:
			if ended {
				delete(t.orphans.excluded, pid)
			}
		case ended:
			t.reaperExited = true
			<-t.reportsEnded
		default:
			_ = syscall.Kill(pid, syscall.SIGCONT) // a stopped reaper would not deliver SIGKILL
		}
	})
	report := t.latest.Load()
	t.last = report.Status
	if t.command == 0 && report.Command != 0 {
		t.command = report.Command
		t.orphans.addGroup(t.command)
	}
	t.orphans.forgetEmptyGroups()
	if !t.reaperExited {
		return true
	}
	if report.Done {
		return false
	}

	// The reaper was killed. Nothing would stop the tree if this process were killed too.
	t.last = killedBy(syscall.SIGKILL)
	t.last.Error = reaperName + " ended unexpectedly; the command was killed"
	if t.orphans.signal(syscall.SIGKILL) {
		return true
	}
	moveTerminal(t.command, syscall.Getpgrp())
	return false
}

// status returns the command's status as of the last poll.
func (t *processTree) status() commandStatus { return t.last }

// signal sends SIGKILL and interruptSignals to the whole tree, and other signals to the command's
// process group. If that is not permitted, poll keeps reporting the tree as running.
func (t *processTree) signal(s syscall.Signal) {
	if s == syscall.SIGCHLD || t.killing {
		return // SIGCHLD only triggers a poll
	}
	t.killing = s == syscall.SIGKILL
	t.send(reaperRequest{Signal: s})
}

// setTimeLimit makes the reaper kill the tree after limit, unless a later call replaces the limit.
//
// Suppose that this process gets SIGSTOP, or stops in a debugger. It neither renews the lease nor
// sends SIGKILL. Without the limit, the tree would still run when the next holder gets the lock.
func (t *processTree) setTimeLimit(limit time.Duration) {
	if !t.killing {
		t.send(reaperRequest{TimeLimit: limit})
	}
}

// close releases the tree's resources after its processes have exited.
func (t *processTree) close() { t.requestPipe.Close() }

// reapChildren calls handle for each child that has ended or stopped, and reports whether any
// children remain. It does not block.
func reapChildren(handle func(pid int, status syscall.WaitStatus)) (remain bool) {
	for {
		var status syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &status, syscall.WNOHANG|syscall.WUNTRACED, nil)
		if pid <= 0 {
			return err != syscall.ECHILD
		}
		handle(pid, status)
	}
}

func killedBy(s syscall.Signal) commandStatus {
	return commandStatus{Exited: true, Code: exitSignalBase + int(s), Signal: s}
}
