package process

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// This file delays syncs with a seccomp filter; see seccomp_unotify(2). The kernel suspends a
// thread that calls fsync or fdatasync, and notifies a supervisor, which lets the call continue
// after the delay. No other system call is stopped.
//
// The supervisor is a separate process. As a goroutine of the benchmark it would wait behind the
// workers, so the systems whose clients run there would get a slower disk than the others.

const (
	// syncDelayEnv holds the delay. It is set only in the supervisor.
	syncDelayEnv = "PALISADE_BENCH_SYNC_DELAY"
	// listenerFD is the file descriptor on which the supervisor receives notifications.
	listenerFD = 3
)

// DelaySyncs adds delay to every fsync and fdatasync of this process and of the descendants that
// it starts later. It does nothing if delay is 0, and cannot be undone. The program must call Serve
// when it starts.
func DelaySyncs(delay time.Duration) error {
	if delay == 0 {
		return nil
	}
	if delay < 0 {
		return errors.New("must not be negative")
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	listener, err := installSyncFilter()
	if err != nil {
		return fmt.Errorf("install a seccomp filter, which needs Linux 5.19: %w", err)
	}
	// Only the supervisor keeps the listener, so syncs fail instead of blocking if it exits.
	defer listener.Close()
	cmd := exec.Command(program)
	cmd.Env = append(os.Environ(), syncDelayEnv+"="+delay.String())
	cmd.ExtraFiles = []*os.File{listener}
	cmd.Stderr = os.Stderr
	// In its own process group, it survives Ctrl-C and serves the clusters while they stop.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	return cmd.Start()
}

// installSyncFilter installs the filter on all threads, and returns its listener.
func installSyncFilter() (*os.File, error) {
	const (
		load        = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS
		skipIfEqual = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
		flags       = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER |
			unix.SECCOMP_FILTER_FLAG_TSYNC | unix.SECCOMP_FILTER_FLAG_TSYNC_ESRCH | // all threads
			unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV | // a signal does not restart the delay
			unix.SECCOMP_FILTER_FLAG_SPEC_ALLOW // no CPU mitigations that a plain run lacks
	)
	rules := []unix.SockFilter{
		{Code: load}, // the number of the system call
		{Code: skipIfEqual, K: unix.SYS_FSYNC, Jt: 2},
		{Code: skipIfEqual, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	filter := unix.SockFprog{Len: uint16(len(rules)), Filter: &rules[0]}
	runtime.LockOSThread() // both calls must be made by one thread
	defer runtime.UnlockOSThread()
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return nil, err
	}
	fd, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&filter)))
	if errno != 0 {
		return nil, errno
	}
	return os.NewFile(fd, "seccomp listener"), nil
}

// notification is the kernel's struct seccomp_notif.
type notification struct {
	id uint64
	_  [72]byte // the caller and its arguments
}

// response is the kernel's struct seccomp_notif_resp.
type response struct {
	id    uint64
	_     [12]byte // the result of a call that does not continue
	flags uint32
}

// suspendedSync is a call that waits for the supervisor.
type suspendedSync struct {
	id  uint64
	due time.Time
}

// superviseSyncs lets each sync continue after the delay. It returns only with an error.
//
// It uses raw system calls on one thread. Go's timers can be a millisecond late, and an ordinary
// blocking call wakes other threads of the runtime, which take CPU time from the measured systems.
func superviseSyncs(setting string) error {
	delay, err := time.ParseDuration(setting)
	if err != nil {
		return err
	}
	runtime.LockOSThread()
	reduceWakeupLatency()
	var queue []suspendedSync // oldest first; a thread has at most one
	for {
		timeout := time.Hour
		if len(queue) > 0 {
			timeout = time.Until(queue[0].due)
		}
		if timeout <= 0 {
			r := response{id: queue[0].id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
			queue = queue[1:]
			err = listenerIoctl(unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&r))
		} else if err = pollListener(timeout); err == nil {
			var n notification
			if err = listenerIoctl(unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&n)); err == nil {
				queue = append(queue, suspendedSync{n.id, time.Now().Add(delay)})
			}
		}
		// ENOENT means that the caller was killed or interrupted.
		if err != nil && !errors.Is(err, unix.EAGAIN) && !errors.Is(err, unix.ENOENT) {
			return err
		}
	}
}

// reduceWakeupLatency asks the kernel to run this thread promptly even if all cores are busy.
// Errors are ignored: on an older kernel or without privileges, the delay is only less precise.
func reduceWakeupLatency() {
	const (
		shortestSlice   = 100 * time.Microsecond // preempts threads with longer time slices
		highestPriority = -20
	)
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(time.Nanosecond), 0, 0, 0)
	_ = unix.SchedSetAttr(0, &unix.SchedAttr{Runtime: uint64(shortestSlice)}, 0)
	_ = unix.Setpriority(unix.PRIO_PROCESS, 0, highestPriority)
	// Switch between the caller and the supervisor on one core, instead of waking another core.
	_ = unix.IoctlSetInt(listenerFD, unix.SECCOMP_IOCTL_NOTIF_SET_FLAGS, unix.SECCOMP_USER_NOTIF_FD_SYNC_WAKE_UP)
}

// pollListener waits for a notification. It returns EAGAIN after the timeout or a signal.
func pollListener(timeout time.Duration) error {
	fd := unix.PollFd{Fd: listenerFD, Events: unix.POLLIN}
	limit := unix.NsecToTimespec(timeout.Nanoseconds())
	_, _, errno := unix.RawSyscall6(unix.SYS_PPOLL, uintptr(unsafe.Pointer(&fd)), 1, uintptr(unsafe.Pointer(&limit)), 0, 0, 0)
	if errno != 0 && errno != unix.EINTR {
		return errno
	}
	if fd.Revents&unix.POLLIN == 0 {
		return unix.EAGAIN
	}
	return nil
}

func listenerIoctl(request uintptr, arg unsafe.Pointer) error {
	for {
		_, _, errno := unix.RawSyscall(unix.SYS_IOCTL, listenerFD, request, uintptr(arg))
		if errno == 0 {
			return nil
		}
		if errno != unix.EINTR {
			return errno
		}
	}
}
