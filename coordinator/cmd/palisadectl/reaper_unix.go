//go:build unix

package main

import (
	"encoding/gob"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"slices"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// reaperName is the reaper's name in ps. It does not match "pkill -f palisadectl".
	reaperName = "palisade-reaper"
	// reaperArg is the reaper's first argument. The descriptors for requests and reports follow.
	reaperArg = "--internal-reaper"

	reaperPollInterval = 100 * time.Millisecond
	// scanInterval is the time between two scans for new process groups, if there is no subreaper.
	scanInterval = time.Second
	// firstKillDelay is the time until SIGKILL is repeated. It doubles up to reaperPollInterval.
	firstKillDelay = time.Millisecond
)

// reaperConfig is the first message to a reaper. Each later one is a reaperRequest.
type reaperConfig struct {
	Argv        []string
	CallerGroup int           // the process group of palisadectl
	TimeLimit   time.Duration // until the reaper kills the tree
}

// reaperRequest asks for a signal or, if Signal is 0, replaces the time limit.
type reaperRequest struct {
	Signal    syscall.Signal
	TimeLimit time.Duration
}

// reaperReport is the state of a tree. The reaper sends it whenever it changes.
type reaperReport struct {
	Command int // process ID, which is also the ID of the command's process group
	Status  commandStatus
	Done    bool // every process has exited
}

// exitIfReaper runs the reaper and exits, if this process was started as one.
func exitIfReaper() {
	if len(os.Args) != 4 || os.Args[1] != reaperArg {
		return
	}
	if err := runReaper(inheritedPipe(os.Args[2]), inheritedPipe(os.Args[3])); err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", reaperName, err)
		os.Exit(exitRunFailure)
	}
	os.Exit(0)
}

// inheritedPipe returns the file with the given descriptor, or nil if that is not a number. The
// command does not inherit it.
func inheritedPipe(descriptor string) *os.File {
	fd, err := strconv.Atoi(descriptor)
	if err != nil {
		return nil
	}
	syscall.CloseOnExec(fd)
	return os.NewFile(uintptr(fd), "pipe")
}

type reaper struct {
	reports *gob.Encoder
	report  reaperReport
	tree    *descendants

	callerGroup   int
	interrupted   bool // one of interruptSignals has been forwarded
	ownsTerminal  bool // the caller's group has been in the foreground
	needsTerminal bool // the command's group stopped when it accessed the terminal
}

// runReaper starts the command as a child, delivers the requested signals, and returns once all
// descendants have exited. It kills them if palisadectl dies or lets the time limit pass.
//
// The reaper is a second process for this reason. The command starts a daemon, whose parent exits.
// Linux makes the daemon a child of the nearest subreaper, and nothing else shows that it belongs
// to the command. Suppose that palisadectl were that subreaper, and got SIGKILL. The daemon would
// move on to init, and still run when the lock expires. With two subreapers, the one that survives
// finds and kills the tree.
func runReaper(requestPipe, reportPipe *os.File) error {
	// A service manager may signal all processes of the service. The reaper must outlast the
	// others.
	notify(make(chan os.Signal, 1), slices.Concat(interruptSignals, stopSignals)...)
	childChanged := make(chan os.Signal, 1)
	signal.Notify(childChanged, syscall.SIGCHLD)

	requests := gob.NewDecoder(requestPipe)
	var cfg reaperConfig
	if err := requests.Decode(&cfg); err != nil {
		return err
	}
	r := &reaper{
		reports:      gob.NewEncoder(reportPipe),
		tree:         newDescendants(cfg.CallerGroup),
		callerGroup:  cfg.CallerGroup,
		ownsTerminal: foregroundGroup() == cfg.CallerGroup,
	}
	isSubreaper := becomeSubreaper()
	if err := r.start(cfg.Argv); err != nil {
		r.report.Status = commandStatus{Exited: true, Code: exitCode(startError(err)), Error: err.Error()}
	} else {
		r.sendReport()
		r.serve(readSignals(requests, cfg.TimeLimit), childChanged, isSubreaper)
		r.restoreTerminal()
	}
	r.report.Done = true
	r.sendReport()
	return nil
}

func (r *reaper) start(argv []string) error {
	if len(argv) == 0 {
		return errors.New("no command")
	}
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	killOnParentDeath(cmd.SysProcAttr)
	runtime.LockOSThread() // the parent-death signal is sent when this thread exits
	if err := cmd.Start(); err != nil {
		return err
	}
	signal.Ignore(syscall.SIGTTOU) // allows using the terminal from the background
	r.report.Command = cmd.Process.Pid
	r.tree.addGroup(cmd.Process.Pid)
	return nil
}

