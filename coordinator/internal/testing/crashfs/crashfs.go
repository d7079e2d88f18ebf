// Package crashfs provides file systems that kill the process in the middle of a
// disk operation.
//
// A Disk has one file system for the Pebble stores and one for Dragonboat, which
// uses a different interface. Both store real files, so the next process sees
// what the crash left behind.
//
// The package does not inject errors, because Dragonboat handles errors from a
// custom file system differently than in production. Use package syscallfault for
// that.
package crashfs

import (
	"bytes"
	"os"
	"strings"
	"sync"
)

// Disk counts the operations that modify it and can crash the process at one of
// them. The zero value never crashes. A Disk is safe for concurrent use.
type Disk struct {
	mu        sync.Mutex
	crash     Crash
	remaining int // operations until the crash; 0 if not armed
}

// Crash selects the operation at which the process is killed.
type Crash struct {
	// At is the number of the operation, starting at 1. Zero means never.
	At int
	// LogOnly counts only writes to the Raft log.
	LogOnly bool
	// Part is how much of the operation completes. A write of n bytes stores the
	// first Part%(n+1) of them. Any other operation completes if Part is odd.
	Part int
	// Tail is what replaces the remainder of a torn write.
	Tail Tail
}

// Tail is the content that follows the completed part of a torn write.
type Tail int

// Zeros and Garbage model a file system that extends a file before the new data
// reaches the disk.
const (
	Truncated Tail = iota
	Zeros
	Garbage
)

// Arm schedules a crash, counting operations from now.
func (d *Disk) Arm(crash Crash) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.crash, d.remaining = crash, crash.At
}

// count counts an operation and reports whether it triggers the crash.
func (d *Disk) count(isLog bool) (Crash, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.remaining == 0 || d.crash.LogOnly && !isLog {
		return Crash{}, false
	}
	d.remaining--
	return d.crash, d.remaining == 0
}

// change runs an operation other than a write.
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

func (d *Disk) write(name string, p []byte, write func([]byte) (int, error)) (int, error) {
	crash, fatal := d.count(strings.HasSuffix(name, logSuffix))
	if !fatal {
		return write(p)
	}
	_, _ = write(crash.torn(p))
	killSelf()
	return 0, nil
}

// logSuffix identifies the write-ahead log of the Raft log store. The state
// machine store has no write-ahead log.
const logSuffix = ".log"

// torn returns the bytes that an interrupted write of p leaves on disk.
func (c Crash) torn(p []byte) []byte {
	kept := c.Part % (len(p) + 1)
	out := append([]byte(nil), p[:kept]...)
	switch rest := len(p) - kept; c.Tail {
	case Zeros:
		out = append(out, make([]byte, rest)...)
	case Garbage:
		out = append(out, bytes.Repeat([]byte{0xa5, 0x5a, 0x01}, rest/3+1)[:rest]...)
	}
	return out
}

// killSelf exits without running deferred calls or flushing buffers.
func killSelf() {
	if self, err := os.FindProcess(os.Getpid()); err == nil {
		_ = self.Kill()
	}
	select {}
}
