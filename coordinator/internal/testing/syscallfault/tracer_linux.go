package syscallfault

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"unsafe"

	"github.com/vmihailenco/msgpack/v5"
	"golang.org/x/sys/unix"
)

// Fault selects the traced calls that fail with Errno.
type Fault struct {
	// At is the number of the call, starting at 1. Zero means that no call fails.
	At int
	// Only, if set, restricts both counting and failing to one kind of call.
	Only Kind
	// Persistent also fails all later calls.
	Persistent bool
	Errno      syscall.Errno
}

// fails reports whether the nth call fails.
func (f Fault) fails(n int) bool { return f.At > 0 && (n == f.At || f.Persistent && n > f.At) }

// Tracer intercepts this process's file system calls under one directory.
type Tracer struct {
	root     string // without symbolic links
	listener int
	fault    Fault

	mu      sync.Mutex
	journal *bufio.Writer
	calls   int
	opened  map[int]string // paths relative to root, by descriptor
}

// Start traces the calls under root, records them in journal and injects fault.
// The root directory must be empty and must not contain the journal.
//
// Tracing continues until the process exits. Start can be called only once.
func Start(root string, journal *os.File, fault Fault) (*Tracer, error) {
	root, err := filepath.EvalSymlinks(root)
	if err != nil {
		return nil, err
	}
	t := &Tracer{root: root, fault: fault, journal: bufio.NewWriter(journal), opened: make(map[int]string)}
	if t.listener, err = installTraceFilter(); err != nil {
		return nil, err
	}
	go func() {
		runtime.LockOSThread()
		err := t.serve()
		// Without the tracer, every intercepted call would block forever.
		fmt.Fprintln(os.Stderr, "syscallfault:", err)
		os.Exit(2)
	}()
	return t, nil
}

// Note adds a message to the journal, in order with the traced calls.
func (t *Tracer) Note(format string, args ...any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.write(Operation{Kind: Note, To: fmt.Sprintf(format, args...)})
}

func (t *Tracer) write(o Operation) {
	err := o.encode(msgpack.NewEncoder(t.journal))
	if err = errors.Join(err, t.journal.Flush()); err != nil {
		fmt.Fprintln(os.Stderr, "syscallfault: write journal:", err)
		os.Exit(2)
	}
}

// call mirrors struct seccomp_notif.
type call struct {
	id            uint64
	thread, flags uint32
	number        int32
	architecture  uint32
	instruction   uint64
	args          [6]uint64
}

// response mirrors struct seccomp_notif_resp.
type response struct {
	id    uint64
	value int64
	errno int32
	flags uint32
}

const (
	notifRecv = 0xc0502100 // SECCOMP_IOCTL_NOTIF_RECV
	notifSend = 0xc0182101 // SECCOMP_IOCTL_NOTIF_SEND
)

// serve handles intercepted calls one at a time.
func (t *Tracer) serve() error {
	for {
		var c call
		if errno := t.ioctl(notifRecv, unsafe.Pointer(&c)); errno != 0 {
			if errno == unix.EINTR || errno == unix.ENOENT {
				continue // this thread or the calling thread was interrupted
			}
			return fmt.Errorf("receive notification: %w", errno)
		}
		value, errno, err := t.handle(c)
		if err != nil {
			return err
		}
		a := response{id: c.id, value: int64(value), errno: -int32(errno)}
		if errno != 0 {
			a.value = 0
		}
		if errno := t.ioctl(notifSend, unsafe.Pointer(&a)); errno != 0 && errno != unix.ENOENT {
			return fmt.Errorf("send response: %w", errno)
		}
	}
}

func (t *Tracer) ioctl(request uintptr, arg unsafe.Pointer) syscall.Errno {
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(t.listener), request, uintptr(arg))
	return errno
}

