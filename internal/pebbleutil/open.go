// Package pebbleutil provides the options, failure handling and record helpers
// shared by the Pebble-backed stores.
//
// Pebble reacts to a disk error by panicking, calling Logger.Fatalf or retrying
// forever. [Open] converts these reactions into errors while a database opens.
// [OpenMonitored] does so for the lifetime of the database.
package pebbleutil

import (
	"errors"
	"io/fs"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"

	"github.com/palisade-go/palisade/internal/osutil"
)

// Settings used by [Options] and [HighChurnOptions]. Only DBFormat is part of the
// stored format.
const (
	DBFormat = pebble.FormatTableFormatV6

	MaxMemTables      = 4 // unflushed memtables at which writes stall
	L0CompactionFiles = 8 // L0 files that trigger a compaction
	L0CompactionDepth = 4 // overlapping L0 files that trigger a compaction
)

// Options returns the options common to all stores.
func Options(fsys vfs.FS, memTableBytes uint64) *pebble.Options {
	opts := &pebble.Options{
		FS:                 fsys,
		Logger:             Logger{},
		FormatMajorVersion: DBFormat,
		MemTableSize:       memTableBytes,
		MaxOpenFiles:       128,
	}
	opts.Experimental.FileCacheShards = 1
	return opts
}

// HighChurnOptions returns [Options] tuned for small databases whose records are
// deleted soon after they are written. Tombstones free space only after they leave
// L0, so L0 is compacted early.
//
// Memory use is MaxMemTables memtables plus an 8 MiB block cache. A batch larger
// than half a memtable adds its own size until it is flushed.
func HighChurnOptions(fsys vfs.FS, memTableBytes uint64) *pebble.Options {
	opts := Options(fsys, memTableBytes)
	opts.MemTableStopWritesThreshold = MaxMemTables
	opts.CacheSize = 8 << 20
	opts.MaxManifestFileSize = 1 << 20
	opts.L0CompactionFileThreshold = L0CompactionFiles
	opts.L0CompactionThreshold = L0CompactionDepth
	opts.L0StopWritesThreshold = 24
	return opts
}

// Open opens or creates the database in dir. It overrides the compaction
// scheduler in opts.
//
// If the disk fails, Open returns the error without losing data, and unlocks dir
// unless the disk also hangs. It may leak the memory and goroutines of the partly
// opened database, but they can no longer write to disk.
//
// After Open returns, the caller must handle failures through the event listener
// and logger in opts, as [Health.Configure] does. Pebble retries a failed flush or compaction forever,
// without backoff.
func Open(dir string, opts *pebble.Options) (*pebble.DB, error) {
	d, err := open(dir, opts, true)
	if err != nil {
		return nil, err
	}
	return d.DB, nil
}

// OpenMonitored is like [Open], for a store whose failure must not crash the
// process.
func OpenMonitored(dir string, opts *pebble.Options) (*MonitoredDB, error) {
	return open(dir, opts, false)
}

func open(dir string, opts *pebble.Options, detach bool) (*MonitoredDB, error) {
	d := &MonitoredDB{monitor: newMonitor()}
	sched := newScheduler()
	opts = d.monitor.options(opts)
	err := d.monitor.do(func() (err error) {
		d.DB, err = tryOpen(dir, opts, sched)
		return err
	})
	if err == nil {
		err = d.monitor.finishOpen(detach)
	}
	if err != nil {
		d.monitor.awaitUnlock()
		return nil, err
	}
	sched.start()
	return d, nil
}

// tryOpen calls pebble.Open and converts the panics caused by disk errors into
// errors. Panics that indicate a bug propagate.
func tryOpen(dir string, opts *pebble.Options, sched *scheduler) (db *pebble.DB, err error) {
	defer func() {
		switch r := recover().(type) {
		case nil:
		case runtime.Error:
			panic(r)
		case error:
			db = nil
			err = r
		default:
			panic(r)
		}
	}()
	if !opts.DisableWAL {
		if err := create(dir, opts); err != nil {
			return nil, err
		}
	}
	opts.Experimental.CompactionScheduler = sched
	return pebble.Open(dir, opts)
}

