// Package nosync provides file systems for tests. They are the operating system's,
// but do not wait for the disk. Written data survives a process crash, but not a
// power loss.
package nosync

import (
	"github.com/cockroachdb/pebble/v2/vfs"
	dragonboatvfs "github.com/lni/vfs"

	"github.com/palisade-go/palisade/internal/privatefs"
)

// PebbleFS is a file system for Pebble that neither syncs nor preallocates.
var PebbleFS vfs.FS = pebbleFS{privatefs.Pebble}

type pebbleFS struct{ vfs.FS }

func (fs pebbleFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return wrapPebble(fs.FS.Create(name, category))
}

func (fs pebbleFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return wrapPebble(fs.FS.ReuseForWrite(from, to, category))
}

func (fs pebbleFS) OpenDir(name string) (vfs.File, error) { return wrapPebble(fs.FS.OpenDir(name)) }

func wrapPebble(file vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return pebbleFile{file}, nil
}

type pebbleFile struct{ vfs.File }

func (pebbleFile) Sync() error                  { return nil }
func (pebbleFile) SyncData() error              { return nil }
func (pebbleFile) SyncTo(int64) (bool, error)   { return true, nil }
func (pebbleFile) Preallocate(_, _ int64) error { return nil }

// DragonboatFS is a file system for Dragonboat that does not sync.
var DragonboatFS dragonboatvfs.FS = dragonboatFS{dragonboatvfs.Default}

type dragonboatFS struct{ dragonboatvfs.FS }

func (fs dragonboatFS) Create(name string) (dragonboatvfs.File, error) {
	return wrapDragonboat(fs.FS.Create(name))
}

func (fs dragonboatFS) Open(name string, opts ...dragonboatvfs.OpenOption) (dragonboatvfs.File, error) {
	return wrapDragonboat(fs.FS.Open(name, opts...))
}

func (fs dragonboatFS) OpenDir(name string) (dragonboatvfs.File, error) {
	return wrapDragonboat(fs.FS.OpenDir(name))
}

func (fs dragonboatFS) OpenForAppend(name string) (dragonboatvfs.File, error) {
	return wrapDragonboat(fs.FS.OpenForAppend(name))
}

func wrapDragonboat(file dragonboatvfs.File, err error) (dragonboatvfs.File, error) {
	if err != nil {
		return nil, err
	}
	return dragonboatFile{file}, nil
}

type dragonboatFile struct{ dragonboatvfs.File }

func (dragonboatFile) Sync() error { return nil }
