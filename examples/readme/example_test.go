package main

import (
	"context"
	"database/sql"
	"log"

	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// readmeSnippet is the snippet at the top of the README.
func readmeSnippet(ctx context.Context, db *sql.DB) {
	check(sqlfence.Migrate(ctx, db, sqlfence.PostgreSQL)) // creates the tables for the fences

	c, err := member.Open(ctx, member.Config{Development: true}) // a cluster of one
	check(err)
	defer c.Close()
	lease, err := c.Acquire(ctx, "report") // renewed until you release it
	check(err)
	defer lease.Release(ctx)

	tx, err := db.BeginTx(lease.Context(), nil)
	check(err)
	defer tx.Rollback()
	check(sqlfence.Fence(ctx, tx, sqlfence.PostgreSQL, lease)) // rejects a stale holder
	_, err = tx.ExecContext(ctx, `CREATE TABLE IF NOT EXISTS report AS SELECT now()`)
	check(err)
	check(tx.Commit())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
