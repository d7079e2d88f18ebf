package jobtest

import (
	"crypto/rand"
	"database/sql"
	"log"
	"os"
	"path/filepath"
	"strings"
	"testing"

	_ "github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"
	_ "github.com/mattn/go-sqlite3"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	_ "modernc.org/sqlite"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// childEnv holds a connection string, and makes the test binary run childRunsJob.
const childEnv = "PERIODIC_TEST_DATABASE"

func TestMain(m *testing.M) {
	if dsn := os.Getenv(childEnv); dsn != "" {
		if err := childRunsJob(dsn, os.Args[1]); err != nil {
			log.Fatal(err)
		}
		return
	}
	testutil.PrepareBubbles()
	goleak.VerifyTestMain(m)
}

// A target is a database and a driver.
type target struct {
	driver  string
	dialect sqlfence.Dialect
	level   sql.IsolationLevel
	options string // the end of the connection string
}

var (
	sqlite   = target{driver: "sqlite", dialect: sqlfence.SQLite, options: "?_pragma=busy_timeout(10000)&_pragma=journal_mode(wal)"}
	postgres = target{driver: "pgx", dialect: sqlfence.PostgreSQL}

	targets = map[string]target{
		"SQLite/Modernc":            sqlite,
		"SQLite/Mattn":              {driver: "sqlite3", dialect: sqlfence.SQLite, options: "?_journal_mode=wal"},
		"PostgreSQL/Default":        postgres,
		"PostgreSQL/Serializable":   {driver: "pgx", dialect: sqlfence.PostgreSQL, level: sql.LevelSerializable},
		"PostgreSQL/SimpleProtocol": {driver: "pgx", dialect: sqlfence.PostgreSQL, options: " default_query_exec_mode=simple_protocol"},
		"MySQL/Default":             {driver: "mysql", dialect: sqlfence.MySQL},
		"MySQL/Interpolated":        {driver: "mysql", dialect: sqlfence.MySQL, level: sql.LevelReadCommitted, options: "?interpolateParams=true&clientFoundRows=true"},
	}
)

// onEach runs test on a new fixture of every target, in parallel.
func onEach(t *testing.T, test func(*testing.T, fixture)) {
	for name, tgt := range targets {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, newFixture(t, tgt))
		})
	}
}

// A fixture is a database of one test.
type fixture struct {
	target
	dsn   string
	db    *sql.DB
	guard *sqlfence.Guard[*sql.Tx]
}

// newFixture returns a database that has only the table entry. It skips the test if the target's
// server is not configured.
func newFixture(t *testing.T, tgt target) fixture {
	f := fixture{target: tgt}
	name := "periodic_test_" + strings.ToLower(rand.Text())
	switch tgt.dialect {
	case sqlfence.PostgreSQL:
		f.dsn = f.createSchema(t, "PALISADE_POSTGRES", name, " CASCADE") + " search_path=" + name
	case sqlfence.MySQL:
		f.dsn = f.createSchema(t, "PALISADE_MYSQL", name, "") + name
	default:
		f.dsn = filepath.Join(t.TempDir(), name)
	}
	f.dsn += tgt.options
	f.db = f.connect(t)
	if err := f.db.Ping(); err != nil && strings.Contains(err.Error(), "CGO_ENABLED=0") {
		t.Skip(err)
	}
	f.exec(t, `CREATE TABLE entry (seq BIGINT PRIMARY KEY, day BIGINT NOT NULL)`)

	var err error
	f.guard, err = sqlfence.New(f.db, tgt.dialect, sqlfence.Config{Isolation: tgt.level})
	require.NoError(t, err)
	return f
}

// createSchema creates a schema on the server in the variable env, and returns that variable.
func (f fixture) createSchema(t *testing.T, env, name, dropOptions string) string {
	f.dsn = os.Getenv(env)
	if f.dsn == "" {
		require.Empty(t, os.Getenv("CI"), "%s is not set", env)
		t.Skip(env, "is not set")
	}
	f.db = f.connect(t)
	f.db.SetMaxIdleConns(0) // the server may crash before the cleanup
	f.exec(t, `CREATE SCHEMA `+name)
	t.Cleanup(func() { f.exec(t, `DROP SCHEMA `+name+dropOptions) })
	return f.dsn
}

// connect returns a new pool, which keeps every connection that it has opened.
func (f fixture) connect(t *testing.T) *sql.DB {
	const maxConnections = 40
	db, err := sql.Open(f.driver, f.dsn)
	require.NoError(t, err)
	db.SetMaxOpenConns(maxConnections)
	db.SetMaxIdleConns(maxConnections)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db
}

// exec runs a statement, which may have the one placeholder $1.
func (f fixture) exec(t *testing.T, statement string, args ...any) {
	t.Helper()
	if f.dialect == sqlfence.MySQL {
		statement = strings.ReplaceAll(statement, "$1", "?")
	}
	_, err := f.db.Exec(statement, args...)
	require.NoError(t, err)
}

func (f fixture) queryInt(t *testing.T, query string, args ...any) (n int64) {
	t.Helper()
	require.NoError(t, f.db.QueryRow(query, args...).Scan(&n), query)
	return n
}
