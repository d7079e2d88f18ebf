package sqlfence

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/palisade-go/palisade/token"
)

// Concurrent transactions of one lease cannot lock the fence row, or they would take turns. They
// share a lock on another row, the lease's registration. Four rules make that safe.
//
// 1. The holder raises the fence and inserts its registration in a transaction of its own, which
// commits before a concurrent transaction begins. Every earlier holder has made its last commit by
// then, so the concurrent transaction sees all their writes, at every isolation level.
//
// 2. After its last write, a concurrent transaction takes a share lock on the registration, and the
// transaction rolls back if that is gone. Whoever raises, resets or prunes the fence deletes the
// registration in the same transaction, which waits for those locks. So a concurrent transaction
// commits before the fence changes, or not at all. The lock comes last so that a successor's raise
// waits only for commits, and not for a transaction that is long or paused.
//
// 3. A transaction that deletes a registration must not read from an earlier snapshot. Suppose that
// B calls Fence at repeatable read, and thereby takes its snapshot. A transaction of the old holder
// A then commits, and B deletes A's registration. A has only locked that row, so the database sees
// no conflict, and B would read without A's last write. B therefore commits the raise alone, and
// starts again. Any other snapshot from before that commit conflicts on the fence row.
//
// 4. New share locks must not overtake a successor that waits. PostgreSQL grants a share lock on a
// row at once if the row has only share locks. If the commits of A's workers keep overlapping, B
// waits for as long as A goes on. So on PostgreSQL, both sides first take an advisory lock, which
// has a fair queue. A worker only tries it, and rolls back if it fails. If the worker waited, while
// it holds a row that B needs, the database could end B to resolve the deadlock. InnoDB's row locks
// are fair already. A worker can wait for them, because on MySQL, B always deletes a registration
// in a transaction of its own, which needs no application row.
//
// The fence row repeats the token of the registration. Fence thus learns of one without a query,
// whose predicate lock would make serializable transactions of different keys conflict.

// Both errors are retryable.
var (
	errPredecessorRegistered = fmt.Errorf("sqlfence: the previous holder used DoConcurrent: %w", errOldSnapshot)
	errUnregistered          = errors.New("sqlfence: another transaction is changing the fence")
)

// refreshInterval is how often concurrent transactions record that their fence is in use. That
// takes a transaction of its own, so a lease that writes less often pays for two with each write.
//
// PruneFences keeps a registered fence for this much longer. Releases before 0.3.0 add only a
// second, so they can prune such a fence 59 seconds early. No stale write passes because of that:
// pruning never lowers a fence, whichever rows it chooses.
const refreshInterval = time.Minute

// DoConcurrent is like [Guard.Do], but the transactions of one lease run at the same time. Use it
// for a leader with several workers, or a job that opens a second transaction during its first. In
// that case, use DoConcurrent for both, and give the inner call an idempotency key of its own.
// Otherwise it commits again when a conflict makes the outer function run again.
//
// Each transaction sees all that earlier holders committed, and cannot commit once a later holder
// has raised the fence. Between transactions of the same lease, only the database's own isolation
// applies: if two of them read and then write one row, they must lock that row, even if one of them
// uses Do. Of several calls with one idempotency key, one runs fn, and the others wait for its
// receipt.
//
// The first call of a lease commits the raised fence before it calls fn, so the fence stays raised
// if fn fails. That call blocks while a transaction of Do or [Fence] holds the fence. Later calls
// do not wait for those of the same lease. The token is checked again after fn, so the error may be
// a [*token.StaleError] although fn has run. Its writes are then rolled back. If fn commits, or
// runs DDL on MySQL, its writes escape that check, and the error is [ErrTxDone].
//
// For one key, DoConcurrent adds four statements, or six on MySQL, besides those for an idempotency
// key. The first call of a lease, and one call a minute, also run a short transaction of their own.
// For a lease with a single transaction, Do is cheaper.
//
// SQLite has only one writer at a time, so there DoConcurrent is the same as Do.
func (g *Guard[Tx]) DoConcurrent(ctx context.Context, lease token.Lease, fn func(ctx context.Context, tx Tx) error) error {
	_, err := g.DoConcurrentWithReceipt(ctx, lease, withEmptyValue(fn))
	return err
}

