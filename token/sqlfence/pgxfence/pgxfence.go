// Package pgxfence checks fencing tokens inside native pgx transactions. It uses
// the tables of [sqlfence], so both packages can protect the same resource.
package pgxfence

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// Fence checks the token of lease against the fence of its key, and raises that fence inside tx. It
// blocks and fails like [sqlfence.Fence]; use sqlfence.PostgreSQL.Retryable to
// recognize conflicts. Create the tables with [sqlfence.Migrate] or
// [sqlfence.Schema].
//
// On any error, Fence rolls back tx. Unless tx had already ended, it also aborts
// every enclosing transaction, so none of them can commit. The caller must still end
// an enclosing transaction. The rollback can take up to five seconds after ctx is
// done. If it fails, Fence closes the connection.
//
// Rolling back a nested transaction undoes a successful Fence in it, so prefer to
// fence the outermost transaction.
func Fence(ctx context.Context, tx pgx.Tx, lease token.Lease) error {
	if tx == nil {
		return fmt.Errorf("%w: tx is nil", token.ErrInvalid)
	}
	err := guard.EachWrite(lease, func(w token.Write) error { return checkAndRaise(ctx, tx, w) })
	if err != nil {
		abort(ctx, tx)
	}
	if errors.Is(err, pgx.ErrTxClosed) {
		err = fmt.Errorf("%w: %w", sqlfence.ErrTxDone, err)
	}
	return guard.WithContextError(ctx, guard.WithMigrateHint(err))
}

// FenceToken is like [Fence] for a caller that has only a token; see [sqlfence.FenceToken].
func FenceToken(ctx context.Context, tx pgx.Tx, key string, t token.Token) error {
	return Fence(ctx, tx, token.Write{Resource: key, Token: t})
}

func checkAndRaise(ctx context.Context, tx pgx.Tx, w token.Write) error {
	if err := w.Validate(); err != nil {
		return err
	}
	highest, transaction, err := guard.LockPostgres(ctx, tx.QueryRow, w, sqlfence.DefaultIdleTimeout)
	if err != nil {
		return err
	}
	if err := w.CheckFence(highest); err != nil {
		return err
	}
	tag, err := tx.Exec(ctx, guard.PostgresRaise, w.Resource, int64(w.Token), transaction)
	if err != nil {
		return fmt.Errorf("sqlfence: raise fence: %w", err)
	}
	if tag.RowsAffected() != 1 {
		return fmt.Errorf("%w: fence row not updated", sqlfence.ErrTxDone)
	}
	return nil
}

const (
	abortTimeout = 5 * time.Second
	// abortStatement replaces the transaction with a failed one that has no
	// savepoints. ROLLBACK alone would let the later statements of an enclosing
	// pgx.Tx run in autocommit mode.
	abortStatement = `ROLLBACK; BEGIN; SELECT 'pgxfence: transaction aborted'::integer`
	abortState     = "22P02" // invalid_text_representation
)

// abort prevents the outermost transaction from committing. Rollback alone is not
// enough, because for a nested tx it only returns to a savepoint.
func abort(ctx context.Context, tx pgx.Tx) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortTimeout)
	defer cancel()
	_, err := tx.Exec(ctx, abortStatement)
	if errors.Is(err, pgx.ErrTxClosed) {
		return // the connection may be back in its pool
	}
	var pgErr *pgconn.PgError
	if !errors.As(err, &pgErr) || pgErr.Code != abortState {
		_ = tx.Conn().Close(ctx)
	}
	_ = tx.Rollback(ctx)
}
