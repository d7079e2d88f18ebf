package pebbleutil

import "github.com/cockroachdb/pebble/v2/vfs"

// A goroutine keeps its Go processor during a system call, until the runtime notices that the call
// blocks. That can take 10 ms, which is longer than most syncs:
//
//  1. An application has two processors, and its requests keep them 70% busy.
//  2. Its member syncs the log many times a second, for 2 ms each. Meanwhile the application has
//     one processor, although the sync needs no CPU.
//  3. The application's requests wait in the run queue, and so do the member's messages.
//
// So a sync of the log can free its processor first. Afterwards its goroutine needs one again. If
// all are in use, it waits for a turn in the run queue, and the commit waits too. The caller
// therefore decides for each sync.

// NewLogFS returns a file system like [PrivateFS]. On Linux with amd64 or arm64, SyncData on a file
// that it has opened for writing frees the Go processor if freeProcessor returns true. It then
// calls the kernel directly, so every other wrapper must be above this file system.
//
// It is a variable so that the benchmarks can add such a wrapper, and tests can replace
// freeProcessor.
var NewLogFS = func(freeProcessor func() bool) vfs.FS { return logFS{PrivateFS, freeProcessor} }

type logFS struct {
	vfs.FS
	freeProcessor func() bool
}

func (fs logFS) Unwrap() vfs.FS { return fs.FS }

func (fs logFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return fs.wrap(fs.FS.Create(name, category))
}

func (fs logFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return fs.wrap(fs.FS.ReuseForWrite(from, to, category))
}

func (fs logFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return fs.wrap(fs.FS.OpenReadWrite(name, category, opts...))
}

func (fs logFS) wrap(file vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return logFile{file, fs.freeProcessor}, nil
}

type logFile struct {
	vfs.File
	freeProcessor func() bool
}

func (f logFile) SyncData() error {
	if f.freeProcessor() {
		return syncWithoutProcessor(f.File)
	}
	return f.File.SyncData()
}
