package sqlfence

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/internal/guard"
)

// PruneReceipts deletes the receipts whose lock keys begin with prefix and that are older than
// olderThan, by the database's clock. It returns how many it deleted, even on error. The prefix is
// compared as in [Guard.PruneFences], and the empty prefix matches all keys.
//
// Receipts accumulate until they are pruned. A write has one under each exclusive key of its lease.
// Once all of those are gone, a retry is applied again unless its token is stale. So olderThan must
// exceed the longest retry period under prefix, plus any forward clock jump.
//
// PruneReceipts reads all receipts under prefix in pages, so its time grows with their number, even
// if few are old. It deletes up to [MaxPruneRows] in each transaction. Receipts that are locked are
// left for the next call. It blocks until it is finished or ctx is done. It returns
// [token.ErrInvalid] if olderThan is below one millisecond, or prefix is neither empty nor a valid
// key.
func (g *Guard[Tx]) PruneReceipts(ctx context.Context, prefix string, olderThan time.Duration) (int64, error) {
	if err := guard.ValidatePrefix(prefix); err != nil {
		return 0, err
	}
	milliseconds, err := pruneMilliseconds(olderThan)
	if err != nil {
		return 0, err
	}
	var total int64
	for from := (&receiptKey{resource: prefix}); from != nil; {
		page, err := g.readReceiptPage(ctx, prefix, *from, milliseconds)
		if err != nil {
			return total, fmt.Errorf("sqlfence: prune receipts: %w", err)
		}
		deleted, err := g.deleteReceipts(ctx, page.old, milliseconds)
		if err != nil {
			return total, fmt.Errorf("sqlfence: prune receipts: %w", err)
		}
		total += deleted
		from = page.next
	}
	return total, nil
}

// receiptKey is the primary key of palisade_operation.
type receiptKey struct {
	resource  string
	operation string
}

// receiptPage is the result of reading up to MaxPruneRows receipts.
type receiptPage struct {
	old  []receiptKey // the receipts to delete, in order
	next *receiptKey  // the start of the next page, or nil if no more receipts have the prefix
}

// readReceiptPage reads the page that starts at from. It uses a transaction, so that it fails in
// another copy of the tables.
//
// Pages follow the primary key, in which the receipts with a prefix are adjacent. A query for the
// oldest receipts with the prefix would pass the older ones of all other keys again for each page.
func (g *Guard[Tx]) readReceiptPage(ctx context.Context, prefix string, from receiptKey, milliseconds int64) (page receiptPage, err error) {
	args := slices.Concat([]any{milliseconds}, g.queries.receiptKeyArgs(from), []any{MaxPruneRows})
	err = g.retryOwnTransaction(ctx, func(tx Conn) error {
		page = receiptPage{}
		var rows int
		var key receiptKey
		var old bool
		return tx.Query(ctx, g.queries.listReceipts, args, []any{&key.resource, &key.operation, &old}, func() {
			rows++
			if !strings.HasPrefix(key.resource, prefix) {
				return
			}
			if rows == MaxPruneRows {
				page.next = &receiptKey{key.resource, key.operation}
			} else if old {
				page.old = append(page.old, key)
			}
		})
	})
	return page, err
}

// deleteReceipts deletes the old receipts of a page in one transaction. It checks their age again,
// because another process may have deleted one, and a write may have stored a new one in its place.
func (g *Guard[Tx]) deleteReceipts(ctx context.Context, old []receiptKey, milliseconds int64) (deleted int64, err error) {
	if len(old) == 0 {
		return 0, nil
	}
	first := g.queries.receiptKeyArgs(old[0])
	last := g.queries.receiptKeyArgs(old[len(old)-1])
	args := slices.Concat(first, last, []any{milliseconds, len(old)})
	// The statement needs read committed. At repeatable read, MySQL also locks the gaps between the
	// rows that it scans, and no write could insert a receipt there until the commit.
	err = g.retryOwnTransaction(ctx, func(tx Conn) (err error) {
		deleted, err = tx.Exec(ctx, g.queries.deleteReceipts, args...)
		return err
	})
	return deleted, err
}
