package sqlfence

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"maps"
	"testing"
)

// fakeDB is a driver that simulates the guard's PostgreSQL statements for one
// connection at a time. It can return errors that are hard to trigger on a real
// server.
type fakeDB struct {
	committed state
	open      *state // the open transaction, or nil
	txID      int64  // ID of the open transaction
	rollbacks int
	limit     any // the last idle timeout set

	// before and after run around every statement, including BEGIN and COMMIT. If
	// either returns an error, the statement fails with it.
	before, after func(statement string) error
}

type state struct {
	fences     map[string]any
	operations map[[2]string]record
	data       []string
}

type record struct{ token, value any }

const (
	begin       = "BEGIN"
	commit      = "COMMIT"
	userWrites  = "user writes"
	userCommits = "user commits"
)

func newFakeDB(t *testing.T) (*fakeDB, *sql.DB) {
	t.Helper()
	f := &fakeDB{committed: state{fences: map[string]any{}, operations: map[[2]string]record{}}}
	db := sql.OpenDB(f)
	t.Cleanup(func() { _ = db.Close() })
	return f, db
}

func (s state) clone() state {
	return state{maps.Clone(s.fences), maps.Clone(s.operations), append([]string(nil), s.data...)}
}

func (f *fakeDB) Connect(context.Context) (driver.Conn, error) { return fakeConn{f}, nil }
func (f *fakeDB) Driver() driver.Driver                        { return nil }

type fakeConn struct{ f *fakeDB }

func (fakeConn) Prepare(string) (driver.Stmt, error) {
	return nil, errors.New("no prepared statements")
}
func (fakeConn) Close() error { return nil }
func (c fakeConn) Begin() (driver.Tx, error) {
	return c.BeginTx(context.Background(), driver.TxOptions{})
}

func (c fakeConn) BeginTx(context.Context, driver.TxOptions) (driver.Tx, error) {
	return c, c.f.do(begin, func() {
		opened := c.f.committed.clone()
		c.f.open = &opened
		c.f.txID++
	})
}

func (c fakeConn) Commit() error {
	return c.f.do(commit, func() {
		if c.f.open != nil {
			c.f.committed = *c.f.open
		}
		c.f.open = nil
	})
}

func (c fakeConn) Rollback() error {
	c.f.rollbacks++
	c.f.open = nil
	return nil
}

func (f *fakeDB) do(statement string, effect func()) error {
	if f.before != nil {
		if err := f.before(statement); err != nil {
			return err
		}
	}
	effect()
	if f.after != nil {
		return f.after(statement)
	}
	return nil
}

// rows holds at most one row.
type rows struct {
	values  []driver.Value
	changed int64
}

func (c fakeConn) ExecContext(_ context.Context, statement string, args []driver.NamedValue) (driver.Result, error) {
	result, err := c.run(statement, args)
	return driver.RowsAffected(result.changed), err
}

func (c fakeConn) QueryContext(_ context.Context, statement string, args []driver.NamedValue) (driver.Rows, error) {
	result, err := c.run(statement, args)
	return &result, err
}

func (c fakeConn) run(statement string, args []driver.NamedValue) (result rows, err error) {
	arg := func(i int) any { return args[i].Value }
	err = c.f.do(statement, func() {
		s := &c.f.committed
		if c.f.open != nil {
			s = c.f.open
		}
		switch statement {
		case postgresRaise:
			resource := arg(1).(string)
			previous, ok := s.fences[resource]
			if ok && previous == nil {
				previous = int64(0) // coalesce
			}
			highest, _ := previous.(int64)
			s.fences[resource] = max(highest, arg(2).(int64))
			c.f.limit = arg(0)
			result.values = []driver.Value{previous, int64(0)}
		case postgresLockFloor:
			result.values = []driver.Value{int64(0)}
		case postgresMark:
			result.values = []driver.Value{c.f.txID, "tables", nil}
		case postgresCheckMark:
			if c.f.open != nil && arg(0) == fmt.Sprint(c.f.txID) {
				result.values = []driver.Value{"tables"}
			}
		case postgresQueries.loadReceipt, postgresQueries.lockReceipt:
			found, ok := s.operations[[2]string{arg(0).(string), arg(1).(string)}]
			result.values = []driver.Value{ok, found.token, found.value, nil, nil}
		case postgresQueries.saveReceipt:
			s.operations[[2]string{arg(4).(string), arg(5).(string)}] = record{arg(0), arg(1)}
			result.changed = 1
		case postgresQueries.loadFence:
			result.values = []driver.Value{nil, nil, int64(0)}
			if found, ok := s.fences[arg(1).(string)]; ok {
				result.values = []driver.Value{found, int64(0), int64(0)}
			}
		case postgresQueries.findColumn: // finds none
		case userWrites:
			s.data = append(s.data, arg(0).(string))
			result.changed = 1
		case userCommits: // a COMMIT that bypasses database/sql
			c.f.committed, c.f.open = *c.f.open, nil
		default:
			panic("unexpected statement: " + statement)
		}
	})
	return result, err
}

func (r *rows) Columns() []string { return make([]string, len(r.values)) }
func (r *rows) Close() error      { return nil }

func (r *rows) Next(into []driver.Value) error {
	if r.values == nil {
		return io.EOF
	}
	copy(into, r.values)
	r.values = nil
	return nil
}
