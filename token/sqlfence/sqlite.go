package sqlfence

import (
	"context"
	"database/sql"
	_ "embed" // the schema
	"errors"
	"fmt"

	"github.com/palisade-go/palisade/token"
)

type sqlite struct{}

//go:embed schema/sqlite.sql
var sqliteSchema string

// sqliteNow is the Unix time in milliseconds. Unlike unixepoch, julianday exists in all supported
// versions; 2440587.5 is the Julian day of the Unix epoch.
const sqliteNow = `CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER)`

// A transaction starts with a write, to take the write lock before reading. If it read first, a
// concurrent write would make it fail with SQLITE_BUSY_SNAPSHOT instead of waiting.
const (
	sqliteRaise = `INSERT INTO palisade_fence (resource, token) VALUES (?, ?)
ON CONFLICT (resource) DO UPDATE
SET previous = coalesce(token, 0), token = max(token, excluded.token), at = excluded.at
RETURNING previous, (SELECT f.token FROM palisade_floor AS f WHERE bucket = ?)`
	sqliteLockFloor = `UPDATE palisade_floor SET token = token WHERE bucket = ? RETURNING token`
)

var sqliteQueries = func() *queries {
	s := syntax{now: sqliteNow, ago: sqliteNow + ` - ?`, fromReceipt: standardFromReceipt, toReceipt: standardToReceipt}
	q := newQueries(s)
	q.schema = sqliteSchema
	q.exists = `SELECT EXISTS (SELECT 1 FROM sqlite_master WHERE type = 'table' AND name = 'palisade_schema')`
	q.findColumn = `SELECT 1 FROM pragma_table_info('palisade_operation') WHERE name = ?`
	q.hashType = `BLOB`
	q.deleteReceipts = `DELETE FROM palisade_operation WHERE rowid IN (` + s.lockOldReceipts(`rowid`) + `)`
	q.tryLockFloor = sqliteLockFloor
	return q
}()

func (sqlite) queries() *queries { return sqliteQueries }

func (sqlite) checkServer(context.Context, Conn) error { return nil }

func (sqlite) raise(ctx context.Context, tx Conn, w token.Write) (fence, error) {
	var column any
	var floor sql.Null[int64]
	args := []any{w.Resource, int64(w.Token), bucketOf(w.Resource)}
	if _, err := queryRow(ctx, tx, sqliteRaise, args, &column, &floor); err != nil {
		return fence{}, err
	}
	return decodeFence(w.Resource, column != nil, column, floor)
}

// mark sets a savepoint. SQLite rolls back on some errors and then runs later statements in
// autocommit mode. It reports no database, because SQLite always searches main before an attached
// one.
func (sqlite) mark(ctx context.Context, tx Conn) (id, tables string, err error) {
	const savepoint = "palisade"
	return savepoint, "", execAll(ctx, tx, `SAVEPOINT `+savepoint)
}

func (sqlite) checkMark(ctx context.Context, tx Conn, id string) (tables string, err error) {
	_, err = tx.Exec(ctx, `RELEASE `+id)
	if sqliteCode(err) == codeGeneric { // no such savepoint
		return "", fmt.Errorf("%w: %w", ErrTxDone, err)
	}
	return "", err
}

// checkActive returns ErrTxDone if SQLite has already rolled back tx. A savepoint cannot show this,
// because it would start a new transaction. BEGIN fails inside a transaction and leaves it intact.
// DEFERRED makes it a syntax error if the dialect is wrong; on MySQL, a plain BEGIN would commit
// tx.
func (sqlite) checkActive(ctx context.Context, tx Conn) error {
	if _, err := tx.Exec(ctx, `BEGIN DEFERRED`); err == nil {
		return ErrTxDone
	}
	return nil // any other failure also affects the next statement
}

// readsLatest is true because tx holds the only write lock.
func (sqlite) readsLatest(context.Context, Conn) (bool, error) { return true, nil }

func (sqlite) restart(context.Context, Conn) error { return errors.ErrUnsupported }

// alterTable waits like any other write. The transaction that blocks it blocks all writers anyway.
func (sqlite) alterTable(ctx context.Context, db *sql.DB, statement string) error {
	_, err := db.ExecContext(ctx, statement)
	return err
}

// refuseChanges calls read, and fails if that has changed rows. SQLite's drivers do not enforce a
// read-only transaction, so the rollback would discard the changes without an error. PRAGMA
// query_only would enforce it, but stays set on the pooled connection if ctx ends first.
func refuseChanges(ctx context.Context, tx Conn, read func() error) error {
	const countChanges = `SELECT total_changes()`
	var before, after int64
	if _, err := queryRow(ctx, tx, countChanges, nil, &before); err != nil {
		return fmt.Errorf("sqlfence: count changes: %w", err)
	}
	if err := read(); err != nil {
		return err
	}
	// This query fails if ctx has just ended. The read is complete, so it stays a success.
	_, err := queryRow(ctx, tx, countChanges, nil, &after)
	if err == nil && after != before {
		return fmt.Errorf("%w: the function of Read has changed rows, which were not stored: "+
			"to write, use Do under an exclusive lease; in place of a temporary table, use a WITH clause", token.ErrInvalid)
	}
	return nil
}

// coder is implemented by the errors of modernc.org/sqlite.
type coder interface{ Code() int }

// sqliteCode returns the primary result code, the low byte of an extended one.
func sqliteCode(err error) int {
	var c coder
	if errors.As(err, &c) {
		return c.Code() & 0xff
	}
	return driverCode(err, "Code", "ExtendedCode") // mattn/go-sqlite3
}

const (
	codeGeneric    = 1  // SQLITE_ERROR
	codeBusy       = 5  // SQLITE_BUSY
	codeLocked     = 6  // SQLITE_LOCKED, in shared-cache mode
	codeConstraint = 19 // SQLITE_CONSTRAINT
)

func (sqlite) retryable(err error) bool {
	code := sqliteCode(err)
	return code == codeBusy || code == codeLocked
}

// notCommitted matches errors that occur before the commit starts: a blocking reader or a deferred
// constraint. After an I/O error, recovery may still complete the commit.
func (d sqlite) notCommitted(err error) bool {
	return d.retryable(err) || sqliteCode(err) == codeConstraint
}
