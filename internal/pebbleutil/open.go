// Package pebbleutil is what all stores on pebble do alike. It says in errors what
// pebble says otherwise: that a directory is locked in a text, and that it can't go
// on in a panic, a call of Fatalf, or not at all. And it keeps pebble from going on
// after a failed sync of a directory.
package pebbleutil

import (
	"errors"
	"fmt"
	"io/fs"
	"runtime"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Open opens the database, and makes it if need be. Compactions come one at a time,
// and none before Open has returned, whatever scheduler opts has. When the disk fails
// nothing is lost, and its error is returned: the directory is not locked, unless the disk
// hangs as well, and what may be left behind changes nothing on the disk, but costs its
// memory. A fault of the program stays a panic.
//
// When the database is open, the store sees to its failures: pebble tries a flush or a
// compaction that fails again at once and for ever, and tells only the listener and the
// logger of opts.
func Open(dir string, opts *pebble.Options) (*pebble.DB, error) {
	d, err := open(dir, opts, true)
	if err != nil {
		return nil, err
	}
	return d.DB, nil
}

// OpenWatched is Open for a store that is to outlive its failure. See Watched.
func OpenWatched(dir string, opts *pebble.Options) (*Watched, error) {
	return open(dir, opts, false)
}

func open(dir string, opts *pebble.Options, over bool) (*Watched, error) {
	d, compactions := &Watched{watch: newWatch()}, newCompactions()
	opts = d.watch.options(opts)
	err := d.watch.do(func() (err error) {
		d.DB, err = tryOpen(dir, opts, compactions)
		return err
	})
	if err == nil {
		err = d.watch.open(over)
	}
	if err != nil {
		d.watch.end()
		return nil, err
	}
	compactions.begin()
	return d, nil
}

// tryOpen calls pebble's Open. When the disk fails under that, it cleans up and
// panics, sometimes through Fatalf.
func tryOpen(dir string, opts *pebble.Options, compactions *compactions) (db *pebble.DB, err error) {
	defer func() {
		switch r := recover().(type) {
		case nil:
		case runtime.Error:
			panic(r)
		case error:
			db, err = nil, r
		default:
			panic(r)
		}
	}()
	if !opts.DisableWAL {
		if err := create(dir, opts); err != nil {
			return nil, err
		}
	}
	opts.Experimental.CompactionScheduler = compactions
	return pebble.Open(dir, opts)
}

// create makes the database, unless there is one, and leaves it without a log. Pebble
// begins the first before it takes the format that was asked for, and in the earlier
// one a record does not say what was synced before it: after damage to the disk such a
// log would just end early, without an error, and after a loss of power it could have
// a batch without the one before it.
//
// It holds the lock of the directory from the look at it to the end. Who opened the
// database in between would lose the log that it writes.
func create(dir string, opts *pebble.Options) (err error) {
	if err := makeDir(dir, opts.FS); err != nil {
		return err
	}
	lock, err := pebble.LockDirectory(dir, opts.FS)
	if err != nil {
		return err
	}
	defer func() {
		if closeErr := lock.Close(); err == nil {
			err = closeErr
		}
	}()
	found, err := pebble.Peek(dir, opts.FS)
	if err != nil || found.FormatMajorVersion >= pebble.FormatWALSyncChunks {
		return err
	}
	first := opts.Clone()
	first.Lock = lock
	first.Experimental.CompactionScheduler = newCompactions()
	first.DisableTableStats = true // who collects them waits for Open to succeed
	db, err := pebble.Open(dir, first)
	if err != nil {
		return err
	}
	if err := db.Close(); err != nil || found.Exists {
		return err
	}
	return removeLogs(dir, opts.FS)
}

// makeDir makes a directory that can be locked. Pebble makes it too, but syncs only the
// parents that it finds missing.
func makeDir(dir string, fsys vfs.FS) error {
	parent := fsys.PathDir(dir)
	if parent == dir {
		return nil
	}
	if _, err := fsys.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := makeDir(parent, fsys); err != nil {
		return err
	}
	if err := fsys.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	names, err := fsys.OpenDir(parent)
	if err != nil {
		return err
	}
	if err := names.Sync(); err != nil {
		_ = names.Close()
		return err
	}
	return names.Close()
}

// removeLogs removes the logs of a database that is closed and has nothing in them.
// The next Open would flush them, and pebble can't clean up after a flush.
func removeLogs(dir string, fsys vfs.FS) error {
	names, err := fsys.List(dir)
	if err != nil {
		return err
	}
	for _, name := range names {
		if strings.HasSuffix(name, ".log") {
			if err := fsys.Remove(fsys.PathJoin(dir, name)); err != nil {
				return err
			}
		}
	}
	return nil
}

// lockedByUs is part of an error for which pebble has no value.
const lockedByUs = "lock held by current process"

// IsLocked reports whether err is that of an Open of a directory that is open
// already, in this process or in another one.
func IsLocked(err error) bool {
	if err == nil {
		return false
	}
	// A bare EACCES is the answer of fcntl; opening a file wraps it in a path.
	return errors.Is(err, syscall.EAGAIN) || err == syscall.EACCES || strings.Contains(err.Error(), lockedByUs)
}

// FatalError is what pebble calls the Fatalf of its logger with, when it no longer
// knows what is on disk.
type FatalError struct {
	message string
	cause   error // nil if pebble named none
}

// Fatal makes the error of a call of Fatalf.
func Fatal(format string, args ...any) *FatalError {
	err := &FatalError{message: fmt.Sprintf(format, args...)}
	for _, arg := range args {
		if cause, ok := arg.(error); ok {
			err.cause = cause
		}
	}
	return err
}

// Error implements error.
func (e *FatalError) Error() string { return e.message }

// Unwrap returns the error that pebble named.
func (e *FatalError) Unwrap() error { return e.cause }
