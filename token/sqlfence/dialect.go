package sqlfence

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"

	"github.com/palisade-go/palisade/token"
)

// Dialect selects the type of database. The zero value is invalid.
type Dialect uint8

const (
	// PostgreSQL is PostgreSQL 12 or later.
	PostgreSQL Dialect = 1 + iota
	// SQLite is SQLite 3.35 or later.
	SQLite
	// MySQL is MySQL 8.0 or MariaDB 10.6 or later, with InnoDB tables. [Migrate] and the writes
	// return [ErrUnsupportedServer] on TiDB, on Vitess or PlanetScale, and on a node of Galera or
	// of multi-primary Group Replication. A [Guard] checks the server until that succeeds once, and
	// [Fence] checks it whenever it raises a fence.
	MySQL
	// MySQLOneWriter is like MySQL, but accepts a node of Galera or of multi-primary Group
	// Replication. With it, the program states that the writes of all its processes go to one node.
	// The guard cannot verify that. If two nodes take writes, a new holder can miss a write.
	MySQLOneWriter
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
	case MySQLOneWriter:
		return "MySQLOneWriter"
	}
	return fmt.Sprintf("Dialect(%d)", uint8(d))
}

// Retryable reports whether err is a conflict with another transaction: a serialization failure, a
// deadlock, a MySQL lock wait timeout, PostgreSQL's lock_timeout while waiting for the fence, an
// SQLite busy error, a snapshot that [Fence] finds too old, or [ErrContended]. The error may come
// from Fence, another statement or the commit. Roll back, and run the whole transaction again after
// a short delay.
func (d Dialect) Retryable(err error) bool {
	db := d.database(0)
	return errors.Is(err, ErrContended) || db != nil && isConflict(db, err)
}

func isConflict(db database, err error) bool {
	return db.retryable(err) || errors.Is(err, errOldSnapshot) || errors.Is(err, errUnregistered)
}

// database holds the behavior that differs between dialects.
type database interface {
	queries() *queries
	// checkServer returns ErrUnsupportedServer if the fence is known not to hold on the server.
	checkServer(ctx context.Context, c Conn) error
	// raise locks the resource's fence row until tx ends, creating it if necessary, and raises it
	// to at least w.Token. It returns the previous state, or a conflict if the snapshot of tx is
	// older than that. If w is stale, tx must not commit, because a new row may be below the floor.
	raise(ctx context.Context, tx Conn, w token.Write) (previous fence, err error)
	// mark returns an ID for the transaction, and sets the idle timeout if there is one. It also
	// returns the schema or database in which tx finds the guard's tables, or ""; see checkTables.
	mark(ctx context.Context, tx Conn) (id, tables string, err error)
	// checkMark returns ErrTxDone if transaction id has ended. Otherwise it returns the schema or
	// database in which tx now finds the guard's tables, as mark does.
	checkMark(ctx context.Context, tx Conn, id string) (tables string, err error)
	// checkActive returns ErrTxDone if the database has ended tx, and is in autocommit mode.
	checkActive(ctx context.Context, tx Conn) error
	// readsLatest reports whether each statement of tx is known to see all commits before it.
	readsLatest(ctx context.Context, tx Conn) (bool, error)
	// restart rolls back, and begins a transaction at read committed on the same connection. It is
	// called only after errOldSnapshot.
	restart(ctx context.Context, tx Conn) error
	// alterTable runs an ALTER TABLE statement. If it does not get the table's lock soon, it fails
	// with a conflict; see addColumn. On Galera, the transactions that have the lock fail instead.
	alterTable(ctx context.Context, db *sql.DB, statement string) error
	// retryable reports whether err is a conflict with another transaction.
	retryable(err error) bool
	// notCommitted reports whether a COMMIT error proves that nothing was committed.
	notCommitted(err error) bool
}

// database returns the implementation of d, or nil if d is invalid.
func (d Dialect) database(idleTimeout time.Duration) database {
	switch d {
	case PostgreSQL:
		return postgres{idleTimeout: idleTimeout}
	case SQLite:
		return sqlite{}
	case MySQL, MySQLOneWriter:
		return &mysql{oneWriter: d == MySQLOneWriter}
	}
	return nil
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

// nearestLevel returns level, or the only level that d has.
func (d Dialect) nearestLevel(level sql.IsolationLevel) sql.IsolationLevel {
	if d == SQLite {
		return sql.LevelDefault
	}
	return level
}
