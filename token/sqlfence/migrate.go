package sqlfence

import (
	"context"
	"database/sql"
	"fmt"
	"strings"

	"github.com/palisade-go/palisade/internal/guard"
)

// SchemaVersion is the schema version that this package uses. A new nullable column does not change
// it, so that an older release can still use the tables.
const SchemaVersion = 1

// Schema returns idempotent SQL that creates the guard's tables, for use with
// your own migration tool. It returns "" if d is invalid. Table names are
// unqualified, so PostgreSQL resolves them through search_path. The MySQL driver
// needs multiStatements=true to run the script in one call.
//
// The script adds no column to a table that exists. [Migrate] does, and [Upgrading] has the
// statements for other tools.
//
// [Upgrading]: https://github.com/palisade-go/palisade/blob/main/docs/reference/upgrading.md#from-010
func Schema(d Dialect) string {
	db := d.database(0)
	if db == nil {
		return ""
	}
	return db.queries().schema
}

// Migrate creates the guard's tables if necessary, and adds the columns that tables of an older
// release lack. It is safe to call at every startup and after any error. If the tables are current,
// it needs only read access.
//
// It returns [ErrSchema] if the tables are newer than [SchemaVersion], or if it cannot add a
// column. In the second case, the error has the statements for a role that may run them. It
// returns [ErrUnsupportedServer] if the fence does not hold on the server.
//
// Migrate waits for concurrent migrations until ctx is done. To add a column, it also waits up to
// two minutes for the open transactions that have an idempotency key. Meanwhile, it delays new ones
// for up to a second at a time. On PostgreSQL, it cancels an autovacuum of the table, as any ALTER
// TABLE does.
//
// Galera does not let Migrate wait. It aborts those transactions with a conflict, and their guards
// run them again.
func Migrate(ctx context.Context, db *sql.DB, d Dialect) error {
	g, err := New(db, d, Config{})
	if err != nil {
		return err
	}
	if err := g.retry(ctx, func() error { return g.database.checkServer(ctx, g.driver) }); err != nil {
		return err
	}
	if err := g.createTables(ctx); err != nil {
		return err
	}
	for _, column := range addedColumns {
		if err := g.addColumn(ctx, db, column); err != nil {
			return guard.WithContextError(ctx, err)
		}
	}
	return nil
}

// createTables runs the schema's script, unless the tables exist and have their initial rows.
func (g *Guard[Tx]) createTables(ctx context.Context) error {
	var current bool
	err := g.retry(ctx, func() (err error) {
		current, err = g.schemaIsCurrent(ctx, g.driver)
		return err
	})
	if err != nil || current {
		return err
	}
	return g.retryOwnTransaction(ctx, func(tx Conn) error {
		if lock := g.queries.lockMigrations; lock != "" {
			if _, err := tx.Exec(ctx, lock); err != nil {
				return fmt.Errorf("sqlfence: acquire migration lock: %w", err)
			}
		}
		// Another process may have migrated while this one waited for the lock.
		if current, err := g.schemaIsCurrent(ctx, tx); err != nil || current {
			return err
		}
		if err := execAll(ctx, tx, statements(g.queries.schema)...); err != nil {
			return fmt.Errorf("sqlfence: create tables: %w", err)
		}
		return nil
	})
}

// schemaIsCurrent reports whether the tables have SchemaVersion and their initial rows.
func (g *Guard[Tx]) schemaIsCurrent(ctx context.Context, c Conn) (bool, error) {
	var exists bool
	if _, err := queryRow(ctx, c, g.queries.exists, nil, &exists); err != nil {
		return false, fmt.Errorf("sqlfence: check for tables: %w", err)
	}
	if !exists {
		return false, nil
	}
	var version sql.Null[int]
	if _, err := queryRow(ctx, c, `SELECT max(version) FROM palisade_schema`, nil, &version); err != nil {
		return false, fmt.Errorf("sqlfence: read schema version: %w", err)
	}
	if version.V > SchemaVersion {
		return false, fmt.Errorf("%w: found version %d, want at most %d",
			ErrSchema, version.V, SchemaVersion)
	}
	if version.V < SchemaVersion {
		return false, nil
	}
	var floors int
	if _, err := queryRow(ctx, c, `SELECT count(*) FROM palisade_floor`, nil, &floors); err != nil {
		return false, fmt.Errorf("sqlfence: count floors: %w", err)
	}
	return floors == floorBuckets, nil
}

// statements splits a schema for drivers that accept one statement at a time. The
// schema files use semicolons only to end statements.
func statements(schema string) []string {
	var list []string
	for statement := range strings.SplitSeq(schema, ";\n") {
		if strings.TrimSpace(statement) != "" {
			list = append(list, statement)
		}
	}
	return list
}
