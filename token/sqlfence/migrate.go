package sqlfence

import (
	"context"
	"database/sql"
	"fmt"
	"strings"

	"github.com/palisade-go/palisade/internal/guard"
)

// SchemaVersion is the schema version that this package uses.
const SchemaVersion = 1

// Schema returns idempotent SQL that creates the guard's tables, for use with
// your own migration tool. It returns "" if d is invalid. Table names are
// unqualified, so PostgreSQL resolves them through search_path. The MySQL driver
// needs multiStatements=true to run the script in one call.
func Schema(d Dialect) string { return d.queries().schema }

// Migrate creates the guard's tables if necessary. It is safe to call at every
// startup and after any error. It waits for concurrent migrations until ctx is
// done. If the tables are current, it needs only read access. If they are newer
// than [SchemaVersion], it returns [ErrSchema].
func Migrate(ctx context.Context, db *sql.DB, d Dialect) error {
	// Use read committed, where each statement takes a new snapshot. Suppose that two
	// processes migrate at once, and the second waits for the migration lock. At a
	// higher level, it would keep the snapshot from before the wait, and would not see
	// the schema version that the first one committed.
	level := sql.LevelReadCommitted
	if d == SQLite {
		level = sql.LevelDefault
	}
	g, err := New(db, d, Config{Isolation: level})
	if err != nil {
		return err
	}
	found := 0
	err = g.retry(ctx, func() error {
		found, err = g.version(ctx, db)
		return err
	})
	if err != nil || found == SchemaVersion {
		return guard.WithContextError(ctx, err)
	}
	return g.runTx(ctx, func(tx *sql.Tx) (commit bool, err error) {
		if lock := g.queries.lockMigrations; lock != "" {
			if _, err := tx.ExecContext(ctx, lock); err != nil {
				return false, fmt.Errorf("sqlfence: acquire migration lock: %w", err)
			}
		}
		if _, err := g.version(ctx, tx); err != nil {
			return false, err
		}
		for _, statement := range statements(g.queries.schema) {
			if _, err := tx.ExecContext(ctx, statement); err != nil {
				return false, fmt.Errorf("sqlfence: create tables: %w", err)
			}
		}
		return true, nil
	})
}

// querier is a *sql.DB or *sql.Tx.
type querier interface {
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

// version returns the installed schema version, or zero if there is none.
func (g *Guard) version(ctx context.Context, q querier) (int, error) {
	var exists bool
	if err := q.QueryRowContext(ctx, g.queries.exists).Scan(&exists); err != nil {
		return 0, fmt.Errorf("sqlfence: check for tables: %w", err)
	}
	if !exists {
		return 0, nil
	}
	var version sql.Null[int]
	err := q.QueryRowContext(ctx, `SELECT max(version) FROM palisade_schema`).Scan(&version)
	if err != nil {
		return 0, fmt.Errorf("sqlfence: read schema version: %w", err)
	}
	if version.V > SchemaVersion {
		return 0, fmt.Errorf("%w: found version %d, want at most %d",
			ErrSchema, version.V, SchemaVersion)
	}
	return version.V, nil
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
