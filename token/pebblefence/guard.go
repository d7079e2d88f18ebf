package pebblefence

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/internal/fencetable"
	"github.com/palisade-go/palisade/token/internal/keymutex"
	"github.com/palisade-go/palisade/token/internal/validate"
)

var (
	// ErrBatch means that a write function touched keys under the guard's prefix, or
	// left its batch closed or malformed. Nothing was written.
	ErrBatch = errors.New("pebblefence: invalid batch")
	// ErrCommitted means that a write function committed the batch itself. Its data
	// was written, but the fence and idempotency key were not.
	ErrCommitted = errors.New("pebblefence: batch committed by write function")
	// ErrTooLarge means that a write function returned more than MaxValueBytes.
	// Nothing was written.
	ErrTooLarge = errors.New("pebblefence: value too large")
	// ErrReplaced means that a newer Guard exists for the same database and prefix.
	// Nothing was written, and the error is permanent.
	ErrReplaced = errors.New("pebblefence: replaced by a newer guard")
	// ErrFailed means that an earlier commit failed, so memory and disk may differ.
	// Nothing was written. The database must be reopened.
	ErrFailed = errors.New("pebblefence: guard failed")
	// ErrFormat means that the prefix holds unrelated data or an unsupported
	// version.
	ErrFormat = errors.New("pebblefence: unknown format")
	// ErrCorrupt means that a stored record failed validation. Nothing was written.
	// Writes that need the record fail until it is repaired, because guessing a
	// fence could admit a stale writer.
	ErrCorrupt = errors.New("pebblefence: corrupt record")
)

const (
	// MaxPrefixBytes is the maximum length of Config.Prefix.
	MaxPrefixBytes = 255
	// DefaultMaxIdempotencyKeys is the default for Config.MaxIdempotencyKeys.
	DefaultMaxIdempotencyKeys = 1000
	// IdempotencyKeysLimit is the maximum for Config.MaxIdempotencyKeys.
	IdempotencyKeysLimit = 1_000_000
	// MaxValueBytes is the maximum length of the value that a write function
	// returns. One value is stored per idempotency key, so return a reference to
	// large data instead of the data itself.
	MaxValueBytes = 64 << 10
)

// Config configures a Guard.
type Config struct {
	// DB holds both the data and the fences. It must have its write-ahead log
	// enabled and use pebble.DefaultComparer. Required.
	DB *pebble.DB
	// Prefix is the key prefix reserved for the guard, 1 to MaxPrefixBytes long. It
	// must not overlap application keys or another guard's prefix. It must stay the
	// same across restarts, or the guard starts with no fences. Required.
	Prefix []byte
	// MaxIdempotencyKeys is the number of idempotency keys retained per resource.
	// The oldest is evicted first, so the number must exceed the writes that can
	// occur between a first attempt and its last retry. Each key uses twice its
	// length, plus its receipt's value and about 60 bytes.
	//
	// Zero means DefaultMaxIdempotencyKeys. The maximum is IdempotencyKeysLimit.
	MaxIdempotencyKeys int
}

// validate reports all invalid fields.
func (c Config) validate() error {
	var problems []error
	report := func(format string, args ...any) {
		problems = append(problems, fmt.Errorf("%w: "+format, append([]any{token.ErrInvalid}, args...)...))
	}
	if c.DB == nil {
		report("DB is nil")
	}
	if len(c.Prefix) == 0 || len(c.Prefix) > MaxPrefixBytes {
		report("Prefix has %d bytes, want 1 to %d", len(c.Prefix), MaxPrefixBytes)
	}
	if c.MaxIdempotencyKeys < 0 || c.MaxIdempotencyKeys > IdempotencyKeysLimit {
		report("MaxIdempotencyKeys is %d, want 0 to %d", c.MaxIdempotencyKeys, IdempotencyKeysLimit)
	}
	return errors.Join(problems...)
}

func (c Config) maxKeys() uint64 {
	if c.MaxIdempotencyKeys == 0 {
		return DefaultMaxIdempotencyKeys
	}
	return uint64(c.MaxIdempotencyKeys)
}

// Guard fences writes to resources stored in a Pebble database. It is safe for
// concurrent use. Calls for the same resource are serialized.
type Guard struct {
	keys    keyspace
	table   fencetable.Table
	store   *store
	maxKeys uint64
	// id is random and stored in the database, where a newer Guard overwrites it.
	id    []byte
	locks keymutex.Map
}