// handle executes or fails a call and records it.
func (t *Tracer) handle(c call) (uintptr, syscall.Errno, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	o, traced, err := t.describe(c)
	if err != nil {
		return 0, 0, err
	}
	if !traced {
		value, errno := perform(c)
		return value, errno, nil
	}
	if t.counts(o) && t.fault.fails(t.calls) {
		o.Errno = t.fault.Errno
		t.write(o)
		return 0, t.fault.Errno, nil
	}
	if o.Kind == Allocate {
		// It changes no content, and a file system in memory would spend long on reserving the
		// pages.
		t.write(o)
		return 0, 0, nil
	}
	value, errno := perform(c)
	switch {
	case errno != 0 && o.Kind != Sync, o.Kind == Read, o.Kind == List:
		return value, errno, nil // nothing has changed
	case errno != 0:
		o.Errno = errno
	case o.Kind == Open:
		if o.FD, err = t.track(int(value), &o); err != nil {
			return 0, 0, err
		}
		value = uintptr(o.FD)
	case o.Kind == Write && int(value) < len(o.Data):
		o.Data = o.Data[:value]
	}
	t.write(o)
	return value, errno, nil
}

// counts reports whether o matches Fault.Only and, if so, increments t.calls.
func (t *Tracer) counts(o Operation) bool {
	if t.fault.Only != 0 && t.fault.Only != o.Kind {
		return false
	}
	t.calls++
	return true
}

// perform executes a call on the current thread, bypassing the filter.
func perform(c call) (uintptr, syscall.Errno) {
	value, _, errno := unix.RawSyscall6(uintptr(c.number),
		uintptr(c.args[0]), uintptr(c.args[1]), uintptr(c.args[2]), uintptr(c.args[3]), uintptr(c.args[4]), bypassMagic)
	return value, errno
}

// track moves a newly opened descriptor into the traced range.
func (t *Tracer) track(fd int, o *Operation) (int, error) {
	at, err := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", fd))
	if err != nil {
		return 0, err
	}
	below, inside := t.rel(at)
	if !inside {
		return 0, fmt.Errorf("%s resolves outside %s, to %s", o.Path, t.root, at)
	}
	moved, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, minTracedFD)
	if err = errors.Join(err, unix.Close(fd)); err != nil {
		return 0, err
	}
	o.Path, t.opened[moved] = below, below
	return moved, nil
}

// rel makes a path relative to the root and reports whether it is under it.
func (t *Tracer) rel(at string) (string, bool) {
	if at == t.root {
		return ".", true
	}
	return strings.CutPrefix(at, t.root+"/")
}

// describe decodes a call and reports whether it is under the root.
func (t *Tracer) describe(c call) (Operation, bool, error) {
	switch c.number {
	case unix.SYS_OPENAT:
		return t.onPath(c, Operation{Kind: Open, Flags: int(c.args[2])}, 0)
	case unix.SYS_MKDIRAT:
		return t.onPath(c, Operation{Kind: Mkdir}, 0)
	case unix.SYS_UNLINKAT:
		return t.onPath(c, Operation{Kind: Unlink}, 0)
	case unix.SYS_RENAMEAT, unix.SYS_RENAMEAT2:
		return t.onTwoPaths(c, Rename)
	case unix.SYS_LINKAT:
		return t.onTwoPaths(c, Link)
	case unix.SYS_SYMLINKAT:
		target, err := readString(c.args[0])
		if err != nil {
			return Operation{}, false, err
		}
		return t.onPath(c, Operation{Kind: Symlink, To: target}, 1)
	}
	return t.onFile(c)
}

// onPath decodes a call whose directory descriptor is c.args[at] and whose path
// is the next argument.
func (t *Tracer) onPath(c call, o Operation, at int) (Operation, bool, error) {
	path, traced, err := t.path(c.args[at], c.args[at+1])
	o.Path = path
	return o, traced, err
}

func (t *Tracer) onTwoPaths(c call, kind Kind) (Operation, bool, error) {
	from, traced, err := t.path(c.args[0], c.args[1])
	if err != nil {
		return Operation{}, false, err
	}
	to, toTraced, err := t.path(c.args[2], c.args[3])
	if err == nil && traced != toTraced {
		err = fmt.Errorf("%v from %s to %s: only one path is under %s", kind, from, to, t.root)
	}
	return Operation{Kind: kind, Path: from, To: to}, traced, err
}

