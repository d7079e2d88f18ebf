package sqlfence

import (
	"context"
	"database/sql"
	_ "embed" // the schema
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

// Dialect selects the type of database. The zero value is invalid.
type Dialect uint8

const (
	// PostgreSQL is PostgreSQL 10 or later.
	PostgreSQL Dialect = 1 + iota
	// SQLite is SQLite 3.24 or later.
	SQLite
	// MySQL is MySQL 8.0 or MariaDB 10.5 or later, with InnoDB tables.
	MySQL
)

// String returns the database's name.
func (d Dialect) String() string {
	switch d {
	case PostgreSQL:
		return "PostgreSQL"
	case SQLite:
		return "SQLite"
	case MySQL:
		return "MySQL"
	}
	return fmt.Sprintf("Dialect(%d)", uint8(d))
}

// Retryable reports whether err is a conflict with another transaction: a
// serialization failure, a deadlock, a MySQL lock wait timeout, an SQLite busy
// error or [ErrContended]. The error may come from [Fence], another statement or
// the commit. Roll back, and run the whole transaction again after a short delay.
func (d Dialect) Retryable(err error) bool {
	database := d.database(0)
	return errors.Is(err, ErrContended) || database != nil && database.retryable(err)
}

// database holds the behavior that differs between dialects.
type database interface {
	// lockFence locks the resource's fence row until tx ends, creating it if
	// necessary.
	lockFence(ctx context.Context, tx *sql.Tx, w token.Write) (fence, error)
	// raise writes w.Token to the fence row, even if the value is unchanged. It
	// returns ErrTxDone if the transaction that locked the row has ended.
	raise(ctx context.Context, tx *sql.Tx, w token.Write, held fence) error
	// snapshotLevel returns an isolation level at which all statements of a
	// transaction see the same snapshot.
	snapshotLevel() sql.IsolationLevel
	// retryable reports whether err is a conflict with another transaction.
	retryable(err error) bool
	// notCommitted reports whether a COMMIT error proves that nothing was committed.
	notCommitted(err error) bool
}

// fence is a locked fence row.
type fence struct {
	highest token.Token // zero if the row is new
	// transaction is the ID of the locking transaction (PostgreSQL only).
	transaction int64
	// savepoint exists until the locking transaction ends (MySQL only).
	savepoint string
}

// queries holds the statements that differ only in syntax between dialects.
type queries struct {
	schema         string
	exists         string // checks for the palisade_schema table
	lockMigrations string // optional
	loadReceipt    string
	saveReceipt    string
	prune          string
	highest        string
	resetFence     string
}

// database returns the implementation of d, or nil if d is invalid.
func (d Dialect) database(idleTimeout time.Duration) database {
	switch d {
	case PostgreSQL:
		return postgres{idleTimeout: idleTimeout}
	case SQLite:
		return sqlite{}
	case MySQL:
		return mysql{}
	}
	return nil
}

func (d Dialect) queries() queries {
	switch d {
	case PostgreSQL:
		return postgresQueries
	case SQLite:
		return sqliteQueries
	case MySQL:
		return mysqlQueries
	}
	return queries{}
}

// levels returns the isolation levels that d supports.
func (d Dialect) levels() []sql.IsolationLevel {
	if d != SQLite {
		return []sql.IsolationLevel{
			sql.LevelDefault, sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable,
		}
	}
	return []sql.IsolationLevel{sql.LevelDefault, sql.LevelSerializable}
}

type postgres struct {
	idleTimeout time.Duration
}

//go:embed schema/postgresql.sql
var postgresSchema string

// The advisory lock key is the ASCII string "palisade" read as an integer.
var postgresQueries = queries{
	schema:         postgresSchema,
	exists:         `SELECT to_regclass('palisade_schema') IS NOT NULL`,
	lockMigrations: `SELECT pg_advisory_xact_lock(8097872805151990885)`,
	loadReceipt:    `SELECT token, value FROM palisade_operation WHERE resource = $1 AND operation = $2`,
	saveReceipt: `INSERT INTO palisade_operation (resource, operation, token, value, at)
VALUES ($1, $2, $3, $4, clock_timestamp())`,
	prune: `DELETE FROM palisade_operation WHERE (resource, operation) IN (
SELECT resource, operation FROM palisade_operation
WHERE at < clock_timestamp() - $1::bigint * interval '1 millisecond' ORDER BY at LIMIT $2)`,
	highest:    `SELECT token FROM palisade_fence WHERE resource = $1`,
	resetFence: `UPDATE palisade_fence SET token = $1 WHERE resource = $2`,
}

func (p postgres) lockFence(ctx context.Context, tx *sql.Tx, w token.Write) (found fence, err error) {
	found.highest, found.transaction, err = guard.LockPostgres(ctx, tx.QueryRowContext, w, p.idleTimeout)
	return found, err
}

// raise updates the row even if the token is unchanged. Suppose that two
// transactions with the same token run at repeatable read. The second takes its
// snapshot and waits for the first one's row lock. If the first only locked the row,
// the second would continue with a snapshot that lacks the first one's writes and
// receipt. Because the row was updated, PostgreSQL fails the second with SQLSTATE
// 40001, and it retries with a new snapshot.
func (postgres) raise(ctx context.Context, tx *sql.Tx, w token.Write, held fence) error {
	result, err := tx.ExecContext(ctx, guard.PostgresRaise, w.Resource, int64(w.Token), held.transaction)
	if err != nil {
		return fmt.Errorf("sqlfence: raise fence: %w", wrapTxDone(err))
	}
	return checkRaised(result)
}

func (postgres) snapshotLevel() sql.IsolationLevel { return sql.LevelRepeatableRead }

// sqlStater is implemented by the errors of pgx and lib/pq.
type sqlStater interface{ SQLState() string }

func sqlState(err error) string {
	var stater sqlStater
	if errors.As(err, &stater) {
		return stater.SQLState()
	}
	return ""
}

// retryable matches serialization_failure and deadlock_detected.
func (postgres) retryable(err error) bool {
	return slices.Contains([]string{"40001", "40P01"}, sqlState(err))
}

// notCommitted matches the error classes raised by deferred constraints, triggers
// and transaction conflicts. Other errors, such as a shutdown, can arrive after
// the commit has succeeded.
func (postgres) notCommitted(err error) bool {
	const completionUnknown = "40003" // statement_completion_unknown
	state := sqlState(err)
	return len(state) == 5 && state != completionUnknown &&
		slices.Contains([]string{"22", "23", "40", "44", "P0"}, state[:2])
}

type sqlite struct{}

//go:embed schema/sqlite.sql
var sqliteSchema string

// The transaction starts with an INSERT to take the write lock before reading. If
// it read first, a concurrent write would make it fail with SQLITE_BUSY_SNAPSHOT
// instead of waiting.
const (
	sqliteCreate    = `INSERT INTO palisade_fence (resource, token) VALUES (?1, ?2) ON CONFLICT (resource) DO NOTHING`
	sqliteRead      = `SELECT token FROM palisade_fence WHERE resource = ?1`
	sqliteSavepoint = `SAVEPOINT palisade`
	sqliteRelease   = `RELEASE palisade`
	sqliteRaise     = `UPDATE palisade_fence SET token = max(token, ?2) WHERE resource = ?1`
)

// sqliteNow is the Unix time in milliseconds. Unlike unixepoch, julianday exists
// in all supported versions; 2440587.5 is the Julian day of the Unix epoch.
const sqliteNow = `CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER)`

var sqliteQueries = queries{
	schema:      sqliteSchema,
	exists:      `SELECT EXISTS (SELECT 1 FROM sqlite_master WHERE type = 'table' AND name = 'palisade_schema')`,
	loadReceipt: `SELECT token, value FROM palisade_operation WHERE resource = ?1 AND operation = ?2`,
	saveReceipt: `INSERT INTO palisade_operation (resource, operation, token, value, at)
VALUES (?1, ?2, ?3, ?4, ` + sqliteNow + `)`,
	prune: `DELETE FROM palisade_operation WHERE rowid IN (
SELECT rowid FROM palisade_operation WHERE at < ` + sqliteNow + ` - ?1 ORDER BY at LIMIT ?2)`,
	highest:    sqliteRead,
	resetFence: `UPDATE palisade_fence SET token = ?1 WHERE resource = ?2`,
}

// lockFence also sets a savepoint, which lets raise detect that the transaction
// has ended. SQLite rolls back on some errors and then runs later statements in
// autocommit mode.
func (sqlite) lockFence(ctx context.Context, tx *sql.Tx, w token.Write) (fence, error) {
	var found fence
	result, err := tx.ExecContext(ctx, sqliteCreate, w.Resource, int64(w.Token))
	if err != nil {
		return found, fmt.Errorf("sqlfence: lock fence: %w", err)
	}
	inserted, err := result.RowsAffected()
	if err != nil {
		return found, fmt.Errorf("sqlfence: create fence: %w", err)
	}
	if inserted == 0 {
		var column any
		if err := tx.QueryRowContext(ctx, sqliteRead, w.Resource).Scan(&column); err != nil {
			return found, fmt.Errorf("sqlfence: read fence: %w", err)
		}
		found.highest, err = guard.ReadToken("fence", w.Resource, column)
		if err != nil {
			return found, err
		}
	}
	if _, err := tx.ExecContext(ctx, sqliteSavepoint); err != nil {
		return found, fmt.Errorf("sqlfence: create savepoint: %w", err)
	}
	return found, nil
}

func (sqlite) raise(ctx context.Context, tx *sql.Tx, w token.Write, _ fence) error {
	if _, err := tx.ExecContext(ctx, sqliteRelease); err != nil {
		if sqliteCode(err) == codeGeneric { // no such savepoint
			return fmt.Errorf("%w: %w", ErrTxDone, err)
		}
		return fmt.Errorf("sqlfence: release savepoint: %w", wrapTxDone(err))
	}
	result, err := tx.ExecContext(ctx, sqliteRaise, w.Resource, int64(w.Token))
	if err != nil {
		return fmt.Errorf("sqlfence: raise fence: %w", wrapTxDone(err))
	}
	return checkRaised(result)
}

// checkActive returns ErrTxDone if SQLite has already rolled back tx. A savepoint
// cannot show this, because it would start a new transaction. BEGIN fails inside a
// transaction and leaves it intact. DEFERRED makes it a syntax error if the dialect
// is wrong; on MySQL, a plain BEGIN would commit tx.
func (sqlite) checkActive(ctx context.Context, tx *sql.Tx) error {
	if _, err := tx.ExecContext(ctx, `BEGIN DEFERRED`); err == nil {
		return ErrTxDone
	}
	return nil // any other failure also affects the next statement
}

func (sqlite) snapshotLevel() sql.IsolationLevel { return sql.LevelDefault }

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

// notCommitted matches errors that occur before the commit starts: a blocking
// reader or a deferred constraint. After an I/O error, recovery may still
// complete the commit.
func (d sqlite) notCommitted(err error) bool {
	return d.retryable(err) || sqliteCode(err) == codeConstraint
}
