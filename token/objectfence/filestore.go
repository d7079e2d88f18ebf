package objectfence

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/gofrs/flock"

	"github.com/palisade-go/palisade/internal/osutil"
)

// These names cannot collide with objects, which never start with a dot.
const (
	lockFile = ".lock"
	tempFile = ".next"
)

// FileStore is a [Store] that keeps one file per object in a local directory.
// Multiple processes of one user may share the directory; other users cannot read the
// files. ETags are content hashes.
//
// PutIf takes an flock, writes a temporary file and renames it. Reads and uploads
// take no lock. Do not use a network file system unless it provides a shared flock
// and atomic renames.
type FileStore struct {
	dir  string
	disk disk
}

// OpenFileStore opens a store in an existing directory and creates its lock file.
// A relative dir is resolved once, so a later change of the working directory has no
// effect. It returns [errors.ErrUnsupported] on systems without file locks.
func OpenFileStore(dir string) (*FileStore, error) {
	info, err := os.Stat(dir)
	if err != nil {
		return nil, fmt.Errorf("objectfence: %w", err)
	}
	if !info.IsDir() {
		return nil, fmt.Errorf("objectfence: %s is not a directory", dir)
	}
	dir, err = filepath.Abs(dir)
	if err != nil {
		return nil, fmt.Errorf("objectfence: %w", err)
	}
	s := &FileStore{dir: dir, disk: osDisk{dir}}
	unlock, locked, err := s.disk.lock()
	if err != nil {
		return nil, s.wrapError("lock", err)
	}
	if locked {
		if err := unlock(); err != nil {
			return nil, s.wrapError("unlock", err)
		}
	}
	return s, nil
}

// Get implements [Store]. It syncs the directory before it returns. A writer may
// have renamed the file into place but not synced the directory yet. If Get returned
// that content and the power then failed, the caller would have seen a write that no
// longer exists.
func (s *FileStore) Get(ctx context.Context, name Name) (Object, error) {
	if err := name.Validate(); err != nil {
		return Object{}, err
	}
	if ctx.Err() != nil {
		return Object{}, contextError(ctx)
	}
	body, err := s.disk.read(string(name))
	if errors.Is(err, fs.ErrNotExist) {
		return Object{}, s.notFound(name)
	}
	if err != nil {
		return Object{}, s.wrapError("read", err)
	}
	if err := s.disk.syncDir(); err != nil {
		return Object{}, s.wrapError("sync", err)
	}
	return Object{Body: body, ETag: fileETag(body)}, nil
}

// notFound returns ErrNotFound, unless the directory itself is missing.
func (s *FileStore) notFound(name Name) error {
	if err := s.disk.statDir(); err != nil {
		return s.wrapError("read", err)
	}
	return fmt.Errorf("%w: %s in %s", ErrNotFound, name, s.dir)
}

// Open implements [Store].
func (s *FileStore) Open(ctx context.Context, name Name) (io.ReadCloser, error) {
	if err := name.Validate(); err != nil {
		return nil, err
	}
	if ctx.Err() != nil {
		return nil, contextError(ctx)
	}
	file, err := os.Open(filepath.Join(s.dir, string(name)))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, s.notFound(name)
	}
	if err != nil {
		return nil, s.wrapError("open", err)
	}
	return struct {
		io.Reader
		io.Closer
	}{contextReader{ctx, file}, file}, nil
}

// Upload implements [Store]. It syncs the file and the directory. It writes the
// file in place, so that List finds any partial file left by a crash.
func (s *FileStore) Upload(ctx context.Context, name Name, body io.Reader) error {
	if err := name.Validate(); err != nil {
		return err
	}
	if err := s.writeFile(string(name), contextReader{ctx, body}); err != nil {
		return errors.Join(err, s.wrapError("remove", s.disk.remove(string(name))))
	}
	return s.wrapError("sync", s.disk.syncDir())
}

// contextReader fails once its context is done.
type contextReader struct {
	ctx context.Context
	r   io.Reader
}

func (r contextReader) Read(p []byte) (int, error) {
	if r.ctx.Err() != nil {
		return 0, contextError(r.ctx)
	}
	return r.r.Read(p)
}

// PutIf implements [Store]. It syncs the file and the directory. The context
// cancels only the wait for the directory lock.
func (s *FileStore) PutIf(ctx context.Context, name Name, body []byte, match ETag) (etag ETag, err error) {
	if err := name.Validate(); err != nil {
		return Absent, err
	}
	if len(body) > MaxObjectBytes {
		return Absent, fmt.Errorf("%w: %d bytes exceeds the limit of %d", ErrTooLarge, len(body), MaxObjectBytes)
	}
	err = s.withLock(ctx, func() error { return s.replace(string(name), body, match) })
	if err != nil {
		return Absent, err
	}
	return fileETag(body), nil
}

// replace atomically writes a file if its current ETag equals match. The caller
// must hold the directory lock.
func (s *FileStore) replace(name string, body []byte, match ETag) error {
	current := Absent
	old, err := s.disk.read(name)
	switch {
	case err == nil:
		current = fileETag(old)
	case !errors.Is(err, fs.ErrNotExist):
		return s.wrapError("read", err)
	}
	if current != match {
		return fmt.Errorf("%w: %s in %s", ErrPreconditionFailed, name, s.dir)
	}
	return s.wrapError("replace", s.disk.replace(name, body))
}

