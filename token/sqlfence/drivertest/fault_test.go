package drivertest

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"testing"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"
	"modernc.org/sqlite"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// openFaulty creates a database and a second, fault-injecting connector to it.
func openFaulty(t *testing.T, tgt target) (fixture, *faultyConnector) {
	t.Helper()
	var base driver.Connector
	switch tgt.dialect {
	case sqlfence.MySQL:
		// Otherwise the driver would use prepared statements, which bypass faultyConn.
		base = mysqlConnector(t, func(c *mysql.Config) { c.InterpolateParams = true })
	case sqlfence.SQLite:
		dsn := sqliteDSN(filepath.Join(t.TempDir(), "test.db"), "wal", 60_000)
		connector, err := sqlite.NewConnector(dsn)
		require.NoError(t, err)
		base = connector
	default:
		base = stdlib.GetConnector(*inOwnSchema(t, postgresConfig(t)))
	}
	tgt.open = func(*testing.T) func(*testing.T) *sql.DB {
		return func(t *testing.T) *sql.DB { return pool(t, sql.OpenDB(base)) }
	}
	return newFixture(t, tgt, sqlfence.Config{}), &faultyConnector{Connector: base}
}

// Each driver call fails in turn, before or after taking effect, with or without
// losing the connection. Data, fence and receipt must commit atomically, and a
// retry must leave exactly one write.
func TestDo_FailsAtEveryCall(t *testing.T) {
	for _, tgt := range []target{{name: "SQLite", dialect: sqlfence.SQLite}, {name: "MySQL", dialect: sqlfence.MySQL}, postgresAt(sql.LevelSerializable)} {
		for _, fault := range []struct{ after, breaks bool }{{}, {after: true}, {breaks: true}, {true, true}} {
			t.Run(fmt.Sprintf("%s/After=%v/Breaks=%v", tgt.name, fault.after, fault.breaks), func(t *testing.T) {
				f, fc := openFaulty(t, tgt)
				unknown := 0
				faults := 0
				for ; ; faults++ {
					f.exec(t, `DELETE FROM palisade_fence`)
					f.exec(t, `DELETE FROM palisade_operation`)
					f.exec(t, `UPDATE document SET writes = 0`)
					fc.at, fc.calls, fc.last, fc.after, fc.breaks = faults+1, 0, "", fault.after, fault.breaks
					db := sql.OpenDB(fc)
					w := token.Write{Resource: "document", Token: 5, IdempotencyKey: "export"}
					receipt, err := newGuard(t, tgt, db, sqlfence.Config{}).DoWithReceipt(t.Context(), w, f.increment(int64(w.Token)))
					require.NoError(t, db.Close())
					if fc.last == "" {
						require.NoError(t, err)
						require.Equal(t, token.Receipt{Token: 5, Value: []byte("1")}, receipt)
						break
					}
					got := f.dbState(t)
					require.Contains(t, []dbState{{}, {fence: 5, receipts: 1, writes: 1}}, got, fc.last)
					require.ErrorIs(t, err, errFault, fc.last)
					require.Equal(t, fc.last == "COMMIT", errors.Is(err, token.ErrUnknownOutcome), fc.last)
					if errors.Is(err, token.ErrUnknownOutcome) {
						unknown++
					} else {
						require.Equal(t, dbState{}, got, fc.last)
					}
					w.Token = 6
					again, err := f.guard.DoWithReceipt(t.Context(), w, f.increment(int64(w.Token)))
					require.NoError(t, err, fc.last)
					require.Equal(t, got != dbState{}, again.Replayed, fc.last)
					require.Equal(t, dbState{fence: 6, receipts: 1, writes: 1}, f.dbState(t), fc.last)
				}
				require.Equal(t, 1, unknown, "only COMMIT has an unknown outcome")
				require.GreaterOrEqual(t, faults, 8)
			})
		}
	}
}

