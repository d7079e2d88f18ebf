package raftlog

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// walFS wraps the WAL files in paddedFile.
type walFS struct{ vfs.FS }

// open calls fn to open a file for writing, and wraps the file if it is a WAL.
func (w walFS) open(name string, fn func() (vfs.File, error)) (vfs.File, error) {
	file, err := fn()
	if err != nil || !strings.HasSuffix(name, ".log") {
		return file, err
	}
	return newPaddedFile(w.FS, name, file), nil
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

func (w walFS) Unwrap() vfs.FS { return w.FS }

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
	vfs.File
	fs      vfs.FS
	name    string
	written int64 // bytes written by Pebble
	size    int64 // including padding
	reached int64 // the size that the file has at least; less than size if padding has failed

	checked time.Time // when checkPresent last looked at the file
}

// newPaddedFile wraps a new or recycled WAL. The size only saves writing padding that is
// already there. So if Stat fails, the file is treated as empty.
func newPaddedFile(fs vfs.FS, name string, file vfs.File) *paddedFile {
	f := &paddedFile{File: file, fs: fs, name: name}
	if info, err := file.Stat(); err == nil {
		f.size = info.Size()
		f.reached = info.Size()
	}
	return f
}

func (f *paddedFile) Write(p []byte) (int, error) {
	// A write that reaches the end gives a truncated file its expected size again, so no later
	// check would notice the hole.
	if f.written+int64(len(p)) >= f.reached {
		if err := f.checkSize(); err != nil {
			return 0, err
		}
	}
	n, err := f.File.Write(p)
	f.written += int64(n)
	f.reached = max(f.reached, f.written)
	if err == nil && f.written > f.size {
		f.grow()
	}
	return n, err
}

// grow writes the padding. It ignores errors, because a nearly full disk may
// still have room for entries.
func (f *paddedFile) grow() {
	f.size = (f.written/walPadding + 1) * walPadding
	if _, err := f.File.WriteAt(zeros[:f.size-f.written], f.written); err == nil {
		f.reached = f.size
	}
}

func (f *paddedFile) Sync() error     { return cmp.Or(f.File.Sync(), f.checkPresent()) }
func (f *paddedFile) SyncData() error { return cmp.Or(f.File.SyncData(), f.checkPresent()) }

// fileCheckInterval is the shortest time between two checks that a WAL still exists.
const fileCheckInterval = 100 * time.Millisecond

// checkPresent fails if the file has been deleted or truncated. Writes and syncs through an open
// descriptor still succeed then. A follower would go on acknowledging entries that no restart can
// find, and the leader would count it toward the quorum.
//
// It does not look after every sync. Once a file's times have been read, Linux 6.13 and later give
// the next write a new timestamp, and the sync that follows may have to write the inode too. The
// entries that are acknowledged in between are lost as if the file had been deleted that much
// later.
func (f *paddedFile) checkPresent() error {
	if time.Since(f.checked) < fileCheckInterval {
		return nil
	}
	f.checked = time.Now()
	return f.checkSize()
}

// checkSize fails if the file is missing, or is shorter than it has been.
//
// The size must include the padding. After logrotate has truncated the file, Pebble writes the
// next record at its old offset. That leaves a hole, and a file as long as all that Pebble wrote.
func (f *paddedFile) checkSize() error {
	info, err := f.fs.Stat(f.name)
	if err != nil {
		return err
	}
	if info.Size() < f.reached {
		return fmt.Errorf("%s was truncated from %d to %d bytes: exclude the data directory from log rotation",
			f.name, f.reached, info.Size())
	}
	return nil
}
