package diskstore

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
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
	dir string
	max uint64 // idempotency keys per resource
	db  *pebbleutil.MonitoredDB

	// mu is read-locked by calls that use the database and locked by Close.
	mu     sync.RWMutex
	closed bool
}

var _ httpfence.Store = (*Store)(nil)

// Open opens the store in dir, creating the directory and its parents if
// necessary. A relative dir is resolved once, so a later change of the working
// directory has no effect.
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
	path, fsys := dir, cfg.fs
	if fsys == nil {
		fsys = vfs.Default
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return nil, err
		}
		var err error
		if path, err = pebbleutil.CanonicalPath(dir); err != nil {
			return nil, err
		}
	}
	db, err := openPebble(path, fsys)
	if err != nil {
		return nil, err
	}
	s := &Store{dir: dir, max: cfg.maxKeys(), db: db}
	if err := s.do(s.init); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return s, nil
}

// init verifies the format record, or writes it if the store is empty. The record
// is the first commit, so a valid store cannot have other keys without it.
func (s *Store) init() error {
	value, found, err := s.get(formatKey())
	if err != nil {
		return err
	}
	if found {
		return checkFormat(value)
	}
	key, err := pebbleutil.FirstKey(s.db.DB, nil, nil)
	if err != nil {
		return err
	}
	if key != nil {
		return fmt.Errorf("%w: no format record", ErrFormat)
	}
	return s.db.Set(formatKey(), formatValue(), pebble.Sync)
}

// Close waits for running calls and unlocks the directory, even if it returns an
// error. Later calls return nil. If a failed disk also hangs, Close gives up
// after 10 seconds, and the directory stays locked until the disk responds.
func (s *Store) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil
	}
	s.closed = true
	if err := s.db.Close(); err != nil {
		return fmt.Errorf("close fence store %s: %w", s.dir, err)
	}
	return nil
}

