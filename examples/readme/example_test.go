package main

import (
	"context"
	"database/sql"
	"log"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// readmeSnippet has the two snippets at the top of the README.
func readmeSnippet(ctx context.Context, db *sql.DB) {
	check(sqlfence.Migrate(ctx, db, sqlfence.PostgreSQL)) // creates the tables for the fences
	guard, err := sqlfence.New(db, sqlfence.PostgreSQL, sqlfence.Config{})
	check(err)
	c, err := member.Open(ctx, member.Config{Development: true}) // a cluster of one
	check(err)
	defer c.Close()

	keys := []string{"account/tom", "account/ann"}
	err = c.DoAll(ctx, keys, func(ctx context.Context, leases *coordinator.LeaseSet) error {
		// The guard commits this transaction, unless a later holder of either key has written.
		return guard.Do(ctx, leases, func(ctx context.Context, tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, `INSERT INTO entry VALUES ('tom', -100), ('ann', 100)`)
			return err
		})
	})
	check(err)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
