package pebblefence

import (
	"context"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/internal/fencetable"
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
		err := g.withFence(ctx, resource, func(f fencetable.Fence) (err error) {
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
func (g *Guard) pruneBatch(resource string, f fencetable.Fence, keep uint64) (int, error) {
	batch := g.store.db.NewBatch()
	before := f.Len()
	if err := g.evict(batch, resource, &f, keep); err != nil {
		return 0, err
	}
	evicted := int(before - f.Len())
	if evicted == 0 {
		return 0, nil
	}
	if err := g.table.SetFence(batch, resource, f); err != nil {
		return 0, err
	}
	if err := g.commit(batch); err != nil {
		return 0, err
	}
	return evicted, nil
}

// evict deletes the oldest records until keep remain or maxEvictions is reached,
// and updates f.
func (g *Guard) evict(batch *pebble.Batch, resource string, f *fencetable.Fence, keep uint64) error {
	if f.Len() > keep+maxEvictions {
		keep = f.Len() - maxEvictions
	}
	return g.table.Evict(batch, resource, f, keep)
}
