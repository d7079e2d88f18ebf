package objectfence

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

// A pointer holds only the newest receipts, so that its size is bounded. Each older receipt is
// archived in an object of its own. Two orders ensure that a retry finds its receipt:
//
//   - A writer archives a receipt before the swap that drops it from the pointer. In the other
//     order, a crash between the two steps would lose the receipt. If the swap fails, the copy is
//     still right, because an earlier swap has committed the receipt.
//   - A retry reads the pointer before the archive. In the other order, the receipt could move
//     between the two reads. If the operation commits after the retry has read the pointer, the
//     retry's own swap fails, and it looks again.

// receiptFormat is part of the stored format.
const receiptFormat = 1

// archivedReceipt is the content of a receipt's own object.
type archivedReceipt struct {
	Format int `json:"format"`
	// Archived is the time at which the receipt left the pointer, on the clock of that writer.
	Archived time.Time `json:"archived"`
	// Followed says that the pointer already held a later receipt. Its absence says nothing,
	// because version 0.2.0 does not write it.
	Followed bool `json:"followed,omitempty"`
	operation
}

// receiptPrefix returns the prefix shared by the names of the resource's archived receipts and by
// no other object.
func receiptPrefix(resource string) Name {
	return Name("receipt." + hashName(resource) + ".")
}

func receiptName(resource string, key token.IdempotencyKey) Name {
	return receiptPrefix(resource) + Name(hashName(string(key)))
}

// Receipt returns the stored receipt for key, with Replayed set, and reports
// whether there is one. Call it after [Guard.Accept] to skip expensive work that
// an earlier holder has completed. It costs up to three Gets. Its errors are those of
// [Guard.Highest].
func (g *Guard) Receipt(
	ctx context.Context, resource string, key token.IdempotencyKey,
) (receipt token.Receipt, found bool, err error) {
	if err := guard.ValidateIdempotencyKey(resource, key); err != nil {
		return token.Receipt{}, false, err
	}
	cur, err := g.read(ctx, resource)
	if err != nil {
		return token.Receipt{}, false, err
	}
	return g.findReceipt(ctx, cur.pointer, key)
}

// findReceipt looks for key in p, and then in the archive. An empty key has no receipt.
func (g *Guard) findReceipt(ctx context.Context, p pointer, key token.IdempotencyKey) (_ token.Receipt, found bool, _ error) {
	if key == "" {
		return token.Receipt{}, false, nil
	}
	if o := p.find(key); o != nil {
		return o.replay(), true, nil
	}
	archived, err := g.readArchived(ctx, p.Resource, receiptName(p.Resource, key))
	if errors.Is(err, ErrNotFound) {
		// Refuse a new key too. Its receipt would become the newest, and hide the restore.
		return token.Receipt{}, false, g.checkNotRestored(ctx, p, nil)
	}
	if err != nil {
		return token.Receipt{}, false, err
	}
	if err := g.checkNotRestored(ctx, p, &archived); err != nil {
		return token.Receipt{}, false, err
	}
	return archived.replay(), true, nil
}

func (g *Guard) readArchived(ctx context.Context, resource string, name Name) (archivedReceipt, error) {
	object, err := g.store.Get(ctx, name)
	if err != nil {
		return archivedReceipt{}, fmt.Errorf("read receipt of %.64q: %w", resource, err)
	}
	var r archivedReceipt
	err = json.Unmarshal(object.Body, &r)
	switch {
	case r.Format > receiptFormat:
		return archivedReceipt{}, fmt.Errorf("%w: %s of %.64q has format %d, want %d", ErrFormat, name, resource, r.Format, receiptFormat)
	case err != nil, r.Format != receiptFormat, r.Archived.IsZero(), !r.Token.Valid(), receiptName(resource, r.ID) != name:
		return archivedReceipt{}, fmt.Errorf("%w: %s of %.64q", ErrCorrupt, name, resource)
	}
	return r, nil
}

// archiveDropped archives the receipts that cur has and next lacks, which are the oldest.
func (g *Guard) archiveDropped(ctx context.Context, cur, next pointer) error {
	for _, o := range cur.Operations {
		if next.find(o.ID) != nil {
			break
		}
		body, err := json.Marshal(archivedReceipt{
			Format:    receiptFormat,
			Archived:  time.Now().UTC(),
			Followed:  o.ID != cur.newest().ID,
			operation: o,
		})
		if err == nil {
			err = putOnce(ctx, g.store, receiptName(cur.Resource, o.ID), body, Absent)
		}
		if err != nil {
			return fmt.Errorf("archive receipt of %.64q: %w", cur.Resource, err)
		}
	}
	return nil
}

// PruneReceiptsOf deletes the receipts of resource that left its pointer more than age ago. It
// returns the number deleted, even if it fails. resource is a whole name, and not a prefix.
// Receipts accumulate until they are pruned, and the newest [Config.MaxIdempotencyKeys] are always
// kept. It needs no lease and may run at any time in any process.
//
// A retry of a pruned operation is applied again unless its token is stale, so age must exceed the
// longest retry period plus the difference between the clocks of this process and the writers. An
// age below one millisecond returns [token.ErrInvalid]. Other errors are those of [Guard.Highest].
//
// It costs one List, one Get for each receipt outside the pointer, and one Remove for each that it
// deletes, with up to 32 requests at a time. It blocks until it is finished or ctx is done.
func (g *Guard) PruneReceiptsOf(ctx context.Context, resource string, age time.Duration) (deleted int64, err error) {
	if err := guard.ValidateResource(resource); err != nil {
		return 0, err
	}
	if age < time.Millisecond {
		return 0, fmt.Errorf("%w: age %v is less than a millisecond", token.ErrInvalid, age)
	}
	cutoff := time.Now().Add(-age)
	names, err := g.store.List(ctx, receiptPrefix(resource))
	if err != nil {
		return 0, fmt.Errorf("list receipts of %.64q: %w", resource, err)
	}
	return deleteEach(names, func(name Name) (bool, error) {
		receipt, err := g.readArchived(ctx, resource, name)
		if errors.Is(err, ErrNotFound) {
			return false, nil // a concurrent call has deleted it
		}
		if err != nil {
			return false, err
		}
		isOld := receipt.Archived.Before(cutoff)
		if !isOld {
			return false, nil
		}
		if err := g.store.Remove(ctx, name); err != nil {
			return false, fmt.Errorf("delete receipt of %.64q: %w", resource, err)
		}
		return true, nil
	})
}
