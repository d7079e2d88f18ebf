package sqlfence

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	_ "embed" // the schema
	"fmt"
	"math"
	"math/rand/v2"
	"sync/atomic"

	"github.com/palisade-go/palisade/token"
)

type mysql struct {
	oneWriter     bool        // whether the dialect is MySQLOneWriter
	serverChecked atomic.Bool // whether checkServer has succeeded
}

//go:embed schema/mysql.sql
var mysqlSchema string

// A transaction starts with an upsert, which locks only the row. If it started with
// SELECT FOR UPDATE and the row were missing, InnoDB would take a gap lock instead.
// Two transactions can hold the same gap lock. Each would then try to insert the row
// and wait for the other's lock, which is a deadlock.
const (
	mysqlCreate = `INSERT INTO palisade_fence (resource, token, revision, at) VALUES (?, ?, 0, utc_timestamp(6))
ON DUPLICATE KEY UPDATE revision = revision`
	mysqlLock          = `SELECT token, revision, registered FROM palisade_fence WHERE resource = ? FOR UPDATE`
	mysqlSnapshot      = `SELECT 1 FROM palisade_fence WHERE resource = ? AND revision = ?`
	mysqlLockFloor     = `SELECT token, revision FROM palisade_floor WHERE bucket = ? LOCK IN SHARE MODE`
	mysqlFloorSnapshot = `SELECT 1 FROM palisade_floor WHERE bucket = ? AND revision = ?`
	mysqlRaise         = `UPDATE palisade_fence SET token = greatest(token, ?), revision = ?, at = utc_timestamp(6) WHERE resource = ?`
)

// Migrations need no lock: each statement is atomic and idempotent, and the last
// one records the version.
var mysqlQueries = func() *queries {
	s := syntax{
		now:        `utc_timestamp(6)`,
		ago:        `utc_timestamp(6) - INTERVAL (? * 1000) MICROSECOND`,
		skipLocked: ` FOR UPDATE SKIP LOCKED`,

		// MySQL uses no index for a comparison of rows.
		fromReceipt: `(resource > ? OR resource = ? AND operation >= ?)`,
		toReceipt:   `(resource < ? OR resource = ? AND operation <= ?)`,
	}
	q := newQueries(s)
	q.schema = mysqlSchema
	q.exists = `SELECT count(*) > 0 FROM information_schema.tables
WHERE table_schema = database() AND table_name = 'palisade_schema'`
	// A user without privileges on the table sees none of its columns, and needs none.
	q.findColumn = `SELECT count(*) FROM information_schema.columns
WHERE table_schema = database() AND table_name = 'palisade_operation'
HAVING count(*) = 0 OR sum(column_name = ?) > 0`
	q.hashType = `VARBINARY(32)`
	q.createReceipt = `INSERT INTO palisade_operation (resource, operation, at) VALUES (?, ?, ` + s.now + `)
ON DUPLICATE KEY UPDATE token = token`
	q.lockReceipt = q.loadReceipt + ` FOR UPDATE`
	q.saveReceipt = `UPDATE palisade_operation SET token = ?, value = ?, lock_digest = ?, fingerprint = ?, at = ` + s.now + `
WHERE resource = ? AND operation = ?`
	q.receiptKeyArgs = mysqlReceiptKeyArgs
	// DELETE has no SKIP LOCKED. The hints keep the join from scanning rows that are locked. Only
	// MariaDB runs the comment. With sql_safe_updates, it would refuse a join with a subquery.
	q.deleteReceipts = `/*M! SET STATEMENT sql_safe_updates = 0 FOR */
DELETE receipt FROM (` + s.lockOldReceipts(`resource, operation`) + `) AS locked
STRAIGHT_JOIN palisade_operation AS receipt FORCE INDEX (PRIMARY)
ON receipt.resource = locked.resource AND receipt.operation = locked.operation`
	q.lockRegistration = `SELECT 1 FROM palisade_registration WHERE resource = ? AND token = ? LOCK IN SHARE MODE`
	// For a list of resources, MySQL may scan the table, and would then wait for every locked row.
	q.deleteFences = `DELETE FROM palisade_fence WHERE resource = ?`
	q.deletedFences = 1
	return q
}()

// mysqlReceiptKeyArgs passes no empty string, which MariaDB can take for NULL; see receiptColumns.
// A zero byte also sorts before every name.
func mysqlReceiptKeyArgs(k receiptKey) []any {
	const lowest = "\x00"
	resource := cmp.Or(k.resource, lowest)
	return []any{resource, resource, cmp.Or(k.operation, lowest)}
}

// Error numbers.
const (
	mysqlRecordChanged   = 1020 // ER_CHECKREAD, from MariaDB's innodb_snapshot_isolation
	mysqlLockWaitTimeout = 1205 // ER_LOCK_WAIT_TIMEOUT
)

func (*mysql) queries() *queries { return mysqlQueries }

