package drivertest

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// repeatedWrite is the write that the tests in this file make several times.
var repeatedWrite = token.Write{Resource: "document", Token: 5, IdempotencyKey: "once"}

var mysqlDefault = target{"MySQL", sqlfence.MySQL, sql.LevelDefault, openMySQL(nil)}

// onOneConnection runs test for Do and for DoConcurrent. The pool has one connection, so each call
// finds what the previous one has left in the session.
func onOneConnection(t *testing.T, tgt target, test func(t *testing.T, f fixture, write writeFunc)) {
	for _, name := range []string{"Do", "DoConcurrent"} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, tgt, sqlfence.Config{MaxAttempts: 3})
			f.db.SetMaxOpenConns(1)
			write := f.guard.DoWithReceipt
			if name == "DoConcurrent" {
				write = f.guard.DoConcurrentWithReceipt
			}
			test(t, f, write)
		})
	}
}

// script returns a write function that runs statements.
func script(statements ...string) func(context.Context, *sql.Tx) ([]byte, error) {
	return func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
		for _, text := range statements {
			if _, err := tx.ExecContext(ctx, text); err != nil {
				return nil, err
			}
		}
		return nil, nil
	}
}

func (f fixture) queryString(t *testing.T, query string) string {
	t.Helper()
	var s string
	require.NoError(t, f.db.QueryRowContext(t.Context(), query).Scan(&s), query)
	return s
}

// onBothServers runs onOneConnection on PostgreSQL and MySQL.
func onBothServers(t *testing.T, test func(t *testing.T, f fixture, write writeFunc)) {
	for _, tgt := range []target{postgresAt(sql.LevelDefault), mysqlDefault} {
		t.Run(tgt.name, func(t *testing.T) { onOneConnection(t, tgt, test) })
	}
}

// schema returns the current schema or database of a connection of f.
func (f fixture) schema(t *testing.T) string {
	t.Helper()
	if f.dialect == sqlfence.MySQL {
		return f.queryString(t, `SELECT database()`)
	}
	return f.queryString(t, `SELECT current_schema()`)
}

// use returns the statement that selects the schema or database of f for a session.
func (f fixture) use(t *testing.T) string {
	t.Helper()
	if f.dialect == sqlfence.MySQL {
		return `USE ` + f.schema(t)
	}
	return `SET search_path = ` + f.schema(t)
}

// committedState is like dbState, but uses a new connection, which is in the schema of f.
func (f fixture) committedState(t *testing.T) dbState {
	t.Helper()
	f.db = f.connect(t)
	return f.dbState(t)
}

// emptySchema returns a schema or database that has no tables.
func emptySchema(t *testing.T, tgt target) fixture {
	return fixture{target: tgt, db: tgt.open(t)(t)}
}

// requireAppliedOnce makes repeatedWrite three times, with a function that increments the counter
// and then runs statements.
func (f fixture) requireAppliedOnce(t *testing.T, write writeFunc, statements ...string) {
	t.Helper()
	f.requireScriptAppliedOnce(t, write, append([]string{incrementWrites}, statements...)...)
}

// requireScriptAppliedOnce is like requireAppliedOnce, but one of the statements must increment the
// counter.
func (f fixture) requireScriptAppliedOnce(t *testing.T, write writeFunc, statements ...string) {
	t.Helper()
	fn := script(statements...)
	for call := range 3 {
		receipt, err := write(t.Context(), repeatedWrite, fn)
		require.NoError(t, err)
		require.Equal(t, call > 0, receipt.Replayed, "call %d is replayed", call)
	}
	require.Equal(t, dbState{fence: 5, receipts: 1, writes: 1}, f.committedState(t))
}

