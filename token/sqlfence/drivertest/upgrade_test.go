package drivertest

import (
	"context"
	"crypto/rand"
	"database/sql"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// newOldFixture creates the guard's tables without the columns lock_digest and fingerprint.
func newOldFixture(t *testing.T, tgt target) fixture {
	f := fixture{target: tgt, connect: tgt.open(t)}
	f.db = f.connect(t)
	schema, err := os.ReadFile("../testdata/golden/" + strings.ToLower(tgt.dialect.String()) + "-1.sql")
	require.NoError(t, err)
	f.execScript(t, string(schema))
	f.guard = newGuard(t, tgt, f.db, sqlfence.Config{})
	return f
}

// insertOldReceipt stores a receipt for keyedSet, as a release without those columns does.
func (f fixture) insertOldReceipt(ctx context.Context, db sqlfence.Execer, resource string) error {
	_, err := db.ExecContext(ctx, fmt.Sprintf(`INSERT INTO palisade_operation (resource, operation, token, value, at)
VALUES ('%s', '1001', 5, 'old', %s)`, resource, f.twoHoursAgo()))
	return err
}

func (f fixture) twoHoursAgo() string {
	return map[sqlfence.Dialect]string{
		sqlfence.PostgreSQL: "now() - interval '2 hours'",
		sqlfence.SQLite:     "(strftime('%s', 'now') - 7200) * 1000",
		sqlfence.MySQL:      "utc_timestamp() - INTERVAL 2 HOUR",
	}[f.dialect]
}

// runStatementsOf runs the statements with which an error about a missing column ends.
func (f fixture) runStatementsOf(t *testing.T, err error) {
	t.Helper()
	require.ErrorIs(t, err, sqlfence.ErrSchema)
	_, script, found := strings.Cut(err.Error(), "or run: ")
	require.True(t, found, err)
	f.execScript(t, strings.ReplaceAll(script, "; ", ";\n"))
}

func TestMigrate_AddsColumnsAndKeepsReceipts(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newOldFixture(t, tgt)
		require.NoError(t, f.insertOldReceipt(t.Context(), f.db, "before"))
		f.migrateConcurrently(t)
		require.EqualValues(t, 1, f.queryInt(t, `SELECT max(version) FROM palisade_schema`))
		require.NoError(t, f.insertOldReceipt(t.Context(), f.db, "after"))

		for _, resource := range []string{"before", "after"} {
			lease := token.WithFingerprint(keyedSet(6, resource, "other"), []byte("request"))
			receipt, err := f.guard.DoWithReceipt(t.Context(), lease, nothing)
			require.NoError(t, err)
			require.Equal(t, token.Receipt{Token: 5, Value: []byte("old"), Replayed: true}, receipt)
		}
	})
}

func TestDo_MissingColumnsNameStatements(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newOldFixture(t, tgt)
		_, err := f.guard.DoWithReceipt(t.Context(), document(5), nothing)
		require.NoError(t, err, "a write without an idempotency key needs no new column")
		_, err = f.guard.DoWithReceipt(t.Context(), keyedSet(4, "document"), nothing)
		require.ErrorIs(t, err, sqlfence.ErrSchema, "a stale write may have a receipt")

		_, err = f.guard.DoWithReceipt(t.Context(), keyedSet(5, "document"), nothing)
		f.runStatementsOf(t, err)
		_, err = f.guard.DoWithReceipt(t.Context(), keyedSet(5, "document"), nothing)
		require.NoError(t, err)
	})
}

func TestMigrate_LimitedRoleGetsStatements(t *testing.T) {
	f := newOldFixture(t, postgresAt(sql.LevelDefault))
	role := f.createRole(t, "service")
	f.exec(t, `GRANT USAGE ON SCHEMA `+f.schema(t)+` TO `+role)
	f.exec(t, `GRANT ALL ON ALL TABLES IN SCHEMA `+f.schema(t)+` TO `+role)
	limited := f
	limited.db = f.connect(t)
	limited.db.SetMaxOpenConns(1)
	limited.exec(t, `SET ROLE `+role)

	f.runStatementsOf(t, sqlfence.Migrate(t.Context(), limited.db, f.dialect))
	require.NoError(t, sqlfence.Migrate(t.Context(), limited.db, f.dialect))
}

// A service that only calls Fence has no use for palisade_operation.
func TestMigrate_MySQLUserNeedsNoRightToReceipts(t *testing.T) {
	f := mysqlFixture(t, nil)
	config, err := mysql.ParseDSN(serverDSN(t, "PALISADE_MYSQL"))
	require.NoError(t, err)
	config.DBName = f.queryString(t, `SELECT database()`)
	config.User = "user_" + rand.Text()
	config.Passwd = rand.Text()
	host := f.queryString(t, `SELECT substring_index(user(), '@', -1)`)
	account := fmt.Sprintf("'%s'@'%s'", config.User, host)
	f.exec(t, `CREATE USER `+account+` IDENTIFIED BY '`+config.Passwd+`'`)
	defer f.exec(t, `DROP USER `+account)
	f.exec(t, `GRANT SELECT ON palisade_schema TO `+account)
	f.exec(t, `GRANT SELECT ON palisade_floor TO `+account)

	connector, err := mysql.NewConnector(config)
	require.NoError(t, err)
	require.NoError(t, sqlfence.Migrate(t.Context(), pool(t, sql.OpenDB(connector)), f.dialect))
}

func TestMigrate_QueuesNoWriterBehindPausedHolder(t *testing.T) {
	for _, server := range []struct {
		target
		countAlters string
		readTimeout string
	}{
		{
			postgresAt(sql.LevelDefault),
			`SELECT count(*) FROM pg_locks WHERE relation = 'palisade_operation'::regclass AND NOT granted`,
			`SHOW lock_timeout`,
		},
		{
			target{"MySQL", sqlfence.MySQL, sql.LevelDefault, openMySQL(setVariable("lock_wait_timeout", "77"))},
			`SELECT count(*) FROM information_schema.processlist WHERE db = database() AND state LIKE '%metadata lock'`,
			`SELECT @@lock_wait_timeout`,
		},
	} {
		t.Run(server.name, func(t *testing.T) {
			f := newOldFixture(t, server.target)
			paused, err := f.db.BeginTx(t.Context(), nil)
			require.NoError(t, err)
			defer paused.Rollback()
			require.NoError(t, f.insertOldReceipt(t.Context(), paused, "paused"))

			migrator := f
			migrator.db = f.connect(t)
			migrator.db.SetMaxOpenConns(1)
			timeout := migrator.queryString(t, server.readTimeout)
			migrated := make(chan error, 1)
			startMigration := func(ctx context.Context) {
				go func() { migrated <- sqlfence.Migrate(ctx, migrator.db, f.dialect) }()
				for f.queryInt(t, server.countAlters) == 0 {
					require.Empty(t, migrated)
					time.Sleep(10 * time.Millisecond)
				}
			}

			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			startMigration(ctx)
			require.NoError(t, f.insertOldReceipt(boundedContext(t), f.db, "other"))
			cancel()
			err = <-migrated
			require.ErrorIs(t, err, context.Canceled)
			require.ErrorContains(t, err, "ALTER TABLE palisade_operation ADD COLUMN")

			startMigration(t.Context())
			require.NoError(t, f.insertOldReceipt(boundedContext(t), f.db, "third"))
			require.NoError(t, paused.Commit())
			require.NoError(t, <-migrated)
			require.Equal(t, timeout, migrator.queryString(t, server.readTimeout), "the session has changed")
		})
	}
}
