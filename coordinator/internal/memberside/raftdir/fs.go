package raftdir

import (
	"cmp"
	"io"
	"os"

	"github.com/lni/vfs"

	"github.com/palisade-go/palisade/internal/osutil"
)

// NewFS returns the file system for Dragonboat's own files. Only the owner has access to what it
// creates, whatever the umask. An operation that fails for lack of disk space, file descriptors or
// kernel memory is repeated; see [ShortageWaiter]. fs must use the operating system's file system,
// and nil means just that.
func NewFS(fs vfs.FS, w *ShortageWaiter) vfs.FS { return waitingFS{cmp.Or(fs, vfs.Default), w} }

type waitingFS struct {
	vfs.FS
	w *ShortageWaiter
}

type waitingFile struct {
	vfs.File
	w *ShortageWaiter
}

func (f waitingFile) Write(p []byte) (int, error) { return f.w.Write(f.File, p) }

func (f waitingFS) Create(name string) (vfs.File, error) {
	file, err := RetryOnShortage(f.w, func() (vfs.File, error) {
		if err := osutil.CreatePrivate(name); err != nil {
			return nil, err
		}
		return f.FS.Create(name) // truncates the file, which keeps its mode
	})
	if err != nil {
		return nil, err
	}
	return waitingFile{file, f.w}, nil
}

func (f waitingFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	return RetryOnShortage(f.w, func() (vfs.File, error) { return f.FS.Open(name, opts...) })
}

func (f waitingFS) OpenDir(name string) (vfs.File, error) {
	return RetryOnShortage(f.w, func() (vfs.File, error) { return f.FS.OpenDir(name) })
}

func (f waitingFS) List(name string) ([]string, error) {
	return RetryOnShortage(f.w, func() ([]string, error) { return f.FS.List(name) })
}

// Lock must wait here, because Dragonboat reports any failure as a locked directory.
func (f waitingFS) Lock(name string) (io.Closer, error) {
	return RetryOnShortage(f.w, func() (io.Closer, error) { return osutil.LockPrivate(name, f.FS.Lock) })
}

func (f waitingFS) Rename(from, to string) error {
	return f.w.Do(func() error { return f.FS.Rename(from, to) })
}

func (f waitingFS) MkdirAll(name string, _ os.FileMode) error {
	return f.w.Do(func() error { return f.FS.MkdirAll(name, osutil.PrivateDirMode) })
}

func (f waitingFS) RemoveAll(name string) error {
	return f.w.Do(func() error { return f.FS.RemoveAll(name) })
}

func (f waitingFS) OpenForAppend(name string) (vfs.File, error) {
	file, err := RetryOnShortage(f.w, func() (vfs.File, error) { return f.FS.OpenForAppend(name) })
	if err != nil {
		return nil, err
	}
	return waitingFile{file, f.w}, nil
}
