//go:build unix

package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// commandSignals are handled in addition to interruptSignals while a command runs.
var commandSignals = []os.Signal{syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGWINCH, syscall.SIGCHLD}

// processGroup is a command that runs in its own process group. It reaps all children
// of this process and changes signal dispositions, so a process can have only one.
type processGroup struct {
	pid      int // of the command; also the group's ID
	exited   bool
	exitCode int

	watchdog      io.WriteCloser
	needsTerminal bool // the group stopped when it accessed the terminal
}

// watchdogScript reads a process group ID, and kills that group if its input ends
// without a second line. The parent-death signal alone would miss the command's
// children, and exists only on Linux.
const watchdogScript = `trap '' HUP INT TERM; read group || exit; read line || kill -s KILL -- "-$group"`

// startProcessGroup starts argv with additional environment variables. The same
// goroutine must call close.
func startProcessGroup(argv []string, env ...string) (*processGroup, error) {
	// These signals would stop the renewals. They are caught and dropped, because the
	// command would inherit ignored signals.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGTSTP, syscall.SIGTTIN, syscall.SIGTTOU)

	watchdog := exec.Command("/bin/sh", "-c", watchdogScript)
	watchdog.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	pipe, err := watchdog.StdinPipe()
	if err == nil {
		err = watchdog.Start()
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // minimal container images have no shell
		return nil, err
	}

	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.Env = append(os.Environ(), env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	configureParent(cmd.SysProcAttr)
	runtime.LockOSThread() // the parent-death signal is sent when this thread exits
	err = cmd.Start()
	signal.Ignore(syscall.SIGTTOU) // allows using the terminal from the background
	if err != nil {
		runtime.UnlockOSThread()
		pipe.Close()
		return nil, err
	}
	fmt.Fprintln(pipe, cmd.Process.Pid)
	return &processGroup{pid: cmd.Process.Pid, watchdog: pipe}, nil
}

// poll handles the children's state changes and reports whether the command or any
// process in its group still exists. It does not block.
func (g *processGroup) poll() bool {
	for {
		var status syscall.WaitStatus
		pid, _ := syscall.Wait4(-1, &status, syscall.WNOHANG|syscall.WUNTRACED, nil)
		if pid <= 0 {
			break
		}
		switch stop := status.StopSignal(); {
		case stop == syscall.SIGTTIN, stop == syscall.SIGTTOU:
			g.needsTerminal = true
		case stop == syscall.SIGTSTP:
			g.signal(syscall.SIGCONT)
		case pid != g.pid:
		case status.Exited():
			g.exited, g.exitCode = true, status.ExitStatus()
		case status.Signaled():
			g.exited, g.exitCode = true, exitSignalBase+int(status.Signal())
		}
	}
	// Like sudo, pass the terminal on only when it is needed. Until then, the rest of a
	// pipeline can use it, and a calling script still receives Ctrl-C.
	if g.needsTerminal && moveTerminal(syscall.Getpgrp(), g.pid) {
		g.needsTerminal = false
		g.signal(syscall.SIGCONT)
	}
	return !g.exited || !errors.Is(syscall.Kill(-g.pid, 0), syscall.ESRCH)
}

// signal sends s to the group. If that is not permitted, poll keeps reporting the group
// as running.
func (g *processGroup) signal(s syscall.Signal) {
	if s == syscall.SIGCHLD {
		return // only triggers a poll
	}
	_ = syscall.Kill(-g.pid, s)
	if s == syscall.SIGTERM || s == syscall.SIGINT || s == syscall.SIGHUP {
		_ = syscall.Kill(-g.pid, syscall.SIGCONT) // a stopped process cannot handle s
	}
}

// close stops the watchdog and restores the terminal after the group has exited.
func (g *processGroup) close() {
	fmt.Fprintln(g.watchdog)
	g.watchdog.Close()
	moveTerminal(g.pid, syscall.Getpgrp())
	runtime.UnlockOSThread()
}

// moveTerminal changes the foreground process group of the controlling terminal, if it
// is currently from. It reports whether it did.
func moveTerminal(from, to int) bool {
	tty, err := unix.Open("/dev/tty", unix.O_RDWR|unix.O_NONBLOCK, 0)
	if err != nil {
		return false
	}
	defer unix.Close(tty)
	current, err := unix.IoctlGetInt(tty, unix.TIOCGPGRP)
	return err == nil && current == from && unix.IoctlSetPointerInt(tty, unix.TIOCSPGRP, to) == nil
}
