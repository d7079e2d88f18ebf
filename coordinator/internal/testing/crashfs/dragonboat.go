package crashfs

import (
	"os"

	"github.com/lni/vfs"
)

// DragonboatFS returns the file system for Dragonboat's snapshots and metadata.
func (d *Disk) DragonboatFS() vfs.FS {
	// Dragonboat rejects custom file systems unless they are wrapped in an ErrorFS.
	return vfs.Wrap(dragonboatFS{vfs.Default, d}, nopInjector{})
}

type nopInjector struct{}

// MaybeError implements vfs.Injector.
func (nopInjector) MaybeError(vfs.Op) error { return nil }

type dragonboatFS struct {
	vfs.FS
	disk *Disk
}

type dragonboatFile struct {
	vfs.File
	disk *Disk
	name string
}

// open counts opening a file for writing as an operation.
func (f dragonboatFS) open(name string, open func() (vfs.File, error)) (file vfs.File, err error) {
	err = f.disk.change(func() error {
		file, err = open()
		return err
	})
	if err != nil {
		return nil, err
	}
	return dragonboatFile{file, f.disk, name}, nil
}

func (f dragonboatFS) Create(name string) (vfs.File, error) {
	return f.open(name, func() (vfs.File, error) { return f.FS.Create(name) })
}

func (f dragonboatFS) OpenForAppend(name string) (vfs.File, error) {
	return f.open(name, func() (vfs.File, error) { return f.FS.OpenForAppend(name) })
}

func (f dragonboatFS) ReuseForWrite(oldname, newname string) (vfs.File, error) {
	return f.open(newname, func() (vfs.File, error) { return f.FS.ReuseForWrite(oldname, newname) })
}

func (f dragonboatFS) OpenDir(name string) (vfs.File, error) {
	file, err := f.FS.OpenDir(name)
	if err != nil {
		return nil, err
	}
	return dragonboatFile{file, f.disk, name}, nil
}

func (f dragonboatFS) Link(oldname, newname string) error {
	return f.disk.change(func() error { return f.FS.Link(oldname, newname) })
}

func (f dragonboatFS) Remove(name string) error {
	return f.disk.change(func() error { return f.FS.Remove(name) })
}

func (f dragonboatFS) RemoveAll(name string) error {
	return f.disk.change(func() error { return f.FS.RemoveAll(name) })
}

func (f dragonboatFS) Rename(oldname, newname string) error {
	return f.disk.change(func() error { return f.FS.Rename(oldname, newname) })
}

func (f dragonboatFS) MkdirAll(dir string, perm os.FileMode) error {
	return f.disk.change(func() error { return f.FS.MkdirAll(dir, perm) })
}

func (f dragonboatFile) Write(p []byte) (int, error) { return f.disk.write(f.name, p, f.File.Write) }

func (f dragonboatFile) WriteAt(p []byte, offset int64) (int, error) {
	return f.disk.write(f.name, p, func(p []byte) (int, error) { return f.File.WriteAt(p, offset) })
}

func (f dragonboatFile) Sync() error { return f.disk.change(f.File.Sync) }
