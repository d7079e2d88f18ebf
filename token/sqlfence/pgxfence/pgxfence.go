// Package pgxfence checks fencing tokens inside native pgx transactions. It uses
// the tables of [sqlfence], so both packages can protect the same resource.
package pgxfence

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// Fence checks the token of lease against the fence of its key, and raises that fence inside tx. It
// blocks and fails like [sqlfence.Fence]: the transactions of one key take turns, even under the
// same lease, and one that is idle for 30 seconds is ended. Use sqlfence.PostgreSQL.Retryable to
// recognize conflicts. Create the tables with [sqlfence.Migrate] or [sqlfence.Schema].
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
	return sqlfence.FenceWithDriver(ctx, callerTransaction{adapt(tx)}, sqlfence.PostgreSQL, lease)
}

// New returns a guard whose write functions get a pgx.Tx from pool. It is otherwise like
// [sqlfence.New]. Use it for [sqlfence.Guard.DoConcurrent], idempotency keys and pruning.
func New(pool *pgxpool.Pool, c sqlfence.Config) (*sqlfence.Guard[pgx.Tx], error) {
	if pool == nil {
		return nil, fmt.Errorf("%w: pool is nil", token.ErrInvalid)
	}
	return sqlfence.NewWithDriver(driver{conn{pool}, pool}, sqlfence.PostgreSQL, c)
}

// driver implements sqlfence.Driver.
type driver struct {
	conn
	pool *pgxpool.Pool
}

var levels = map[sql.IsolationLevel]pgx.TxIsoLevel{
	sql.LevelReadCommitted:  pgx.ReadCommitted,
	sql.LevelRepeatableRead: pgx.RepeatableRead,
	sql.LevelSerializable:   pgx.Serializable,
}

func (d driver) Begin(ctx context.Context, options sql.TxOptions) (pgx.Tx, error) {
	native := pgx.TxOptions{IsoLevel: levels[options.Isolation]}
	if options.ReadOnly {
		native.AccessMode = pgx.ReadOnly
	}
	return d.pool.BeginTx(ctx, native)
}

func (driver) Adapt(tx pgx.Tx) sqlfence.Transaction { return adapt(tx) }

// conn implements sqlfence.Conn for a pool or a transaction.
type conn struct {
	native interface {
		Exec(ctx context.Context, statement string, args ...any) (pgconn.CommandTag, error)
		Query(ctx context.Context, query string, args ...any) (pgx.Rows, error)
	}
}

func (c conn) Exec(ctx context.Context, statement string, args ...any) (int64, error) {
	tag, err := c.native.Exec(ctx, statement, args...)
	return tag.RowsAffected(), wrapTxClosed(err)
}

func (c conn) Query(ctx context.Context, query string, args, dest []any, row func()) error {
	rows, err := c.native.Query(ctx, query, args...)
	if err != nil {
		return wrapTxClosed(err)
	}
	_, err = pgx.ForEachRow(rows, dest, func() error {
		row()
		return nil
	})
	return err
}

func wrapTxClosed(err error) error {
	if errors.Is(err, pgx.ErrTxClosed) {
		return fmt.Errorf("%w: %w", sql.ErrTxDone, err)
	}
	return err
}

// transaction implements sqlfence.Transaction.
type transaction struct {
	conn
	tx pgx.Tx
}

func adapt(tx pgx.Tx) transaction { return transaction{conn{tx}, tx} }

func (t transaction) Commit(ctx context.Context) error { return wrapTxClosed(t.tx.Commit(ctx)) }

func (t transaction) Rollback(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortTimeout)
	defer cancel()
	_ = t.tx.Rollback(ctx) // if it fails, pgx closes the connection
}

// callerTransaction is a transaction that was passed to Fence. It may be nested.
type callerTransaction struct{ transaction }

func (t callerTransaction) Rollback(ctx context.Context) { abort(ctx, t.tx) }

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
	if pgErr, ok := errors.AsType[*pgconn.PgError](err); !ok || pgErr.Code != abortState {
		_ = tx.Conn().Close(ctx)
	}
	_ = tx.Rollback(ctx)
}
