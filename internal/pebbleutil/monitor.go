package pebbleutil

import (
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// MonitoredDB is a database that fails permanently on the first error in a write,
// sync, flush or compaction. A failed database leaks its memory but does not
// write to disk after Close returns.
type MonitoredDB struct {
	*pebble.DB
	monitor *monitor
}

// Do calls fn and returns its error. All database access must go through Do.
//
// If the database fails, Do returns that error without waiting for fn. The caller
// must then not touch memory it shares with fn, which may still be running.
func (d *MonitoredDB) Do(fn func() error) error { return d.monitor.do(fn) }

// Failure returns the database's first failure, or nil. It does not block.
func (d *MonitoredDB) Failure() error { return d.monitor.failure.Err() }

// Close closes the database and unlocks the directory, even if it returns an
// error. For a failed database it returns the failure. If the disk also hangs,
// Close gives up after 10 seconds, and the directory stays locked until the disk
// responds.
//
// Close must be called once, and not concurrently with Do.
func (d *MonitoredDB) Close() error {
	defer d.monitor.awaitUnlock()
	return d.Do(d.DB.Close)
}

// monitor intercepts the disk errors that Pebble cannot recover from.
//
// pebble.Open cleans up after an error only until it starts a flush. From then on
// it retries a failed flush forever, and any other error makes it close resources
// that the flush goroutines still use. An open database also retries flushes and
// compactions forever.
//
// The monitor therefore abandons the database on the first such error. Waiting
// callers receive the error, Pebble's goroutines block forever at their next disk
// write, and the directory is unlocked once in-flight writes finish. The
// database's memory is leaked.
type monitor struct {
	armed         atomic.Bool // Pebble has started goroutines that it cannot stop on error
	unlockTimeout time.Duration

	mu       sync.Mutex    // serializes changes to the next three fields
	opened   chan struct{} // closed when Open succeeds
	detached atomic.Bool   // the store handles failures itself
	failure  *Latch        // set when the database is abandoned

	disk     sync.RWMutex // read-locked by disk writes; locked forever by unlock
	fsys     vfs.FS
	files    *fileTracker
	lock     io.Closer     // directory lock, or nil
	unlocked chan struct{} // closed by unlock
}

// unlockTimeout bounds the wait for an abandoned database's in-flight writes,
// because a failing disk may also hang.
const unlockTimeout = 10 * time.Second

func newMonitor() *monitor {
	return &monitor{
		unlockTimeout: unlockTimeout, files: newFileTracker(),
		opened: make(chan struct{}), failure: NewLatch(), unlocked: make(chan struct{}),
	}
}

// options returns a copy of opts that routes I/O and errors through the monitor.
func (m *monitor) options(opts *pebble.Options) *pebble.Options {
	opts = opts.Clone()
	m.fsys = newBaseFS(opts.FS)
	opts.FS = monitoredFS{FS: m.fsys, monitor: m}
	opts.Logger = monitoredLogger{Logger: opts.Logger, monitor: m}
	var events pebble.EventListener
	if opts.EventListener != nil {
		events = *opts.EventListener
	}
	events.EnsureDefaults(opts.Logger)
	next := events
	events.FlushBegin = func(info pebble.FlushInfo) {
		m.armed.Store(true)
		next.FlushBegin(info)
	}
	events.BackgroundError = func(err error) {
		m.backgroundError(err)
		next.BackgroundError(err)
	}
	opts.EventListener = &events
	return opts
}

// do implements [MonitoredDB.Do].
func (m *monitor) do(fn func() error) error {
	if err := m.failure.Err(); err != nil {
		return err
	}
	done := make(chan error, 1)
	go func() { done <- fn() }()
	select {
	case err := <-done:
		return err
	case <-m.failure.Done():
		return m.failure.Err()
	}
}

// mustIO runs a disk operation that Pebble cannot continue without. Once the
// monitor is armed, an error abandons the database; see fail.
func (m *monitor) mustIO(fn func() error) error {
	err := m.tryIO(fn)
	if err != nil && m.armed.Load() {
		m.fail(err)
	}
	return err
}

// tryIO runs a disk operation and returns its error to Pebble. It blocks forever
// if the database has been abandoned.
func (m *monitor) tryIO(fn func() error) error {
	if m.detached.Load() {
		return fn()
	}
	m.disk.RLock()
	defer m.disk.RUnlock()
	return fn()
}

// backgroundError handles an error of Pebble's background work. A failed write never
// gets here while the monitor is attached, because mustIO blocks the writer, so the
// cause is a failed read.
//
// Open does not depend on background reads, so such an error must not make it fail.
// backgroundError therefore waits until Open finishes. Open cannot be waiting for
// this goroutine in turn: it waits only for flushes, which do not read.
func (m *monitor) backgroundError(cause error) {
	select {
	case <-m.opened:
	case <-m.failure.Done():
	}
	m.fail(cause)
}

// fail abandons the database and blocks forever, unless the monitor is detached.
// It wakes waiting callers before unlocking, because an in-flight write may hang.
func (m *monitor) fail(cause error) {
	m.mu.Lock()
	if m.detached.Load() {
		m.mu.Unlock()
		return
	}
	first := m.failure.Set(cause)
	m.mu.Unlock()
	if first {
		m.unlock()
	}
	select {} // keep Pebble from retrying or cleaning up
}

// unlock blocks all further writes before it unlocks the directory, so that they
// cannot interfere with the next Open. If unlocking fails, process exit releases
// the lock.
func (m *monitor) unlock() {
	m.disk.Lock()
	m.files.cleanup(m.fsys)
	if m.lock != nil {
		_ = m.lock.Close()
	}
	close(m.unlocked)
}

// awaitUnlock waits up to unlockTimeout for an abandoned database's directory to
// be unlocked.
func (m *monitor) awaitUnlock() {
	if m.failure.Err() == nil {
		return
	}
	timer := time.NewTimer(m.unlockTimeout)
	defer timer.Stop()
	select {
	case <-m.unlocked:
	case <-timer.C:
	}
}

// finishOpen records that Open succeeded and optionally detaches the monitor. It
// returns an error if the database has already been abandoned.
func (m *monitor) finishOpen(detach bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.failure.Err() == nil {
		m.armed.Store(true)
		m.detached.Store(detach)
		close(m.opened)
	}
	return m.failure.Err()
}

type monitoredLogger struct {
	pebble.Logger
	monitor *monitor
}

// Fatalf implements pebble.Logger. Before the monitor is armed it panics, and
// tryOpen recovers.
func (l monitoredLogger) Fatalf(format string, args ...any) {
	cause := newFatalError(format, args...)
	if !l.monitor.armed.Load() {
		panic(cause)
	}
	l.monitor.fail(cause)
	l.Logger.Fatalf(format, args...)
}

// fileTracker tracks the files to clean up when a database is abandoned. Without
// it, every failed Open on a full disk would leak disk space and file
// descriptors.
type fileTracker struct {
	mu    sync.Mutex
	files map[*monitoredFile]struct{} // open directories and writable files
	// tables lists the tables created since the last manifest write. No manifest
	// refers to them, so they are safe to remove.
	tables []string
}

func newFileTracker() *fileTracker { return &fileTracker{files: make(map[*monitoredFile]struct{})} }

func (t *fileTracker) willCreate(name string) {
	if !strings.HasSuffix(name, ".sst") {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.tables = append(t.tables, name)
}

// keepTables excludes all existing tables from cleanup.
func (t *fileTracker) keepTables() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.tables = nil
}

func (t *fileTracker) add(file *monitoredFile) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.files[file] = struct{}{}
}

func (t *fileTracker) drop(file *monitoredFile) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.files, file)
}

// cleanup closes the open files and removes unreferenced tables, ignoring errors.
// The files must no longer be in use.
func (t *fileTracker) cleanup(fsys vfs.FS) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for file := range t.files {
		_ = file.File.Close()
	}
	for _, table := range t.tables {
		_ = fsys.Remove(table)
	}
}
