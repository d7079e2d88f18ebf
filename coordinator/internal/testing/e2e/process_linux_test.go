package e2e

import (
	"os"
	"os/exec"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// startInUTSNamespace starts a process that can set its own hostname.
func startInUTSNamespace(cmd *exec.Cmd) error { return startInNamespace(cmd, syscall.CLONE_NEWUTS) }

// startInNamespace starts a process in a new namespace. That
// requires root, so other users also get a user namespace in which they are root.
func startInNamespace(cmd *exec.Cmd, namespace uintptr) error {
	attr := cmd.SysProcAttr
	attr.Cloneflags = namespace
	if os.Geteuid() != 0 {
		attr.Cloneflags |= syscall.CLONE_NEWUSER
		attr.UidMappings = []syscall.SysProcIDMap{{HostID: os.Geteuid(), Size: 1}}
		attr.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getegid(), Size: 1}}
	}
	return cmd.Start()
}

// SetHostname must be called only in a process from startInUTSNamespace.
func (*Node) SetHostname(name string, _ *Empty) error { return unix.Sethostname([]byte(name)) }

// startUnprivileged starts a process that is subject to file permissions even if
// it runs as root.
func startUnprivileged(cmd *exec.Cmd) error {
	if os.Geteuid() != 0 {
		return cmd.Start()
	}
	started := make(chan error, 1)
	go func() {
		// The child inherits this thread's capability bounding set. The thread stays
		// locked, so the runtime discards it when the goroutine returns.
		runtime.LockOSThread()
		for _, capability := range []uintptr{unix.CAP_DAC_OVERRIDE, unix.CAP_DAC_READ_SEARCH} {
			if err := unix.Prctl(unix.PR_CAPBSET_DROP, capability, 0, 0, 0); err != nil {
				started <- err
				return
			}
		}
		started <- cmd.Start()
	}()
	return <-started
}
