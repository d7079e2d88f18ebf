//go:build unix

package main

import (
	"os"
	"os/signal"
	"syscall"
	"time"
)

// signalDeliveryLimit is how long a process waits to die of a signal that it has sent to itself.
const signalDeliveryLimit = time.Second

// dieOf ends this process with one of interruptSignals. It returns if the signal has no effect.
//
// An exit code of 128+N is not the same. The user presses Ctrl-C while a Bash script waits for
// palisadectl, and both get SIGINT. If palisadectl then exits normally, with any code, Bash
// concludes that the program uses Ctrl-C for its own purposes, as an editor does, and runs the next
// line.
//
// Bash also continues if it did not get SIGINT itself. That happens if the command's process group
// has the terminal. With wholeGroup, the signal therefore goes to this process's group, as it would
// have if the command had been in that group.
func dieOf(s syscall.Signal, wholeGroup bool) {
	if signal.Ignored(s) {
		return
	}
	if wholeGroup {
		signal.Notify(make(chan os.Signal, 1), s)
		_ = syscall.Kill(0, s)
	}
	switch {
	case os.Getpid() == 1:
		// The default action does not apply to the first process of a container.
	case s == syscall.SIGQUIT:
		raiseQuit() // the Go runtime would print all goroutines and exit with 2
	default:
		signal.Reset(s)
		raise(s)
	}
}

// raise sends s to this process. Another thread may receive it, so raise waits for the effect.
func raise(s syscall.Signal) {
	_ = syscall.Kill(os.Getpid(), s)
	time.Sleep(signalDeliveryLimit)
}
