package sqlfence

import (
	"crypto/sha256"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

// Deployed databases use this schema. A change needs new golden files, and a new SchemaVersion
// unless it only adds nullable columns or omits an index. Module drivertest upgrades the tables of
// the older files.
func TestSchema_Golden(t *testing.T) {
	require.Equal(t, 1, SchemaVersion)
	comments := regexp.MustCompile(`(?m)^--.*\n`)
	for d, name := range map[Dialect]string{PostgreSQL: "postgresql", SQLite: "sqlite", MySQL: "mysql"} {
		golden := filepath.Join("testdata", "golden", name+"-1-no-index.sql")
		want, err := os.ReadFile(golden)
		require.NoError(t, err)
		require.Equal(t, comments.ReplaceAllString(string(want), ""), comments.ReplaceAllString(Schema(d), ""))
	}
	require.Empty(t, Schema(0))
	require.EqualValues(t, 0x26, bucketOf("123456789"), "stored floors depend on the hash")
	digest := lockDigest([]token.Write{{Resource: "a"}, {Resource: "b"}})
	require.Equal(t, sha256.Sum256([]byte("a\x00b\x00")), [sha256.Size]byte(digest), "stored receipts depend on the digest")
}

func TestSchema_Statements(t *testing.T) {
	for d, count := range map[Dialect]int{PostgreSQL: 7, SQLite: 6, MySQL: 7} {
		list := statements(Schema(d))
		require.Len(t, list, count, "%v", d)
		for _, statement := range list {
			require.NotContains(t, statement, ";", "%v: a semicolon in a comment would split it", d)
			require.Equal(t, 1, strings.Count(statement, "CREATE ")+strings.Count(statement, "INSERT "), statement)
		}
	}
}

// Transactions with an idempotency key overlap for ever, and the context has no deadline.
func TestAddColumn_GivesUpOnLockedTable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, db := newFakeDB(t)
		start := time.Now()
		f.before = func(statement string) error {
			require.Less(t, time.Since(start), 5*time.Minute, "the startup hangs")
			if strings.Contains(statement, "ALTER TABLE") {
				return stateError(postgresLockNotAvailable)
			}
			return nil
		}
		g, err := New(db, PostgreSQL, Config{})
		require.NoError(t, err)

		err = g.addColumn(t.Context(), db, "fingerprint")
		require.ErrorIs(t, err, ErrSchema)
		require.ErrorContains(t, err, "transactions with an idempotency key")
		require.ErrorContains(t, err, "ADD COLUMN fingerprint")
		require.Greater(t, time.Since(start), 2*DefaultIdleTimeout, "a paused holder can last that long")
	})
}
