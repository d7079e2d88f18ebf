package raftlog

import (
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// walFS pads WAL files with zeros and passes their I/O errors to
// failure.walError.
type walFS struct {
	vfs.FS
	failure *failure
}

// open calls fn to open a file for writing, and wraps the file if it is a WAL.
func (w walFS) open(name string, fn func() (vfs.File, error)) (vfs.File, error) {
	file, err := fn()
	if !strings.HasSuffix(name, ".log") {
		return file, err
	}
	if w.failure.walError(err) != nil {
		return nil, err
	}
	return newPaddedFile(walFile{file, w.failure}), nil
}

func (w walFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return w.open(name, func() (vfs.File, error) { return w.FS.Create(name, category) })
}

func (w walFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return w.open(to, func() (vfs.File, error) { return w.FS.ReuseForWrite(from, to, category) })
}

func (w walFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return w.open(name, func() (vfs.File, error) { return w.FS.OpenReadWrite(name, category, opts...) })
}

// OpenDir wraps the directory so that its sync errors reach failure.walError too. Pebble
// syncs the directory for each new WAL.
func (w walFS) OpenDir(name string) (vfs.File, error) {
	dir, err := w.FS.OpenDir(name)
	if err != nil {
		return nil, err
	}
	return walFile{dir, w.failure}, nil
}

func (w walFS) Unwrap() vfs.FS { return w.FS }

// walFile is a writable WAL file or its directory. It passes all errors to failure.walError,
// except those of Preallocate: some file systems do not support it, and Pebble ignores them.
type walFile struct {
	vfs.File
	failure *failure
}

func (f walFile) Write(p []byte) (int, error) {
	n, err := f.File.Write(p)
	return n, f.failure.walError(err)
}

func (f walFile) WriteAt(p []byte, offset int64) (int, error) {
	n, err := f.File.WriteAt(p, offset)
	return n, f.failure.walError(err)
}

// Stat can fail the store too, because Pebble needs the size of a recycled WAL when it
// rotates to it.
func (f walFile) Stat() (vfs.FileInfo, error) {
	info, err := f.File.Stat()
	return info, f.failure.walError(err)
}

func (f walFile) Sync() error { return f.failure.walError(f.File.Sync()) }

func (f walFile) SyncTo(length int64) (bool, error) {
	full, err := f.File.SyncTo(length)
	return full, f.failure.walError(err)
}

func (f walFile) SyncData() error { return f.failure.walError(f.File.SyncData()) }

func (f walFile) Close() error { return f.failure.walError(f.File.Close()) }

// walPadding is the step by which a WAL file grows. It is small because all
// groups wait for the sync that writes the padding.
const walPadding = 256 << 10

var zeros [walPadding]byte

// paddedFile is a WAL file padded with zeros to the next multiple of walPadding.
//
// Syncing a file that has grown, or that uses preallocated blocks for the first
// time, also waits for the file system journal. Overwriting synced zeros does
// not. Pebble recycles WALs for the same reason, but a new database has none to
// recycle and its first ones are short.
//
// The padding never overwrites a record, and Pebble does not mistake it for corruption
// after a crash. A recycled WAL has old data after its last record, so Pebble never
// relies on the file size. It reads a closed WAL up to the trailer that it wrote. It
// reads the newest WAL, which a crash leaves without a trailer, up to the first record
// whose checksum or log number is wrong. Only an older WAL without a trailer would count
// as corrupt, and there is none, because pebble.Open flushes the contents of the newest WAL
// before it starts another.
type paddedFile struct {
	walFile
	written int64 // bytes written by Pebble
	size    int64 // including padding
}

// newPaddedFile wraps a new or recycled WAL. The size only saves writing padding that is
// already there. So if Stat fails, the file is treated as empty, and newPaddedFile bypasses
// walFile.Stat, which would fail the store.
func newPaddedFile(file walFile) *paddedFile {
	f := &paddedFile{walFile: file}
	if info, err := file.File.Stat(); err == nil {
		f.size = info.Size()
	}
	return f
}

func (f *paddedFile) Write(p []byte) (int, error) {
	n, err := f.walFile.Write(p)
	f.written += int64(n)
	if err == nil && f.written > f.size {
		f.grow()
	}
	return n, err
}

// grow writes the padding. It ignores errors, because a nearly full disk may
// still have room for entries.
func (f *paddedFile) grow() {
	f.size = (f.written/walPadding + 1) * walPadding
	_, _ = f.File.WriteAt(zeros[:f.size-f.written], f.written)
}
