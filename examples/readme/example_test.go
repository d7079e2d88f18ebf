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
	_, err := db.ExecContext(ctx, `CREATE TABLE IF NOT EXISTS entry (account text, cents int)`)
	check(err)

	c, err := member.Open(ctx, member.Config{Development: true}) // a cluster of one
	check(err)
	defer c.Close()
	leases, err := c.AcquireAll(ctx, []string{"account/bob", "account/ada"}) // renewed until released
	check(err)
	defer leases.Release(ctx)

	tx, err := db.BeginTx(leases.Context(), nil)
	check(err)
	defer tx.Rollback()
	check(sqlfence.Fence(ctx, tx, sqlfence.PostgreSQL, leases)) // rejects a stale holder
	_, err = tx.ExecContext(ctx, `INSERT INTO entry VALUES ('bob', -100), ('ada', 100)`)
	check(err)
	check(tx.Commit())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
