package sqlfence

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"strings"

	"github.com/palisade-go/palisade/token"
)

// RequireRowsAffected returns err if it is non-nil, and [ErrNotWritten] if the
// statement changed no rows. It supports fencing a single row without a [Guard],
// by storing the fence in that row:
//
//	UPDATE t SET v = $2, last_fence = $3 WHERE id = $1 AND last_fence <= $3
//
// ErrNotWritten then means that the token is stale or the row does not exist. It does not
// match [token.ErrStale], so the metric of stale writes does not count it.
// On MySQL use [UpdateMySQL], because an update to the same values counts no rows.
// If the driver reports no row count, the error is [token.ErrUnknownOutcome].
//
// This is safe at read committed and above, provided that every statement that
// writes the row has the condition. A separate SELECT is not enough. A statement
// that targets several rows may update only some and still succeed.
//
// The caller must retry serialization failures. After a connection error the
// outcome is unknown, so retry only if the statement is idempotent.
//
// With last_fence < $3 as the condition, each lease can write the row only once. Raising the fence
// before a read would use up that write. A retry is then always safe, but its ErrNotWritten may
// also mean that an earlier attempt was applied.
func RequireRowsAffected(result sql.Result, err error) error {
	if err != nil {
		return err
	}
	if result == nil {
		return fmt.Errorf("%w: row count unavailable: nil result", token.ErrUnknownOutcome)
	}
	rows, err := result.RowsAffected()
	if err != nil {
		return fmt.Errorf("%w: row count unavailable: %w", token.ErrUnknownOutcome, err)
	}
	if rows < 1 {
		return fmt.Errorf("%w: possible causes are a stale token, a missing row, a repeated write under the same lease, "+
			"and another condition of the statement", ErrNotWritten)
	}
	return nil
}

// Execer runs statements. It is implemented by [*sql.DB], [*sql.Conn] and
// [*sql.Tx].
type Execer interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

var mysqlFencedUpdate = regexp.MustCompile(`(?is)\bUPDATE\b.*\bSET\b.*=\s*LAST_INSERT_ID\s*\(\s*[^\s)].*\bWHERE\b`)

// UpdateMySQL runs an UPDATE that checks a fence column on MySQL or MariaDB, and
// returns [ErrNotWritten] if it matched no row. The statement must assign the
// token through its only call to LAST_INSERT_ID, or the error is [token.ErrInvalid]:
//
//	UPDATE t SET v = ?, last_fence = LAST_INSERT_ID(?) WHERE id = ? AND last_fence <= ?
//
// By default MySQL counts changed rows, so the count is zero both for a stale
// token and for a valid write that repeats the stored values. The server evaluates
// LAST_INSERT_ID only for a matching row. UpdateMySQL therefore clears the session's
// LAST_INSERT_ID() first, and reads it if no row changed. These statements need one
// session, so pass a transaction if a proxy multiplexes connections.
//
// On TiDB and Vitess, a stale token would look like a success, so UpdateMySQL returns
// [ErrUnsupportedServer] without running the statement. On a node of Galera or of multi-primary
// Group Replication, it returns that error if the statement matches a row but changes none; see
// [UpdateMySQLOneWriter]. It cannot detect that case if the driver's clientFoundRows is set.
//
// The conditions and other errors are those of [RequireRowsAffected].
func UpdateMySQL(ctx context.Context, db Execer, query string, args ...any) error {
	return updateMySQL(ctx, db, MySQL, query, args)
}

// UpdateMySQLOneWriter is like [UpdateMySQL], but accepts every write on a node of Galera or of
// multi-primary Group Replication. Like the dialect [MySQLOneWriter], it states that the writes of
// all processes go to one node.
func UpdateMySQLOneWriter(ctx context.Context, db Execer, query string, args ...any) error {
	return updateMySQL(ctx, db, MySQLOneWriter, query, args)
}

func updateMySQL(ctx context.Context, db Execer, d Dialect, query string, args []any) error {
	if !mysqlFencedUpdate.MatchString(query) || strings.Count(strings.ToUpper(query), "LAST_INSERT_ID") != 1 {
		return fmt.Errorf("%w: statement must call LAST_INSERT_ID once, as in UPDATE ... SET last_fence = LAST_INSERT_ID(?) WHERE",
			token.ErrInvalid)
	}
	if v := reflect.ValueOf(db); v.Kind() == reflect.Pointer && v.IsNil() {
		return fmt.Errorf("%w: db is nil", token.ErrInvalid)
	}
	switch pool := db.(type) {
	case *sql.Conn, driver.Tx: // already one session
	case interface {
		Conn(context.Context) (*sql.Conn, error)
	}:
		conn, err := pool.Conn(ctx)
		if err != nil {
			return fmt.Errorf("sqlfence: get connection: %w", err)
		}
		defer conn.Close()
		db = conn
	default:
		return fmt.Errorf("%w: db is %T, want *sql.DB, *sql.Conn or *sql.Tx", token.ErrInvalid, db)
	}
	var version, comment string
	const clearAndIdentify = `SELECT LAST_INSERT_ID(0), @@version, @@version_comment`
	if err := db.QueryRowContext(ctx, clearAndIdentify).Scan(new(int64), &version, &comment); err != nil {
		return fmt.Errorf("sqlfence: clear LAST_INSERT_ID: %w", err)
	}
	if err := checkMySQLVersion(version, comment); err != nil {
		return err
	}
	err := RequireRowsAffected(db.ExecContext(ctx, query, args...))
	if !errors.Is(err, ErrNotWritten) {
		return err
	}
	// Result.LastInsertId would save two statements, but a trigger resets it.
	var matched bool
	if err := db.QueryRowContext(ctx, `SELECT LAST_INSERT_ID() <> 0`).Scan(&matched); err != nil {
		return fmt.Errorf("sqlfence: read LAST_INSERT_ID: %w", err)
	}
	switch {
	case !matched:
		return err
	case d == MySQLOneWriter:
		return nil
	}
	return checkUnchangedRow(ctx, db)
}

// checkUnchangedRow returns nil if an UPDATE that has matched a row, but changed none, counts as
// applied. A cluster with several writable nodes detects conflicts only on rows that change:
//
//  1. A holder changes a value from 1 to 2 on one node.
//  2. It sets the value back to 1 on another node, which has not applied the first write yet.
//  3. That changes nothing, so the cluster sees no conflict, and the value ends as 2.
//
// A stale token can pass in the same way. A write that changes its row needs no check.
func checkUnchangedRow(ctx context.Context, db Execer) error {
	session, ok := db.(sqlQuerier)
	if !ok {
		return fmt.Errorf("%w: db is %T, want *sql.DB, *sql.Conn or *sql.Tx", token.ErrInvalid, db)
	}
	variables, err := readServerVariables(ctx, sqlConn{session})
	if err != nil {
		return err
	}
	if cluster := multiWriterCluster(variables); cluster != "" {
		return fmt.Errorf("%w: the statement changed no row, so %s cannot order it with the writes on other nodes; "+
			"send all writes to one node, and state that with sqlfence.UpdateMySQLOneWriter", ErrUnsupportedServer, cluster)
	}
	return nil
}
