package sqlfence

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"strings"
	"time"
)

// addedColumns are the columns of palisade_operation that version 1 of the schema may lack.
var addedColumns = []string{"lock_digest", "fingerprint"}

const (
	// alterInterval is the pause between two attempts to add a column.
	alterInterval = 2 * time.Second
	// alterTimeout is the time after which addColumn makes no more attempts. It outlasts the
	// transaction of a paused holder, which normally ends within twice DefaultIdleTimeout.
	alterTimeout = 2 * time.Minute
)

// These are the remedies for missingColumnsError.
const (
	migrateRemedy = "call sqlfence.Migrate with a role that may alter the table"
	lockedRemedy  = "transactions with an idempotency key, or maintenance such as a VACUUM, keep the table locked, " +
		"so call sqlfence.Migrate when those have ended"
)

// addColumn adds a column to palisade_operation, unless it exists.
//
// Each attempt waits only briefly for the table's lock. Without that limit:
//
//  1. A holder pauses in a transaction that has an idempotency key.
//  2. ALTER TABLE waits for that transaction.
//  3. The database queues every later statement on the table behind ALTER TABLE. No process can
//     write with an idempotency key, under any lock key, until the paused transaction ends.
//
// If long transactions keep overlapping, no attempt gets the lock. addColumn then gives up after
// alterTimeout, or a startup without a deadline would hang and never name the cause.
func (g *Guard[Tx]) addColumn(ctx context.Context, db *sql.DB, column string) error {
	if exists, err := g.hasColumn(ctx, column); err != nil || exists {
		return err
	}
	start := time.Now()
	for {
		err := g.database.alterTable(ctx, db, g.queries.addColumn(column))
		if err == nil {
			return nil
		}
		// The statement also fails if another process has added the column. If this query fails
		// too, the statement's error is the more useful one.
		if exists, _ := g.hasColumn(ctx, column); exists {
			return nil
		}
		if ctx.Err() != nil || time.Since(start) >= alterTimeout {
			return g.queries.missingColumnsError(err, lockedRemedy)
		}
		if !isConflict(g.database, err) {
			return g.queries.missingColumnsError(err, migrateRemedy)
		}
		select {
		case <-time.After(alterInterval):
		case <-ctx.Done(): // the next attempt fails at once
		}
	}
}

func (g *Guard[Tx]) hasColumn(ctx context.Context, column string) (exists bool, err error) {
	err = g.retry(ctx, func() (err error) {
		exists, err = queryRow(ctx, g.driver, g.queries.findColumn, []any{column}, new(int))
		return err
	})
	if err != nil {
		return false, fmt.Errorf("sqlfence: check for column %s: %w", column, err)
	}
	return exists, nil
}

// addColumn returns the statement that adds one of addedColumns.
func (q *queries) addColumn(column string) string {
	return fmt.Sprintf(`ALTER TABLE palisade_operation ADD COLUMN %s %s`, column, q.hashType)
}

// namesAddedColumn reports whether the error of one of the guard's own statements is about one of
// addedColumns. The name is the only part that all databases and languages have in common.
func namesAddedColumn(err error) bool {
	return slices.ContainsFunc(addedColumns, func(column string) bool { return strings.Contains(err.Error(), column) })
}

// missingColumnsError returns ErrSchema, with its cause, a remedy and the statements that add the
// columns.
func (q *queries) missingColumnsError(cause error, remedy string) error {
	var script strings.Builder
	for _, column := range addedColumns {
		fmt.Fprintf(&script, " %s;", q.addColumn(column))
	}
	return fmt.Errorf("%w: palisade_operation lacks a column: %w; %s, or run:%s", ErrSchema, cause, remedy, script.String())
}
