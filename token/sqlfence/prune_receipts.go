package sqlfence

import (
	"context"
	"fmt"
	"time"
)

// PruneReceipts deletes receipts older than age, measured by the database's clock, and returns how
// many it deleted, even on error. Receipts accumulate until they are pruned.
//
// A retry of a pruned operation is applied again unless its token is stale, so age must exceed the
// longest retry period plus any forward clock jump. An age below one millisecond returns
// [token.ErrInvalid].
//
// PruneReceipts deletes the oldest receipts first, in separate transactions of up to [MaxPruneRows]
// rows, until it is finished or ctx is done. On MySQL, it may wait for an open transaction that has
// an idempotency key.
func (g *Guard[Tx]) PruneReceipts(ctx context.Context, age time.Duration) (int64, error) {
	milliseconds, err := pruneMilliseconds(age)
	if err != nil {
		return 0, err
	}
	var deleted int64
	for {
		var rows int64
		// The statement needs read committed. At repeatable read, MySQL also locks the gaps between
		// the rows that it scans. If it then waited for the receipt of an open job, no other key
		// could insert a receipt into those gaps until that job had ended.
		err := g.retryOwnTransaction(ctx, func(tx Conn) (err error) {
			rows, err = tx.Exec(ctx, g.queries.pruneReceipts, milliseconds, MaxPruneRows)
			return err
		})
		if err != nil {
			return deleted, fmt.Errorf("sqlfence: prune receipts: %w", err)
		}
		deleted += rows
		if rows < MaxPruneRows {
			return deleted, nil
		}
	}
}
