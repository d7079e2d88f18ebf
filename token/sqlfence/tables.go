package sqlfence

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"sync/atomic"
)

// The write function shares its connection with the guard, and can change which table a name
// refers to. Suppose that a tenant's schema has its own copy of the guard's tables, and that the
// function selects that schema. The guard has looked for a receipt in the first copy, and would
// save it in the second. A retry would find no receipt, and write again. If the change stays in
// the session, the next call on that connection would also check the token against the wrong fence.
//
// On MySQL and SQLite, the guard therefore qualifies the names of its tables; see qualifier. It
// also undoes MySQL's USE, for the sake of Fence and of other guards. That alone would not be
// reliable, because a canceled transaction takes no more statements.
//
// On PostgreSQL, a pool may choose the search path for each request, so a guard has no fixed
// schema. There, a rollback does undo the change, and the guard undoes it before a commit; see
// postgres.checkMark.

// errTablesHidden reports a change that the guard can neither ignore nor undo.
var errTablesHidden = errors.New("the write function has hidden one of the guard's tables; " +
	"it must not change the session authorization, or create or change a table whose name begins with palisade_")

var errOtherDatabase = errors.New("the connection was in another database")

// tableReference matches the start of each reference to one of the guard's tables.
var tableReference = regexp.MustCompile(`\b(FROM|INTO|UPDATE) palisade_`)

// A qualifier adds the name of a database to the guard's tables in a statement. A nil qualifier
// changes nothing.
type qualifier struct {
	dialect Dialect
	// database is the quoted name. On MySQL, it is nil until the first statement.
	database atomic.Pointer[string]
}

// newQualifier returns the qualifier of a new guard.
func newQualifier(d Dialect) *qualifier {
	switch d {
	case MySQL:
		return &qualifier{dialect: d}
	case SQLite:
		database := "main" // where Migrate creates the tables
		q := &qualifier{dialect: d}
		q.database.Store(&database)
		return q
	}
	return nil
}

// qualify returns statement with qualified names. If q has no database yet, it takes the current
// one of conn.
func (q *qualifier) qualify(ctx context.Context, conn sqlQuerier, statement string) (string, error) {
	if q == nil || !tableReference.MatchString(statement) {
		return statement, nil
	}
	if q.database.Load() == nil {
		current, err := q.readDatabase(ctx, conn)
		if err != nil || current == "" { // the server will report that no database is selected
			return statement, err
		}
	}
	return tableReference.ReplaceAllStringFunc(statement, func(reference string) string {
		keyword, table, _ := strings.Cut(reference, " ")
		return keyword + " " + *q.database.Load() + "." + table
	}), nil
}

// readDatabase returns the quoted name of MySQL's current database, or "" if there is none. The
// first name that it returns becomes that of q.
func (q *qualifier) readDatabase(ctx context.Context, conn sqlQuerier) (string, error) {
	var current sql.NullString
	if _, err := queryRow(ctx, sqlConn{conn: conn}, `SELECT database()`, nil, &current); err != nil {
		return "", fmt.Errorf("read current database: %w", err)
	}
	if !current.Valid {
		return "", nil
	}
	quoted := "`" + strings.ReplaceAll(current.String, "`", "``") + "`"
	q.database.CompareAndSwap(nil, &quoted)
	return quoted, nil
}

// useDatabase returns a MySQL connection to the database of q. If it was in another, the error
// wraps errOtherDatabase. A transaction must not begin there:
//
//  1. A pool selects each request's database with USE, and each database has its own fences.
//  2. Two processes make their first calls in different databases, and so keep different ones.
//  3. Both write to a third. Neither sees the fence that the other has raised.
func (q *qualifier) useDatabase(ctx context.Context, tx *sql.Tx) error {
	if q == nil || q.dialect != MySQL {
		return nil
	}
	current, err := q.readDatabase(ctx, tx)
	if err != nil || current == "" {
		return err
	}
	own := *q.database.Load()
	if current == own {
		return nil
	}
	if _, err := tx.ExecContext(ctx, `USE `+own); err != nil {
		return err
	}
	return fmt.Errorf("%w, %s, but the guard's tables are in %s; "+
		"select the database in the data source name, and create a guard for each", errOtherDatabase, current, own)
}
