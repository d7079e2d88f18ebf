package drivertest

import (
	"database/sql"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// calls returns Migrate and each form of a write, by name.
func (f fixture) calls(t *testing.T, w token.Write) map[string]func() error {
	ctx := t.Context()
	increment := statement(incrementWrites)
	return map[string]func() error{
		"Migrate":      func() error { return sqlfence.Migrate(ctx, f.db, f.dialect) },
		"Accept":       func() error { return f.guard.Accept(ctx, w) },
		"Do":           func() error { return f.guard.Do(ctx, w, increment) },
		"DoConcurrent": func() error { return f.guard.DoConcurrent(ctx, w, increment) },
		"Fence": func() error {
			return f.retryTransaction(ctx, func(tx *sql.Tx) error {
				if err := sqlfence.Fence(ctx, tx, f.dialect, w); err != nil {
					return err
				}
				return increment(ctx, tx)
			})
		},
	}
}

// requireOnlyOneWriter checks a cluster's node. Its document must have the fence 5, and no writes.
func (f fixture) requireOnlyOneWriter(t *testing.T) {
	f.dialect = sqlfence.MySQL
	f.guard = newGuard(t, f.target, f.db, sqlfence.Config{})
	for _, w := range []token.Write{document(6), {Resource: "new", Token: 6}} {
		for name, call := range f.calls(t, w) {
			err := call()
			require.ErrorIs(t, err, sqlfence.ErrUnsupportedServer, name)
			require.ErrorContains(t, err, "MySQLOneWriter", name)
		}
	}
	require.ErrorIs(t, f.guard.Accept(t.Context(), document(5)), sqlfence.ErrUnsupportedServer)
	require.Equal(t, dbState{fence: 5}, f.dbState(t))

	f.dialect = sqlfence.MySQLOneWriter
	f.guard = newGuard(t, f.target, f.db, sqlfence.Config{})
	for name, call := range f.calls(t, document(6)) {
		require.NoError(t, call(), name)
	}
	require.Equal(t, dbState{fence: 6, writes: 3}, f.dbState(t))
}

// pretendGalera rewrites the check of the server.
func pretendGalera(query string) string {
	if strings.HasPrefix(query, "SHOW VARIABLES") {
		return `SELECT 'wsrep_on', 'ON'`
	}
	return query
}

func TestMySQL_ClusterNeedsOneWriter(t *testing.T) {
	f, fc := openFaulty(t, mysqlDefault)
	f.accept(t, "document", 5)
	fc.rewrite = pretendGalera
	f.db = pool(t, sql.OpenDB(fc))
	f.requireOnlyOneWriter(t)
}

// clusterTarget returns a node of a real cluster, which CI does not start, or skips the test.
func clusterTarget(t *testing.T) target {
	dsn := os.Getenv("PALISADE_MYSQL_CLUSTER")
	if dsn == "" {
		t.Skip("PALISADE_MYSQL_CLUSTER is not set")
	}
	t.Setenv("PALISADE_MYSQL", dsn)
	tgt := mysqlDefault
	tgt.dialect = sqlfence.MySQLOneWriter
	return tgt
}

func TestMySQL_RealClusterNeedsOneWriter(t *testing.T) {
	f := newFixture(t, clusterTarget(t), sqlfence.Config{})
	f.accept(t, "document", 5)
	f.requireOnlyOneWriter(t)
	f.requireUpdateNeedsOneWriter(t)
}

func TestMySQL_ServerIsCheckedOnce(t *testing.T) {
	f, fc := openFaulty(t, mysqlDefault)
	checks := 0
	f = f.before(t, fc, "SHOW VARIABLES", func(func(string)) { checks++ })
	for _, n := range []token.Token{5, 6} {
		require.NoError(t, f.calls(t, document(n))["Do"]())
	}
	require.Equal(t, 1, checks, "one for the guard")
	for range 2 {
		require.NoError(t, f.calls(t, document(7))["Fence"]())
	}
	require.Equal(t, 2, checks, "another for the lease")
}

func TestUpdateMySQL_RefusesTiDBAndVitess(t *testing.T) {
	f, fc := openFaulty(t, mysqlDefault)
	db := pool(t, sql.OpenDB(fc))
	for _, version := range []string{"8.0.11-TiDB-v8.5.0", "8.0.30-Vitess", "8.0.23-PlanetScale"} {
		fc.rewrite = strings.NewReplacer("@@version,", "'"+version+"',").Replace
		require.ErrorIs(t, sqlfence.UpdateMySQL(t.Context(), db, mysqlSetWriter, 5, 5), sqlfence.ErrUnsupportedServer)
	}
	require.Zero(t, f.queryInt(t, `SELECT writer FROM document`))
}

func TestUpdateMySQL_UnchangedRowNeedsOneWriter(t *testing.T) {
	f, fc := openFaulty(t, mysqlDefault)
	fc.rewrite = pretendGalera
	f.db = pool(t, sql.OpenDB(fc))
	f.requireUpdateNeedsOneWriter(t)
}

// requireUpdateNeedsOneWriter checks the fence column on a cluster's node.
func (f fixture) requireUpdateNeedsOneWriter(t *testing.T) {
	ctx := t.Context()
	require.NoError(t, sqlfence.UpdateMySQL(ctx, f.db, mysqlSetWriter, 7, 7))
	err := sqlfence.UpdateMySQL(ctx, f.db, mysqlSetWriter, 7, 7)
	require.ErrorIs(t, err, sqlfence.ErrUnsupportedServer)
	require.ErrorContains(t, err, "UpdateMySQLOneWriter")
	require.NoError(t, sqlfence.UpdateMySQLOneWriter(ctx, f.db, mysqlSetWriter, 7, 7))
	require.ErrorIs(t, sqlfence.UpdateMySQLOneWriter(ctx, f.db, mysqlSetWriter, 6, 6), sqlfence.ErrNotWritten)
}

// A conflict makes the new holder start again, with a snapshot that has its predecessor's writes.
func TestFence_YugabyteDBTakesOverWithConflict(t *testing.T) {
	f, fc := openFaulty(t, postgresAt(sql.LevelReadCommitted))
	require.NoError(t, f.guard.DoConcurrent(t.Context(), document(5), statement(incrementWrites)))
	fc.rewrite = strings.NewReplacer("version()", "'PostgreSQL 15.2-YB-2.25.0.0-b0 on x86_64-pc-linux-gnu'").Replace
	f.db = pool(t, sql.OpenDB(fc))

	tx := beginSQL(t, f)
	err := tx.fence(t.Context(), "document", 6)
	require.True(t, f.dialect.Retryable(err), "%v", err)
	tx = beginSQL(t, f)
	require.NoError(t, tx.fence(t.Context(), "document", 6))
	require.NoError(t, tx.commit())
}