// create creates the database if necessary and removes its first write-ahead log
// (WAL). Pebble starts that WAL before upgrading to the requested format, and the
// older format does not record sync offsets. Corruption in such a WAL would look
// like its end, and a power loss could keep a batch but lose an earlier one.
//
// The directory stays locked throughout. Otherwise create could remove the WAL of
// a concurrent Open.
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
	first.Experimental.CompactionScheduler = newScheduler()
	first.DisableTableStats = true // the collector goroutine leaks if Open fails
	db, err := pebble.Open(dir, first)
	if err != nil {
		return err
	}
	if err := db.Close(); err != nil || found.Exists {
		return err
	}
	return removeLogs(dir, opts.FS)
}

// makeDir creates dir so that it can be locked. It syncs each parent, because
// Pebble does that only for directories it creates itself.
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
	if err := fsys.MkdirAll(dir, osutil.PrivateDirMode); err != nil {
		return err
	}
	parentDir, err := fsys.OpenDir(parent)
	if err != nil {
		return err
	}
	if err := parentDir.Sync(); err != nil {
		_ = parentDir.Close()
		return err
	}
	return parentDir.Close()
}

// removeLogs removes the empty WALs of a closed database. The next Open would
// flush them, and Pebble cannot clean up an Open that fails after a flush.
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

// lockedInProcess identifies an error for which Pebble exports no sentinel.
const lockedInProcess = "lock held by current process"

// IsLocked reports whether Open failed because this or another process has the
// directory open.
func IsLocked(err error) bool {
	if err == nil {
		return false
	}
	return osutil.IsLockConflict(err) || strings.Contains(err.Error(), lockedInProcess)
}

// FormatMarker is the name of the marker file in which Pebble stores its format
// major version.
const FormatMarker = "format-version"

// ReadFormatMarker returns the format major version of the database in dir as
// decimal text, or "" if there is none. It does not modify dir.
func ReadFormatMarker(fsys vfs.FS, dir string) (string, error) {
	text, err := atomicfs.ReadMarker(fsys, dir, FormatMarker)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	return text, err
}

// CanonicalPath returns the absolute path of dir, which need not exist, with
// symbolic links resolved. Within a process Pebble's directory lock compares paths,
// so two names for one directory would bypass it.
func CanonicalPath(dir string) (string, error) {
	path, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	suffix := ""
	for {
		resolved, err := filepath.EvalSymlinks(path)
		if err == nil {
			return filepath.Join(resolved, suffix), nil
		}
		parent := filepath.Dir(path)
		if !errors.Is(err, fs.ErrNotExist) || parent == path {
			return "", err
		}
		suffix = filepath.Join(filepath.Base(path), suffix)
		path = parent
	}
}

// scheduler delays compactions until pebble.Open has returned. If Open failed
// after starting one, the compaction would use closed resources and crash the
// process.
//
// Like Pebble's default scheduler, it runs one compaction at a time. The default
// also runs a 10 Hz ticker to detect limit changes, and leaks it when Open fails.
// The variant embedded here has no ticker.
type scheduler struct {
	*pebble.ConcurrencyLimitScheduler
	started atomic.Bool
}

func newScheduler() *scheduler {
	return &scheduler{ConcurrencyLimitScheduler: pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest()}
}

// TrySchedule implements pebble.CompactionScheduler.
func (s *scheduler) TrySchedule() (bool, pebble.CompactionGrantHandle) {
	if !s.started.Load() {
		return false, nil
	}
	return s.ConcurrencyLimitScheduler.TrySchedule()
}

// start enables compactions. Pebble does not ask again for a compaction that
// TrySchedule denied during Open; it waits for the scheduler to grant it. The
// embedded scheduler looks for waiting compactions when a grant is released, so
// start takes one grant and releases it.
func (s *scheduler) start() {
	s.started.Store(true)
	if ok, grant := s.TrySchedule(); ok {
		grant.Done()
	}
}
