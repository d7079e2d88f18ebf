package diskstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/palisade-go/palisade/internal/osutil"
	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/internal/privatefs"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
	"github.com/palisade-go/palisade/token/internal/fencetable"
)

var (
	// ErrInUse means that this or another process has the directory open.
	ErrInUse = errors.New("diskstore: directory is in use")
	// ErrFormat means that the directory holds unrelated data or an unsupported
	// version.
	ErrFormat = errors.New("diskstore: unknown format")
	// ErrCorrupt means that a stored record failed validation. Calls that need the
	// record fail until it is repaired.
	ErrCorrupt = errors.New("diskstore: corrupt record")
	// ErrFailed means that a disk error has disabled the store until it is reopened.
	// A Save that returns it may have been applied.
	ErrFailed = errors.New("diskstore: store failed")
	// ErrClosed is returned after Close. Nothing was written.
	ErrClosed = errors.New("diskstore: store is closed")
)

const (
	// DefaultMaxIdempotencyKeys is the default for Config.MaxIdempotencyKeys.
	DefaultMaxIdempotencyKeys = 1000
	// IdempotencyKeysLimit is the maximum for Config.MaxIdempotencyKeys.
	IdempotencyKeysLimit = 1_000_000
)

// Config configures a Store. The zero value is valid.
type Config struct {
	// MaxIdempotencyKeys is the number of idempotency keys retained per resource.
	// The oldest is evicted first, so the number must exceed the requests that can
	// occur between a first attempt and its last retry. Each key uses twice its
	// length, plus its response and about 80 bytes.
	//
	// Zero means DefaultMaxIdempotencyKeys. The maximum is IdempotencyKeysLimit. The
	// value may change between restarts.
	MaxIdempotencyKeys int

	fs vfs.FS // overridden by tests
}

func (c Config) validate() error {
	if c.MaxIdempotencyKeys < 0 || c.MaxIdempotencyKeys > IdempotencyKeysLimit {
		return fmt.Errorf("%w: Config.MaxIdempotencyKeys is %d, want 0 to %d", token.ErrInvalid, c.MaxIdempotencyKeys, IdempotencyKeysLimit)
	}
	return nil
}

func (c Config) maxKeys() uint64 {
	if c.MaxIdempotencyKeys == 0 {
		return DefaultMaxIdempotencyKeys
	}
	return uint64(c.MaxIdempotencyKeys)
}

// Store is a durable httpfence.Store. It is safe for concurrent use if Save calls
// for the same resource are serialized, which httpfence.Guard ensures.
type Store struct {
	dir    string
	max    uint64 // idempotency keys per resource
	db     *pebble.DB
	health *pebbleutil.Health
	table  fencetable.Table

	// mu is read-locked by calls that use the database and locked by closeDB.
	mu sync.RWMutex
	// closeDB closes the database once, in Close or when the store fails.
	closeDB func() error
	closed  atomic.Bool // Close was called
}

var _ httpfence.Store = (*Store)(nil)

// Open opens the store in dir, creating the directory and its parents if
// necessary. A relative dir is resolved once, so a later change of the working
// directory has no effect. Only the owner has access to what the store creates.
//
// It returns ErrInUse, ErrFormat, token.ErrInvalid for an invalid Config, or an
// I/O error. All errors include dir. A failed Open can be retried.
func Open(dir string, cfg Config) (*Store, error) {
	s, err := open(dir, cfg)
	if err != nil {
		return nil, fmt.Errorf("open fence store %s: %w", dir, err)
	}
	return s, nil
}

func open(dir string, cfg Config) (*Store, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	path := dir
	fsys := cfg.fs
	if fsys == nil {
		fsys = privatefs.Pebble
		if err := os.MkdirAll(dir, osutil.PrivateDirMode); err != nil {
			return nil, err
		}
		var err error
		path, err = canonicalPath(dir)
		if err != nil {
			return nil, err
		}
	}
	health := pebbleutil.NewHealth("fence store", path, ErrCorrupt, nil)
	db, err := openPebble(health, fsys)
	if err != nil {
		return nil, err
	}
	s := &Store{dir: dir, max: cfg.maxKeys(), db: db, health: health}
	s.closeDB = sync.OnceValue(func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		return db.Close()
	})
	health.Start(s.closeDB)
	s.table = fencetable.Table{Get: s.get, ErrCorrupt: ErrCorrupt}
	if err := s.do(s.init); err != nil {
		return nil, errors.Join(err, s.closeDB())
	}
	return s, nil
}

// canonicalPath returns the absolute path of dir with symbolic links resolved. Within a process
// Pebble's directory lock compares paths, so two names for one directory would bypass it.
func canonicalPath(dir string) (string, error) {
	path, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	return filepath.EvalSymlinks(path)
}

// init verifies the format record, or writes it if the store is empty. The record
// is the first commit, so a valid store cannot have other keys without it.
func (s *Store) init() error {
	formatKey := []byte{fencetable.KindFormat}
	value, found, err := s.get(formatKey)
	if err != nil {
		return err
	}
	if found {
		return checkFormat(value)
	}
	key, err := pebbleutil.FirstKey(s.db, nil, nil)
	if err != nil {
		return err
	}
	if key != nil {
		return fmt.Errorf("%w: no format record", ErrFormat)
	}
	return s.db.Set(formatKey, formatValue(), pebble.Sync)
}

