package main

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// configureParent makes the kernel kill the command if this process dies. It also makes
// this process inherit the command's orphans: a container's init may never reap them,
// and a zombie keeps its process group in existence.
func configureParent(attr *syscall.SysProcAttr) {
	attr.Pdeathsig = syscall.SIGKILL
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) // on failure, init inherits them
}
