package pebblefence

import (
	"context"
	"fmt"
	"unicode/utf8"

	"github.com/cockroachdb/pebble/v2"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/internal/validate"
)

// maxEvictions bounds the idempotency keys deleted per commit, to limit batch
// size.
const maxEvictions = 1000

// Prune deletes the oldest idempotency keys of resource until at most keep
// remain, and returns the number deleted. The fence is unchanged. A retry with a
// deleted key runs again unless its token is stale. Calling Prune is optional,
// because writes enforce Config.MaxIdempotencyKeys themselves.
//
// Prune deletes up to 1000 keys per synced commit and checks ctx between commits.
// After an error, the count excludes the failed commit, which may have been
// applied.
//
// It returns token.ErrInvalid for an invalid name or a negative keep, and the
// same context and storage errors as [Guard.Do].
func (g *Guard) Prune(ctx context.Context, resource string, keep int) (pruned int, err error) {
	if err := validate.Resource(resource); err != nil {
		return 0, err
	}
	if keep < 0 {
		return 0, fmt.Errorf("%w: keep is negative: %d", token.ErrInvalid, keep)
	}
	for {
		n := 0
		err := g.withFence(ctx, resource, func(f fence) (err error) {
			n, err = g.pruneBatch(resource, f, uint64(keep))
			return err
		})
		if err != nil {
			return pruned, err
		}
		pruned += n
		if n < maxEvictions {
			return pruned, nil
		}
	}
}

// pruneBatch performs one commit of Prune.
func (g *Guard) pruneBatch(resource string, f fence, keep uint64) (int, error) {
	batch := g.store.db.NewBatch()
	after, err := g.evict(batch, resource, f, keep)
	if err != nil || after.first == f.first {
		return 0, err
	}
	if err := g.set(batch, g.keys.fence(resource), after.encode()); err != nil {
		return 0, err
	}
	if err := g.commit(batch); err != nil {
		return 0, err
	}
	return int(after.first - f.first), nil
}

// addOperation adds w's receipt to batch, evicts operations over the limit, and
// returns the updated fence.
func (g *Guard) addOperation(batch *pebble.Batch, w token.Write, f fence, value []byte) (fence, error) {
	f, err := g.evict(batch, w.Resource, f, g.maxOperations-1)
	if err != nil {
		return fence{}, err
	}
	o := operation{seq: f.next, token: w.Token, value: value}
	if err := g.set(batch, g.keys.operation(w.Resource, w.IdempotencyKey), o.encode()); err != nil {
		return fence{}, err
	}
	if err := g.set(batch, g.keys.seq(w.Resource, o.seq), []byte(w.IdempotencyKey)); err != nil {
		return fence{}, err
	}
	f.next++
	return f, nil
}

// evict deletes the oldest operations until keep remain or maxEvictions is
// reached, and returns the updated fence.
func (g *Guard) evict(batch *pebble.Batch, resource string, f fence, keep uint64) (fence, error) {
	for deleted := 0; f.next-f.first > keep && deleted < maxEvictions; deleted++ {
		seq := g.keys.seq(resource, f.first)
		id, found, err := g.get(seq)
		if err != nil {
			return fence{}, err
		}
		if !found || len(id) == 0 || len(id) > token.MaxIdempotencyKeyBytes || !utf8.Valid(id) {
			return fence{}, fmt.Errorf("%w: operation %d of %.64q has no valid idempotency key", ErrCorrupt, f.first, resource)
		}
		if err := batch.Delete(seq, nil); err != nil {
			return fence{}, fmt.Errorf("pebblefence: %w", err)
		}
		if err := batch.Delete(g.keys.operation(resource, token.IdempotencyKey(id)), nil); err != nil {
			return fence{}, fmt.Errorf("pebblefence: %w", err)
		}
		f.first++
	}
	return f, nil
}