// New returns a guard for the configured database and prefix. It blocks for one
// synced commit.
//
// Use one Guard per database and prefix, because its in-memory locks make the
// token check and the write atomic. New makes any earlier Guard fail with
// ErrReplaced, possibly even if New itself fails. A call already running on the
// earlier Guard may still commit.
//
// New returns token.ErrInvalid for an invalid Config, ErrFormat, or a Pebble
// error if the database is closed, is read-only or has no write-ahead log.
func New(config Config) (*Guard, error) {
	if err := config.validate(); err != nil {
		return nil, err
	}
	g := &Guard{
		keys:    newKeyspace(config.Prefix),
		store:   newStore(config.DB),
		maxKeys: config.maxKeys(),
		id:      make([]byte, guardBytes),
	}
	g.table = fencetable.Table{Prefix: g.keys.prefix, Get: g.store.get, ErrCorrupt: ErrCorrupt}
	// The ID is random, not a stored counter. Two concurrent calls of New could read
	// the same counter and choose the same ID. Neither guard would then see that it
	// was replaced, and both would write without sharing their locks.
	if _, err := rand.Read(g.id); err != nil {
		return nil, fmt.Errorf("pebblefence: %w", err)
	}
	formatKey := g.table.Key(fencetable.KindFormat)
	format, found, err := g.store.get(formatKey)
	if err != nil {
		return nil, err
	}
	if !found {
		format = pebbleutil.FormatRecord(formatMagic, formatVersion)
	}
	if err := pebbleutil.CheckFormatRecord(format, formatMagic, formatVersion, ErrFormat); err != nil {
		return nil, err
	}
	batch := config.DB.NewBatch()
	if err := batch.Set(formatKey, format, nil); err != nil {
		return nil, fmt.Errorf("pebblefence: %w", err)
	}
	if err := batch.Set(g.table.Key(kindGuard), g.id, nil); err != nil {
		return nil, fmt.Errorf("pebblefence: %w", err)
	}
	if err := g.store.commit(batch); err != nil {
		return nil, err
	}
	return g, nil
}

// Accept durably raises the resource's fence to w.Token without writing data. A
// new lock holder calls it before reading, to fence off earlier holders.
//
// It returns *token.StaleError if w.Token is below the fence, and
// token.ErrInvalid if w is invalid or has an idempotency key. Otherwise it blocks
// and fails like [Guard.Do].
func (g *Guard) Accept(ctx context.Context, w token.Write) error {
	if err := w.Validate(); err != nil {
		return err
	}
	if w.IdempotencyKey != "" {
		return fmt.Errorf("%w: Accept does not take an idempotency key, got %.64q",
			token.ErrInvalid, string(w.IdempotencyKey))
	}
	return g.withFence(ctx, w.Resource, func(f fencetable.Fence) error {
		if err := w.CheckFence(f.Highest); err != nil {
			return err
		}
		return g.raise(w, f)
	})
}

// ResetFence durably lowers the fence of r.Resource from r.From to r.To, and keeps its
// receipts. See [token.Reset] for when and how to do that safely.
//
// It returns token.ErrFenceChanged if the fence is another one, and token.ErrInvalid if r is
// invalid. Otherwise it blocks and fails like [Guard.Do], and can be retried.
func (g *Guard) ResetFence(ctx context.Context, r token.Reset) error {
	if err := r.Validate(); err != nil {
		return err
	}
	return g.withFence(ctx, r.Resource, func(f fencetable.Fence) error {
		if err := r.CheckFence(f.Highest); err != nil {
			return err
		}
		f.Highest = r.To
		return g.commitFence(r.Resource, f)
	})
}

