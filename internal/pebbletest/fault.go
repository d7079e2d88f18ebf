package pebbletest

import (
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/nosync"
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

// Sweep is like [Faults] for stores that may leak goroutines or crash the process. It runs the
// workload in child processes. Each fault must be tolerated or returned as an error, unless
// KnownCrash is set.
type Sweep struct {
	// Stride is the increase in Fault.N from one trial to the next.
	Stride int
	// MinOps is a lower bound on the workload's file operations. It detects a sweep
	// that injects too few faults.
	MinOps int
	// Prepare, if set, creates the directory that is copied for each trial.
	Prepare func(t *testing.T, dir string)
	// Workload arms the trial's fault and uses the store until the first error.
	Workload func(t *testing.T, trial *Trial) error
	// Check verifies dir after a trial, given the last values passed to Trial.Progress.
	Check func(t *testing.T, dir string, durable, started int)
	// KnownCrash, if set, allows the workload to panic with the fault. It is text that identifies
	// an unavoidable Pebble crash that does not report its cause.
	KnownCrash string
}

// Trial is one run of a sweep's workload.
type Trial struct {
	*Fault
	Dir string
	FS  vfs.FS // injects Fault

	durable, started int
}

const progressFormat = "fault %d durable %d started %d\n"

// Progress records how many workload steps are durable and how many have started.
// It also prints them, so that the parent process can run Check after a crash.
func (tr *Trial) Progress(durable, started int) {
	tr.durable, tr.started = durable, started
	fmt.Printf(progressFormat, tr.N, durable, started)
}

// Run runs the sweep with transient and with persistent faults.
func (s Sweep) Run(t *testing.T) {
	for name, persistent := range map[string]bool{"transient": false, "persistent": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if ChildArg() != "" {
				s.runChild(t, persistent)
			} else {
				s.runParent(t)
			}
		})
	}
}

// runParent starts a child, and after each crash starts another at the next fault.
func (s Sweep) runParent(t *testing.T) {
	root := t.TempDir()
	if s.Prepare != nil {
		s.Prepare(t, filepath.Join(root, "base"))
	}
	var crashes, errs int
	for n := 1 + Rand(t).IntN(s.Stride); ; n += s.Stride {
		out, err := ChildCommand(t, fmt.Sprintf("%d %q", n, root)).CombinedOutput()
		output := string(out)
		var durable, started int
		for line := range strings.Lines(output) {
			_, _ = fmt.Sscanf(line, progressFormat, &n, &durable, &started) // skips other lines
		}
		errs += strings.Count(output, "returned EIO\n")
		if err == nil {
			t.Logf("%d faults, %d errors, %d crashes", (n-1)/s.Stride, errs, crashes)
			require.Greater(t, n, s.MinOps)
			if s.Stride == 1 {
				require.Positive(t, errs+crashes)
			}
			return
		}
		crashes++
		t.Logf("fault %d crashed the process", n)
		for _, text := range []string{"runtime error", "test timed out", "Error Trace:", "DATA RACE"} {
			require.NotContains(t, output, text)
		}
		require.NotEmpty(t, s.KnownCrash, "%s", output)
		if !strings.Contains(output, s.KnownCrash) {
			requirePanic(t, output, "", syscall.EIO)
		}
		s.Check(t, filepath.Join(root, "work"), durable, started)
	}
}

// runChild runs trials until the workload finishes without hitting its fault.
func (s Sweep) runChild(t *testing.T, persistent bool) {
	var n int
	var root string
	_, err := fmt.Sscanf(ChildArg(), "%d %q", &n, &root)
	require.NoError(t, err)
	for ; ; n += s.Stride {
		fault := &Fault{N: n, Persistent: persistent}
		trial := &Trial{Fault: fault, Dir: filepath.Join(root, "work"), FS: fault.Wrap(nosync.PebbleFS)}
		trial.Progress(0, 0)
		require.NoError(t, os.RemoveAll(trial.Dir))
		if s.Prepare != nil {
			require.NoError(t, os.CopyFS(trial.Dir, os.DirFS(filepath.Join(root, "base"))))
		}
		if err := s.Workload(t, trial); err != nil {
			require.ErrorIs(t, err, syscall.EIO)
			fmt.Println("returned EIO")
		}
		s.Check(t, trial.Dir, trial.durable, trial.started)
		if !fault.Hit() {
			return
		}
	}
}
