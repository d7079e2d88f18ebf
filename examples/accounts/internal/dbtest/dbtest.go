// Package dbtest gives each test a PostgreSQL schema of its own.
package dbtest

import (
	"crypto/rand"
	"database/sql"
	"os"
	"strings"
	"testing"

	_ "github.com/jackc/pgx/v5/stdlib" // registers the "pgx" driver
	"github.com/stretchr/testify/require"
)

// New returns an empty schema, and its connection string. It needs that of a PostgreSQL superuser
// in PALISADE_POSTGRES, as keywords and values, and skips the test otherwise.
func New(t *testing.T) (db *sql.DB, dsn string) {
	dsn = os.Getenv("PALISADE_POSTGRES")
	if dsn == "" {
		t.Skip("PALISADE_POSTGRES is not set")
	}
	schema := "accounts_" + strings.ToLower(rand.Text())
	dsn += " search_path=" + schema
	db, err := sql.Open("pgx", dsn)
	require.NoError(t, err)
	_, err = db.Exec("CREATE SCHEMA " + schema)
	require.NoError(t, err)
	t.Cleanup(func() {
		defer db.Close()
		_, err := db.Exec("DROP SCHEMA " + schema + " CASCADE")
		require.NoError(t, err)
	})
	return db, dsn
}