// Close waits for running calls and unlocks the directory, even if it returns an
// error. It returns the store's failure, if there is one. Later calls return nil. Like Save, it
// blocks while the disk hangs.
func (s *Store) Close() error {
	wasClosed := s.closed.Swap(true)
	closeErr := s.closeDB()
	if err := cmp.Or(s.health.Err(), closeErr); err != nil && !wasClosed {
		return fmt.Errorf("close fence store %s: %w", s.dir, err)
	}
	return nil
}

// do calls fn, which may use the database.
//
// After a failure it returns ErrFailed even for reads. Pebble makes a commit
// visible before it is durable. If the sync then fails, a later Load could return
// a fence or a response that a restart loses.
func (s *Store) do(fn func() error) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed.Load() {
		return ErrClosed
	}
	var err error
	if s.health.Err() == nil {
		err = fn()
	}
	// Pebble reports success for a write that has failed.
	if cause := s.health.Err(); cause != nil {
		return fmt.Errorf("%w: %w", ErrFailed, cause)
	}
	return err
}

// Load implements [httpfence.Store]. It returns ErrClosed, ErrFailed, ErrCorrupt
// or a read error.
func (s *Store) Load(_ context.Context, resource string, id token.IdempotencyKey) (httpfence.ResourceState, error) {
	var state httpfence.ResourceState
	err := s.do(func() (err error) {
		state, err = s.load(resource, id)
		return err
	})
	if err != nil {
		return httpfence.ResourceState{}, err
	}
	return state, nil
}

func (s *Store) load(resource string, id token.IdempotencyKey) (httpfence.ResourceState, error) {
	f, err := s.table.Fence(resource)
	if err != nil {
		return httpfence.ResourceState{}, err
	}
	state := httpfence.ResourceState{Highest: f.Highest}
	if id == "" {
		return state, nil
	}
	state.Record, _, err = s.record(resource, id)
	return state, err
}

// Save implements [httpfence.Store] and blocks for one synced commit. After
// ErrFailed the change may have been applied. After ErrClosed, ErrCorrupt or a
// read error it was not.
func (s *Store) Save(_ context.Context, resource string, change httpfence.Change) error {
	var record *fencetable.Record
	if change.Record != nil {
		encoded := encodeRecord(change.Record)
		record = &encoded
	}
	return s.do(func() error { return s.save(resource, change, record) })
}

// save applies a change, with record in place of change.Record. A nil record deletes the
// idempotency key.
func (s *Store) save(resource string, change httpfence.Change, record *fencetable.Record) error {
	f, err := s.table.Fence(resource)
	if err != nil {
		return err
	}
	batch := s.db.NewBatch()
	defer batch.Close()
	if id := change.IdempotencyKey; id != "" {
		if err := s.updateRecord(batch, resource, &f, id, record); err != nil {
			return err
		}
	}
	if change.Reset || change.Highest > f.Highest {
		f.Highest = change.Highest
	} else if batch.Empty() {
		return nil // nothing changed, so do not create a fence
	}
	if err := s.table.SetFence(batch, resource, f); err != nil {
		return err
	}
	return s.db.Apply(batch, pebble.Sync)
}

// updateRecord sets or deletes a record in batch, evicts records over the limit,
// and updates f.
func (s *Store) updateRecord(
	batch *pebble.Batch, resource string, f *fencetable.Fence, id token.IdempotencyKey, record *fencetable.Record,
) error {
	prev, seq, err := s.record(resource, id)
	if err != nil {
		return err
	}
	if record == nil {
		if prev == nil {
			return nil
		}
		return s.table.DeleteRecord(batch, resource, f, id, seq)
	}
	record.Seq = seq
	if err := s.table.SetRecord(batch, resource, f, id, *record); err != nil {
		return err
	}
	return s.table.Evict(batch, resource, f, s.max)
}

// record returns the record for an idempotency key and its sequence number, or nil
// and zero if there is none.
func (s *Store) record(resource string, id token.IdempotencyKey) (r *httpfence.Record, seq uint64, err error) {
	stored, found, err := s.table.Record(resource, id)
	if err != nil || !found {
		return nil, 0, err
	}
	r, err = decodeRecord(stored)
	if err != nil {
		return nil, 0, fencetable.RecordError(resource, id, err)
	}
	return r, stored.Seq, nil
}

func (s *Store) get(key []byte) (value []byte, found bool, err error) {
	value, found, err = pebbleutil.Get(s.db, key)
	return value, found, pebbleutil.WrapCorruption(err, ErrCorrupt)
}

const memTableBytes = 4 << 20

func openPebble(health *pebbleutil.Health, fsys vfs.FS) (*pebble.DB, error) {
	opts := pebbleutil.Options(fsys, memTableBytes)
	// Corruption fails only the affected read. The default handler would fail the store.
	opts.EventListener.DataCorruption = func(pebble.DataCorruptionInfo) {}
	db, err := pebbleutil.Open(health, opts)
	if pebbleutil.IsLocked(err) {
		return nil, fmt.Errorf("%w: %w", ErrInUse, err)
	}
	return db, err
}