// do calls fn, which may use the database. After a failure it returns ErrFailed
// even for reads, because Pebble makes a commit visible before it is durable.
func (s *Store) do(fn func() error) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed {
		return ErrClosed
	}
	err := s.db.Do(fn)
	if cause := s.db.Failure(); err != nil && cause != nil {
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

func (s *Store) load(resource string, id token.IdempotencyKey) (state httpfence.ResourceState, err error) {
	f, err := s.fence(resource)
	if err != nil {
		return state, err
	}
	state.Highest = f.highest
	if id == "" {
		return state, nil
	}
	rec, found, err := s.record(resource, id)
	if found {
		state.Record = &rec.Record
	}
	return state, err
}

// Save implements [httpfence.Store] and blocks for one synced commit. After
// ErrFailed the change may have been applied. After ErrClosed, ErrCorrupt or a
// read error it was not.
func (s *Store) Save(_ context.Context, resource string, change httpfence.Change) error {
	// Encode first: after a failure, save may still be running while the caller
	// reuses change.Record.
	var encoded []byte
	if change.Record != nil {
		encoded = record{Record: *change.Record}.encode()
	}
	return s.do(func() error { return s.save(resource, change.Highest, change.IdempotencyKey, encoded) })
}

// save applies a change. A nil encoded record deletes the idempotency key.
func (s *Store) save(resource string, highest token.Token, id token.IdempotencyKey, encoded []byte) error {
	f, err := s.fence(resource)
	if err != nil {
		return err
	}
	batch := s.db.NewBatch()
	defer batch.Close()
	prev := f
	if id != "" {
		if f, err = s.updateRecord(batch, f, resource, id, encoded); err != nil {
			return err
		}
	}
	f.highest = max(f.highest, highest)
	if batch.Empty() && f == prev {
		return nil // nothing changed, so do not create a fence
	}
	if err := put(batch, fenceKey(resource), f.encode()); err != nil {
		return err
	}
	return s.db.Apply(batch, pebble.Sync)
}

// updateRecord sets or deletes a record in batch, evicts records over the limit,
// and returns the updated fence.
func (s *Store) updateRecord(batch *pebble.Batch, f fence, resource string, id token.IdempotencyKey, encoded []byte) (fence, error) {
	prev, found, err := s.record(resource, id)
	if err != nil {
		return f, err
	}
	if encoded == nil {
		if !found {
			return f, nil
		}
		if prev.seq == f.next-1 {
			// Reuse the sequence number, so that repeated failed attempts do not evict
			// completed requests.
			f.next--
		}
		return f, deleteRecord(batch, resource, id, prev.seq)
	}
	seq := prev.seq
	if !found {
		seq = f.next
		f.next++
		if err := batch.Set(seqKey(resource, seq), []byte(id), nil); err != nil {
			return f, err
		}
	}
	if err := put(batch, recordKey(resource, id), setSeq(encoded, seq)); err != nil {
		return f, err
	}
	for ; f.next-f.first > s.max; f.first++ {
		oldest, found, err := s.get(seqKey(resource, f.first))
		if err != nil {
			return f, err
		}
		if found {
			if err := deleteRecord(batch, resource, token.IdempotencyKey(oldest), f.first); err != nil {
				return f, err
			}
		}
	}
	return f, nil
}

// deleteRecord deletes a record and its index entry.
func deleteRecord(batch *pebble.Batch, resource string, id token.IdempotencyKey, seq uint64) error {
	if err := batch.Delete(recordKey(resource, id), nil); err != nil {
		return err
	}
	return batch.Delete(seqKey(resource, seq), nil)
}

// fence reads a resource's fence. An unknown resource has an empty one.
func (s *Store) fence(resource string) (fence, error) {
	value, found, err := s.getVerified(fenceKey(resource))
	if err != nil {
		return fence{}, fmt.Errorf("fence of %.64q: %w", resource, err)
	}
	if !found {
		return fence{first: firstSeq, next: firstSeq}, nil
	}
	f, err := decodeFence(value)
	if err != nil {
		return fence{}, fmt.Errorf("fence of %.64q: %w", resource, err)
	}
	return f, nil
}

func (s *Store) record(resource string, id token.IdempotencyKey) (record, bool, error) {
	value, found, err := s.getVerified(recordKey(resource, id))
	if err == nil && !found {
		return record{}, false, nil
	}
	var r record
	if err == nil {
		r, err = decodeRecord(value)
	}
	if err != nil {
		return record{}, false, fmt.Errorf("idempotency key %.64q of %.64q: %w", id, resource, err)
	}
	return r, true, nil
}

// getVerified reads a value, and verifies and strips its checksum.
func (s *Store) getVerified(key []byte) (value []byte, found bool, err error) {
	if value, found, err = s.get(key); err != nil || !found {
		return nil, false, err
	}
	value, err = pebbleutil.VerifyChecksum(key, value, ErrCorrupt)
	return value, true, err
}

func (s *Store) get(key []byte) (value []byte, found bool, err error) {
	value, found, err = pebbleutil.Get(s.db.DB, key)
	return value, found, pebbleutil.WrapCorruption(err, ErrCorrupt)
}

// put adds a checksummed value to batch.
func put(batch *pebble.Batch, key, value []byte) error {
	return batch.Set(key, pebbleutil.AppendChecksum(key, value), nil)
}

const memTableBytes = 4 << 20

func openPebble(dir string, fsys vfs.FS) (*pebbleutil.MonitoredDB, error) {
	opts := pebbleutil.Options(fsys, memTableBytes)
	// Corruption fails only the affected read. The default handler would fail the store.
	opts.EventListener = &pebble.EventListener{DataCorruption: func(pebble.DataCorruptionInfo) {}}
	db, err := pebbleutil.OpenMonitored(dir, opts)
	if pebbleutil.IsLocked(err) {
		return nil, fmt.Errorf("%w: %w", ErrInUse, err)
	}
	return db, err
}
