package raftnode

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/lni/vfs"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftdir"
)

// newEngineFS returns the file system that Dragonboat uses. A nil fs means that of the operating
// system.
//
// The result is a *vfs.ErrorFS that injects no errors. Dragonboat recovers from the panics of its
// step workers only if its file system has that type.
func newEngineFS(fs FS, f *failure) FS {
	return vfs.Wrap(engineFS{FS: cmp.Or(fs, vfs.Default), failure: f}, noInjection{})
}

type noInjection struct{}

func (noInjection) MaybeError(vfs.Op) error { return nil }

// engineFS covers the places where Dragonboat reacts to a file with a bare panic, which no logger
// sees: the creation and removal of a directory, and the reading of a snapshot.
type engineFS struct {
	vfs.FS
	failure *failure
}

// RemoveAll fails the Node instead of returning an error.
//
// It removes nothing once the Node has failed. Dragonboat may then believe that the log records a
// new snapshot, and would remove the one that the log still refers to.
func (e engineFS) RemoveAll(name string) error {
	if e.failure.err() == nil {
		e.failure.set(e.FS.RemoveAll(name))
	}
	return nil
}

// OpenDir and the methods of its result fail the Node instead of returning an error. Dragonboat
// opens a directory to sync it, or to learn whether it exists.
//
// It opens a directory of snapshots only after it has created it. If another program has deleted
// that since, Dragonboat must not learn it: it would panic when it saves or removes a snapshot.
func (e engineFS) OpenDir(name string) (vfs.File, error) {
	dir, err := e.FS.OpenDir(name)
	mustExist := strings.HasPrefix(e.PathBase(name), snapshotDirPrefix)
	if errors.Is(err, os.ErrNotExist) && !mustExist && e.failure.err() == nil {
		return nil, err
	}
	if err != nil {
		e.failure.set(err)
		return vfs.NewMem().OpenDir("/")
	}
	return engineDir{File: dir, failure: e.failure}, nil
}

type engineDir struct {
	vfs.File
	failure *failure
}

func (d engineDir) Sync() error {
	d.failure.set(d.File.Sync())
	return nil
}

func (d engineDir) Close() error {
	d.failure.set(d.File.Close())
	return nil
}

func (d engineDir) Stat() (os.FileInfo, error) {
	info, err := d.File.Stat()
	if err == nil && !info.IsDir() {
		err = fmt.Errorf("%w: %s is not a directory", raftdir.ErrCorrupt, info.Name())
	}
	if err != nil {
		d.failure.set(err)
		return vfs.NewMem().Stat("/")
	}
	return info, nil
}

// Parts of Dragonboat's file names.
const (
	snapshotDirPrefix = "snapshot-"  // of a directory that holds snapshots
	snapshotSuffix    = ".gbsnap"    // of a snapshot file
	receivingSuffix   = ".receiving" // of the directory in which a snapshot is received
)

// Open returns a snapshotFile for a snapshot.
func (e engineFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	if strings.HasSuffix(name, snapshotSuffix) {
		return &snapshotFile{fs: e, name: name}, nil
	}
	return e.FS.Open(name, opts...)
}

// snapshotFile is a snapshot that Dragonboat has opened for reading. A goroutine that sends the
// snapshot calls only ReadAt. A snapshot worker that loads it calls Read, and then also Stat.
type snapshotFile struct {
	vfs.File // a verified copy in memory; set by the first Read
	fs       engineFS
	name     string
}

// ReadAt returns zeros instead of an error. Dragonboat would panic, on a goroutine that stopWorker
// cannot attribute to a Node. The zeros make the receiver reject the snapshot, and
// outgoingSnapshot.finish then examines the file.
func (f *snapshotFile) ReadAt(p []byte, offset int64) (int, error) {
	clear(p)
	if file, err := f.fs.FS.Open(f.name); err == nil {
		_, _ = file.ReadAt(p, offset)
		_ = file.Close()
	}
	return len(p), nil
}

// Read returns only verified bytes. Dragonboat passes an error to Panicf, but reacts to a damaged
// block with a bare panic.
func (f *snapshotFile) Read(p []byte) (int, error) {
	if f.File == nil {
		snapshot, err := raftdir.ReadSnapshot(f.fs.FS, f.name)
		if err != nil {
			f.fs.failure.set(err)
			return 0, err
		}
		f.File = vfs.NewMemFile(snapshot.Bytes)
	}
	return f.File.Read(p)
}

func (f *snapshotFile) Close() error { return nil }

// errInvalidSnapshot means that a received snapshot cannot be installed. It fails only the
// transfer.
var errInvalidSnapshot = errors.New("raftnode: invalid snapshot")

// Rename verifies a received snapshot. Dragonboat renames its directory when the last chunk is on
// the disk, and then has Raft replace the log with it. It is too late to refuse the snapshot when
// the state machine reads it.
func (e engineFS) Rename(from, to string) error {
	if strings.HasSuffix(from, receivingSuffix) {
		err := e.verifyReceived(from)
		if errors.Is(err, raftdir.ErrCorrupt) {
			return fmt.Errorf("%w: %w", errInvalidSnapshot, err)
		}
		if err != nil {
			return err
		}
	}
	return e.FS.Rename(from, to)
}

func (e engineFS) verifyReceived(dir string) error {
	names, err := e.List(dir)
	if err != nil {
		return err
	}
	for _, name := range names {
		if strings.HasSuffix(name, snapshotSuffix) {
			_, err := raftdir.ReadSnapshot(e.FS, e.PathJoin(dir, name))
			return err
		}
	}
	return fmt.Errorf("%w: %s has no snapshot file", raftdir.ErrCorrupt, dir)
}
