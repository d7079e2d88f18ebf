package drivertest

import (
	"context"
	"database/sql"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
	"github.com/palisade-go/palisade/token/sqlfence/pgxfence"
)

// repeatedWrite is the write that the tests in this file make several times.
var repeatedWrite = token.Write{Resource: "document", Token: 5, IdempotencyKey: "once"}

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

// requireAppliedOnce makes repeatedWrite three times, with a function that increments the counter
// and then runs statements.
func (f fixture) requireAppliedOnce(t *testing.T, write writeFunc, statements ...string) {
	t.Helper()
	fn := script(append([]string{incrementWrites}, statements...)...)
	for call := range 3 {
		receipt, err := write(t.Context(), repeatedWrite, fn)
		require.NoError(t, err)
		require.Equal(t, call > 0, receipt.Replayed, "call %d is replayed", call)
	}
	f.db = f.connect(t)
	require.Equal(t, dbState{fence: 5, receipts: 1, writes: 1}, f.dbState(t))
}

func TestDo_FunctionChangesSearchPath(t *testing.T) {
	for _, set := range []string{"SET LOCAL", "SET"} {
		t.Run(set, func(t *testing.T) {
			onOneConnection(t, postgresAt(sql.LevelDefault), func(t *testing.T, f fixture, write writeFunc) {
				tenant := newFixture(t, f.target, sqlfence.Config{})
				schema := tenant.queryString(t, `SELECT current_schema()`)

				// This trigger runs at the commit, and must find the tenant's table.
				tenant.exec(t, `CREATE FUNCTION count_write() RETURNS trigger LANGUAGE plpgsql
					AS 'BEGIN `+incrementWrites+`; RETURN NULL; END'`)
				tenant.exec(t, `CREATE CONSTRAINT TRIGGER count_write AFTER INSERT ON parent
					INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION count_write()`)

				f.requireAppliedOnce(t, write, set+` search_path = `+schema, `INSERT INTO parent SELECT count(*) FROM parent`)
				require.Equal(t, dbState{writes: 1}, tenant.dbState(t))
			})
		})
	}
}

func TestDo_FunctionChangesRole(t *testing.T) {
	for _, set := range []string{"SET LOCAL", "SET"} {
		t.Run(set, func(t *testing.T) {
			onOneConnection(t, postgresAt(sql.LevelDefault), func(t *testing.T, f fixture, write writeFunc) {
				// The role has the name of the tenant's schema, so "$user" leads there.
				tenant := newFixture(t, f.target, sqlfence.Config{})
				role := tenant.queryString(t, `SELECT current_schema()`)
				tenant.exec(t, `CREATE ROLE `+role+` SUPERUSER`)
				t.Cleanup(func() { tenant.exec(t, `DROP ROLE `+role) })
				f.exec(t, `SET search_path = "$user", `+f.queryString(t, `SELECT current_schema()`))

				f.requireAppliedOnce(t, write, set+` ROLE `+role)
				require.Zero(t, tenant.dbState(t))
			})
		})
	}
}

// A Driver can give each transaction a role of its own. This test does so with a trigger, which
// runs when the guard raises the fence.
func TestDo_LocalRoleDoesNotStayInSession(t *testing.T) {
	f := newFixture(t, postgresAt(sql.LevelDefault), sqlfence.Config{})
	f.db.SetMaxOpenConns(1)
	tenant := newFixture(t, f.target, sqlfence.Config{})
	schema := tenant.queryString(t, `SELECT current_schema()`)
	role := schema
	tenant.exec(t, `CREATE ROLE `+role+` SUPERUSER`)
	t.Cleanup(func() { tenant.exec(t, `DROP ROLE `+role) })
	f.exec(t, `CREATE FUNCTION set_role() RETURNS trigger LANGUAGE plpgsql
		AS 'BEGIN SET LOCAL ROLE `+role+`; RETURN NULL; END'`)
	f.exec(t, `CREATE TRIGGER set_role AFTER INSERT ON palisade_fence EXECUTE FUNCTION set_role()`)

	_, err := f.guard.DoWithReceipt(t.Context(), repeatedWrite, func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
		var current string
		require.NoError(t, tx.QueryRowContext(ctx, `SELECT current_user`).Scan(&current))
		require.Equal(t, role, current)
		return script(`SET LOCAL search_path = `+schema)(ctx, tx)
	})
	require.NoError(t, err)
	require.Equal(t, "none", f.queryString(t, `SHOW role`))
}

