//go:build unix && !linux

package main

import (
	"context"
	"os"
	"strconv"
	"syscall"
	"time"
)

// becomeSubreaper reports false: subreapers need Linux.
func becomeSubreaper() bool { return false }

// killOnParentDeath does nothing: the parent-death signal needs Linux.
func killOnParentDeath(*syscall.SysProcAttr) {}

// executable returns the path of this program.
func executable() string {
	path, err := os.Executable()
	if err != nil {
		return os.Args[0]
	}
	return path
}

// psTimeout bounds the time by which a slow ps can delay a signal.
const psTimeout = 500 * time.Millisecond

// listProcesses reads the process table.
func listProcesses() ([]process, error) {
	ctx, cancel := context.WithTimeout(context.Background(), psTimeout)
	defer cancel()
	return listWithPS(ctx)
}

// raiseQuit sends SIGQUIT with its default action to this process. It replaces the program with
// kill(1), because exec is the only portable way to remove the Go runtime's handler.
func raiseQuit() {
	_ = syscall.Setrlimit(syscall.RLIMIT_CORE, &syscall.Rlimit{})
	_ = syscall.Exec("/bin/kill", []string{"kill", "-s", "QUIT", strconv.Itoa(os.Getpid())}, nil)
}
