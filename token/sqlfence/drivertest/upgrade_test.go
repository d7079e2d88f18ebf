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

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// newOldFixture creates the guard's tables without the columns lock_digest and fingerprint.
func newOldFixture(t *testing.T, tgt target) fixture { return newGoldenFixture(t, tgt, "-1.sql") }

// newIndexedFixture creates the guard's tables with those columns, and with an index on the time of
// the receipts.
func newIndexedFixture(t *testing.T, tgt target) fixture {
	return newGoldenFixture(t, tgt, "-1-digests.sql")
}

// newGoldenFixture creates the guard's tables from the golden file with the given suffix.
func newGoldenFixture(t *testing.T, tgt target, suffix string) fixture {
	f := fixture{target: tgt, connect: tgt.open(t)}
	f.db = f.connect(t)
	database := strings.TrimSuffix(tgt.dialect.String(), "OneWriter")
	schema, err := os.ReadFile("../testdata/golden/" + strings.ToLower(database) + suffix)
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

func TestMigrate_KeepsTablesWithIndex(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newIndexedFixture(t, tgt)
		require.NoError(t, f.insertOldReceipt(t.Context(), f.db, "document"))
		require.NoError(t, sqlfence.Migrate(t.Context(), f.db, f.dialect))
		receipt, err := f.guard.DoWithReceipt(t.Context(), keyedSet(6, "document"), nothing)
		require.NoError(t, err)
		require.True(t, receipt.Replayed)
		require.Equal(t, 1, f.pruneReceipts(t, ""))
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

// Each wait for the table's exclusive lock delays writers, so only a vacuum justifies a second one.
func TestMigrate_WaitsOnceWithoutVacuum(t *testing.T) {
	f := newOldFixture(t, postgresAt(sql.LevelDefault))
	paused, err := f.db.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	defer paused.Rollback()
	require.NoError(t, f.insertOldReceipt(t.Context(), paused, "paused"))

	migrator := f.connect(t)
	migrated := make(chan error, 1)
	go func() { migrated <- sqlfence.Migrate(t.Context(), migrator, f.dialect) }()
	const locks = ` FROM pg_locks WHERE relation = 'palisade_operation'::regclass AND `
	var pid int64
	testutil.Poll(t, "an attempt", func() bool {
		pid = f.queryInt(t, `SELECT coalesce(max(pid), 0)`+locks+`NOT granted`)
		return pid != 0
	})
	countActive := fmt.Sprintf(`SELECT count(*) FROM pg_stat_activity WHERE pid = %d AND state = 'active'`, pid)
	for f.queryInt(t, countActive) > 0 {
		require.Zero(t, f.queryInt(t, `SELECT count(*)`+locks+`mode = 'ShareUpdateExclusiveLock'`))
		time.Sleep(10 * time.Millisecond)
	}
	require.NoError(t, paused.Commit())
	require.NoError(t, <-migrated)
}

// The server is private, because the test makes its autovacuum start every second.
func TestMigrate_CancelsAutovacuum(t *testing.T) {
	s := newServer(t)
	tgt := postgresAt(sql.LevelDefault)
	tgt.open = func(t *testing.T) func(*testing.T) *sql.DB { return connectTo(s.config(t)) }
	f := newOldFixture(t, tgt)
	f.execScript(t, `ALTER SYSTEM SET autovacuum_naptime = 1;
ALTER SYSTEM SET deadlock_timeout = '2s';
SELECT pg_reload_conf();
ALTER TABLE palisade_operation SET (autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1);
INSERT INTO palisade_operation (resource, operation, value, at)
SELECT 'document', n, repeat('v', 1000)::bytea, now() FROM generate_series(1, 20000) AS n`)
	testutil.Poll(t, "an autovacuum", func() bool {
		return f.queryInt(t, `SELECT count(*) FROM pg_stat_progress_vacuum WHERE relid = 'palisade_operation'::regclass`) > 0
	})
	require.NoError(t, sqlfence.Migrate(t.Context(), f.db, f.dialect))
}

// PostgreSQL does not cancel a VACUUM that a user has started. The transaction stands for one.
func TestMigrate_OutlastsVacuumAndStatementTimeout(t *testing.T) {
	f := newOldFixture(t, postgresAt(sql.LevelDefault))
	vacuum, err := f.db.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	defer vacuum.Rollback()
	_, err = vacuum.ExecContext(t.Context(), `LOCK TABLE palisade_operation IN SHARE UPDATE EXCLUSIVE MODE`)
	require.NoError(t, err)

	migrator := f
	migrator.db = f.connect(t)
	migrator.db.SetMaxOpenConns(1)
	migrator.exec(t, `SET statement_timeout = '10s'`)
	migrator.exec(t, `SET deadlock_timeout = '1min'`)
	migrated := make(chan error, 1)
	go func() { migrated <- sqlfence.Migrate(t.Context(), migrator.db, f.dialect) }()
	const countWaits = `SELECT count(*) FROM pg_locks
WHERE relation = 'palisade_operation'::regclass AND mode = 'ShareUpdateExclusiveLock' AND NOT granted`
	testutil.Poll(t, "the wait for the vacuum", func() bool { return f.queryInt(t, countWaits) == 1 })
	require.NoError(t, f.insertOldReceipt(t.Context(), f.db, "meanwhile"))
	require.EqualValues(t, 1, f.queryInt(t, countWaits), "the writer has waited for Migrate")
	testutil.Poll(t, "the statement's timeout", func() bool { return f.queryInt(t, countWaits) == 0 })
	require.NoError(t, vacuum.Rollback())
	require.NoError(t, <-migrated)
}

// Galera runs ALTER TABLE at once, and aborts the transactions that have used the table.
func TestMigrate_RealGaleraRepeatsOpenWrite(t *testing.T) {
	f := newIndexedFixture(t, clusterTarget(t))
	if f.queryInt(t, `SELECT count(*) FROM information_schema.plugins WHERE plugin_name = 'wsrep'`) == 0 {
		t.Skip("the cluster is not Galera")
	}
	f.exec(t, `CREATE TABLE bill (id SERIAL)`)
	attempts := 0
	err := f.guard.Do(t.Context(), keyedSet(5, "document"), func(ctx context.Context, tx *sql.Tx) error {
		attempts++
		_, err := tx.ExecContext(ctx, `INSERT INTO bill VALUES ()`)
		if attempts == 1 {
			f.exec(t, `ALTER TABLE palisade_operation DROP COLUMN fingerprint`)
			require.NoError(t, sqlfence.Migrate(ctx, f.db, f.dialect))
		}
		return err
	})
	require.NoError(t, err)
	require.Equal(t, 2, attempts)
	require.EqualValues(t, 1, f.queryInt(t, `SELECT count(*) FROM bill`))
}