func TestDo_PgxFunctionChangesSearchPath(t *testing.T) {
	config, err := pgxpool.ParseConfig("pool_max_conns=1")
	require.NoError(t, err)
	config.ConnConfig = inOwnSchema(t, postgresConfig(t))
	tgt := postgresAt(sql.LevelDefault)
	tenant := newFixture(t, tgt, sqlfence.Config{})
	schema := tenant.queryString(t, `SELECT current_schema()`)
	tgt.open = func(*testing.T) func(*testing.T) *sql.DB { return connectTo(config.ConnConfig) }
	f := newFixture(t, tgt, sqlfence.Config{})
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	defer pool.Close()
	guard, err := pgxfence.New(pool, sqlfence.Config{})
	require.NoError(t, err)

	for range 3 {
		require.NoError(t, guard.Do(t.Context(), repeatedWrite, func(ctx context.Context, tx pgx.Tx) error {
			_, err := tx.Exec(ctx, `SET search_path = `+schema+`; `+incrementWrites)
			return err
		}))
	}
	require.Equal(t, dbState{fence: 5, receipts: 1}, f.dbState(t))
	require.Equal(t, dbState{writes: 1}, tenant.dbState(t))
}

func TestDo_FunctionChangesDatabase(t *testing.T) {
	tgt := target{"MySQL", sqlfence.MySQL, sql.LevelDefault, openMySQL(nil)}
	onOneConnection(t, tgt, func(t *testing.T, f fixture, write writeFunc) {
		tenant := newFixture(t, tgt, sqlfence.Config{})
		own := f.queryString(t, `SELECT database()`)
		useTenant := `USE ` + tenant.queryString(t, `SELECT database()`)
		_, err := write(t.Context(), repeatedWrite, script(useTenant, `SELECT missing`))
		require.Error(t, err)
		require.Equal(t, own, f.queryString(t, `SELECT database()`), "after a rollback")

		f.requireAppliedOnce(t, write, useTenant)
		require.Equal(t, own, f.queryString(t, `SELECT database()`), "after a commit")
		require.Zero(t, tenant.dbState(t))
	})
}

// The caller may mean the tenant's fence, which is higher than the one that the guard would check.
func TestDo_ConnectionIsInAnotherDatabase(t *testing.T) {
	tgt := target{"MySQL", sqlfence.MySQL, sql.LevelDefault, openMySQL(nil)}
	onOneConnection(t, tgt, func(t *testing.T, f fixture, write writeFunc) {
		tenant := newFixture(t, tgt, sqlfence.Config{})
		tenant.accept(t, "document", 9)
		f.accept(t, "document", 1)
		f.exec(t, `USE `+tenant.queryString(t, `SELECT database()`))
		highest, err := f.guard.Highest(t.Context(), "document")
		require.NoError(t, err)
		require.EqualValues(t, 1, highest)

		_, err = write(t.Context(), repeatedWrite, script(incrementWrites))
		require.ErrorContains(t, err, "select the database in the data source name")
		f.requireAppliedOnce(t, write)
		require.Zero(t, tenant.dbState(t).writes)
	})
}

func TestDo_FunctionCreatesTemporaryTable(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		onOneConnection(t, tgt, func(t *testing.T, f fixture, write writeFunc) {
			create := `CREATE TEMPORARY TABLE palisade_operation (resource varchar(64), operation varchar(64),
				token bigint, value bytea, at timestamp, PRIMARY KEY (resource, operation))`
			if f.dialect == sqlfence.SQLite {
				f.requireAppliedOnce(t, write, create)
				return
			}
			if f.dialect == sqlfence.MySQL {
				create = strings.Replace(create, "bytea", "blob", 1)
			}
			_, err := write(t.Context(), repeatedWrite, script(incrementWrites, create))
			require.ErrorContains(t, err, "has hidden one of the guard's tables")
			require.Zero(t, f.dbState(t).writes)
		})
	})
}

func TestFence_SQLiteIgnoresTemporaryTable(t *testing.T) {
	f := newFixture(t, target{"SQLite", sqlfence.SQLite, sql.LevelDefault, openSQLite("wal", 0)}, sqlfence.Config{})
	f.accept(t, "document", 5)
	tx := beginSQL(t, f)
	require.NoError(t, tx.exec(`CREATE TEMPORARY TABLE palisade_fence (resource PRIMARY KEY, token, previous, at)`))
	require.ErrorIs(t, tx.fence(t.Context(), "document", 4), token.ErrStale)
}
