package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/windows"
)

// commandSignals is empty, because Windows delivers only interruptSignals.
var commandSignals []os.Signal

// exitIfReaper does nothing: the job object takes the place of a reaper process.
func exitIfReaper() {}

// dieOf does nothing: a Windows process always ends with an exit code.
func dieOf(syscall.Signal, bool) {}

// processTree is a command that runs in a job object, along with all its descendants.
// Windows terminates the job if this process dies.
type processTree struct {
	pid     int // of the command; also the ID of its console process group
	command commandStatus

	job  windows.Handle
	exit chan int // receives the command's exit code
}

// startProcessTree starts argv with additional environment variables. It ignores the time limit.
func startProcessTree(argv, env []string, _ time.Duration) (*processTree, error) {
	job, err := windows.CreateJobObject(nil, nil)
	if err != nil {
		return nil, fmt.Errorf("create job object: %w", err)
	}
	t := &processTree{job: job, exit: make(chan int, 1)}

	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.Env = append(os.Environ(), env...)
	// The command starts suspended, so that it cannot create processes outside the job.
	cmd.SysProcAttr = &syscall.SysProcAttr{CreationFlags: windows.CREATE_SUSPENDED | windows.CREATE_NEW_PROCESS_GROUP}
	if err := cmd.Start(); err != nil {
		t.close()
		return nil, startError(err)
	}
	t.pid = cmd.Process.Pid
	if err = t.assign(); err == nil {
		err = t.resume()
	}
	if err != nil {
		err = errors.Join(err, cmd.Process.Kill())
		t.close()
		return nil, fmt.Errorf("start command in job object: %w", err)
	}
	go func() {
		_ = cmd.Wait() // reports a nonzero exit code
		t.exit <- cmd.ProcessState.ExitCode()
	}()
	return t, nil
}

// assign adds the command to the job, and makes closing the job terminate it.
func (t *processTree) assign() error {
	limits := new(windows.JOBOBJECT_EXTENDED_LIMIT_INFORMATION)
	limits.BasicLimitInformation.LimitFlags = windows.JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE
	var pin runtime.Pinner // the call takes a uintptr, so limits must not move
	pin.Pin(limits)
	defer pin.Unpin()
	if _, err := windows.SetInformationJobObject(t.job, windows.JobObjectExtendedLimitInformation,
		uintptr(unsafe.Pointer(limits)), uint32(unsafe.Sizeof(*limits))); err != nil {
		return err
	}
	process, err := windows.OpenProcess(windows.PROCESS_SET_QUOTA|windows.PROCESS_TERMINATE, false, uint32(t.pid))
	if err != nil {
		return err
	}
	defer windows.CloseHandle(process)
	return windows.AssignProcessToJobObject(t.job, process)
}

// resume starts the command's initial thread, whose handle os/exec does not expose.
func (t *processTree) resume() error {
	threads, err := windows.CreateToolhelp32Snapshot(windows.TH32CS_SNAPTHREAD, 0)
	if err != nil {
		return err
	}
	defer windows.CloseHandle(threads)
	entry := windows.ThreadEntry32{Size: uint32(unsafe.Sizeof(windows.ThreadEntry32{}))}
	err = windows.Thread32First(threads, &entry)
	for err == nil && entry.OwnerProcessID != uint32(t.pid) {
		err = windows.Thread32Next(threads, &entry)
	}
	if err != nil {
		return err
	}
	thread, err := windows.OpenThread(windows.THREAD_SUSPEND_RESUME, false, entry.ThreadID)
	if err != nil {
		return err
	}
	defer windows.CloseHandle(thread)
	_, err = windows.ResumeThread(thread)
	return err
}

// jobAccounting is JOBOBJECT_BASIC_ACCOUNTING_INFORMATION.
type jobAccounting struct {
	_               [4]int64
	_               [2]uint32
	activeProcesses uint32
	_               uint32
}

// poll reports whether the command or any process in its job may still exist. It does
// not block.
func (t *processTree) poll() bool {
	select {
	case t.command.Code = <-t.exit:
		t.command.Exited = true
	default:
	}
	info := new(jobAccounting)
	var pin runtime.Pinner // the call takes a uintptr, so info must not move
	pin.Pin(info)
	defer pin.Unpin()
	err := windows.QueryInformationJobObject(t.job, windows.JobObjectBasicAccountingInformation,
		uintptr(unsafe.Pointer(info)), uint32(unsafe.Sizeof(*info)), nil)
	return !t.command.Exited || err != nil || info.activeProcesses > 0
}

// status returns the command's status as of the last poll.
func (t *processTree) status() commandStatus { return t.command }

// setTimeLimit does nothing: no other process could enforce the limit.
func (t *processTree) setTimeLimit(time.Duration) {}

// signal terminates the job for SIGKILL. It sends any other signal as Ctrl-Break, the
// only console event that can be directed at one process group.
func (t *processTree) signal(s syscall.Signal) {
	if s == syscall.SIGKILL {
		_ = windows.TerminateJobObject(t.job, exitSignalBase+uint32(s))
		return
	}
	if !t.command.Exited {
		t.command.Interrupted = true
	}
	_ = windows.GenerateConsoleCtrlEvent(windows.CTRL_BREAK_EVENT, uint32(t.pid))
}

// close releases the job after its processes have exited.
func (t *processTree) close() { _ = windows.CloseHandle(t.job) }
