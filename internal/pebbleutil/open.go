// Package pebbleutil provides the options, failure handling and record helpers
// of package raftlog, and the file systems of a member.
//
// Pebble reacts to a disk error by panicking, calling Logger.Fatalf or retrying
// forever. A database from [Open] never sees a write error, and its store fails instead; see
// [Health].
package pebbleutil

import (
	"cmp"
	"errors"
	"io/fs"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"

	"github.com/palisade-go/palisade/internal/osutil"
)

// DBFormat is Pebble's part of the stored format.
const DBFormat = pebble.FormatTableFormatV6

// Options returns the options that every use of the store needs. It sets no experimental option,
// because a program can upgrade Pebble to a release in which those have changed.
func Options(fsys vfs.FS, memTableBytes uint64) *pebble.Options {
	return &pebble.Options{
		FS:                 fsys,
		Logger:             Logger{},
		EventListener:      &pebble.EventListener{},
		FormatMajorVersion: DBFormat,
		MemTableSize:       memTableBytes,
		MaxOpenFiles:       128,
	}
}

// Open opens or creates the database in the directory of h, and makes it report its failures to h.
// opts must come from [Options], and Open modifies it. Corruption that a read finds fails the
// store, unless opts has a listener for it.
//
// If the disk fails, Open returns the error without losing data, and unlocks the directory. The
// directory stays locked only if Pebble finds one of its own invariants violated.
func Open(h *Health, opts *pebble.Options) (*pebble.DB, error) {
	h.configure(opts)
	var db *pebble.DB
	opened := make(chan error, 1)
	go func() { // Logger.Fatalf may block this goroutine forever
		opened <- CatchPanic(func() (err error) {
			if err := cmp.Or(create(h.dir, opts), h.Err()); err != nil {
				return err
			}
			db, err = pebble.Open(h.dir, opts)
			return err
		})
	}()
	select {
	case <-h.fatal.Done():
		return nil, h.Err()
	case err := <-opened:
		if err != nil {
			return nil, cmp.Or(h.Err(), WrapCorruption(err, h.errCorrupt))
		}
	}
	if err := h.Err(); err != nil {
		_ = db.Close() // any error is a consequence of err
		return nil, err
	}
	return db, nil
}

// create creates the database if necessary and closes it, so that no data goes to its first
// write-ahead log (WAL). Pebble starts that WAL before upgrading to the requested format, and the
// older format does not record sync offsets. Corruption in such a WAL would look
// like its end, and a power loss could keep a batch but lose an earlier one.
func create(dir string, opts *pebble.Options) error {
	if err := makeDir(dir, opts.FS); err != nil {
		return err
	}
	found, err := pebble.Peek(dir, opts.FS)
	if err != nil || found.FormatMajorVersion >= pebble.FormatWALSyncChunks {
		return err
	}
	first := opts.Clone()
	first.DisableTableStats = true // the collector goroutine leaks if Open fails
	db, err := pebble.Open(dir, first)
	if err != nil {
		return err
	}
	return db.Close()
}

// makeDir creates dir so that it can be listed. It syncs each parent, because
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
	return syncDir(fsys, parent)
}

// syncDir makes the entries of a directory durable.
func syncDir(fsys vfs.FS, path string) error {
	dir, err := fsys.OpenDir(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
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
