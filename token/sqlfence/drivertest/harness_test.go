package drivertest

import (
	"bufio"
	"context"
	"crypto/rand"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	_ "modernc.org/sqlite"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// childEnv, if set, makes the test binary act as a child process. Its value
// selects a function from the roles map.
const childEnv = "SQLFENCE_TEST_CHILD"

func TestMain(m *testing.M) {
	if name := os.Getenv(childEnv); name != "" {
		if err := roles[name](); err != nil {
			fmt.Fprintln(os.Stderr, "child:", err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	// GORM never stops the goroutine of its statement cache.
	goleak.VerifyTestMain(m, goleak.IgnoreTopFunction("gorm.io/gorm/internal/lru.NewLRU[...].func1"))
}

// maxConnections exceeds the number of concurrent calls in any test.
const maxConnections = 40

// boundedContext returns the context of a call that must not wait for a lock. It ends before the
// idle timeout would release that lock.
func boundedContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), sqlfence.DefaultIdleTimeout/2)
	t.Cleanup(cancel)
	return ctx
}

// target is a database configuration under test.
type target struct {
	name    string
	dialect sqlfence.Dialect
	level   sql.IsolationLevel
	// open creates an empty database and returns a function that connects to it.
	open func(t *testing.T) (connect func(t *testing.T) *sql.DB)
}

var levels = []sql.IsolationLevel{sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable}

func targets() []target {
	list := []target{
		{"SQLite/WAL", sqlfence.SQLite, sql.LevelDefault, openSQLite("wal", 60_000)},
		{"SQLite/RollbackJournal", sqlfence.SQLite, sql.LevelSerializable, openSQLite("delete", 60_000)},
		{"PostgreSQL/SimpleProtocol", sqlfence.PostgreSQL, sql.LevelDefault, openPostgresSimple},
		{"MySQL/SnapshotIsolation", sqlfence.MySQL, sql.LevelRepeatableRead, openMySQL(setVariable("innodb_snapshot_isolation", "ON"))},
		{"MySQL/FoundRowsInterpolated", sqlfence.MySQL, sql.LevelDefault, openMySQL(func(c *mysql.Config) {
			c.ClientFoundRows, c.InterpolateParams = true, true
		})},
	}
	for _, level := range levels {
		name := "PostgreSQL/" + strings.ReplaceAll(level.String(), " ", "")
		list = append(list, target{name, sqlfence.PostgreSQL, level, openPostgres})
		name = strings.Replace(name, "PostgreSQL", "MySQL", 1)
		list = append(list, target{name, sqlfence.MySQL, level, openMySQL(nil)})
	}
	return append(list, cgoTargets...)
}

// cgoTargets use mattn/go-sqlite3. The list is empty without cgo.
var cgoTargets []target

// onEach runs test on every target in parallel. At most two use a server at a
// time, to stay within PostgreSQL's default limit of 100 connections.
func onEach(t *testing.T, test func(t *testing.T, tgt target)) {
	onServer := make(chan struct{}, 2)
	for _, tgt := range targets() {
		t.Run(tgt.name, func(t *testing.T) {
			t.Parallel()
			if tgt.dialect != sqlfence.SQLite {
				onServer <- struct{}{}
				t.Cleanup(func() { <-onServer }) // runs after the pools are closed
			}
			test(t, tgt)
		})
	}
}

func postgresAt(level sql.IsolationLevel) target {
	return target{"PostgreSQL", sqlfence.PostgreSQL, level, openPostgres}
}

func sqliteDSN(file, journal string, busyMilliseconds int) string {
	return fmt.Sprintf("file:%s?_pragma=busy_timeout(%d)&_pragma=journal_mode(%s)&_pragma=foreign_keys(1)",
		file, busyMilliseconds, journal)
}

func openSQLite(journal string, busyMilliseconds int) func(*testing.T) func(*testing.T) *sql.DB {
	return func(t *testing.T) func(*testing.T) *sql.DB {
		dsn := sqliteDSN(filepath.Join(t.TempDir(), "test.db"), journal, busyMilliseconds)
		return func(t *testing.T) *sql.DB {
			t.Helper()
			db, err := sql.Open("sqlite", dsn)
			require.NoError(t, err)
			return pool(t, db)
		}
	}
}

// pool sets up db and closes it at the end of the test.
func pool(t *testing.T, db *sql.DB) *sql.DB {
	db.SetMaxOpenConns(maxConnections)
	db.SetMaxIdleConns(maxConnections)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db
}

var placeholder = regexp.MustCompile(`\$\d`)

// sql converts $n placeholders to the target's syntax. For MySQL, each must occur
// once and in order.
func (tgt target) sql(statement string) string {
	switch tgt.dialect {
	case sqlfence.SQLite:
		return strings.ReplaceAll(statement, "$", "?")
	case sqlfence.MySQL, sqlfence.MySQLOneWriter:
		return placeholder.ReplaceAllString(statement, "?")
	}
	return statement
}

// fixture is a database with the guard's tables and appTables.
type fixture struct {
	target
	db      *sql.DB
	guard   *sqlfence.Guard[*sql.Tx]
	connect func(*testing.T) *sql.DB
}

// appTables hold the data that the tests protect.
const appTables = `
CREATE TABLE document (id TEXT PRIMARY KEY, writes BIGINT NOT NULL, writer BIGINT NOT NULL, last_fence BIGINT NOT NULL);
INSERT INTO document VALUES ('document', 0, 0, 0);
CREATE TABLE entry (list TEXT, seq BIGINT, text TEXT, PRIMARY KEY (list, seq));
CREATE TABLE parent (id BIGINT PRIMARY KEY);
CREATE TABLE child (parent BIGINT REFERENCES parent (id) DEFERRABLE INITIALLY DEFERRED);`

// newFixture creates the tables. By default its guard retries almost
// indefinitely.
func newFixture(t *testing.T, tgt target, c sqlfence.Config) fixture {
	t.Helper()
	f := fixture{target: tgt, connect: tgt.open(t)}
	f.db = f.connect(t)
	require.NoError(t, sqlfence.Migrate(context.Background(), f.db, tgt.dialect))
	tables := appTables
	if tgt.dialect == sqlfence.MySQL || tgt.dialect == sqlfence.MySQLOneWriter {
		tables = strings.NewReplacer("TEXT", "VARBINARY(512)", " DEFERRABLE INITIALLY DEFERRED", "").Replace(tables)
	}
	f.execScript(t, tables)
	f.guard = newGuard(t, tgt, f.db, c)
	return f
}

func newGuard(t *testing.T, tgt target, db *sql.DB, c sqlfence.Config) *sqlfence.Guard[*sql.Tx] {
	t.Helper()
	c.Isolation = tgt.level
	if c.MaxAttempts == 0 {
		c.MaxAttempts = 10_000
	}
	g, err := sqlfence.New(db, tgt.dialect, c)
	require.NoError(t, err)
	return g
}

func (f fixture) exec(t *testing.T, statement string, args ...any) {
	t.Helper()
	_, err := f.db.ExecContext(context.Background(), f.sql(statement), args...)
	require.NoError(t, err)
}

// execScript runs one statement at a time, as the MySQL driver requires by default.
func (f fixture) execScript(t *testing.T, script string) {
	t.Helper()
	for statement := range strings.SplitSeq(strings.TrimSpace(script), ";\n") {
		f.exec(t, statement)
	}
}

func (f fixture) queryInt(t *testing.T, query string, args ...any) int64 {
	t.Helper()
	var n int64
	require.NoError(t, f.db.QueryRowContext(context.Background(), f.sql(query), args...).Scan(&n), query)
	return n
}

// dbState summarizes the fence, the number of receipts and the counter.
type dbState struct{ fence, receipts, writes int64 }

func (f fixture) dbState(t *testing.T) dbState {
	t.Helper()
	return dbState{
		fence:    f.queryInt(t, `SELECT coalesce(max(token), 0) FROM palisade_fence`),
		receipts: f.queryInt(t, `SELECT count(*) FROM palisade_operation WHERE value IS NOT NULL`),
		writes:   f.queryInt(t, `SELECT writes FROM document`),
	}
}

// increment returns a write function that reads and writes the counter in
// separate statements, which exposes lost updates.
func (f fixture) increment(writer any) func(context.Context, *sql.Tx) ([]byte, error) {
	return func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
		var writes int64
		if err := tx.QueryRowContext(ctx, `SELECT writes FROM document`).Scan(&writes); err != nil {
			return nil, err
		}
		_, err := tx.ExecContext(ctx, f.sql(`UPDATE document SET writes = $1, writer = $2`), writes+1, writer)
		return fmt.Append(nil, writes+1), err
	}
}