// Read checks t against the resource's fence and calls read with a snapshot taken
// atomically with the check. It is for holders of a shared lease and does not
// raise the fence, so a stale writer can still write between two calls.
//
// The read function does not block other calls. It must not close or retain the
// snapshot.
//
// Read returns *token.StaleError if t is below the fence, token.ErrInvalid for
// invalid arguments, or the error from read. Otherwise it blocks and fails like
// [Guard.Highest].
func (g *Guard) Read(ctx context.Context, resource string, t token.Token, read func(pebble.Reader) error) error {
	w := token.Write{Resource: resource, Token: t}
	if err := w.Validate(); err != nil {
		return err
	}
	if read == nil {
		return fmt.Errorf("%w: nil function for resource %.64q", token.ErrInvalid, resource)
	}
	var snapshot *pebble.Snapshot
	err := g.withFence(ctx, resource, func(f fencetable.Fence) error {
		if err := w.CheckFence(f.Highest); err != nil {
			return err
		}
		snapshot = g.store.db.NewSnapshot()
		return nil
	})
	if err != nil {
		return err
	}
	defer func() { _ = snapshot.Close() }()
	return read(snapshot)
}

// Highest returns the highest token accepted for resource, or zero if there is
// none. To return only a durable token, it waits for running calls on the
// resource, so it must not be called from a write function for that resource.
//
// It returns token.ErrInvalid for an invalid name, and the same context and
// storage errors as [Guard.Do].
func (g *Guard) Highest(ctx context.Context, resource string) (highest token.Token, err error) {
	if err := validate.Resource(resource); err != nil {
		return 0, err
	}
	err = g.withFence(ctx, resource, func(f fencetable.Fence) error {
		highest = f.Highest
		return nil
	})
	return highest, err
}

// Receipt returns the stored receipt for an idempotency key, with Replayed set,
// and reports whether there is one. After Accept, a lock holder can use it to
// skip expensive work that is already done.
//
// It blocks and fails like [Guard.Highest]. An empty key returns
// token.ErrInvalid.
func (g *Guard) Receipt(
	ctx context.Context, resource string, id token.IdempotencyKey,
) (receipt token.Receipt, ok bool, err error) {
	if err := validate.IdempotencyKey(resource, id); err != nil {
		return token.Receipt{}, false, err
	}
	w := token.Write{Resource: resource, IdempotencyKey: id}
	err = g.withFence(ctx, resource, func(f fencetable.Fence) error {
		receipt, ok, err = g.storedReceipt(w, f)
		return err
	})
	return receipt, ok, err
}

// withFence locks resource and calls fn with its fence.
func (g *Guard) withFence(ctx context.Context, resource string, fn func(fencetable.Fence) error) error {
	unlock, err := g.locks.Lock(ctx, resource)
	if err != nil {
		return contextError(ctx)
	}
	defer unlock()
	if err := g.checkCurrent(); err != nil {
		return err
	}
	f, found, err := g.table.Fence(resource)
	if err != nil {
		return err
	}
	if found && f.Highest == 0 {
		// A guard stores a fence only when it accepts a token.
		return fmt.Errorf("%w: fence of %.64q has no token", ErrCorrupt, resource)
	}
	return fn(f)
}

// checkCurrent returns ErrReplaced if a newer Guard owns the prefix.
func (g *Guard) checkCurrent() error {
	id, _, err := g.store.get(g.table.Key(kindGuard))
	if err != nil {
		return err
	}
	if !bytes.Equal(id, g.id) {
		return fmt.Errorf("%w: prefix %.64q", ErrReplaced, g.keys.prefix)
	}
	return nil
}

// raise commits w.Token as the fence if it is higher than f.
func (g *Guard) raise(w token.Write, f fencetable.Fence) error {
	if w.Token <= f.Highest {
		return nil
	}
	f.Highest = w.Token
	return g.commitFence(w.Resource, f)
}

func (g *Guard) commitFence(resource string, f fencetable.Fence) error {
	batch := g.store.db.NewBatch()
	if err := g.table.SetFence(batch, resource, f); err != nil {
		return err
	}
	return g.commit(batch)
}

// commit makes batch durable unless the guard has been replaced.
func (g *Guard) commit(batch *pebble.Batch) error {
	// A newer Guard may have been created while the write function ran. One created
	// after this check goes undetected, because Pebble has no conditional commit.
	if err := g.checkCurrent(); err != nil {
		return err
	}
	return g.store.commit(batch)
}

// contextError wraps both ctx.Err and the cancellation cause.
func contextError(ctx context.Context) error {
	err := ctx.Err()
	cause := context.Cause(ctx)
	if errors.Is(cause, err) {
		return fmt.Errorf("pebblefence: nothing was written: %w", cause)
	}
	return fmt.Errorf("pebblefence: nothing was written: %w: %w", err, cause)
}
