package pebbleutil

import (
	"errors"
	"io"
	"io/fs"
	"os"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/palisade-go/palisade/internal/osutil"
)

// This file provides a file system for Pebble that keeps other users out of its files.

// PrivateFS is the operating system's file system, in which only the owner has access to new files
// and directories. vfs.Default leaves that to the umask, which belongs to the application.
var PrivateFS vfs.FS = privateFS{vfs.Default}

type privateFS struct{ vfs.FS }

func (f privateFS) Unwrap() vfs.FS { return f.FS }

// Create replaces an existing file instead of truncating it, as vfs.Default does.
func (f privateFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if err := os.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	return f.OpenReadWrite(name, category)
}

func (f privateFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	if err := osutil.CreatePrivate(name); err != nil {
		return nil, err
	}
	return f.FS.OpenReadWrite(name, category, opts...)
}

func (f privateFS) MkdirAll(dir string, _ os.FileMode) error {
	return f.FS.MkdirAll(dir, osutil.PrivateDirMode)
}

func (f privateFS) Lock(name string) (io.Closer, error) { return osutil.LockPrivate(name, f.FS.Lock) }
