package sqlfence

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
)

// SchemaVersion is the schema version that this package uses.
const SchemaVersion = 1

// Schema returns idempotent SQL that creates the guard's tables, for use with
// your own migration tool. It returns "" if d is invalid. Table names are
// unqualified, so PostgreSQL resolves them through search_path. The MySQL driver
// needs multiStatements=true to run the script in one call.
func Schema(d Dialect) string {
	db := d.database(0)
	if db == nil {
		return ""
	}
	return db.queries().schema
}

// Migrate creates the guard's tables if necessary. It is safe to call at every
// startup and after any error. It waits for concurrent migrations until ctx is
// done. If the tables are current, it needs only read access. If they are newer
// than [SchemaVersion], it returns [ErrSchema].
func Migrate(ctx context.Context, db *sql.DB, d Dialect) error {
	g, err := New(db, d, Config{})
	if err != nil {
		return err
	}
	var current bool
	err = g.retry(ctx, func() error {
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
	for _, statement := range strings.Split(schema, ";\n") {
		if strings.TrimSpace(statement) != "" {
			list = append(list, statement)
		}
	}
	return list
}
