package sqlfence

import (
	"context"
	"crypto/rand"
	"database/sql"
	_ "embed" // the schema
	"errors"
	"fmt"

	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

type mysql struct{}

//go:embed schema/mysql.sql
var mysqlSchema string

// A transaction starts with an upsert, which locks only the row. If it started with
// SELECT FOR UPDATE and the row were missing, InnoDB would take a gap lock instead.
// Two transactions can hold the same gap lock. Each would then try to insert the row
// and wait for the other's lock, which is a deadlock.
const (
	mysqlCreate = `INSERT INTO palisade_fence (resource, token, revision) VALUES (?, ?, 0)
ON DUPLICATE KEY UPDATE revision = revision`
	mysqlLock     = `SELECT token, revision FROM palisade_fence WHERE resource = ? FOR UPDATE`
	mysqlSnapshot = `SELECT count(*) FROM palisade_fence WHERE resource = ? AND revision = ?`
	mysqlRaise    = `UPDATE palisade_fence SET token = greatest(token, ?), revision = revision + 1 WHERE resource = ?`
)

// Migrations need no lock: each statement is atomic and idempotent, and the last
// one records the version.
var mysqlQueries = queries{
	schema: mysqlSchema,
	exists: `SELECT count(*) > 0 FROM information_schema.tables
WHERE table_schema = database() AND table_name = 'palisade_schema'`,
	loadReceipt: `SELECT token, value FROM palisade_operation WHERE resource = ? AND operation = ?`,
	saveReceipt: `INSERT INTO palisade_operation (resource, operation, token, value, at)
VALUES (?, ?, ?, ?, utc_timestamp(6))`,
	prune: `DELETE FROM palisade_operation
WHERE at < utc_timestamp(6) - INTERVAL (? * 1000) MICROSECOND ORDER BY at LIMIT ?`,
	highest:    `SELECT token FROM palisade_fence WHERE resource = ?`,
	resetFence: `UPDATE palisade_fence SET token = ? WHERE resource = ?`,
}

var errOldSnapshot = errors.New("sqlfence: resource was written after the transaction's snapshot")

// lockFence also sets a savepoint, which lets raise detect that a deadlock or DDL
// has ended the transaction.
func (mysql) lockFence(ctx context.Context, tx *sql.Tx, w token.Write) (found fence, err error) {
	if _, err := tx.ExecContext(ctx, mysqlCreate, w.Resource, int64(w.Token)); err != nil {
		return found, fmt.Errorf("sqlfence: lock fence: %w", err)
	}
	var column any
	var revision int64
	if err := tx.QueryRowContext(ctx, mysqlLock, w.Resource).Scan(&column, &revision); err != nil {
		return found, fmt.Errorf("sqlfence: read fence: %w", err)
	}
	found.highest, err = guard.ReadToken("fence", w.Resource, column)
	if err != nil {
		return found, err
	}
	switch {
	case revision == 0 && found.highest == w.Token:
		// The row is new. The upsert creates it with w.Token and revision zero, and raise
		// increments the revision.
		//
		// Revision zero alone does not prove that we created it. Another holder may have
		// created the row and then run DDL, which commits implicitly, before raise. That
		// holder's token must still count as the fence.
		found.highest = 0
	case found.highest <= w.Token:
		// At repeatable read, a locking read returns the latest row, while plain reads use
		// the transaction's snapshot. Suppose that this transaction takes its snapshot,
		// another holder commits a write, and we then lock the fence. The token check
		// passes, but the application would read data from before that write and overwrite
		// it. Every write increments the revision, so check that the snapshot has the
		// revision that we locked.
		var current bool
		if err := tx.QueryRowContext(ctx, mysqlSnapshot, w.Resource, revision).Scan(&current); err != nil {
			return found, fmt.Errorf("sqlfence: check snapshot: %w", err)
		}
		if !current {
			return found, errOldSnapshot
		}
	}
	// The name is unique because a write function may call Fence, and MySQL replaces
	// a savepoint of the same name.
	found.savepoint = "palisade_" + rand.Text()
	if _, err := tx.ExecContext(ctx, `SAVEPOINT `+found.savepoint); err != nil {
		return found, fmt.Errorf("sqlfence: create savepoint: %w", err)
	}
	return found, nil
}

func (mysql) raise(ctx context.Context, tx *sql.Tx, w token.Write, held fence) error {
	if _, err := tx.ExecContext(ctx, `RELEASE SAVEPOINT `+held.savepoint); err != nil {
		const noSavepoint = 1305 // ER_SP_DOES_NOT_EXIST
		if mysqlNumber(err) == noSavepoint {
			return fmt.Errorf("%w: %w", ErrTxDone, err)
		}
		return fmt.Errorf("sqlfence: release savepoint: %w", wrapTxDone(err))
	}
	result, err := tx.ExecContext(ctx, mysqlRaise, int64(w.Token), w.Resource)
	if err != nil {
		return fmt.Errorf("sqlfence: raise fence: %w", wrapTxDone(err))
	}
	return checkRaised(result)
}

func (mysql) snapshotLevel() sql.IsolationLevel { return sql.LevelRepeatableRead }

// mysqlNumber returns the number of a go-sql-driver/mysql error, or zero.
func mysqlNumber(err error) int { return driverCode(err, "Number", "SQLState") }

func (mysql) retryable(err error) bool {
	switch mysqlNumber(err) {
	case 1020, // ER_CHECKREAD, from MariaDB's innodb_snapshot_isolation
		1205, // ER_LOCK_WAIT_TIMEOUT
		1213, // ER_LOCK_DEADLOCK
		1412: // ER_TABLE_DEF_CHANGED
		return true
	}
	return errors.Is(err, errOldSnapshot)
}

// notCommitted matches conflicts. MySQL has no deferred constraints.
func (m mysql) notCommitted(err error) bool { return m.retryable(err) }