// DoConcurrentWithReceipt is like [Guard.DoConcurrent], but returns a receipt as
// [Guard.DoWithReceipt] does.
func (g *Guard[Tx]) DoConcurrentWithReceipt(
	ctx context.Context, lease token.Lease, fn func(ctx context.Context, tx Tx) ([]byte, error),
) (token.Receipt, error) {
	if g.dialect == SQLite {
		return g.DoWithReceipt(ctx, lease, fn)
	}
	var successorSeen bool
	return g.write(ctx, lease, fn, func(writes []token.Write) (receipt token.Receipt, err error) {
		if err := g.ensureRegistered(ctx, writes); err != nil {
			return token.Receipt{}, err
		}
		if successorSeen {
			// The successor has not committed, or our token would be stale. Run fn again only if it
			// has rolled back.
			if err := g.lockRegistrations(ctx, g.driver, writes); err != nil {
				return token.Receipt{}, err
			}
		}
		err = g.transaction(ctx, g.isolation, func(native Tx, tx Conn, id string) error {
			receipt, err = g.applyOnce(ctx, native, tx, id, writes, fn)
			if err != nil {
				return err
			}
			return g.lockRegistrations(ctx, tx, writes)
		})
		successorSeen = errors.Is(err, errUnregistered)
		if successorSeen {
			err := g.ownTransaction(ctx, func(tx Conn) error { return g.checkFences(ctx, tx, writes) })
			if err != nil {
				return token.Receipt{}, err
			}
		}
		return receipt, err
	})
}

// ensureRegistered implements rule 1. It reads outside the application's transaction, because a
// read at serializable would lock the fence row.
func (g *Guard[Tx]) ensureRegistered(ctx context.Context, writes []token.Write) error {
	for _, w := range writes {
		var refreshDue bool
		args := []any{refreshInterval.Milliseconds(), w.Resource, int64(w.Token)}
		registered, err := queryRow(ctx, g.driver, g.queries.findRegistered, args, &refreshDue)
		// If the table is missing, the transaction below reports whether it is only hidden.
		if err != nil && !missingTable.MatchString(err.Error()) {
			return fmt.Errorf("sqlfence: read fence: %w", err)
		}
		if !registered {
			return g.ownTransaction(ctx, func(tx Conn) error { return g.register(ctx, tx, writes) })
		}
		if refreshDue {
			err := g.ownTransaction(ctx, func(tx Conn) error { return g.refresh(ctx, tx, w.Resource) })
			if err != nil {
				return fmt.Errorf("sqlfence: record use of fence: %w", err)
			}
		}
	}
	return nil
}

func (g *Guard[Tx]) register(ctx context.Context, tx Conn, writes []token.Write) error {
	// A stale holder must not wait for the fence row. Suppose that this call is nested in another
	// transaction, and that the successor holds the fence and needs a row of that transaction. All
	// three would wait, and the database would see no deadlock.
	if err := g.checkFences(ctx, tx, writes); err != nil {
		return err
	}
	for _, w := range writes {
		previous, err := raiseChecked(ctx, g.database, tx, w)
		if err != nil {
			return err
		}
		if previous.registered == w.Token { // by another worker
			continue
		}
		if err := unregister(ctx, g.database, tx, w.Resource); err != nil {
			return err
		}
		for _, statement := range []string{g.queries.insertRegistration, g.queries.setRegistered} {
			if _, err := tx.Exec(ctx, statement, int64(w.Token), w.Resource); err != nil {
				return fmt.Errorf("sqlfence: register lease: %w", err)
			}
		}
	}
	return nil
}

// refresh keeps a fence from being pruned. It skips a locked row, because the transaction that has
// locked it records the use too, and may be waiting for our caller.
func (g *Guard[Tx]) refresh(ctx context.Context, tx Conn, resource string) error {
	locked, err := queryRow(ctx, tx, g.queries.tryLockFence, []any{resource}, new(int))
	if err != nil || !locked {
		return err
	}
	_, err = tx.Exec(ctx, g.queries.refreshFence, resource)
	return err
}

// lockRegistrations implements rule 2.
func (g *Guard[Tx]) lockRegistrations(ctx context.Context, tx Conn, writes []token.Write) error {
	for _, w := range writes {
		locked, err := queryRow(ctx, tx, g.queries.lockRegistration, []any{w.Resource, int64(w.Token)}, new(int))
		if g.database.retryable(err) { // as for a row that was deleted after the snapshot
			return fmt.Errorf("%w: %w", errUnregistered, err)
		}
		if err != nil {
			return fmt.Errorf("sqlfence: lock registration: %w", err)
		}
		if !locked {
			return errUnregistered
		}
	}
	return nil
}

// unregister deletes the registration of a resource, whose fence row tx has locked. It waits for
// the concurrent transactions that are committing.
func unregister(ctx context.Context, db database, tx Conn, resource string) error {
	for _, statement := range db.queries().unregister {
		if _, err := tx.Exec(ctx, statement, resource); err != nil {
			return fmt.Errorf("sqlfence: delete registration: %w", wrapLockTimeout(err))
		}
	}
	return nil
}
