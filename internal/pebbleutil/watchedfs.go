package pebbleutil

import (
	"io"
	"os"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// watchedFS is the file system of a database that is watched. Reading is left alone.
type watchedFS struct {
	vfs.FS
	watch *watch
}

// open opens a file for writing, or a directory.
func (f watchedFS) open(name string, fn func() (vfs.File, error)) (vfs.File, error) {
	file := &watchedFile{watch: f.watch, manifest: strings.HasPrefix(f.PathBase(name), "MANIFEST-")}
	err := f.watch.change(func() (err error) {
		if file.File, err = fn(); err == nil {
			f.watch.unfinished.opened(file)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return file, nil
}

// Create implements vfs.FS.
func (f watchedFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return f.open(name, func() (vfs.File, error) {
		f.watch.unfinished.creates(name)
		return f.FS.Create(name, category)
	})
}

// ReuseForWrite implements vfs.FS.
func (f watchedFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return f.open(to, func() (vfs.File, error) { return f.FS.ReuseForWrite(from, to, category) })
}

// OpenReadWrite implements vfs.FS.
func (f watchedFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return f.open(name, func() (vfs.File, error) { return f.FS.OpenReadWrite(name, category, opts...) })
}

// OpenDir implements vfs.FS.
func (f watchedFS) OpenDir(name string) (vfs.File, error) {
	return f.open(name, func() (vfs.File, error) { return f.FS.OpenDir(name) })
}

// Link implements vfs.FS.
func (f watchedFS) Link(from, to string) error {
	return f.watch.change(func() error { return f.FS.Link(from, to) })
}

// Rename implements vfs.FS.
func (f watchedFS) Rename(from, to string) error {
	return f.watch.change(func() error { return f.FS.Rename(from, to) })
}

// MkdirAll implements vfs.FS.
func (f watchedFS) MkdirAll(name string, mode os.FileMode) error {
	return f.watch.change(func() error { return f.FS.MkdirAll(name, mode) })
}

// Remove implements vfs.FS. What can't be removed is there at the next Open, which
// tries again.
func (f watchedFS) Remove(name string) error {
	return f.watch.try(func() error { return f.FS.Remove(name) })
}

// RemoveAll implements vfs.FS. See Remove.
func (f watchedFS) RemoveAll(name string) error {
	return f.watch.try(func() error { return f.FS.RemoveAll(name) })
}

// List implements vfs.FS. It changes nothing, but pebble's Open fails with it.
func (f watchedFS) List(name string) (names []string, err error) {
	err = f.watch.change(func() (err error) {
		names, err = f.FS.List(name)
		return err
	})
	return names, err
}

// Lock implements vfs.FS. The watch gives up the lock of a database that is left
// behind.
func (f watchedFS) Lock(name string) (io.Closer, error) {
	var lock io.Closer
	err := f.watch.try(func() (err error) {
		lock, err = f.FS.Lock(name)
		if err == nil {
			f.watch.lock = lock
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return watchedLock{lock, f.watch}, nil
}

// watchedLock is the lock of the directory.
type watchedLock struct {
	io.Closer
	watch *watch
}

// Close implements io.Closer.
func (l watchedLock) Close() error {
	return l.watch.try(func() error {
		// The next one may be that of somebody else, who may give tables the same names.
		l.watch.lock = nil
		l.watch.unfinished.keepTables()
		return l.Closer.Close()
	})
}

// Unwrap returns the file system below, for pebble's inspection.
func (f watchedFS) Unwrap() vfs.FS { return f.FS }

// watchedFile is a file that is being written, or a directory.
type watchedFile struct {
	vfs.File
	watch    *watch
	manifest bool
}

// Write implements vfs.File.
func (f *watchedFile) Write(p []byte) (n int, err error) {
	err = f.watch.change(func() (err error) {
		if f.manifest {
			f.watch.unfinished.keepTables() // p may name them, and be there after an error
		}
		n, err = f.File.Write(p)
		return err
	})
	return n, err
}

// WriteAt implements vfs.File.
func (f *watchedFile) WriteAt(p []byte, offset int64) (n int, err error) {
	err = f.watch.change(func() (err error) {
		n, err = f.File.WriteAt(p, offset)
		return err
	})
	return n, err
}

// Preallocate implements vfs.File. Not every file system can, and pebble goes on
// without.
func (f *watchedFile) Preallocate(offset, length int64) error {
	return f.watch.try(func() error { return f.File.Preallocate(offset, length) })
}

// Stat implements vfs.File. Pebble asks a log that it uses again for its size.
func (f *watchedFile) Stat() (info vfs.FileInfo, err error) {
	err = f.watch.change(func() (err error) {
		info, err = f.File.Stat()
		return err
	})
	return info, err
}

// Sync implements vfs.File.
func (f *watchedFile) Sync() error { return f.watch.change(f.File.Sync) }

// SyncTo implements vfs.File.
func (f *watchedFile) SyncTo(length int64) (full bool, err error) {
	err = f.watch.change(func() (err error) {
		full, err = f.File.SyncTo(length)
		return err
	})
	return full, err
}

// SyncData implements vfs.File.
func (f *watchedFile) SyncData() error { return f.watch.change(f.File.SyncData) }

// Close implements vfs.File.
func (f *watchedFile) Close() error {
	return f.watch.change(func() error {
		f.watch.unfinished.closes(f)
		return f.File.Close()
	})
}