// writeFile creates or truncates a file, writes body and syncs the file.
func (s *FileStore) writeFile(name string, body io.Reader) error {
	if err := s.disk.create(name); err != nil {
		return s.wrapError("create", err)
	}
	if err := s.disk.write(name, body); err != nil {
		return s.wrapError("write", err)
	}
	return s.wrapError("sync", s.disk.sync(name))
}

// Remove implements [Store]. It waits for the directory lock like PutIf.
func (s *FileStore) Remove(ctx context.Context, name Name) error {
	if err := name.Validate(); err != nil {
		return err
	}
	return s.withLock(ctx, func() error {
		if err := s.disk.remove(string(name)); err != nil {
			return s.wrapError("remove", err)
		}
		return s.wrapError("sync", s.disk.syncDir())
	})
}

// List implements [Store].
func (s *FileStore) List(ctx context.Context, prefix Name) ([]Name, error) {
	if ctx.Err() != nil {
		return nil, contextError(ctx)
	}
	files, err := s.disk.list()
	if err != nil {
		return nil, s.wrapError("list", err)
	}
	var names []Name
	for _, file := range files {
		name := Name(file)
		if strings.HasPrefix(file, string(prefix)) && name.Validate() == nil {
			names = append(names, name)
		}
	}
	return names, nil
}

// withLock runs fn while holding the directory lock.
func (s *FileStore) withLock(ctx context.Context, fn func() error) (err error) {
	for try := 0; ; try++ {
		if ctx.Err() != nil {
			return contextError(ctx)
		}
		unlock, locked, err := s.disk.lock()
		if err != nil {
			return s.wrapError("lock", err)
		}
		if locked {
			// An unlock error does not affect the result of fn. The kernel releases
			// the lock when the process exits.
			defer func() { _ = unlock() }()
			return fn()
		}
		if err := backoff(ctx, try); err != nil {
			return err
		}
	}
}

func (s *FileStore) wrapError(op string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("objectfence: %s in %s: %w", op, s.dir, err)
}

func fileETag(body []byte) ETag {
	sum := sha256.Sum256(body)
	return ETag(`"` + hex.EncodeToString(sum[:]) + `"`)
}

// disk splits a FileStore's I/O into steps at which tests can inject faults.
// Names are relative to the store's directory.
type disk interface {
	// lock tries to take the directory's exclusive lock without blocking.
	lock() (unlock func() error, locked bool, err error)
	// read returns a file's content, fs.ErrNotExist or ErrTooLarge.
	read(name string) ([]byte, error)
	// create creates or truncates a file.
	create(name string) error
	write(name string, body io.Reader) error
	sync(name string) error
	// replace writes a file atomically and durably. The caller must hold the lock.
	replace(name string, body []byte) error
	// syncDir makes new files, renames and removals durable.
	syncDir() error
	// statDir returns an error if the directory does not exist.
	statDir() error
	remove(name string) error
	list() ([]string, error)
}

type osDisk struct{ dir string }

func (d osDisk) path(name string) string { return filepath.Join(d.dir, name) }

// lock opens the lock file on every call, so that it also excludes other
// goroutines in this process.
func (d osDisk) lock() (unlock func() error, locked bool, err error) {
	l := flock.New(d.path(lockFile), flock.SetFlag(os.O_CREATE|os.O_RDWR), flock.SetPermissions(osutil.PrivateFileMode))
	locked, err = l.TryLock()
	return l.Unlock, locked, err
}

func (d osDisk) read(name string) (body []byte, err error) {
	var file *os.File
	err = osutil.RetryIfBusy(func() (err error) {
		file, err = os.Open(d.path(name))
		return err
	})
	if err != nil {
		return nil, err
	}
	defer file.Close()
	body, err = io.ReadAll(io.LimitReader(file, MaxObjectBytes+1))
	if err != nil {
		return nil, err
	}
	if len(body) > MaxObjectBytes {
		return nil, ErrTooLarge
	}
	return body, nil
}

// openEmpty creates or truncates a file and opens it for writing.
func (d osDisk) openEmpty(name string) (*os.File, error) {
	return os.OpenFile(d.path(name), os.O_CREATE|os.O_TRUNC|os.O_WRONLY, osutil.PrivateFileMode)
}

func (d osDisk) create(name string) error {
	file, err := d.openEmpty(name)
	if err != nil {
		return err
	}
	return file.Close()
}

func (d osDisk) write(name string, body io.Reader) error {
	return d.open(name, func(file *os.File) error {
		_, err := io.Copy(file, body)
		return err
	})
}

func (d osDisk) sync(name string) error { return d.open(name, osutil.Sync) }

func (d osDisk) open(name string, do func(*os.File) error) error {
	file, err := os.OpenFile(d.path(name), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	return errors.Join(do(file), file.Close())
}

func (d osDisk) replace(name string, body []byte) error {
	// The lock allows one writer, so one temporary name suffices. This also
	// overwrites anything left by a crashed writer.
	temp, err := d.openEmpty(tempFile)
	if err != nil {
		return err
	}
	return osutil.ReplaceFile(d.path(name), body, temp)
}

func (d osDisk) syncDir() error { return osutil.SyncDir(d.dir) }

func (d osDisk) statDir() error {
	_, err := os.Stat(d.dir)
	return err
}

func (d osDisk) remove(name string) error {
	if err := osutil.RetryIfBusy(func() error { return os.Remove(d.path(name)) }); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func (d osDisk) list() ([]string, error) {
	entries, err := os.ReadDir(d.dir)
	if err != nil {
		return nil, err
	}
	var names []string
	for _, entry := range entries {
		if entry.Type().IsRegular() {
			names = append(names, entry.Name())
		}
	}
	return names, nil
}