// Two tenants share a guard, and the pool selects a schema only when the tenant changes.
func TestDo_PoolSelectsAnotherCopy(t *testing.T) {
	onBothServers(t, func(t *testing.T, a fixture, write writeFunc) {
		b := newFixture(t, a.target, sqlfence.Config{})
		useA := a.use(t)
		a.requireAppliedOnce(t, write)

		a.exec(t, b.use(t))
		_, err := write(t.Context(), document(6), script(incrementWrites))
		_, retryErr := write(t.Context(), document(6), script(incrementWrites))
		a.exec(t, incrementWrites) // B's write without Palisade
		require.Equal(t, dbState{fence: 5, receipts: 1, writes: 1}, a.committedState(t))
		require.Equal(t, dbState{writes: 1}, b.dbState(t))
		require.ErrorIs(t, err, sqlfence.ErrWrongTables)
		require.ErrorIs(t, retryErr, sqlfence.ErrWrongTables)
		require.ErrorContains(t, err, "nothing was written: the connection finds the palisade_ tables in "+b.schema(t))

		a.exec(t, useA)
		_, err = write(t.Context(), document(6), script(incrementWrites))
		require.NoError(t, err)
	})
}

// The guard cannot know that its first connection is wrong. It must not let that connection decide
// against which fence the other connections are checked.
func TestDo_FirstConnectionFindsAnotherCopy(t *testing.T) {
	onBothServers(t, func(t *testing.T, f fixture, write writeFunc) {
		own := f.schema(t)
		useOwn := f.use(t)
		require.NoError(t, newGuard(t, f.target, f.db, sqlfence.Config{}).Accept(t.Context(), document(9)))
		tenant := newFixture(t, f.target, sqlfence.Config{})
		f.exec(t, tenant.use(t))
		_, err := write(t.Context(), document(1), nothing)
		require.NoError(t, err)

		f.exec(t, useOwn)
		for range 3 {
			_, err = write(t.Context(), document(5), script(`UPDATE `+own+`.document SET writes = writes + 1`))
		}
		require.Equal(t, dbState{fence: 9}, f.committedState(t))
		require.Equal(t, own, f.schema(t))
		require.ErrorIs(t, err, sqlfence.ErrWrongTables)
	})
}

func TestDo_ConnectionFindsNoCopy(t *testing.T) {
	onBothServers(t, func(t *testing.T, f fixture, write writeFunc) {
		own := f.schema(t)
		useOwn := f.use(t)
		useEmpty := emptySchema(t, f.target).use(t)

		// The guard has no copy yet, and must not choose this schema.
		f.exec(t, useEmpty)
		_, err := write(t.Context(), repeatedWrite, nothing)
		require.ErrorContains(t, err, "call sqlfence.Migrate to create the tables")
		f.exec(t, useOwn)
		f.requireAppliedOnce(t, write)

		f.exec(t, useEmpty)
		_, err = write(t.Context(), repeatedWrite, nothing)
		require.ErrorIs(t, err, sqlfence.ErrWrongTables)
		require.ErrorContains(t, err, "does not find the palisade_ tables in "+own)
	})
}

// A new holder relies on Accept to stop the previous one. The tenant's fence must not make a token
// look stale either.
func TestGuard_OtherWritesRefuseAnotherCopy(t *testing.T) {
	onBothServers(t, func(t *testing.T, f fixture, write writeFunc) {
		tenant := newFixture(t, f.target, sqlfence.Config{})
		tenant.requireAppliedOnce(t, tenant.guard.DoWithReceipt)
		tenant.accept(t, "document", 9)
		f.accept(t, "document", 1)
		f.exec(t, tenant.use(t))

		_, err := write(t.Context(), document(5), nothing)
		require.ErrorIs(t, err, sqlfence.ErrWrongTables)
		require.ErrorIs(t, f.guard.Accept(t.Context(), document(10)), sqlfence.ErrWrongTables)
		reset := token.Reset{Resource: "document", From: 9, To: 2}
		require.ErrorIs(t, f.guard.ResetFence(t.Context(), reset), sqlfence.ErrWrongTables)
		_, err = f.guard.PruneReceipts(t.Context(), "", pruneAge)
		require.ErrorIs(t, err, sqlfence.ErrWrongTables)
		require.Equal(t, dbState{fence: 9, receipts: 1, writes: 1}, tenant.dbState(t))
	})
}

