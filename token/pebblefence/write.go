package pebblefence

import (
	"context"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/rangekey"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/internal/fencetable"
)

// Do checks w.Token against the resource's fence, calls write, and commits the
// batch together with the new fence and w's idempotency key, if any. The value
// that write returns becomes the receipt's Value. On success the commit is
// durable.
//
// If the idempotency key is already stored, Do skips write and returns the
// original receipt with Replayed set, regardless of w.Token. A higher token still
// raises the fence.
//
// The batch is indexed, so reads through it see the database and the batch's own
// writes. Only data that belongs to w.Resource is protected from concurrent
// writers. write must not touch keys under the guard's prefix, and must not
// commit, close, reset or retain the batch. Calling the guard for the same
// resource deadlocks.
//
// Do waits for other calls on the resource, then for one synced commit. Canceling
// ctx interrupts only the first wait.
//
// Do returns:
//   - *token.StaleError if w.Token is below the fence
//   - token.ErrInvalid if w is invalid or write is nil
//   - the error from write or ctx
//   - ErrBatch, ErrCommitted or ErrTooLarge if write misbehaves
//   - ErrReplaced, ErrFailed, ErrCorrupt, pebble.ErrClosed or a read error
//   - token.ErrUnknownOutcome if this or a concurrent commit failed
//
// Nothing is written if write panics or Do returns an error, except for
// token.ErrUnknownOutcome and ErrCommitted.
func (g *Guard) Do(
	ctx context.Context, w token.Write, write func(*pebble.Batch) ([]byte, error),
) (token.Receipt, error) {
	return g.write(ctx, w, w.CheckFence, write)
}

// DoStrict is like [Guard.Do] but also rejects a token equal to the fence, which
// allows one write per lease. It therefore also rejects a token that was already
// passed to [Guard.Accept]. A stored idempotency key is still replayed.
func (g *Guard) DoStrict(
	ctx context.Context, w token.Write, write func(*pebble.Batch) ([]byte, error),
) (token.Receipt, error) {
	return g.write(ctx, w, w.CheckFenceStrict, write)
}

func (g *Guard) write(
	ctx context.Context, w token.Write, checkFence func(highest token.Token) error, write func(*pebble.Batch) ([]byte, error),
) (receipt token.Receipt, err error) {
	if err := w.Validate(); err != nil {
		return token.Receipt{}, err
	}
	if write == nil {
		return token.Receipt{}, fmt.Errorf("%w: nil write for resource %.64q", token.ErrInvalid, w.Resource)
	}
	err = g.withFence(ctx, w.Resource, func(f fencetable.Fence) error {
		stored, found, err := g.storedReceipt(w, f)
		if err != nil {
			return err
		}
		if found {
			receipt = stored
			return g.raise(w, f)
		}
		if err := checkFence(f.Highest); err != nil {
			return err
		}
		receipt, err = g.apply(w, f, write)
		return err
	})
	if err != nil {
		return token.Receipt{}, err
	}
	return receipt, nil
}

// storedReceipt looks up w's idempotency key.
func (g *Guard) storedReceipt(w token.Write, f fencetable.Fence) (token.Receipt, bool, error) {
	if w.IdempotencyKey == "" {
		return token.Receipt{}, false, nil
	}
	r, found, err := g.table.Record(w.Resource, w.IdempotencyKey)
	if err != nil || !found {
		return token.Receipt{}, false, err
	}
	if err := checkRecord(r, f); err != nil {
		return token.Receipt{}, false, fencetable.RecordError(w.Resource, w.IdempotencyKey, err)
	}
	return replayedReceipt(r), true, nil
}