func TestAccept_FailsAtEveryCall(t *testing.T) {
	for _, tgt := range []target{{name: "SQLite", dialect: sqlfence.SQLite}, {name: "MySQL", dialect: sqlfence.MySQL}, postgresAt(sql.LevelReadCommitted)} {
		for _, after := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/After=%v", tgt.name, after), func(t *testing.T) {
				f, fc := openFaulty(t, tgt)
				fc.after, fc.breaks = after, true
				faults := 0
				for ; ; faults++ {
					f.exec(t, `DELETE FROM palisade_fence`)
					fc.at, fc.calls, fc.last = faults+1, 0, ""
					db := sql.OpenDB(fc)
					w := token.Write{Resource: "document", Token: 5}
					err := newGuard(t, tgt, db, sqlfence.Config{}).Accept(context.Background(), w)
					require.NoError(t, db.Close())
					if fc.last == "" {
						require.NoError(t, err)
						break
					}
					require.ErrorIs(t, err, errFault, fc.last)
					require.Equal(t, fc.last == "COMMIT", errors.Is(err, token.ErrUnknownOutcome), fc.last)
					done := fc.last == "COMMIT" && after
					require.Equal(t, done, f.dbState(t) == dbState{fence: 5}, fc.last)
					require.NoError(t, f.guard.Accept(context.Background(), w), fc.last)
				}
				require.GreaterOrEqual(t, faults, 3, "begin, raise, commit")
			})
		}
	}
}

var errFault = errors.New("injected driver failure")

// faultyConnector wraps a real connector and fails one driver call.
type faultyConnector struct {
	driver.Connector
	// before, if set, is called before each statement, including BEGIN and COMMIT.
	before func(conn driver.Conn, statement string)

	// rewrite, if set, changes the text of each query.
	rewrite func(query string) string

	mu    sync.Mutex
	at    int  // number of the failing call, from 1; zero for none
	after bool // fail after the call takes effect
	// breaks makes all later calls on that connection fail too.
	breaks bool
	calls  int
	last   string // the statement that failed
}

// fault counts a call and reports whether it should fail.
func (f *faultyConnector) fault(query string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.calls++
	if f.calls == f.at {
		f.last = query
		return true
	}
	return false
}

// failing reports whether the current call is the one to fail.
func (f *faultyConnector) failing() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.calls == f.at
}

func (f *faultyConnector) Connect(ctx context.Context) (driver.Conn, error) {
	base, err := f.Connector.Connect(ctx)
	if err != nil {
		return nil, err
	}
	return &faultyConn{Conn: base, f: f}, nil
}

type faultyConn struct {
	driver.Conn
	f      *faultyConnector
	broken bool // database/sql serializes calls on a connection
}

// intercept runs do, injecting the fault if it is due.
func intercept[T any](c *faultyConn, query string, do func() (T, error)) (T, error) {
	var zero T
	if c.broken {
		return zero, errFault
	}
	if c.f.before != nil {
		c.f.before(c.Conn, query)
	}
	if !c.f.fault(query) {
		return do()
	}
	c.broken = c.f.breaks
	if !c.f.after {
		return zero, errFault
	}
	got, err := do()
	if err != nil {
		return zero, err
	}
	if rows, ok := any(got).(driver.Rows); ok {
		_ = rows.Close()
	}
	return zero, errFault
}

// IsValid makes the pool close a broken connection, which rolls back its
// transaction.
func (c *faultyConn) IsValid() bool { return !c.broken }

func (c *faultyConn) BeginTx(ctx context.Context, o driver.TxOptions) (driver.Tx, error) {
	tx, err := intercept(c, "BEGIN", func() (driver.Tx, error) {
		tx, err := c.Conn.(driver.ConnBeginTx).BeginTx(ctx, o)
		if err == nil && c.f.after && !c.f.breaks && c.f.failing() {
			// A driver that reports a failed BEGIN leaves no transaction open.
			return tx, tx.Rollback()
		}
		return tx, err
	})
	if err != nil {
		return nil, err
	}
	return faultyTx{tx, c}, nil
}

func (c *faultyConn) ExecContext(ctx context.Context, s string, args []driver.NamedValue) (driver.Result, error) {
	return intercept(c, s, func() (driver.Result, error) { return c.Conn.(driver.ExecerContext).ExecContext(ctx, s, args) })
}

func (c *faultyConn) QueryContext(ctx context.Context, s string, args []driver.NamedValue) (driver.Rows, error) {
	if c.f.rewrite != nil {
		s = c.f.rewrite(s)
	}
	return intercept(c, s, func() (driver.Rows, error) { return c.Conn.(driver.QueryerContext).QueryContext(ctx, s, args) })
}

type faultyTx struct {
	driver.Tx
	c *faultyConn
}

func (tx faultyTx) Commit() error {
	_, err := intercept(tx.c, "COMMIT", func() (struct{}, error) { return struct{}{}, tx.Tx.Commit() })
	if err != nil && !tx.c.broken {
		// Real drivers leave no transaction open after a failed COMMIT.
		_ = tx.Tx.Rollback()
	}
	return err
}

func (tx faultyTx) Rollback() error {
	if tx.c.broken {
		return errFault
	}
	return tx.Tx.Rollback()
}