// After a stale token, the guard looks for a receipt on the next connection that it gets. Here, the
// function reports that error, and leaves the only connection in the tenant's database.
func TestDo_StaleTokenReadsNoReceiptOfAnotherCopy(t *testing.T) {
	onOneConnection(t, mysqlDefault, func(t *testing.T, f fixture, write writeFunc) {
		tenant := newFixture(t, f.target, sqlfence.Config{})
		tenant.requireAppliedOnce(t, tenant.guard.DoWithReceipt)
		_, err := write(t.Context(), repeatedWrite, func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
			require.NoError(t, statement(tenant.use(t))(ctx, tx))
			return nil, token.ErrStale
		})
		require.ErrorIs(t, err, sqlfence.ErrWrongTables)
	})
}

// On MySQL, the USE outlasts the rollback, so the later calls begin in the tenant's copy.
func TestDo_FunctionSelectsAnotherCopy(t *testing.T) {
	onBothServers(t, func(t *testing.T, f fixture, write writeFunc) {
		tenant := newFixture(t, f.target, sqlfence.Config{})
		for range 3 {
			_, err := write(t.Context(), repeatedWrite, script(incrementWrites, tenant.use(t), incrementWrites))
			require.ErrorIs(t, err, sqlfence.ErrWrongTables)
		}
		state := f.committedState(t)
		require.Zero(t, state.writes)
		require.Zero(t, state.receipts)
		require.Zero(t, tenant.dbState(t))
	})
}

// ErrWrongTables would claim that nothing was written.
func TestDo_FunctionCommitsAndHidesTables(t *testing.T) {
	onBothServers(t, func(t *testing.T, f fixture, write writeFunc) {
		_, err := write(t.Context(), repeatedWrite, script(incrementWrites, `COMMIT`, emptySchema(t, f.target).use(t)))
		require.ErrorIs(t, err, sqlfence.ErrTxDone)
		require.NotErrorIs(t, err, sqlfence.ErrWrongTables)
	})
}

func TestDo_FunctionKeepsTablesFirstOnPath(t *testing.T) {
	onOneConnection(t, postgresAt(sql.LevelDefault), func(t *testing.T, f fixture, write writeFunc) {
		tenant := newFixture(t, f.target, sqlfence.Config{})
		tenant.exec(t, `CREATE TABLE invoice (id BIGINT)`)
		f.requireAppliedOnce(t, write,
			`SET LOCAL search_path = `+f.schema(t)+`, `+tenant.schema(t), `INSERT INTO invoice VALUES (1)`)
		require.EqualValues(t, 1, tenant.queryInt(t, `SELECT count(*) FROM invoice`))
		require.Zero(t, tenant.dbState(t))
	})
}

func TestDo_FunctionSelectsRoleWithAnotherCopy(t *testing.T) {
	onOneConnection(t, postgresAt(sql.LevelDefault), func(t *testing.T, f fixture, write writeFunc) {
		// The role has the name of the tenant's schema, so "$user" leads there.
		tenant := newFixture(t, f.target, sqlfence.Config{})
		role := tenant.schema(t)
		tenant.exec(t, `CREATE ROLE `+role+` SUPERUSER`)
		t.Cleanup(func() { tenant.exec(t, `DROP ROLE `+role) })
		f.exec(t, `SET search_path = "$user", `+f.schema(t))

		_, err := write(t.Context(), repeatedWrite, script(`SET LOCAL ROLE `+role, incrementWrites))
		require.ErrorIs(t, err, sqlfence.ErrWrongTables)
		require.Zero(t, tenant.dbState(t))
		f.requireAppliedOnce(t, write)
	})
}