func (m *mysql) raise(ctx context.Context, tx Conn, w token.Write) (fence, error) {
	if _, err := tx.Exec(ctx, mysqlCreate, w.Resource, int64(w.Token)); err != nil {
		return fence{}, err
	}
	var column any
	var revision, registered int64
	if _, err := queryRow(ctx, tx, mysqlLock, []any{w.Resource}, &column, &revision, &registered); err != nil {
		return fence{}, err
	}
	hasRow := revision != 0 // only mysqlCreate writes zero
	// Fence has no Guard to remember the check of the server, so it checks once for each lease.
	// That suffices, because every takeover raises the fence. The check precedes the first share
	// lock, which TiDB may reject with an error of its own.
	if !hasRow || isNewLease(w, column) {
		if err := m.checkServer(ctx, tx); err != nil {
			return fence{}, err
		}
	}
	snapshotQuery := mysqlSnapshot
	var key any = w.Resource
	var floor sql.Null[int64]
	if !hasRow {
		snapshotQuery = mysqlFloorSnapshot
		key = bucketOf(w.Resource)
		if _, err := queryRow(ctx, tx, mysqlLockFloor, []any{key}, &floor, &revision); err != nil {
			return fence{}, err
		}
	}
	previous, err := decodeFence(w.Resource, hasRow, column, floor)
	previous.registered = token.Token(registered)
	if err != nil {
		return fence{}, err
	}

	// At repeatable read, a locking read returns the latest row, while plain reads use the
	// transaction's snapshot. Suppose that this transaction takes its snapshot, another holder
	// commits a write, and we then lock the fence. The token check passes, but the application
	// would read data from before that write and overwrite it. Every write changes the revision, so
	// check that the snapshot has the revision that we locked.
	current, err := queryRow(ctx, tx, snapshotQuery, []any{key, revision}, new(int))
	if err != nil {
		return fence{}, err
	}
	if !current && w.Token >= previous.highest { // a stale token gets the more useful error
		return fence{}, errOldSnapshot
	}
	// The revision is random, because a counter would start again after the row has been pruned.
	newRevision := 1 + rand.Int64N(math.MaxInt64)
	_, err = tx.Exec(ctx, mysqlRaise, int64(w.Token), newRevision, w.Resource)
	return previous, err
}

// isNewLease reports whether w is above the fence in column. decodeFence reports an invalid column.
func isNewLease(w token.Write, column any) bool {
	var highest token.Token
	return highest.Scan(column) == nil && w.Token > highest
}

// mark sets a savepoint, which is lost if a deadlock or DDL ends the transaction.
func (*mysql) mark(ctx context.Context, tx Conn) (id, tables string, err error) {
	const savepoint = "palisade_mark"
	if err := execAll(ctx, tx, `SAVEPOINT `+savepoint); err != nil {
		return "", "", err
	}
	tables, err = mysqlFindTables(ctx, tx)
	return savepoint, tables, err
}

func (*mysql) checkMark(ctx context.Context, tx Conn, id string) (tables string, err error) {
	if err := execAll(ctx, tx, `RELEASE SAVEPOINT `+id); err != nil {
		return "", wrapNoSavepoint(err)
	}
	return mysqlFindTables(ctx, tx)
}

// checkActive relies on a savepoint not outlasting its statement in autocommit mode. The name
// differs from mark's, because a write function may call Fence, which would replace that savepoint.
func (*mysql) checkActive(ctx context.Context, tx Conn) error {
	return wrapNoSavepoint(execAll(ctx, tx, `SAVEPOINT palisade_active`, `RELEASE SAVEPOINT palisade_active`))
}

// wrapNoSavepoint adds ErrTxDone to MySQL's error for a savepoint that does not exist.
func wrapNoSavepoint(err error) error {
	const noSavepoint = 1305 // ER_SP_DOES_NOT_EXIST
	if mysqlNumber(err) == noSavepoint {
		return fmt.Errorf("%w: %w", ErrTxDone, err)
	}
	return err
}

// mysqlFindTables returns the current database, or "" if tx finds no palisade_fence there.
//
// The query reads no row, because that would take the transaction's snapshot. At repeatable read, a
// transaction that then waited for the fence would always have a conflict; see raise.
func mysqlFindTables(ctx context.Context, tx Conn) (name string, err error) {
	const query = `SELECT database(), count(*) FROM palisade_fence WHERE false`
	_, err = queryRow(ctx, tx, query, nil, &name, new(int))
	switch mysqlNumber(err) {
	case 1046, // ER_NO_DB_ERROR
		1142, // ER_TABLEACCESS_DENIED_ERROR
		1146: // ER_NO_SUCH_TABLE
		return "", nil
	}
	return name, err
}

// readsLatest is false because MySQL's variables show only the isolation level of the session.
func (*mysql) readsLatest(context.Context, Conn) (bool, error) { return false, nil }

func (*mysql) restart(ctx context.Context, tx Conn) error {
	return execAll(ctx, tx, `ROLLBACK`, `SET TRANSACTION ISOLATION LEVEL READ COMMITTED`, `START TRANSACTION`)
}

// alterTable waits for one second, which is MySQL's minimum. The limit can be set only for a whole
// session, so alterTable restores it, or else closes the connection.
func (*mysql) alterTable(ctx context.Context, db *sql.DB, statement string) error {
	conn, err := db.Conn(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	var seconds int64
	if err := conn.QueryRowContext(ctx, `SELECT @@SESSION.lock_wait_timeout`).Scan(&seconds); err != nil {
		return err
	}
	defer func() {
		restore := fmt.Sprintf(`SET SESSION lock_wait_timeout = %d`, seconds)
		if _, err := conn.ExecContext(ctx, restore); err != nil {
			_ = conn.Raw(func(any) error { return driver.ErrBadConn }) // removes it from the pool
		}
	}()
	return execAll(ctx, sqlConn{conn}, `SET SESSION lock_wait_timeout = 1`, statement)
}

// mysqlNumber returns the number of a go-sql-driver/mysql error, or zero.
func mysqlNumber(err error) int { return driverCode(err, "Number", "SQLState") }

func (*mysql) retryable(err error) bool {
	switch mysqlNumber(err) {
	case mysqlRecordChanged,
		mysqlLockWaitTimeout,
		1213, // ER_LOCK_DEADLOCK
		1412: // ER_TABLE_DEF_CHANGED
		return true
	}
	return false
}

// notCommitted matches conflicts. MySQL has no deferred constraints.
func (m *mysql) notCommitted(err error) bool { return m.retryable(err) }
