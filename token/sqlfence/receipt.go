package sqlfence

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"

	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

// The receipt of a write is stored under each exclusive key of its lease, and one of those suffices
// to skip a retry. So each receipt must say which write it belongs to. Otherwise:
//
//  1. A client credits account A, with the idempotency key 1001.
//  2. Another client transfers from B to A, and happens to choose 1001 too.
//  3. The guard finds the receipt under A, and reports success. No money has moved.
//
// Requiring a receipt under every key would not do. Pruning may have deleted some of them, and a
// retry would then be applied again.

// An identity tells a retry from another write with the same idempotency key. An empty part matches
// any other, because fingerprints are optional, and an older release stores neither part.
type identity struct {
	lockDigest  []byte
	fingerprint []byte
}

// A keyedWrite is a write that has an idempotency key.
type keyedWrite struct {
	token.Write
	identity identity
}

// keyedWrites returns the writes of a lease that have an idempotency key.
func keyedWrites(writes []token.Write) []keyedWrite {
	var keyed []keyedWrite
	var digest []byte
	for _, w := range writes {
		if w.IdempotencyKey == "" {
			continue
		}
		if digest == nil {
			digest = lockDigest(writes)
		}
		id := identity{lockDigest: digest}
		if !w.Fingerprint.IsZero() {
			id.fingerprint = w.Fingerprint[:]
		}
		keyed = append(keyed, keyedWrite{Write: w, identity: id})
	}
	return keyed
}

// lockDigest hashes the resources of writes, which are sorted. It is part of the stored format. A
// zero byte ends each name, because no name contains one.
func lockDigest(writes []token.Write) []byte {
	hash := sha256.New()
	for _, w := range writes {
		hash.Write([]byte(w.Resource + "\x00"))
	}
	return hash.Sum(nil)
}

// checkIdentity returns token.ErrIdempotencyKeyReused if a receipt with the stored identity belongs
// to another write than w.
func (w keyedWrite) checkIdentity(stored identity) error {
	var difference string
	switch {
	case differ(stored.lockDigest, w.identity.lockDigest):
		difference = "other lock keys"
	case differ(stored.fingerprint, w.identity.fingerprint):
		difference = "another fingerprint"
	default:
		return nil
	}
	return fmt.Errorf("%w: resource %.64q has a receipt for %.64q from a write with %s; give each operation its own key",
		token.ErrIdempotencyKeyReused, w.Resource, w.IdempotencyKey, difference)
}

// differ reports whether both hashes are known, and are not equal.
func differ(a, b []byte) bool {
	return len(a) > 0 && len(b) > 0 && !bytes.Equal(a, b)
}

// Receipt returns the stored receipt for key, with Replayed set, and reports whether there is one.
// Call it after [Guard.Accept] to skip expensive work that an earlier holder has completed. It
// compares neither lock keys nor fingerprints.
//
// Its cost and errors are those of [Guard.Highest]. It also returns [ErrSchema] if the tables lack
// a column.
func (g *Guard[Tx]) Receipt(
	ctx context.Context, resource string, key token.IdempotencyKey,
) (receipt token.Receipt, found bool, err error) {
	if err := guard.ValidateIdempotencyKey(resource, key); err != nil {
		return token.Receipt{}, false, err
	}
	w := keyedWrite{Write: token.Write{Resource: resource, IdempotencyKey: key}}
	err = g.retry(ctx, func() (err error) {
		receipt, found, err = g.queryReceipt(ctx, g.driver, g.queries.loadReceipt, w)
		return err
	})
	return receipt, found, err
}

// findReceipt calls lookUp for each write, and returns the first receipt. It goes on after that,
// because a receipt without an identity matches any write, and a later one may show a reuse.
func findReceipt(
	keyed []keyedWrite, lookUp func(keyedWrite) (token.Receipt, bool, error),
) (first token.Receipt, found bool, _ error) {
	for _, w := range keyed {
		receipt, exists, err := lookUp(w)
		if err != nil {
			return token.Receipt{}, false, err
		}
		if exists && !found {
			first = receipt
			found = true
		}
	}
	return first, found, nil
}

// ownReceipt is like Receipt, but uses a transaction, so that it fails in another copy of the
// tables. A receipt from there would report success for work that was never applied.
func (g *Guard[Tx]) ownReceipt(ctx context.Context, w keyedWrite) (receipt token.Receipt, found bool, err error) {
	err = g.retryOwnTransaction(ctx, func(tx Conn) (err error) {
		receipt, found, err = g.queryReceipt(ctx, tx, g.queries.loadReceipt, w)
		return err
	})
	return receipt, found, err
}

// lockReceipt locks the row of w.IdempotencyKey, so that another attempt waits for this one. The
// fence does not ensure that, because concurrent transactions do not lock it. A new row has no
// value, and does not count as a receipt even if the write function commits it.
func (g *Guard[Tx]) lockReceipt(ctx context.Context, tx Conn, w keyedWrite) (_ token.Receipt, found bool, _ error) {
	if create := g.queries.createReceipt; create != "" {
		if _, err := tx.Exec(ctx, create, w.Resource, string(w.IdempotencyKey)); err != nil {
			return token.Receipt{}, false, fmt.Errorf("sqlfence: create receipt: %w", err)
		}
	}
	return g.queryReceipt(ctx, tx, g.queries.lockReceipt, w)
}

// queryReceipt runs queries.loadReceipt or queries.lockReceipt. It returns
// token.ErrIdempotencyKeyReused if it finds the receipt of another write.
func (g *Guard[Tx]) queryReceipt(ctx context.Context, c Conn, query string, w keyedWrite) (_ token.Receipt, found bool, _ error) {
	var column any
	var value []byte
	var stored identity
	args := []any{w.Resource, string(w.IdempotencyKey)}
	_, err := queryRow(ctx, c, query, args, &found, &column, &value, &stored.lockDigest, &stored.fingerprint)
	if err != nil && namesAddedColumn(err) {
		return token.Receipt{}, false, g.queries.missingColumnsError(err, migrateRemedy)
	}
	if err != nil {
		return token.Receipt{}, false, fmt.Errorf("sqlfence: read receipt: %w", wrapLockTimeout(err))
	}
	if !found {
		return token.Receipt{}, false, nil
	}
	if err := w.checkIdentity(stored); err != nil {
		return token.Receipt{}, false, err
	}
	t, err := decodeToken(fmt.Sprintf("operation %q", w.IdempotencyKey), w.Resource, column)
	if err != nil {
		return token.Receipt{}, false, err
	}
	return token.Receipt{Token: t, Value: nilIfEmpty(value), Replayed: true}, true, nil
}

// saveReceipt completes the row that lockReceipt has locked.
func (g *Guard[Tx]) saveReceipt(ctx context.Context, tx Conn, w keyedWrite, value []byte) error {
	if value == nil {
		value = []byte{} // nil would be NULL
	}
	_, err := tx.Exec(ctx, g.queries.saveReceipt,
		int64(w.Token), value, w.identity.lockDigest, w.identity.fingerprint, w.Resource, string(w.IdempotencyKey))
	if err != nil {
		return fmt.Errorf("sqlfence: save receipt: %w", wrapTxDone(err))
	}
	return nil
}

// nilIfEmpty keeps original and replayed receipts equal, however the driver
// represents an empty value.
func nilIfEmpty(value []byte) []byte {
	if len(value) == 0 {
		return nil
	}
	return value
}
