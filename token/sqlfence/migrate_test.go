package sqlfence

import (
	"crypto/sha256"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

// Deployed databases use this schema. A change needs new golden files, and a new SchemaVersion
// unless it only adds nullable columns. Module drivertest upgrades the tables of the older files.
func TestSchema_Golden(t *testing.T) {
	require.Equal(t, 1, SchemaVersion)
	comments := regexp.MustCompile(`(?m)^--.*\n`)
	for d, name := range map[Dialect]string{PostgreSQL: "postgresql", SQLite: "sqlite", MySQL: "mysql"} {
		golden := filepath.Join("testdata", "golden", name+"-1-digests.sql")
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
	for d, count := range map[Dialect]int{PostgreSQL: 8, SQLite: 7, MySQL: 7} {
		list := statements(Schema(d))
		require.Len(t, list, count, "%v", d)
		for _, statement := range list {
			require.NotContains(t, statement, ";", "%v: a semicolon in a comment would split it", d)
			require.Equal(t, 1, strings.Count(statement, "CREATE ")+strings.Count(statement, "INSERT "), statement)
		}
	}
}