// path resolves a directory descriptor and a path pointer, then calls rel.
func (t *Tracer) path(dir, text uint64) (string, bool, error) {
	path, err := readString(text)
	if err != nil {
		return "", false, err
	}
	if !filepath.IsAbs(path) {
		parent := "/proc/self/cwd"
		if int32(dir) != unix.AT_FDCWD {
			parent = fmt.Sprintf("/proc/self/fd/%d", int32(dir))
		}
		if parent, err = os.Readlink(parent); err != nil {
			return "", false, err
		}
		path = filepath.Join(parent, path)
	}
	path = filepath.Clean(path)
	// If the parent cannot be resolved, it does not exist and the call will fail.
	if parent, err := filepath.EvalSymlinks(filepath.Dir(path)); err == nil && path != t.root {
		path = filepath.Join(parent, filepath.Base(path))
	}
	below, traced := t.rel(path)
	return below, traced, nil
}

func (t *Tracer) onFile(c call) (Operation, bool, error) {
	fd := int(int32(c.args[0]))
	o := Operation{FD: fd, Path: t.opened[fd]}
	var err error
	switch c.number {
	case unix.SYS_WRITE:
		o.Kind = Write
		if o.Offset, err = t.position(fd); err == nil {
			o.Data, err = readMemory(c.args[1], c.args[2])
		}
	case unix.SYS_PWRITE64:
		o.Kind, o.Offset = Write, int64(c.args[3])
		o.Data, err = readMemory(c.args[1], c.args[2])
	case unix.SYS_FSYNC, unix.SYS_FDATASYNC:
		o.Kind = Sync
	case unix.SYS_FTRUNCATE:
		o.Kind, o.Size = Truncate, int64(c.args[1])
	case unix.SYS_FALLOCATE:
		o.Kind = Allocate
		if c.args[1] != unix.FALLOC_FL_KEEP_SIZE {
			err = fmt.Errorf("unsupported fallocate mode %d", c.args[1])
		}
	case unix.SYS_SYNC_FILE_RANGE:
		o.Kind = Allocate // like fallocate, it does not affect durability
	case unix.SYS_READ, unix.SYS_PREAD64:
		o.Kind = Read
	case unix.SYS_GETDENTS64:
		o.Kind = List
	default:
		err = fmt.Errorf("unexpected system call %d", c.number)
	}
	if err != nil {
		err = fmt.Errorf("%s: %w", o.Path, err)
	}
	return o, true, err
}

// position returns the offset of the next write to fd.
func (t *Tracer) position(fd int) (int64, error) {
	flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
	if err != nil {
		return 0, err
	}
	if flags&unix.O_APPEND == 0 {
		return unix.Seek(fd, 0, unix.SEEK_CUR)
	}
	var stat unix.Stat_t
	err = unix.Fstat(fd, &stat)
	return stat.Size, err
}

// readMemory copies memory through the kernel. A direct read would trigger the
// race detector, which cannot see that the calling thread is blocked.
func readMemory(at, length uint64) ([]byte, error) {
	data := make([]byte, length)
	if length == 0 {
		return data, nil
	}
	local := unix.Iovec{Base: &data[0], Len: length}
	n, err := unix.ProcessVMReadv(os.Getpid(), []unix.Iovec{local}, []unix.RemoteIovec{{Base: uintptr(at), Len: int(length)}}, 0)
	if err != nil {
		return nil, fmt.Errorf("read process memory: %w", err)
	}
	return data[:n], nil
}

// readString reads a NUL-terminated string one page at a time, because the
// following page may be unmapped.
func readString(at uint64) (string, error) {
	page := uint64(os.Getpagesize())
	var text []byte
	for {
		part, err := readMemory(at, page-at%page)
		if err != nil {
			return "", err
		}
		if last, _, ok := bytes.Cut(part, []byte{0}); ok {
			return string(append(text, last...)), nil
		}
		text, at = append(text, part...), at+uint64(len(part))
	}
}