// apply calls write and commits. The caller has locked the resource and checked
// the token.
func (g *Guard) apply(w token.Write, f fencetable.Fence, write func(*pebble.Batch) ([]byte, error)) (token.Receipt, error) {
	// Do not close the batch. Close returns it to Pebble's pool, where a write
	// function that retained it could modify another caller's batch.
	batch := g.store.db.NewIndexedBatch()
	value, err := write(batch)
	if wasCommitted(batch) {
		return token.Receipt{}, errors.Join(ErrCommitted, err)
	}
	if err != nil {
		return token.Receipt{}, err
	}
	if err := g.checkBatch(batch); err != nil {
		return token.Receipt{}, err
	}
	if len(value) > MaxValueBytes {
		return token.Receipt{}, fmt.Errorf("%w: %d bytes, at most %d are allowed", ErrTooLarge, len(value), MaxValueBytes)
	}
	receipt := token.Receipt{Token: w.Token, Value: cloneValue(value)}
	f.Highest = w.Token
	if w.IdempotencyKey != "" {
		record := fencetable.Record{Token: w.Token, Value: receipt.Value}
		if err := g.table.SetRecord(batch, w.Resource, &f, w.IdempotencyKey, record); err != nil {
			return token.Receipt{}, err
		}
		if err := g.evict(batch, w.Resource, &f, g.maxKeys); err != nil {
			return token.Receipt{}, err
		}
	}
	if err := g.table.SetFence(batch, w.Resource, f); err != nil {
		return token.Receipt{}, err
	}
	if err := g.commit(batch); err != nil {
		return token.Receipt{}, err
	}
	return receipt, nil
}

// wasCommitted reports whether batch has been committed. Pebble has no method for
// this, but a commit leaves two traces: a sequence number and timing statistics.
// Either can be missing. Pebble takes over the contents of a large batch, including
// the sequence number, and a coarse clock can measure every duration as zero.
func wasCommitted(batch *pebble.Batch) bool {
	return batch.SeqNum() != 0 || batch.CommitStats() != (pebble.BatchCommitStats{})
}

// checkBatch verifies that a write function's batch is well formed and does not
// touch the guard's keys.
func (g *Guard) checkBatch(batch *pebble.Batch) error {
	if !batch.Indexed() {
		return fmt.Errorf("%w: batch was closed", ErrBatch)
	}
	count := uint32(0)
	reader := batch.Reader()
	for {
		kind, key, value, more, err := reader.Next()
		if err != nil {
			return fmt.Errorf("%w: %w", ErrBatch, err)
		}
		if !more {
			break
		}
		if kind != pebble.InternalKeyKindLogData {
			count++
		}
		if err := g.keys.checkEntry(kind, key, value); err != nil {
			return err
		}
	}
	// With Batch.SetRepr, a write function can install a header whose count differs
	// from the number of entries. Pebble would notice only during the commit, and
	// treat it as a fatal error of the whole database.
	if count != batch.Count() {
		return fmt.Errorf("%w: batch has %d entries, header counts %d", ErrBatch, count, batch.Count())
	}
	return nil
}

// checkEntry returns ErrBatch if a batch entry may affect a key under the prefix.
func (k keyspace) checkEntry(kind pebble.InternalKeyKind, key, value []byte) error {
	switch kind {
	case pebble.InternalKeyKindLogData:
		return nil // has no key
	case pebble.InternalKeyKindSet, pebble.InternalKeyKindSetWithDelete, pebble.InternalKeyKindMerge,
		pebble.InternalKeyKindDelete, pebble.InternalKeyKindDeleteSized, pebble.InternalKeyKindSingleDelete:
		if k.contains(key) {
			return fmt.Errorf("%w: %s of reserved key %.64q", ErrBatch, kind, key)
		}
		return nil
	case pebble.InternalKeyKindRangeDelete:
		return k.checkRange(kind, key, value)
	case pebble.InternalKeyKindRangeKeySet, pebble.InternalKeyKindRangeKeyUnset, pebble.InternalKeyKindRangeKeyDelete:
		span, err := rangekey.Decode(pebble.MakeInternalKey(key, 0, kind), value, nil)
		if err != nil {
			return fmt.Errorf("%w: %w", ErrBatch, err)
		}
		return k.checkRange(kind, span.Start, span.End)
	default:
		// The effect of other kinds, such as ingestions and excisions, cannot be
		// checked.
		return fmt.Errorf("%w: unsupported entry kind %s", ErrBatch, kind)
	}
}

func (k keyspace) checkRange(kind pebble.InternalKeyKind, start, end []byte) error {
	if k.overlaps(start, end) {
		return fmt.Errorf("%w: %s of [%.64q, %.64q) overlaps the reserved prefix", ErrBatch, kind, start, end)
	}
	return nil
}
