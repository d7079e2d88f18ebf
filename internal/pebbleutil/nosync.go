package pebbleutil

import (
	"github.com/cockroachdb/pebble/v2/vfs"
	dragonboatvfs "github.com/lni/vfs"
)

// This file provides file systems for tests. They are the operating system's,
// but do not wait for the disk. Written data survives a process crash, but not a
// power loss.

// NoSyncFS is a file system for Pebble that neither syncs nor preallocates.
var NoSyncFS vfs.FS = noSyncFS{PrivateFS}

type noSyncFS struct{ vfs.FS }

func (fs noSyncFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return wrapPebble(fs.FS.Create(name, category))
}

func (fs noSyncFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return wrapPebble(fs.FS.ReuseForWrite(from, to, category))
}

func (fs noSyncFS) OpenDir(name string) (vfs.File, error) { return wrapPebble(fs.FS.OpenDir(name)) }

func wrapPebble(file vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return noSyncFile{file}, nil
}

type noSyncFile struct{ vfs.File }

func (noSyncFile) Sync() error                  { return nil }
func (noSyncFile) SyncData() error              { return nil }
func (noSyncFile) SyncTo(int64) (bool, error)   { return true, nil }
func (noSyncFile) Preallocate(_, _ int64) error { return nil }

// NoSyncDragonboatFS is a file system for Dragonboat that does not sync.
var NoSyncDragonboatFS dragonboatvfs.FS = noSyncDragonboatFS{dragonboatvfs.Default}

type noSyncDragonboatFS struct{ dragonboatvfs.FS }

func (fs noSyncDragonboatFS) Create(name string) (dragonboatvfs.File, error) {
	return wrapDragonboat(fs.FS.Create(name))
}

func (fs noSyncDragonboatFS) Open(name string, opts ...dragonboatvfs.OpenOption) (dragonboatvfs.File, error) {
	return wrapDragonboat(fs.FS.Open(name, opts...))
}

func (fs noSyncDragonboatFS) OpenDir(name string) (dragonboatvfs.File, error) {
	return wrapDragonboat(fs.FS.OpenDir(name))
}

func (fs noSyncDragonboatFS) OpenForAppend(name string) (dragonboatvfs.File, error) {
	return wrapDragonboat(fs.FS.OpenForAppend(name))
}

func wrapDragonboat(file dragonboatvfs.File, err error) (dragonboatvfs.File, error) {
	if err != nil {
		return nil, err
	}
	return noSyncDragonboatFile{file}, nil
}

type noSyncDragonboatFile struct{ dragonboatvfs.File }

func (noSyncDragonboatFile) Sync() error { return nil }
