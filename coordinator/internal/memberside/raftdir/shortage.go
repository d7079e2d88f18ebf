package raftdir

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/time/rate"

	"github.com/palisade-go/palisade/internal/osutil"
	"github.com/palisade-go/palisade/internal/pebbleutil"
)

// This file makes storage wait while the process lacks file descriptors, kernel memory or
// disk space. The application can cause such a shortage, and an error would stop the replicas.
//
// Only operations with a known outcome are repeated. A failed sync stays fatal: the kernel may
// have discarded the unwritten data, and a second sync would then succeed without it.

const (
	retryInterval = 20 * time.Millisecond
	warnInterval  = 10 * time.Second
)

// A ShortageWaiter repeats operations that fail because of a shortage. It is safe for concurrent
// use.
type ShortageWaiter struct {
	log     *slog.Logger
	warn    rate.Sometimes
	enabled atomic.Bool
}

// NewShortageWaiter returns a ShortageWaiter that passes on all errors until Enable is called. A
// node that meets a shortage while it starts thus fails with the cause, instead of hanging. The
// logger must not block.
func NewShortageWaiter(log *slog.Logger) *ShortageWaiter {
	return &ShortageWaiter{log: log, warn: rate.Sometimes{Interval: warnInterval}}
}

// Enable makes later operations wait.
func (w *ShortageWaiter) Enable() { w.enabled.Store(true) }

func (w *ShortageWaiter) waitsFor(err error) bool {
	return err != nil && w.enabled.Load() && osutil.IsShortage(err)
}

// Do calls fn until it does not fail because of a shortage.
func (w *ShortageWaiter) Do(fn func() error) error { return w.DoContext(context.Background(), fn) }

// DoContext is like Do, but returns the last error of fn once ctx is done.
func (w *ShortageWaiter) DoContext(ctx context.Context, fn func() error) error {
	for {
		err := fn()
		if !w.waitsFor(err) || ctx.Err() != nil {
			return err
		}
		// Formatting Pebble's error itself would add a stack trace.
		w.warn.Do(func() { w.log.Warn("storage is waiting for an operating system resource", "cause", err.Error()) })
		time.Sleep(retryInterval)
	}
}

// RetryOnShortage is like ShortageWaiter.Do for a function with a result.
func RetryOnShortage[T any](w *ShortageWaiter, fn func() (T, error)) (result T, err error) {
	err = w.Do(func() (err error) {
		result, err = fn()
		return err
	})
	return result, err
}

// Write writes all of p. It continues after a partial write.
func (w *ShortageWaiter) Write(to io.Writer, p []byte) (written int, err error) {
	return RetryOnShortage(w, func() (int, error) {
		n, err := to.Write(p[written:])
		written += n
		return written, err
	})
}

// PebbleFS returns fs, made to wait. A nil fs means the operating system's file system.
func (w *ShortageWaiter) PebbleFS(fs vfs.FS) vfs.FS {
	return waitingPebbleFS{cmp.Or(fs, pebbleutil.PrivateFS), w}
}

type waitingPebbleFS struct {
	vfs.FS
	w *ShortageWaiter
}

type waitingPebbleFile struct {
	vfs.File
	w *ShortageWaiter
}

func (f waitingPebbleFile) Write(p []byte) (int, error) { return f.w.Write(f.File, p) }

func (f waitingPebbleFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := RetryOnShortage(f.w, func() (vfs.File, error) { return f.FS.Create(name, category) })
	if err != nil {
		return nil, err
	}
	return waitingPebbleFile{file, f.w}, nil
}

func (f waitingPebbleFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	return RetryOnShortage(f.w, func() (vfs.File, error) { return f.FS.Open(name, opts...) })
}

func (f waitingPebbleFS) OpenDir(name string) (vfs.File, error) {
	return RetryOnShortage(f.w, func() (vfs.File, error) { return f.FS.OpenDir(name) })
}

func (f waitingPebbleFS) List(name string) ([]string, error) {
	return RetryOnShortage(f.w, func() ([]string, error) { return f.FS.List(name) })
}

func (f waitingPebbleFS) Rename(from, to string) error {
	return f.w.Do(func() error { return f.FS.Rename(from, to) })
}

// ReuseForWrite repeats its two steps separately, because the rename can succeed only once.
func (f waitingPebbleFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if err := f.Rename(from, to); err != nil {
		return nil, err
	}
	file, err := RetryOnShortage(f.w, func() (vfs.File, error) { return f.OpenReadWrite(to, category) })
	if err != nil {
		return nil, err
	}
	return waitingPebbleFile{file, f.w}, nil
}

func (f waitingPebbleFS) Unwrap() vfs.FS { return f.FS }
