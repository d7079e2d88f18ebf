package pebbleutil

import (
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// watch stands between pebble and the disk, for what pebble can't end itself.
//
// Until it has begun a flush, pebble's Open cleans up when something fails. After that
// there are goroutines that nobody ends. Open waits for its flushes, and one that fails,
// as on a full disk, is tried again at once and for ever. When Open fails for another
// reason, it closes what the goroutines of the flush still use, and the process would
// end with some fault of the program. A database that is open tries its flushes and
// compactions again in the same way, and tells nobody.
//
// So the first failure after that is final, and the database is left behind with it:
// who waits for the database goes away with the failure, what is to go on is stopped at
// its next change of the disk, and the directory is unlocked when no change is being made
// any more. That costs its memory, for as long as the process lives.
type watch struct {
	begun    atomic.Bool // pebble has goroutines that it does not end when something fails
	patience time.Duration

	mu     sync.Mutex    // guards the change of what follows
	opened chan struct{} // closed by open when Open has succeeded
	over   atomic.Bool   // the store sees to failures itself
	err    error         // the failure that the database was left behind with
	left   chan struct{} // closed by fail when err is set

	disk       sync.RWMutex // shared by whoever changes the disk; held by unlock for ever
	fsys       vfs.FS
	unfinished *unfinished
	lock       io.Closer     // nil: the directory is not locked
	unlocked   chan struct{} // closed by unlock
}

// patience is how long the end of a database that was left behind waits for a change of
// the disk. One that fails may hang as well.
const patience = 10 * time.Second

func newWatch() *watch {
	return &watch{
		patience: patience, unfinished: newUnfinished(),
		opened: make(chan struct{}), left: make(chan struct{}), unlocked: make(chan struct{}),
	}
}

// options returns those of a database that is watched.
func (w *watch) options(opts *pebble.Options) *pebble.Options {
	opts = opts.Clone()
	w.fsys = NewFS(opts.FS)
	opts.FS = watchedFS{FS: w.fsys, watch: w}
	opts.Logger = watchedLog{Logger: opts.Logger, watch: w}
	var events pebble.EventListener
	if opts.EventListener != nil {
		events = *opts.EventListener
	}
	events.EnsureDefaults(opts.Logger)
	told := events
	events.FlushBegin = func(info pebble.FlushInfo) {
		w.begun.Store(true)
		told.FlushBegin(info)
	}
	events.BackgroundError = func(err error) {
		w.met(err)
		told.BackgroundError(err)
	}
	opts.EventListener = &events
	return opts
}

// do calls fn, which uses the database, and returns its error; or the failure that the
// database is left behind with, and then fn may never return.
func (w *watch) do(fn func() error) error {
	if err := w.failure(); err != nil {
		return err
	}
	done := make(chan error, 1)
	go func() { done <- fn() }()
	select {
	case err := <-done:
		return err
	case <-w.left:
		return w.failure()
	}
}

// failure returns the failure that the database was left behind with, or nil. It does
// not wait for the disk.
func (w *watch) failure() error {
	select {
	case <-w.left:
		return w.err
	default:
		return nil
	}
}

// change makes a change of the disk that pebble can't do without.
func (w *watch) change(fn func() error) error {
	err := w.try(fn)
	if err != nil && w.begun.Load() {
		w.fail(err)
	}
	return err
}

// try makes a change of the disk. A database that was left behind makes none: then it
// does not return.
func (w *watch) try(fn func() error) error {
	if w.over.Load() {
		return fn()
	}
	w.disk.RLock()
	defer w.disk.RUnlock()
	return fn()
}

// met is fail for what pebble's own goroutines meet when they read. Open does without
// what they read, so this is a failure of the database that is open, if it comes to that.
// A flush, for which Open waits, reads nothing: it fails with a change of the disk.
func (w *watch) met(cause error) {
	select {
	case <-w.opened:
	case <-w.left:
	}
	w.fail(cause)
}

// fail leaves the database behind and does not return, unless the store sees to
// failures itself. Who waits for the database is told first: a change that is being made
// may hang.
func (w *watch) fail(cause error) {
	w.mu.Lock()
	if w.over.Load() {
		w.mu.Unlock()
		return
	}
	first := w.err == nil
	if first {
		w.err = cause
		close(w.left)
	}
	w.mu.Unlock()
	if first {
		w.unlock()
	}
	stop()
}

// unlock ends all changes of the disk, cleans up, and then unlocks the directory: whoever
// opens it next must not meet them. If it can't be unlocked, the end of the process does
// it.
func (w *watch) unlock() {
	w.disk.Lock()
	w.unfinished.remove(w.fsys)
	if w.lock != nil {
		_ = w.lock.Close()
	}
	close(w.unlocked)
}

// end waits until the directory of a database that was left behind is unlocked. It gives
// up on a disk that hangs.
func (w *watch) end() {
	if w.failure() == nil {
		return
	}
	hangs := time.NewTimer(w.patience)
	defer hangs.Stop()
	select {
	case <-w.unlocked:
	case <-hangs.C:
	}
}

// open says that Open has succeeded, and whether the store sees to failures itself from
// here on. It returns the failure that there was before: then the database was left
// behind.
func (w *watch) open(over bool) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err == nil {
		w.begun.Store(true)
		w.over.Store(over)
		close(w.opened)
	}
	return w.err
}

// stop ends the work of a goroutine of pebble without letting it go on to clean up. It
// does not return.
func stop() { select {} }

// watchedLog is what a database that is watched logs to.
type watchedLog struct {
	pebble.Logger
	watch *watch
}

// Fatalf implements pebble.Logger. Open makes an error of the panic.
func (l watchedLog) Fatalf(format string, args ...any) {
	cause := Fatal(format, args...)
	if !l.watch.begun.Load() {
		panic(cause)
	}
	l.watch.fail(cause)
	l.Logger.Fatalf(format, args...)
}