// The function's SET LOCAL hides its SET until the commit, so the first call succeeds.
func TestDo_FunctionMixesSetAndSetLocal(t *testing.T) {
	onOneConnection(t, postgresAt(sql.LevelDefault), func(t *testing.T, f fixture, write writeFunc) {
		tenant := newFixture(t, f.target, sqlfence.Config{})
		own := f.schema(t)
		increment := `UPDATE ` + own + `.document SET writes = writes + 1`
		_, err := write(t.Context(), repeatedWrite, script(increment, tenant.use(t), `SET LOCAL search_path = `+own))
		require.NoError(t, err)

		_, staleErr := write(t.Context(), document(4), script(increment))
		_, retryErr := write(t.Context(), repeatedWrite, script(increment))
		require.Equal(t, dbState{fence: 5, receipts: 1, writes: 1}, f.committedState(t))
		require.Zero(t, tenant.dbState(t))
		require.ErrorIs(t, staleErr, sqlfence.ErrWrongTables)
		require.ErrorIs(t, retryErr, sqlfence.ErrWrongTables)
	})
}

// Both copies are in the schema public.
func TestDo_PoolConnectsToAnotherDatabase(t *testing.T) {
	admin := emptySchema(t, postgresAt(sql.LevelDefault))
	var database string
	db := pool(t, stdlib.OpenDB(*postgresConfig(t), stdlib.OptionBeforeConnect(func(_ context.Context, c *pgx.ConnConfig) error {
		c.Database = database
		return nil
	})))
	db.SetMaxIdleConns(0) // every use of the pool gets a new session
	guard := newGuard(t, admin.target, db, sqlfence.Config{})
	acceptIn := func(name string, n token.Token) error {
		database = name
		admin.exec(t, `CREATE DATABASE `+name)
		defer admin.exec(t, `DROP DATABASE `+name)
		require.NoError(t, sqlfence.Migrate(t.Context(), db, sqlfence.PostgreSQL))
		return guard.Accept(t.Context(), document(n))
	}
	require.NoError(t, acceptIn(admin.schema(t)+"_a", 9))
	require.ErrorIs(t, acceptIn(admin.schema(t)+"_b", 5), sqlfence.ErrWrongTables)
}

// A beginConnector runs a statement at the start of each PostgreSQL transaction.
type beginConnector struct {
	driver.Connector
	statement string
}

func (c beginConnector) Connect(ctx context.Context) (driver.Conn, error) {
	conn, err := c.Connector.Connect(ctx)
	if err != nil {
		return nil, err
	}
	return beginConn{conn.(*stdlib.Conn), c.statement}, nil
}

type beginConn struct {
	*stdlib.Conn
	statement string
}

func (c beginConn) BeginTx(ctx context.Context, options driver.TxOptions) (driver.Tx, error) {
	tx, err := c.Conn.BeginTx(ctx, options)
	if err != nil {
		return nil, err
	}
	_, err = c.ExecContext(ctx, c.statement, nil)
	return tx, err
}

// Behind a transaction pooler, a path that stayed in the session would reach another client.
func TestDo_LocalPathsDoNotStayInSession(t *testing.T) {
	tgt := postgresAt(sql.LevelDefault)
	tenant := emptySchema(t, tgt).schema(t)
	config := inOwnSchema(t, postgresConfig(t))
	own := config.RuntimeParams["search_path"]
	tgt.open = func(*testing.T) func(*testing.T) *sql.DB {
		connector := beginConnector{stdlib.GetConnector(*config), `SET LOCAL search_path = ` + own + `, ` + tenant}
		return func(t *testing.T) *sql.DB { return pool(t, sql.OpenDB(connector)) }
	}
	f := newFixture(t, tgt, sqlfence.Config{})
	f.db.SetMaxOpenConns(1)

	_, err := f.guard.DoWithReceipt(t.Context(), repeatedWrite, script(incrementWrites, `SET LOCAL search_path = `+tenant))
	require.Equal(t, own, f.queryString(t, `SHOW search_path`))
	require.ErrorIs(t, err, sqlfence.ErrWrongTables)
	require.Regexp(t, own+`.*; keep that schema on the search_path`, err.Error())
	require.Zero(t, f.dbState(t))
}
