package main

import (
	"context"
	"database/sql"
	"log"

	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// This function compiles the snippet at the top of the README.
func _(ctx context.Context, db *sql.DB) {
	check(sqlfence.Migrate(ctx, db, sqlfence.PostgreSQL)) // creates the tables for the fences

	c, err := member.Open(ctx, member.Config{Dir: "locks", Size: 1}) // a cluster of one, for development
	check(err)
	defer c.Close()
	lease, err := c.Acquire(ctx, "report") // renewed until you release it
	check(err)
	defer lease.Release(ctx)

	tx, err := db.BeginTx(lease.Context(), nil)
	check(err)
	check(sqlfence.Fence(ctx, tx, sqlfence.PostgreSQL, lease)) // rejects a stale holder
	_, err = tx.ExecContext(ctx, `UPDATE report SET state = 'done'`)
	check(err)
	check(tx.Commit())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
