package gooselock_test

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"testing/fstest"
	"time"

	"github.com/pressly/goose/v3"
	_ "modernc.org/sqlite"

	"github.com/palisade-go/palisade/coordinator/contrib/gooselock"
	"github.com/palisade-go/palisade/coordinator/member"
)

// uniqueVersions makes the database refuse a migration that a crashed process has committed late.
// On MySQL and MariaDB, end DROP INDEX with "ON goose_db_version".
const uniqueVersions = `-- +goose Up
CREATE UNIQUE INDEX goose_db_version_once ON goose_db_version (version_id);

-- +goose Down
DROP INDEX goose_db_version_once;
`

var migrations = fstest.MapFS{
	"1_unique_versions.sql": {Data: []byte(uniqueVersions)},
	"2_users.sql":           {Data: []byte("-- +goose Up\nCREATE TABLE users (id INTEGER);")},
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// Every replica of a service runs this code when it starts, and one applies the migrations.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "palisade")
	check(err)
	defer os.RemoveAll(dir)
	c, err := member.Open(ctx, member.Config{Dir: filepath.Join(dir, "locks"), Size: 1, TTL: time.Minute})
	check(err)
	defer c.Close()
	db, err := sql.Open("sqlite", filepath.Join(dir, "shop.db"))
	check(err)
	defer db.Close()

	locker := gooselock.New(c, "migrations/shop")
	provider, err := goose.NewProvider(goose.DialectSQLite3, db, migrations, goose.WithLocker(locker))
	check(err)

	ctx, cancel := gooselock.CancelOnLoss(ctx)
	defer cancel()
	results, err := provider.Up(ctx)
	fmt.Println(len(results), "migrations applied; error:", err)
	// Output: 2 migrations applied; error: <nil>
}