// sendReport fails only if palisadectl has died, which readSignals handles.
func (r *reaper) sendReport() { _ = r.reports.Encode(r.report) }

// readSignals returns the requested signals. It adds SIGKILL when the time limit passes, and when
// the requests end because palisadectl has died.
func readSignals(requests *gob.Decoder, limit time.Duration) <-chan syscall.Signal {
	signals := make(chan syscall.Signal)
	kill := func() { signals <- syscall.SIGKILL }
	timer := time.AfterFunc(limit, kill)
	go func() {
		for {
			var request reaperRequest
			switch err := requests.Decode(&request); {
			case err != nil:
				timer.Stop()
				kill()
				return
			case request.Signal != 0:
				signals <- request.Signal
			default:
				timer.Reset(request.TimeLimit)
			}
		}
	}()
	return signals
}

// serve delivers signals until the tree has exited.
func (r *reaper) serve(signals <-chan syscall.Signal, childChanged <-chan os.Signal, isSubreaper bool) {
	polls := time.Tick(reaperPollInterval)
	var scans <-chan time.Time
	if !isSubreaper {
		scans = time.Tick(scanInterval)
	}
	for r.poll() {
		select {
		case <-childChanged:
		case <-polls:
		case <-scans:
			r.tree.scan()
		case s := <-signals:
			switch {
			case s == syscall.SIGKILL:
				r.kill()
				return
			case isInterrupt(s):
				r.interrupted = true
				r.tree.signal(s)
				r.tree.signal(syscall.SIGCONT) // a stopped process cannot handle s
			default:
				r.signalCommandGroup(s)
			}
		}
	}
}

// kill sends SIGKILL until the tree has exited. Once is not enough, because a process can start a
// new group between the scan and the signal. If a process cannot be signaled, kill waits for it.
func (r *reaper) kill() {
	for delay := firstKillDelay; r.poll(); delay = min(2*delay, reaperPollInterval) {
		r.tree.signal(syscall.SIGKILL)
		time.Sleep(delay)
	}
}

// poll handles the children's state changes and reports whether any process of the tree exists.
// In a subreaper, the answer does not depend on a scan: each descendant is a child or has an
// ancestor that is one.
func (r *reaper) poll() bool {
	hasChildren := reapChildren(r.childChanged)
	r.tree.forgetEmptyGroups()
	command := r.report.Command
	switch {
	case !r.tree.hasGroup(command):
		r.restoreTerminal()
	case r.needsTerminal && moveTerminal(r.callerGroup, command):
		// Like sudo, pass the terminal on only when it is needed. Until then, the rest of a
		// pipeline can use it, and a calling script still receives Ctrl-C.
		r.needsTerminal = false
		r.ownsTerminal = true
		r.signalCommandGroup(syscall.SIGCONT)
	}
	return hasChildren || len(r.tree.groups) > 0
}

func (r *reaper) childChanged(pid int, status syscall.WaitStatus) {
	switch stop := status.StopSignal(); {
	case stop == syscall.SIGTTIN, stop == syscall.SIGTTOU:
		if group, _ := unix.Getpgid(pid); group == r.report.Command {
			r.needsTerminal = true
		}
	case stop == syscall.SIGTSTP:
		r.signalCommandGroup(syscall.SIGCONT)
	case pid != r.report.Command || r.report.Status.Exited: // the ID may have been reused
	case status.Exited():
		r.commandExited(commandStatus{Exited: true, Code: status.ExitStatus()})
	case status.Signaled():
		r.commandExited(killedBy(status.Signal()))
	}
}

// commandExited also takes the terminal back, so that Ctrl-C can stop the remaining processes.
func (r *reaper) commandExited(status commandStatus) {
	status.Interrupted = r.interrupted
	status.HadTerminal = moveTerminal(r.report.Command, r.callerGroup)
	r.report.Status = status
	r.sendReport()
}

func (r *reaper) signalCommandGroup(s syscall.Signal) {
	if r.tree.hasGroup(r.report.Command) {
		_ = syscall.Kill(-r.report.Command, s)
	}
}

// restoreTerminal returns the terminal to the caller if its foreground group has exited. That need
// not be the command's group: a shell may have passed the terminal to a job before both were
// killed.
func (r *reaper) restoreTerminal() {
	if !r.ownsTerminal {
		return
	}
	if group := foregroundGroup(); group > 1 && isEmptyGroup(group) {
		moveTerminal(group, r.callerGroup)
	}
}
