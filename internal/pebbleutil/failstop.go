package pebbleutil

import (
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// failStopFS hides write errors from Pebble. The first one fails the store, and all
// later writes report success without reaching the disk. The disk thus stays as a crash at that
// moment would have left it, and the next Open recovers in the usual way.
//
// Pebble must not see the error. It panics if it cannot rotate its write-ahead log, calls
// Logger.Fatalf if it cannot write its manifest, and retries a failed flush forever while the
// writers wait. None of its goroutines could be stopped afterwards. When it sees only successes,
// every call returns and the database can be closed.
//
// In return, a success from Pebble proves nothing. The store must check Health.Err after each
// write, sync or flush, before it reports the data as written.
type failStopFS struct {
	vfs.FS
	health *Health
	// dirSync serializes the syncs of directories; see failStopDir.
	dirSync *sync.Mutex
}

// write runs an operation that Pebble cannot continue without, unless the store has failed.
func (f failStopFS) write(op func() error) {
	if f.health.Err() != nil {
		return
	}
	if err := op(); err != nil {
		_ = f.health.Fail(err)
	}
}

// openForWrite returns the file that open returns, or else one that discards its data.
func (f failStopFS) openForWrite(name string, open func() (vfs.File, error)) (vfs.File, error) {
	if f.health.Err() == nil {
		file, err := open()
		if err == nil {
			return failStopFile{File: file, fs: f, name: name}, nil
		}
		_ = f.health.Fail(err)
	}
	file, err := vfs.NewMem().Create("discarded", vfs.WriteCategoryUnspecified)
	return failStopFile{File: file, fs: f}, err
}

func (f failStopFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return f.openForWrite(name, func() (vfs.File, error) { return f.FS.Create(name, category) })
}

func (f failStopFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return f.openForWrite(to, func() (vfs.File, error) { return f.FS.ReuseForWrite(from, to, category) })
}

func (f failStopFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return f.openForWrite(name, func() (vfs.File, error) { return f.FS.OpenReadWrite(name, category, opts...) })
}

func (f failStopFS) OpenDir(name string) (vfs.File, error) {
	dir, err := f.openForWrite(name, func() (vfs.File, error) { return f.FS.OpenDir(name) })
	return failStopDir{File: dir, dirSync: f.dirSync}, err
}

// List hides its error although it only reads. pebble.Open calls it after it has started a flush.
// On an error, it would close resources that the goroutines of that flush still use.
func (f failStopFS) List(dir string) (names []string, _ error) {
	f.write(func() (err error) {
		names, err = f.FS.List(dir)
		return err
	})
	return names, nil
}

// GetDiskUsage is unsupported because Pebble would report its failure as a
// background error. Pebble needs it only for deletion pacing, which is disabled.
func (failStopFS) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{}, vfs.ErrUnsupported
}

func (f failStopFS) Link(from, to string) error {
	f.write(func() error { return f.FS.Link(from, to) })
	return nil
}

func (f failStopFS) Rename(from, to string) error {
	f.write(func() error { return f.FS.Rename(from, to) })
	return nil
}

// Remove must do nothing after a failure. Pebble then believes in flushes and compactions whose
// output was discarded, and would delete their input. An error of Remove itself is harmless.
func (f failStopFS) Remove(name string) error {
	if f.health.Err() != nil {
		return nil
	}
	return f.FS.Remove(name)
}

// Open fails after a failure, because Pebble would take a discarded table for corruption.
func (f failStopFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	if err := f.health.Err(); err != nil {
		return nil, err
	}
	return f.FS.Open(name, opts...)
}

func (f failStopFS) Unwrap() vfs.FS { return f.FS }

// failStopDir is a directory of a failStopFS.
type failStopDir struct {
	vfs.File
	dirSync *sync.Mutex
}

// Sync waits until any earlier sync has succeeded or has failed the store.
//
// A failed sync can lose any new directory entry, even if the next sync succeeds.
// Suppose that a flush and a compaction each create a table. The compaction syncs
// the directory and fails, which loses both entries. Before that error has failed the
// store, the flush syncs through another handle and succeeds. It would then treat
// its table as durable and delete the write-ahead log that holds the only other copy
// of the data.
func (d failStopDir) Sync() error {
	d.dirSync.Lock()
	defer d.dirSync.Unlock()
	return d.File.Sync()
}

// failStopFile is a writable file of a failStopFS.
type failStopFile struct {
	vfs.File
	fs   failStopFS
	name string // empty if the file is not on the disk
}

func (f failStopFile) Write(p []byte) (int, error) {
	f.fs.write(func() error {
		_, err := f.File.Write(p)
		return err
	})
	return len(p), nil
}

func (f failStopFile) WriteAt(p []byte, offset int64) (int, error) {
	f.fs.write(func() error {
		_, err := f.File.WriteAt(p, offset)
		return err
	})
	return len(p), nil
}

func (f failStopFile) Sync() error {
	f.fs.write(f.File.Sync)
	return nil
}

func (f failStopFile) SyncData() error {
	f.fs.write(f.File.SyncData)
	return nil
}

func (f failStopFile) SyncTo(length int64) (full bool, _ error) {
	f.fs.write(func() (err error) {
		full, err = f.File.SyncTo(length)
		return err
	})
	return full, nil
}

// Stat hides its error too, because Pebble needs the size of a recycled log when it rotates to it.
func (f failStopFile) Stat() (info vfs.FileInfo, _ error) {
	f.fs.write(func() (err error) {
		info, err = f.File.Stat()
		return err
	})
	if f.fs.health.Err() != nil {
		return vfs.NewMem().Stat("/") // any result will do
	}
	return info, nil
}

// Close releases the descriptor even after a failure.
//
// It then also removes a table. Pebble adds a table to the manifest only after closing it, and that
// write will be discarded, so nothing on the disk refers to it. If the table stayed, a process that
// restarts on a full disk would leave one more each time, and use up any space that becomes free.
func (f failStopFile) Close() error {
	err := f.File.Close()
	f.fs.write(func() error { return err })
	if f.fs.health.Err() != nil && strings.HasSuffix(f.name, tableSuffix) {
		_ = f.fs.FS.Remove(f.name) // otherwise the next successful Open does
	}
	return nil
}
