package syscallfault

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// bypassMagic marks the tracer's own system calls, which the filter allows. It is
// passed as the sixth argument, which no traced call uses.
const bypassMagic = 0x70616c69

// minTracedFD is the lowest descriptor of a traced file. The filter ignores lower
// descriptors, because the Go runtime uses them while all goroutines, including
// the tracer, are stopped.
const minTracedFD = 1000

var (
	// Traced calls that take a descriptor.
	fdCalls = []uint32{
		unix.SYS_WRITE, unix.SYS_PWRITE64, unix.SYS_FSYNC, unix.SYS_FDATASYNC, unix.SYS_SYNC_FILE_RANGE,
		unix.SYS_FALLOCATE, unix.SYS_FTRUNCATE, unix.SYS_READ, unix.SYS_PREAD64, unix.SYS_GETDENTS64,
	}
	// Traced calls that take a path.
	pathCalls = []uint32{
		unix.SYS_OPENAT, unix.SYS_RENAMEAT, unix.SYS_RENAMEAT2, unix.SYS_UNLINKAT, unix.SYS_MKDIRAT,
		unix.SYS_LINKAT, unix.SYS_SYMLINKAT,
	}
	// These return ENOSYS, so that callers fall back to read and write.
	disabledCalls = []uint32{unix.SYS_COPY_FILE_RANGE, unix.SYS_SENDFILE}
	// These kill the process, because Image does not model them.
	fatalCalls = []uint32{unix.SYS_WRITEV, unix.SYS_PWRITEV, unix.SYS_PWRITEV2}
)

// Offsets into struct seccomp_data on little-endian systems.
const (
	offsetNumber   = 0
	offsetArg0     = 16
	offsetArg0High = 20
	offsetArg2     = 32
	offsetArg5     = 56
)

func load(offset uint32) unix.SockFilter {
	return unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: offset}
}

func ret(action uint32) unix.SockFilter {
	return unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: action}
}

// when runs the next n instructions only if comparing the loaded value with k
// succeeds.
func when(comparison uint16, k uint32, n uint8) unix.SockFilter {
	return unix.SockFilter{Code: unix.BPF_JMP | comparison | unix.BPF_K, Jf: n, K: k}
}

func whenEqual(k uint32, n uint8) unix.SockFilter { return when(unix.BPF_JEQ, k, n) }

var allow = ret(unix.SECCOMP_RET_ALLOW)

// installFilter permanently applies program to all threads. It returns the
// listener descriptor if flags request one.
func installFilter(program []unix.SockFilter, flags uintptr) (int, error) {
	// An unprivileged caller must first set no_new_privs on the same thread.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return 0, fmt.Errorf("set no_new_privs: %w", err)
	}
	filter := unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
	flags |= unix.SECCOMP_FILTER_FLAG_TSYNC | unix.SECCOMP_FILTER_FLAG_TSYNC_ESRCH
	fd, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&filter)))
	if errno != 0 {
		return 0, fmt.Errorf("install seccomp filter: %w", errno)
	}
	return int(fd), nil
}

// installTraceFilter returns the descriptor that receives the traced calls.
func installTraceFilter() (listener int, err error) {
	notify := ret(unix.SECCOMP_RET_USER_NOTIF)
	cwd := int32(unix.AT_FDCWD)
	program := []unix.SockFilter{
		load(offsetArg5), whenEqual(bypassMagic, 1), allow,
		// The runtime and libc open files while no goroutine can run, so their calls
		// must be allowed. They pass AT_FDCWD as 32 bits, whereas package os
		// sign-extends it to 64.
		load(offsetNumber), whenEqual(unix.SYS_OPENAT, 5),
		load(offsetArg0), whenEqual(uint32(cwd), 3),
		load(offsetArg0High), whenEqual(0, 1), allow,
		load(offsetNumber),
	}
	for _, call := range pathCalls {
		program = append(program, whenEqual(call, 1), notify)
	}
	onTracedFD := func(calls []uint32, action unix.SockFilter) {
		for _, call := range calls {
			program = append(program, whenEqual(call, 4), load(offsetArg0), when(unix.BPF_JGE, minTracedFD, 1), action, allow)
		}
	}
	onTracedFD(fdCalls, notify)
	onTracedFD(disabledCalls, ret(unix.SECCOMP_RET_ERRNO|uint32(unix.ENOSYS)))
	onTracedFD(fatalCalls, ret(unix.SECCOMP_RET_KILL_PROCESS))
	// WAIT_KILLABLE_RECV keeps a signal from restarting a call that the tracer has
	// already executed.
	return installFilter(append(program, allow), unix.SECCOMP_FILTER_FLAG_NEW_LISTENER|unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV)
}

// FailWrites simulates a broken disk for the rest of the process's life. Every call that
// creates, resizes or syncs a file, opens one for writing or writes at an offset fails with
// errno, in any directory. Sockets keep working.
//
// If errno is ENOSPC, plain writes to the files now open under dir fail too. The filter knows those
// only by their descriptors. After any other error a store closes its files, and sockets get their
// numbers.
//
// FailWrites does not need a Tracer. It returns an error if no file under dir is
// open.
func FailWrites(dir string, errno syscall.Errno) error {
	fds, err := openFDs(dir)
	if err != nil {
		return err
	}
	fail := ret(unix.SECCOMP_RET_ERRNO | uint32(errno))
	program := []unix.SockFilter{
		load(offsetNumber), whenEqual(unix.SYS_OPENAT, 4),
		load(offsetArg2), when(unix.BPF_JSET, unix.O_WRONLY|unix.O_RDWR|unix.O_CREAT|unix.O_TRUNC, 1), fail, allow,
	}
	for _, call := range []uint32{
		unix.SYS_FSYNC, unix.SYS_FDATASYNC, unix.SYS_SYNC_FILE_RANGE, unix.SYS_FALLOCATE, unix.SYS_FTRUNCATE,
		unix.SYS_PWRITE64, unix.SYS_MKDIRAT, unix.SYS_LINKAT, unix.SYS_SYMLINKAT,
	} {
		program = append(program, whenEqual(call, 1), fail)
	}
	if errno != unix.ENOSPC {
		fds = nil
	}
	for _, fd := range fds {
		program = append(program, load(offsetNumber), whenEqual(unix.SYS_WRITE, 3), load(offsetArg0), whenEqual(fd, 1), fail)
	}
	_, err = installFilter(append(program, allow), 0)
	return err
}

// openFDs returns the descriptors of the open files under dir.
func openFDs(dir string) (fds []uint32, err error) {
	links, err := filepath.Glob("/proc/self/fd/*")
	if err != nil {
		return nil, err
	}
	for _, link := range links {
		if target, err := os.Readlink(link); err != nil || !strings.HasPrefix(target, dir+"/") {
			continue // already closed, or not under dir
		}
		fd, err := strconv.ParseUint(filepath.Base(link), 10, 32)
		if err != nil {
			return nil, err
		}
		fds = append(fds, uint32(fd))
	}
	if len(fds) == 0 {
		return nil, fmt.Errorf("no open files under %s", dir)
	}
	return fds, nil
}
