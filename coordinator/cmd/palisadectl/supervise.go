package main

import (
	"errors"
	"os"
	"syscall"
	"time"

	"github.com/palisade-go/palisade/coordinator"
)

// killMargin is the time allowed for SIGKILL to take effect.
func (o runOptions) killMargin() time.Duration { return o.ttl / 20 }

// timeLimit returns a function that reports how much longer the command may run, given a
// lease's Remaining and Err methods. A revoked lease has no remaining validity, but its key
// stays locked for the validity that it last reported, which allows a grace period.
func (o runOptions) timeLimit(remaining func() time.Duration, leaseErr func() error) func() time.Duration {
	end := time.Now().Add(remaining())
	return func() time.Duration {
		now := time.Now()
		if left := remaining(); left > 0 || !errors.Is(leaseErr(), coordinator.ErrRevoked) {
			end = now.Add(left)
			return left
		}
		// The wall clock, unlike the monotonic clock, advances while the machine is suspended.
		return max(0, min(o.grace+o.killMargin(), time.Until(end), time.Until(end.Round(0))))
	}
}

// supervised is implemented by processTree.
type supervised interface {
	poll() (running bool)
	status() commandStatus
	signal(syscall.Signal)
	setTimeLimit(time.Duration)
}

// commandStatus describes the command itself, without its descendants.
type commandStatus struct {
	Exited      bool
	Code        int            // 128+N after signal N
	Signal      syscall.Signal // the signal that ended it, or 0
	Interrupted bool           // one of interruptSignals was forwarded before it ended
	HadTerminal bool           // its process group was in the foreground when it ended
	Error       string         // why it could not be executed or supervised
}

// runResult describes how a process tree ended.
type runResult struct {
	command   commandStatus
	interrupt syscall.Signal // the last of interruptSignals that palisadectl received, or 0
	lost      bool           // the lease ended too early
	killed    bool           // the tree got SIGKILL
}

// exit returns how palisadectl should end: like the command, unless the lease was lost or an
// interrupt came after the command had exited.
func (r runResult) exit() *exitError {
	exit := &exitError{code: r.command.Code, message: r.command.Error}
	switch s := r.command.Signal; {
	case r.interrupt != 0 && !r.command.Interrupted:
		exit = interruptedBy(r.interrupt)
	case isInterrupt(s):
		exit = interruptedBy(s)
		fromKeyboard := s == syscall.SIGINT || s == syscall.SIGQUIT
		exit.wholeGroup = fromKeyboard && r.command.HadTerminal && !r.command.Interrupted
	}
	// A script must stop on Ctrl-C even if the lease was lost at the same time.
	if r.lost && exit.signal != syscall.SIGINT {
		return &exitError{code: exitLeaseLost}
	}
	return exit
}

// supervise forwards signals until the tree has exited. It stops the tree with SIGTERM and, after
// the grace period, SIGKILL in two cases:
//
//   - The lease's remaining validity is about to reach zero.
//   - The command has ended, and it was killed or palisadectl was interrupted. Descendants that
//     ignore the signal would otherwise keep the lock. The command itself has no time limit to
//     handle a signal, and descendants have none after a normal exit.
//
// It polls because timers do not advance while the machine is suspended. It prints nothing, because
// a write could block.
func (o runOptions) supervise(tree supervised, remaining func() time.Duration, signals <-chan os.Signal) (result runResult) {
	margin := o.killMargin()
	ticker := time.NewTicker(min(margin/4, 100*time.Millisecond))
	defer ticker.Stop()
	var killAt time.Time // zero until the tree is being stopped
	terminated := false  // SIGTERM was forwarded; many programs take a second one as an order to abort
	for tree.poll() {
		command := tree.status()
		left := remaining() - margin
		tree.setTimeLimit(left)
		expiring := left <= o.grace
		abandoned := command.Exited && (result.interrupt != 0 || command.Signal != 0)
		result.lost = result.lost || expiring
		if killAt.IsZero() && (expiring || abandoned) {
			killAt = time.Now().Add(min(left, o.grace))
			if expiring || !terminated {
				tree.signal(syscall.SIGTERM)
			}
		}
		if !killAt.IsZero() && (left <= 0 || !time.Now().Before(killAt)) {
			result.killed = true
			tree.signal(syscall.SIGKILL)
		}
		select {
		case <-ticker.C:
		case received := <-signals:
			s := received.(syscall.Signal)
			if isInterrupt(s) {
				result.interrupt = s
			}
			terminated = terminated || s == syscall.SIGTERM
			tree.signal(s)
		}
	}
	result.command = tree.status()
	// If this process was paused, the tree may have reached its time limit or outlived the lease.
	result.lost = result.lost || remaining() <= margin
	return result
}