// serverDSN returns the connection string in the variable env, or skips the test.
func serverDSN(t *testing.T, env string) string {
	t.Helper()
	testutil.Integration(t)
	dsn := os.Getenv(env)
	if dsn == "" {
		if os.Getenv("CI") != "" {
			t.Fatal(env, "is not set")
		}
		t.Skip(env, "is not set")
	}
	return dsn
}

// mysqlConnector creates a database that is dropped when the test ends. The
// function configure, if not nil, changes the driver's default settings.
func mysqlConnector(t *testing.T, configure func(*mysql.Config)) driver.Connector {
	t.Helper()
	dsn := serverDSN(t, "PALISADE_MYSQL")
	c, err := mysql.ParseDSN(dsn)
	require.NoError(t, err)
	db, err := sql.Open("mysql", dsn)
	require.NoError(t, err)
	admin := fixture{db: pool(t, db)}
	if configure != nil {
		configure(c)
	}
	for name := range c.Params {
		var unknown *mysql.MySQLError
		if _, err := db.ExecContext(t.Context(), `DO @@`+name); errors.As(err, &unknown) {
			t.Skip(unknown) // the variable is specific to MariaDB
		}
	}
	c.DBName = "palisade_test_" + strings.ToLower(rand.Text())
	admin.exec(t, `CREATE DATABASE `+c.DBName)
	t.Cleanup(func() { admin.exec(t, `DROP DATABASE `+c.DBName) })
	connector, err := mysql.NewConnector(c)
	require.NoError(t, err)
	return connector
}

