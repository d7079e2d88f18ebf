package pebbleutil

import (
	"io"
	"os"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// baseFS makes a failed directory sync permanent and hides disk usage from Pebble.
type baseFS struct {
	vfs.FS
	syncs *dirSyncs
}

func newBaseFS(fsys vfs.FS) baseFS { return baseFS{fsys, &dirSyncs{}} }

// GetDiskUsage is unsupported because Pebble would report its failure as a
// background error. Pebble needs it only for deletion pacing, which is disabled.
func (baseFS) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{}, vfs.ErrUnsupported
}

func (f baseFS) Unwrap() vfs.FS { return f.FS }

func (f baseFS) OpenDir(name string) (vfs.File, error) {
	dir, err := f.FS.OpenDir(name)
	if err != nil {
		return nil, err
	}
	return directory{dir, f.syncs}, nil
}

// dirSyncs serializes a database's directory syncs across all handles and records
// the first error.
//
// A failed sync can lose any new directory entry, even if the next sync succeeds.
// Suppose that a flush and a compaction each create a table. The compaction syncs
// the directory and fails, which loses both entries. Before Pebble reports that
// error, the flush syncs through another handle and succeeds. It would then treat
// its table as durable and delete the write-ahead log that holds the only other copy
// of the data. Returning the first error to every later sync prevents this.
type dirSyncs struct {
	mu  sync.Mutex
	err error
}

type directory struct {
	vfs.File
	syncs *dirSyncs
}

func (d directory) Sync() error {
	d.syncs.mu.Lock()
	defer d.syncs.mu.Unlock()
	if d.syncs.err == nil {
		d.syncs.err = d.File.Sync()
	}
	return d.syncs.err
}

// monitoredFS routes writes through a monitor. Reads pass through.
type monitoredFS struct {
	vfs.FS
	monitor *monitor
}

// open opens and tracks a writable file or a directory.
func (f monitoredFS) open(name string, fn func() (vfs.File, error)) (vfs.File, error) {
	file := &monitoredFile{monitor: f.monitor, manifest: strings.HasPrefix(f.PathBase(name), "MANIFEST-")}
	err := f.monitor.mustIO(func() (err error) {
		file.File, err = fn()
		if err == nil {
			f.monitor.files.add(file)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return file, nil
}

func (f monitoredFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return f.open(name, func() (vfs.File, error) {
		f.monitor.files.willCreate(name)
		return f.FS.Create(name, category)
	})
}

func (f monitoredFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return f.open(to, func() (vfs.File, error) { return f.FS.ReuseForWrite(from, to, category) })
}

func (f monitoredFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return f.open(name, func() (vfs.File, error) { return f.FS.OpenReadWrite(name, category, opts...) })
}

func (f monitoredFS) OpenDir(name string) (vfs.File, error) {
	return f.open(name, func() (vfs.File, error) { return f.FS.OpenDir(name) })
}

func (f monitoredFS) Link(from, to string) error {
	return f.monitor.mustIO(func() error { return f.FS.Link(from, to) })
}

func (f monitoredFS) Rename(from, to string) error {
	return f.monitor.mustIO(func() error { return f.FS.Rename(from, to) })
}

func (f monitoredFS) MkdirAll(name string, mode os.FileMode) error {
	return f.monitor.mustIO(func() error { return f.FS.MkdirAll(name, mode) })
}

// Remove may fail harmlessly, because the next Open retries it.
func (f monitoredFS) Remove(name string) error {
	return f.monitor.tryIO(func() error { return f.FS.Remove(name) })
}

func (f monitoredFS) RemoveAll(name string) error {
	return f.monitor.tryIO(func() error { return f.FS.RemoveAll(name) })
}

// List is monitored although it only reads, because its error fails pebble.Open.
func (f monitoredFS) List(name string) (names []string, err error) {
	err = f.monitor.mustIO(func() (err error) {
		names, err = f.FS.List(name)
		return err
	})
	return names, err
}

// Lock records the lock so that the monitor can release it.
func (f monitoredFS) Lock(name string) (io.Closer, error) {
	var lock io.Closer
	err := f.monitor.tryIO(func() (err error) {
		lock, err = f.FS.Lock(name)
		if err == nil {
			f.monitor.lock = lock
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return monitoredLock{lock, f.monitor}, nil
}

type monitoredLock struct {
	io.Closer
	monitor *monitor
}

func (l monitoredLock) Close() error {
	return l.monitor.tryIO(func() error {
		// The next process or Open call to lock the directory may reuse the table
		// names, so cleanup must no longer remove those files.
		l.monitor.lock = nil
		l.monitor.files.keepTables()
		return l.Closer.Close()
	})
}

func (f monitoredFS) Unwrap() vfs.FS { return f.FS }

type monitoredFile struct {
	vfs.File
	monitor  *monitor
	manifest bool
}

func (f *monitoredFile) Write(p []byte) (n int, err error) {
	err = f.monitor.mustIO(func() (err error) {
		if f.manifest {
			// p may add the new tables to the manifest, and may reach the disk even if
			// Write fails. If cleanup then removed the tables, the next Open would find
			// a manifest that refers to missing files.
			f.monitor.files.keepTables()
		}
		n, err = f.File.Write(p)
		return err
	})
	return n, err
}

func (f *monitoredFile) WriteAt(p []byte, offset int64) (n int, err error) {
	err = f.monitor.mustIO(func() (err error) {
		n, err = f.File.WriteAt(p, offset)
		return err
	})
	return n, err
}

// Preallocate may fail harmlessly. Not all file systems support it.
func (f *monitoredFile) Preallocate(offset, length int64) error {
	return f.monitor.tryIO(func() error { return f.File.Preallocate(offset, length) })
}

// Stat is monitored because Pebble needs the size of a recycled WAL.
func (f *monitoredFile) Stat() (info vfs.FileInfo, err error) {
	err = f.monitor.mustIO(func() (err error) {
		info, err = f.File.Stat()
		return err
	})
	return info, err
}

func (f *monitoredFile) Sync() error { return f.monitor.mustIO(f.File.Sync) }

func (f *monitoredFile) SyncTo(length int64) (full bool, err error) {
	err = f.monitor.mustIO(func() (err error) {
		full, err = f.File.SyncTo(length)
		return err
	})
	return full, err
}

func (f *monitoredFile) SyncData() error { return f.monitor.mustIO(f.File.SyncData) }

func (f *monitoredFile) Close() error {
	return f.monitor.mustIO(func() error {
		f.monitor.files.drop(f)
		return f.File.Close()
	})
}
