package sqlfence

import (
	"context"
	"fmt"
	"slices"

	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

// Receipt returns the stored receipt for key, with Replayed set, and reports
// whether there is one. Call it after [Guard.Accept] to skip expensive work that
// an earlier holder has completed. Its cost and errors are those of
// [Guard.Highest].
func (g *Guard[Tx]) Receipt(
	ctx context.Context, resource string, key token.IdempotencyKey,
) (receipt token.Receipt, found bool, err error) {
	if err := guard.ValidateIdempotencyKey(resource, key); err != nil {
		return token.Receipt{}, false, err
	}
	w := token.Write{Resource: resource, IdempotencyKey: key}
	err = g.retry(ctx, func() error {
		var err error
		receipt, found, err = queryReceipt(ctx, g.driver, g.queries.loadReceipt, w)
		return err
	})
	return receipt, found, err
}

// ownReceipt is like Receipt, but uses a transaction, so that it fails in another copy of the
// tables. A receipt from there would report success for work that was never applied.
func (g *Guard[Tx]) ownReceipt(ctx context.Context, w token.Write) (receipt token.Receipt, found bool, err error) {
	err = g.retryOwnTransaction(ctx, func(tx Conn) (err error) {
		receipt, found, err = queryReceipt(ctx, tx, g.queries.loadReceipt, w)
		return err
	})
	if err != nil {
		return token.Receipt{}, false, err
	}
	return receipt, found, nil
}

// idempotentWrites returns the writes that have an idempotency key.
func idempotentWrites(writes []token.Write) []token.Write {
	return slices.DeleteFunc(slices.Clone(writes), func(w token.Write) bool { return w.IdempotencyKey == "" })
}

// lockReceipt locks the row of w.IdempotencyKey, so that another attempt waits for this one. The
// fence does not ensure that, because concurrent transactions do not lock it. A new row has no
// value, and does not count as a receipt even if the write function commits it.
func (g *Guard[Tx]) lockReceipt(ctx context.Context, tx Conn, w token.Write) (_ token.Receipt, found bool, _ error) {
	if create := g.queries.createReceipt; create != "" {
		if _, err := tx.Exec(ctx, create, w.Resource, string(w.IdempotencyKey)); err != nil {
			return token.Receipt{}, false, fmt.Errorf("sqlfence: create receipt: %w", err)
		}
	}
	return queryReceipt(ctx, tx, g.queries.lockReceipt, w)
}

// queryReceipt runs queries.loadReceipt or queries.lockReceipt.
func queryReceipt(ctx context.Context, c Conn, query string, w token.Write) (_ token.Receipt, found bool, _ error) {
	var column any
	var value []byte
	args := []any{w.Resource, string(w.IdempotencyKey)}
	if _, err := queryRow(ctx, c, query, args, &found, &column, &value); err != nil {
		return token.Receipt{}, false, fmt.Errorf("sqlfence: read receipt: %w", wrapLockTimeout(err))
	}
	if !found {
		return token.Receipt{}, false, nil
	}
	t, err := decodeToken(fmt.Sprintf("operation %q", w.IdempotencyKey), w.Resource, column)
	if err != nil {
		return token.Receipt{}, false, err
	}
	return token.Receipt{Token: t, Value: nilIfEmpty(value), Replayed: true}, true, nil
}

// nilIfEmpty keeps original and replayed receipts equal, however the driver
// represents an empty value.
func nilIfEmpty(value []byte) []byte {
	if len(value) == 0 {
		return nil
	}
	return value
}