func setVariable(name, value string) func(*mysql.Config) {
	return func(c *mysql.Config) { c.Params = map[string]string{name: value} }
}

func openMySQL(configure func(*mysql.Config)) func(*testing.T) func(*testing.T) *sql.DB {
	return func(t *testing.T) func(*testing.T) *sql.DB {
		connector := mysqlConnector(t, configure)
		return func(t *testing.T) *sql.DB { return pool(t, sql.OpenDB(connector)) }
	}
}

// postgresConfig returns the connection settings or skips the test.
func postgresConfig(t *testing.T) *pgx.ConnConfig {
	t.Helper()
	c, err := pgx.ParseConfig(serverDSN(t, "PALISADE_POSTGRES"))
	require.NoError(t, err)
	return c
}

func openPostgres(t *testing.T) func(*testing.T) *sql.DB {
	return connectTo(inOwnSchema(t, postgresConfig(t)))
}

// openPostgresSimple avoids prepared statements, as a client behind a transaction
// pooler would.
func openPostgresSimple(t *testing.T) func(*testing.T) *sql.DB {
	c := inOwnSchema(t, postgresConfig(t))
	c.DefaultQueryExecMode = pgx.QueryExecModeSimpleProtocol
	return connectTo(c)
}

func connectTo(c *pgx.ConnConfig) func(*testing.T) *sql.DB {
	return func(t *testing.T) *sql.DB { return pool(t, stdlib.OpenDB(*c)) }
}

