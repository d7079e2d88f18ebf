package pebbleutil

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Verify reads all of the closed database in dir without changing it, and reports whether there is
// one. Pebble checks a block of a table only when it needs the block, which may be in a compaction
// long after Open. If the files are intact, Verify calls read with the read-only database.
//
// If the file system returns an error, so does Verify; see also [IsLocked]. If the file system
// works but a file is missing or damaged, the error wraps corrupt. The caller must have checked
// the format version, and have written the database through [RecordSyncs]. Nothing is left running.
func Verify(fsys vfs.FS, dir string, corrupt error, read func(*pebble.DB) error) (exists bool, err error) {
	// Pebble reports many kinds of damage with plain errors, and flattens some I/O errors to text.
	// So only a failure of the file system distinguishes the two.
	observed := observedFS{fsys, NewLatch()}
	err = CatchPanic(func() (err error) {
		exists, err = verify(observed, dir, read)
		return err
	})
	if err == nil {
		return exists, nil
	}
	if failure := observed.failure.Err(); failure != nil {
		return false, failure
	}
	return false, fmt.Errorf("%w: %w", corrupt, err)
}

func verify(fsys vfs.FS, dir string, read func(*pebble.DB) error) (exists bool, err error) {
	names, err := fsys.List(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	lock, err := pebble.LockDirectory(dir, fsys)
	if err != nil {
		return false, err
	}
	defer lock.Close()
	if err := verifySynced(fsys, dir); err != nil {
		return false, err
	}

	opts := Options(fsys, 0)
	opts.Lock = lock
	opts.ReadOnly = true
	opts.DisableTableStats = true
	opts.EnsureDefaults()
	db, err := pebble.Open(dir, opts)
	if errors.Is(err, pebble.ErrDBDoesNotExist) {
		// Pebble would create a database here and delete the other files.
		if slices.ContainsFunc(names, holdsData) {
			return false, errors.New("the manifest marker is missing")
		}
		return false, nil
	}
	if err != nil {
		return false, err
	}
	defer db.Close()
	if err := checkSyncedFileExists(fsys, dir); err != nil {
		return false, err
	}
	levels, err := db.SSTables()
	if err != nil {
		return false, err
	}
	for _, table := range slices.Concat(levels...) {
		name := table.BackingSSTNum.String() + tableSuffix
		if err := verifyTable(fsys, fsys.PathJoin(dir, name), opts.MakeReaderOptions()); err != nil {
			return false, fmt.Errorf("%s: %w", name, err)
		}
	}
	return true, read(db)
}

const tableSuffix = ".sst"

func holdsData(name string) bool { return isWAL(name) || strings.HasSuffix(name, tableSuffix) }

func verifyTable(fsys vfs.FS, path string, opts sstable.ReaderOptions) error {
	file, err := fsys.Open(path)
	if err != nil {
		return err
	}
	readable, err := sstable.NewSimpleReadable(file)
	if err != nil {
		return errors.Join(err, file.Close())
	}
	reader, err := sstable.NewReader(context.Background(), readable, opts)
	if err != nil {
		return errors.Join(err, readable.Close())
	}
	defer reader.Close()
	return reader.ValidateBlockChecksums()
}

// observedFS records the first error of the operations that a read-only database uses. A missing
// file and the end of a file do not count.
type observedFS struct {
	vfs.FS
	failure *Latch
}

func (f observedFS) observe(err error) error {
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, io.EOF) {
		f.failure.Set(err)
	}
	return err
}

func (f observedFS) wrap(file vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, f.observe(err)
	}
	return observedFile{file, f}, nil
}

func (f observedFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	return f.wrap(f.FS.Open(name, opts...))
}

func (f observedFS) OpenDir(name string) (vfs.File, error) { return f.wrap(f.FS.OpenDir(name)) }

func (f observedFS) List(name string) ([]string, error) {
	names, err := f.FS.List(name)
	return names, f.observe(err)
}

func (f observedFS) Stat(name string) (vfs.FileInfo, error) {
	info, err := f.FS.Stat(name)
	return info, f.observe(err)
}

func (f observedFS) Lock(name string) (io.Closer, error) {
	lock, err := f.FS.Lock(name)
	return lock, f.observe(err)
}

func (f observedFS) Unwrap() vfs.FS { return f.FS }

type observedFile struct {
	vfs.File
	fsys observedFS
}

func (f observedFile) Read(p []byte) (int, error) {
	n, err := f.File.Read(p)
	return n, f.fsys.observe(err)
}

func (f observedFile) ReadAt(p []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(p, offset)
	return n, f.fsys.observe(err)
}

func (f observedFile) Stat() (vfs.FileInfo, error) {
	info, err := f.File.Stat()
	return info, f.fsys.observe(err)
}

func (f observedFile) Close() error { return f.fsys.observe(f.File.Close()) }
