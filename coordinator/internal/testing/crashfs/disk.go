package crashfs

import (
	"bytes"
	"strings"
	"sync"
	"syscall"
)

// Disk counts what is changed on it. Its methods are safe for concurrent use.
// The zero value is a disk without an end.
type Disk struct {
	mu        sync.Mutex
	crash     Crash
	remaining int // changes until the end; 0: there is none
}

// Crash says at which change the process ends, and what is left of that change.
type Crash struct {
	// At is which change it is, from 1. 0: none.
	At int
	// LogOnly counts only what is appended to the Raft log.
	LogOnly bool
	// Part is how much takes place of the change: of a write the first bytes, as
	// many as Part modulo the length of it and one; another change takes place
	// if Part is odd.
	Part int
	// Tail is what is found behind the part of a write that took place.
	Tail Tail
}

// Tail is what is found behind the part of a write that took place.
type Tail int

// A file system that has made a file longer before its content reached the disk
// shows zeros, or what was there before.
const (
	Truncated Tail = iota
	Zeros
	Garbage
)

// Arm ends the process at a change that is still to come.
func (d *Disk) Arm(crash Crash) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.crash, d.remaining = crash, crash.At
}

// count counts a change, and reports whether it is the last one.
func (d *Disk) count(appends bool) (Crash, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.remaining == 0 || d.crash.LogOnly && !appends {
		return Crash{}, false
	}
	d.remaining--
	return d.crash, d.remaining == 0
}

// change is a change of names, or a sync.
func (d *Disk) change(do func() error) error {
	crash, fatal := d.count(false)
	if !fatal {
		return do()
	}
	if crash.Part%2 == 1 {
		_ = do()
	}
	killSelf()
	return nil
}

// write is a write to a file.
func (d *Disk) write(name string, p []byte, write func([]byte) (int, error)) (int, error) {
	crash, fatal := d.count(strings.HasSuffix(name, logSuffix))
	if !fatal {
		return write(p)
	}
	_, _ = write(crash.torn(p))
	killSelf()
	return 0, nil
}

// logSuffix ends the names of the files that the Raft log is appended to. The
// machines' store has none.
const logSuffix = ".log"

// torn returns what is found of a write that the process did not survive.
func (e Crash) torn(p []byte) []byte {
	kept := e.Part % (len(p) + 1)
	out := append([]byte(nil), p[:kept]...)
	switch rest := len(p) - kept; e.Tail {
	case Zeros:
		out = append(out, make([]byte, rest)...)
	case Garbage:
		out = append(out, bytes.Repeat([]byte{0xa5, 0x5a, 0x01}, rest/3+1)[:rest]...)
	}
	return out
}

// killSelf ends this process at once: nothing is run any more.
func killSelf() {
	_ = syscall.Kill(syscall.Getpid(), syscall.SIGKILL)
	select {}
}