// inOwnSchema creates a schema that is dropped when the test ends.
func inOwnSchema(t *testing.T, c *pgx.ConnConfig) *pgx.ConnConfig {
	t.Helper()
	schema := "palisade_test_" + strings.ToLower(rand.Text())
	run := func(statement string) {
		db := stdlib.OpenDB(*c)
		defer db.Close()
		_, err := db.ExecContext(context.Background(), statement)
		require.NoError(t, err)
	}
	run(`CREATE SCHEMA ` + schema)
	// A test that failed may have left a transaction open.
	t.Cleanup(func() { run(`SET lock_timeout = '10s'; DROP SCHEMA ` + schema + ` CASCADE`) })
	own := c.Copy()
	own.RuntimeParams["search_path"] = schema
	return own
}

// server is a private PostgreSQL instance that a test may crash. It listens only
// on a Unix socket.
type server struct {
	bin, dir string
	runsAs   []string // command prefix that changes the user, if necessary
	running  *exec.Cmd
	drained  chan struct{} // closed when stderr reaches EOF
}

// newServer starts an instance using the binaries of the shared test server.
func newServer(t *testing.T) *server {
	t.Helper()
	db := stdlib.OpenDB(*postgresConfig(t))
	defer db.Close()
	s := &server{}
	require.NoError(t, db.QueryRowContext(context.Background(),
		`SELECT setting FROM pg_config WHERE name = 'BINDIR'`).Scan(&s.bin))
	var err error
	s.dir, err = os.MkdirTemp("", "palisade-postgres") // t.TempDir may be too long for a socket path
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(s.dir)) })
	if os.Geteuid() == 0 { // PostgreSQL refuses to run as root
		s.runAs(t, "postgres")
	}
	initdb := s.command("initdb", "-D", s.data(), "-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-sync")
	out, err := initdb.CombinedOutput()
	require.NoError(t, err, "%s", out)
	s.start(t)
	t.Cleanup(func() { s.stop(t) })
	return s
}

func (s *server) data() string { return filepath.Join(s.dir, "data") }

func (s *server) runAs(t *testing.T, name string) {
	t.Helper()
	account, err := user.Lookup(name)
	require.NoError(t, err)
	uid, err := strconv.ParseUint(account.Uid, 10, 32)
	require.NoError(t, err)
	gid, err := strconv.ParseUint(account.Gid, 10, 32)
	require.NoError(t, err)
	s.runsAs = []string{"setpriv", "--reuid=" + account.Uid, "--regid=" + account.Gid, "--clear-groups"}
	require.NoError(t, os.Chown(s.dir, int(uid), int(gid)))
}

func (s *server) command(program string, args ...string) *exec.Cmd {
	args = slices.Concat(s.runsAs, []string{filepath.Join(s.bin, program)}, args)
	c := exec.Command(args[0], args[1:]...)
	c.Dir = s.dir
	return c
}

// start starts the server and waits until it accepts connections.
func (s *server) start(t *testing.T) {
	t.Helper()
	s.running = s.command("postgres", "-D", s.data(), "-k", s.dir, "-c", "listen_addresses=", "-c", "max_connections=100")
	stderr, err := s.running.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, s.running.Start())
	lines := bufio.NewReader(stderr)
	var log strings.Builder
	for {
		line, err := lines.ReadString('\n')
		log.WriteString(line)
		require.NoError(t, err, "%s", &log)
		if strings.Contains(line, "ready to accept connections") {
			break
		}
	}
	drained := make(chan struct{})
	s.drained = drained
	go func() {
		defer close(drained)
		_, _ = io.Copy(io.Discard, lines)
	}()
}

// stop performs an immediate shutdown, so that the next start runs crash
// recovery.
func (s *server) stop(t *testing.T) {
	t.Helper()
	require.NoError(t, s.running.Process.Signal(syscall.SIGQUIT))
	<-s.drained
	_ = s.running.Wait()
}

func (s *server) config(t *testing.T) *pgx.ConnConfig {
	t.Helper()
	c, err := pgx.ParseConfig("host=" + s.dir + " user=postgres dbname=postgres")
	require.NoError(t, err)
	return c
}
