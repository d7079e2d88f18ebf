package sqlfence

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

// Fence checks the token of lease against the fence of its key, and raises that fence inside tx.
// Once tx commits, lower tokens are rejected. Transactions that call Fence for one key take turns,
// even under the same lease: each blocks until the one before it has ended, or ctx is done. A job
// that opens a second one during its first therefore blocks itself. To run several transactions of
// one lease at once, use [Guard.DoConcurrent].
//
// Fence checks each key of a LeaseSet, and refuses a set with a shared key; see [token.Lease]. Keys
// must be UTF-8 without zero bytes. If you have only a token, pass a [token.Write]. The tables come
// from [Migrate].
//
// Call Fence before reading, and do not use tx in another goroutine meanwhile. At read committed,
// earlier reads may miss the previous holder's last write. At repeatable read, a fenced write that
// tx's snapshot may not include causes a conflict. Rolling back to a savepoint set before the call
// undoes it, so call Fence again. With several leases, call Fence for each, in a consistent order
// to avoid deadlocks.
//
// After Fence, PostgreSQL ends the session if tx is idle for 30 seconds ([DefaultIdleTimeout])
// between two statements, or leaves a result unread for that long, even if the lease is still held.
// That keeps a paused holder from blocking the next one for ever. To allow more, set
// palisade.idle_timeout in the connection string, or run this in tx before Fence:
//
//	SET LOCAL palisade.idle_timeout = '5min'
//
// On any error, Fence rolls back all of tx, including writes made before the call
// or outside a savepoint, so a later Commit fails. It returns:
//   - a [*token.StaleError] if the token is below the fence;
//   - [token.ErrInvalid] if lease is of a semaphore or has a shared key or an idempotency key, or
//     if another argument is invalid;
//   - a conflict, which [Dialect.Retryable] recognizes;
//   - [ErrCorrupt], [ErrTxDone] or [ErrUnsupportedServer];
//   - an error from the database or ctx (including its cause).
//
// If the previous holder is still writing, or has used DoConcurrent, the first Fence of a lease may
// return a conflict, except at read committed on PostgreSQL. After the rollback, Fence then commits
// the raised fence alone, so the retry succeeds. An earlier [Guard.Accept] avoids that conflict.
//
// For one key, Fence runs one statement on PostgreSQL, a second if the key has no fence yet, and
// three more if it has to wait. It runs two on SQLite, and up to eight on MySQL.
func Fence(ctx context.Context, tx *sql.Tx, d Dialect, lease token.Lease) error {
	if tx == nil {
		return fmt.Errorf("%w: tx is nil", token.ErrInvalid)
	}
	return FenceWithDriver(ctx, sqlDriver{}.Adapt(tx), d, lease)
}

// FenceWithDriver is like [Fence] for the transaction of a [Driver].
func FenceWithDriver(ctx context.Context, tx Transaction, d Dialect, lease token.Lease) error {
	err := fenceCallerTx(ctx, tx, d, lease)
	if err != nil {
		tx.Rollback(ctx)
	}
	err = guard.WithContextError(ctx, withMigrateHint(wrapTxDone(err)))
	return withBlockedHint(err)
}

func fenceCallerTx(ctx context.Context, tx Conn, d Dialect, lease token.Lease) error {
	if err := (Config{}).check(d); err != nil {
		return err
	}
	writes, err := plainWritesOf(lease)
	if err != nil {
		return err
	}
	db := d.database(DefaultIdleTimeout)
	if err := db.checkActive(ctx, tx); err != nil {
		return err
	}
	err = raiseBeforeReads(ctx, db, tx, writes)
	if !errors.Is(err, errOldSnapshot) {
		return err
	}
	raiseErr := restartAndRaise(ctx, db, tx, writes)
	if errors.Is(raiseErr, token.ErrStale) {
		return raiseErr // a retry is pointless
	}
	return errors.Join(err, raiseErr)
}

// errOldSnapshot is the conflict of a transaction whose snapshot may lack a fenced write.
//
// A retry alone may never succeed. Suppose that the old holder A keeps writing. Its successor B
// takes a snapshot, and waits for the fence row. A commits, so B must roll back, which undoes its
// raise. The same happens at each retry. B therefore commits the raise alone, at read committed.
// That stops A, and B's next snapshot has all of A's writes.
var errOldSnapshot = errors.New("the resource may have been written after the transaction's snapshot; run the transaction again")

// restartAndRaise rolls back the caller's transaction, and commits the raise alone on its
// connection, which is the only one that Fence has. It leaves a transaction to be rolled back.
func restartAndRaise(ctx context.Context, db database, tx Conn, writes []token.Write) error {
	if err := db.restart(ctx, tx); err != nil {
		return fmt.Errorf("sqlfence: restart transaction: %w", err)
	}
	if err := raiseUnlessCurrent(ctx, db, tx, writes); err != nil {
		return err
	}
	if _, err := tx.Exec(ctx, `COMMIT AND CHAIN`); err != nil {
		return fmt.Errorf("sqlfence: commit fence: %w", err)
	}
	return nil
}

