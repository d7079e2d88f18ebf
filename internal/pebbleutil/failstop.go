package pebbleutil

import (
	"github.com/cockroachdb/pebble/v2/vfs"
)

// failStopFS hides write errors from an open database. The first one fails the store, and all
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
}

// write runs an operation that modifies the disk, unless the store has failed. It returns an error
// only while the database is opening.
func (f failStopFS) write(op func() error) error {
	if !f.health.running.Load() {
		return op()
	}
	if f.health.Err() != nil {
		return nil
	}
	if err := op(); err != nil {
		_ = f.health.Fail(err)
	}
	return nil
}

// openForWrite returns the file that open returns, or else one that discards its data.
func (f failStopFS) openForWrite(open func() (vfs.File, error)) (vfs.File, error) {
	var file vfs.File
	err := f.write(func() error {
		opened, err := open()
		if err == nil {
			file = opened
		}
		return err
	})
	if err == nil && file == nil {
		file, err = vfs.NewMem().Create("discarded", vfs.WriteCategoryUnspecified)
	}
	if err != nil {
		return nil, err
	}
	return failStopFile{File: file, fs: f}, nil
}

func (f failStopFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return f.openForWrite(func() (vfs.File, error) { return f.FS.Create(name, category) })
}

func (f failStopFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return f.openForWrite(func() (vfs.File, error) { return f.FS.ReuseForWrite(from, to, category) })
}

func (f failStopFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return f.openForWrite(func() (vfs.File, error) { return f.FS.OpenReadWrite(name, category, opts...) })
}

func (f failStopFS) OpenDir(name string) (vfs.File, error) {
	return f.openForWrite(func() (vfs.File, error) { return f.FS.OpenDir(name) })
}

func (f failStopFS) Link(from, to string) error {
	return f.write(func() error { return f.FS.Link(from, to) })
}

func (f failStopFS) Rename(from, to string) error {
	return f.write(func() error { return f.FS.Rename(from, to) })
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
	if err := f.health.Err(); err != nil && f.health.running.Load() {
		return nil, err
	}
	return f.FS.Open(name, opts...)
}

func (f failStopFS) Unwrap() vfs.FS { return f.FS }

// failStopFile is a writable file or a directory of a failStopFS.
type failStopFile struct {
	vfs.File
	fs failStopFS
}

func (f failStopFile) Write(p []byte) (int, error) {
	err := f.fs.write(func() error {
		_, err := f.File.Write(p)
		return err
	})
	if err != nil {
		return 0, err
	}
	return len(p), nil
}

func (f failStopFile) WriteAt(p []byte, offset int64) (int, error) {
	err := f.fs.write(func() error {
		_, err := f.File.WriteAt(p, offset)
		return err
	})
	if err != nil {
		return 0, err
	}
	return len(p), nil
}

func (f failStopFile) Sync() error     { return f.fs.write(f.File.Sync) }
func (f failStopFile) SyncData() error { return f.fs.write(f.File.SyncData) }

func (f failStopFile) SyncTo(length int64) (full bool, err error) {
	err = f.fs.write(func() (err error) {
		full, err = f.File.SyncTo(length)
		return err
	})
	return full, err
}

// Stat hides its error too, because Pebble needs the size of a recycled log when it rotates to it.
func (f failStopFile) Stat() (info vfs.FileInfo, err error) {
	err = f.fs.write(func() (err error) {
		info, err = f.File.Stat()
		return err
	})
	if err == nil && f.fs.health.Err() != nil {
		return vfs.NewMem().Stat("/") // any result will do
	}
	return info, err
}

// Close releases the descriptor even after a failure.
func (f failStopFile) Close() error {
	err := f.File.Close()
	return f.fs.write(func() error { return err })
}
