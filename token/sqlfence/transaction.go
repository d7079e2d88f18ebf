package sqlfence

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/palisade-go/palisade/internal/guard"
)

// retryOwnTransaction is like ownTransaction, but retries conflicts.
func (g *Guard[Tx]) retryOwnTransaction(ctx context.Context, work func(Conn) error) error {
	return g.retry(ctx, func() error { return g.ownTransaction(ctx, work) })
}

// ownTransaction runs a transaction that uses only the guard's tables. It uses read committed, so
// that after waiting for a lock, it sees the other transaction's changes instead of conflicting.
func (g *Guard[Tx]) ownTransaction(ctx context.Context, work func(Conn) error) error {
	level := g.dialect.nearestLevel(sql.LevelReadCommitted)
	return g.transaction(ctx, level, func(_ Tx, tx Conn, _ string) error { return work(tx) })
}

// transaction runs work once and commits if it succeeds. Otherwise it rolls back, even on a panic.
// It calls work only in the guard's copy of the tables, and passes it the ID from database.mark.
func (g *Guard[Tx]) transaction(ctx context.Context, level sql.IsolationLevel, work func(native Tx, tx Conn, id string) error) error {
	native, err := g.driver.Begin(ctx, sql.TxOptions{Isolation: level})
	if err != nil {
		return fmt.Errorf("sqlfence: begin: %w", err)
	}
	tx := g.driver.Adapt(native)
	defer tx.Rollback(ctx)
	if err := g.database.checkServer(ctx, tx); err != nil {
		return err
	}
	id, tables, err := g.database.mark(ctx, tx)
	if err != nil {
		return fmt.Errorf("sqlfence: begin: %w", err)
	}
	if err := g.checkTables(tables); err != nil {
		return err
	}
	if err := work(native, tx, id); err != nil {
		return withBlockedHint(err)
	}
	if ctx.Err() != nil {
		return fmt.Errorf("sqlfence: before commit: %w", ctx.Err())
	}
	err = tx.Commit(ctx)
	switch {
	case err == nil:
		return nil
	case g.database.notCommitted(err):
		return fmt.Errorf("sqlfence: commit: %w", err)
	case errors.Is(err, sql.ErrTxDone) && ctx.Err() != nil:
		// The context ended after the check above, and database/sql rolled back.
		return fmt.Errorf("sqlfence: commit: %w", err)
	case errors.Is(err, sql.ErrTxDone):
		// A goroutine leaked by the write function ended the transaction, and may have
		// committed it.
		return guard.UnknownOutcome(wrapTxDone(err))
	}
	return fmt.Errorf("sqlfence: commit: %w", guard.UnknownOutcome(err))
}

// retry calls attempt until it succeeds, fails with an error that is not
// retryable, or has run maxAttempts times.
func (g *Guard[Tx]) retry(ctx context.Context, attempt func() error) (err error) {
	defer func() { err = guard.WithContextError(ctx, err) }()
	for n := 1; ; n++ {
		err := attempt()
		switch {
		case err == nil || !isConflict(g.database, err):
			return withMigrateHint(err)
		case n >= g.maxAttempts:
			return fmt.Errorf("%w after %d attempts: %w", ErrContended, n, err)
		}
		if g.backoff(ctx, n) != nil {
			return err
		}
	}
}