// raiseUnlessCurrent is like raiseAlone, but does nothing if the lease has raised its fences
// already. The conflict was then within the lease, and another update of the row would only cause
// more.
func raiseUnlessCurrent(ctx context.Context, db database, tx Conn, writes []token.Write) error {
	for _, w := range writes {
		current, err := loadFence(ctx, db, tx, w.Resource)
		if err != nil {
			return err
		}
		if current.highest != w.Token || current.registeredByOther(w) {
			return raiseAlone(ctx, db, tx, writes)
		}
	}
	return nil
}

// plainWritesOf returns the writes of lease for a call that records no receipt. It refuses an
// idempotency key, which that call would ignore.
func plainWritesOf(lease token.Lease) ([]token.Write, error) {
	writes, err := token.WritesOf(lease)
	for _, w := range writes {
		if w.IdempotencyKey != "" {
			return nil, fmt.Errorf("%w: this call takes no idempotency key; use Guard.Do", token.ErrInvalid)
		}
	}
	return writes, err
}

// fence is the state of a resource before a raise.
type fence struct {
	highest token.Token
	// isFloor reports that the resource had no row, so that highest is the floor of its bucket.
	isFloor bool
	// registered is the token of the resource's registration, or zero; see concurrent.go.
	registered token.Token
}

// decodeFence decodes the token of a fence row, or the floor if there is no row.
func decodeFence(resource string, hasRow bool, column any, floor sql.Null[int64]) (fence, error) {
	if hasRow {
		highest, err := decodeToken("fence", resource, column)
		return fence{highest: highest}, err
	}
	if !floor.Valid {
		return fence{}, fmt.Errorf("%w: palisade_floor has lost rows; if it was emptied on purpose, call sqlfence.Migrate", ErrCorrupt)
	}
	return fence{highest: token.Token(floor.V), isFloor: true}, nil
}

// loadFence reads the fence without locking it.
func loadFence(ctx context.Context, db database, c Conn, resource string) (fence, error) {
	var column any
	var registered, floor sql.Null[int64]
	args := []any{bucketOf(resource), resource}
	if _, err := queryRow(ctx, c, db.queries().loadFence, args, &column, &registered, &floor); err != nil {
		return fence{}, fmt.Errorf("sqlfence: read fence: %w", err)
	}
	current, err := decodeFence(resource, registered.Valid, column, floor)
	current.registered = token.Token(registered.V)
	return current, err
}

func (f fence) check(w token.Write) error {
	err := w.CheckFence(f.highest)
	if stale, ok := errors.AsType[*token.StaleError](err); ok {
		stale.Pruned = f.isFloor
	}
	return err
}

func (f fence) registeredByOther(w token.Write) bool {
	return f.registered != 0 && f.registered != w.Token
}

// raiseChecked raises the fence of w, and checks w against its previous value. After an error, tx
// must not commit. The caller must also deal with the previous holder's registration, as
// raiseAlone, raiseBeforeReads and register do.
func raiseChecked(ctx context.Context, db database, tx Conn, w token.Write) (fence, error) {
	previous, err := raiseUnchecked(ctx, db, tx, w)
	if err != nil {
		return fence{}, err
	}
	return previous, previous.check(w)
}

// raiseUnchecked locks and raises the fence of w, and returns its previous value. The caller must
// check that value, and then has the same duties as a caller of raiseChecked.
func raiseUnchecked(ctx context.Context, db database, tx Conn, w token.Write) (fence, error) {
	previous, err := db.raise(ctx, tx, w)
	if sqlState(err) == postgresSerializationFailure || mysqlNumber(err) == mysqlRecordChanged {
		err = fmt.Errorf("%w: %w", errOldSnapshot, err)
	}
	if err != nil {
		return fence{}, fmt.Errorf("sqlfence: raise fence of %.64q: %w", w.Resource, wrapLockTimeout(err))
	}
	return previous, nil
}

// raiseAlone raises the fences in a transaction that reads no application data.
func raiseAlone(ctx context.Context, db database, tx Conn, writes []token.Write) error {
	for _, w := range writes {
		previous, err := raiseChecked(ctx, db, tx, w)
		if err != nil {
			return err
		}
		if previous.registeredByOther(w) {
			if err := unregister(ctx, db, tx, w.Resource); err != nil {
				return err
			}
		}
	}
	return nil
}

// raiseBeforeReads raises the fences in a transaction that goes on to read application data. If
// those reads could miss a concurrent transaction of the previous holder, it returns
// errPredecessorRegistered.
func raiseBeforeReads(ctx context.Context, db database, tx Conn, writes []token.Write) error {
	for _, w := range writes {
		previous, err := raiseChecked(ctx, db, tx, w)
		if err != nil {
			return err
		}
		if !previous.registeredByOther(w) {
			continue
		}
		readsLatest, err := db.readsLatest(ctx, tx)
		if err != nil {
			return fmt.Errorf("sqlfence: read isolation level: %w", err)
		}
		if !readsLatest {
			return errPredecessorRegistered
		}
		if err := unregister(ctx, db, tx, w.Resource); err != nil {
			return err
		}
	}
	return nil
}
