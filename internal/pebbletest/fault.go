package pebbletest

import (
	"fmt"
	"iter"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

// Inject wraps fs so that an operation fails if fn returns an error for it.
func Inject(fs vfs.FS, fn func(errorfs.Op) error) vfs.FS {
	return errorfs.Wrap(fs, errorfs.InjectorFunc(fn))
}

// FailIf wraps fs so that the matching operations fail with err.
func FailIf(fs vfs.FS, err error, match func(errorfs.Op) bool) vfs.FS {
	return Inject(fs, func(op errorfs.Op) error {
		if match(op) {
			return err
		}
		return nil
	})
}

// IsWrite reports whether op modifies the file system.
func IsWrite(op errorfs.Op) bool { return op.Kind.ReadOrWrite() == errorfs.OpIsWrite }

// CreatesTable reports whether op creates an sstable, the first step of a flush or compaction.
func CreatesTable(op errorfs.Op) bool {
	return op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst")
}

// Fault fails the Nth file operation after Arm with EIO.
type Fault struct {
	N int
	// Persistent makes all later operations fail too.
	Persistent bool
	// Match selects the operations that count. If nil, all do.
	Match func(errorfs.Op) bool

	armed atomic.Bool
	count atomic.Int64
}

// Wrap returns fs with the fault injected.
func (f *Fault) Wrap(fs vfs.FS) vfs.FS {
	return FailIf(fs, syscall.EIO, func(op errorfs.Op) bool {
		if !f.armed.Load() || f.Match != nil && !f.Match(op) {
			return false
		}
		n := int(f.count.Add(1))
		return n == f.N || f.Persistent && n > f.N
	})
}

// Arm starts counting operations.
func (f *Fault) Arm() { f.armed.Store(true) }

// Disarm lets all further operations succeed.
func (f *Fault) Disarm() { f.armed.Store(false) }

// Hit reports whether an operation has failed.
func (f *Fault) Hit() bool { return int(f.count.Load()) >= f.N }

func (f *Fault) String() string { return fmt.Sprintf("fault %d (persistent=%t)", f.N, f.Persistent) }

// Faults yields transient faults whose N increases by stride, until the loop body
// finishes without hitting its fault. It then does the same with persistent
// faults. The loop body must install each fault with Wrap and call Arm.
func Faults(t *testing.T, stride int) iter.Seq[*Fault] {
	rng := Rand(t)
	return func(yield func(*Fault) bool) {
		for _, persistent := range []bool{false, true} {
			for n, hit := 1+rng.IntN(stride), true; hit; n += stride {
				f := &Fault{N: n, Persistent: persistent}
				if !yield(f) {
					return
				}
				hit = f.Hit()
			}
		}
	}
}
